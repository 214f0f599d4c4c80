//! How a state machine that is larger than memory reads its own durable image.

use crate::Corrupt;
use bytes::Bytes;
use std::fmt::Debug;
use std::sync::Arc;

/// A state machine's durable image, where the engine keeps it.
///
/// It lags the machine: it holds a prefix of what [`StateMachine::changes`](crate::StateMachine::changes) reported, or of the entries that
/// a [`Loader`](crate::Loader) was given. So a machine that finds one change here knows that all earlier ones are here too, and may drop
/// them from memory. How far it lags differs between replicas, so no reply and no change of the state may depend on that.
pub trait StoredImage: Debug + Send + Sync {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt>;

    /// Shows the entries from a key on, in order and all of one view, until `visit` returns false.
    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt>;

    /// Like [`scan`](Self::scan), without the values, which an engine need not read for it.
    fn scan_keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) -> Result<(), Corrupt> {
        self.scan(from, &mut |key, _| visit(key))
    }

    /// What the machine reported as [`index_changes`](crate::StateMachine::index_changes) of this state, if the engine keeps that.
    fn index(&self) -> Option<Arc<dyn StoredImage>> {
        None
    }

    /// From how many entries on an image is worth an [`index`](Self::index): about as many as a start can afford to read.
    fn index_entries_min(&self) -> u64 {
        1_000_000
    }

    /// How many bytes of what is stored the machine may keep in memory as well.
    fn cache_bytes_max(&self) -> usize;
}

/// A state machine cannot read what it has dropped from memory.
#[derive(Debug)]
pub struct StateLost(pub Corrupt);

impl StateLost {
    /// Unwinds to the driver, which stops the node. Any reply instead, even a refusal, would differ from that of the other replicas.
    pub fn stop(self) -> ! {
        std::panic::resume_unwind(Box::new(self))
    }
}
