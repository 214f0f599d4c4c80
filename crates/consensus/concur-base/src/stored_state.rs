//! Read access to the stored state, for state machines that are larger than memory.

use crate::Corrupt;
use bytes::Bytes;
use std::fmt::Debug;
use std::sync::Arc;

/// A read handle to a state machine's entries in the storage engine.
///
/// The stored state lags the machine: it holds a prefix of the changes that [`StateMachine::changes`](crate::StateMachine::changes)
/// reported, or of the entries passed to a [`Loader`](crate::Loader). A machine that finds one change here therefore knows that all earlier
/// changes are stored too, and may evict them from memory. The lag differs between replicas, so replies and state changes must not depend
/// on it.
pub trait StoredState: Debug + Send + Sync {
    /// The value of a key; `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the stored state cannot be read.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt>;

    /// Visits the entries starting at `from`, in key order and from one consistent view, until `visit` returns false.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the stored state cannot be read.
    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt>;

    /// Like [`scan`](Self::scan), but visits only the keys, so that the engine need not read the values.
    fn scan_keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) -> Result<(), Corrupt> {
        self.scan(from, &mut |key, _| visit(key))
    }

    /// The stored index built from the machine's [`index_changes`](crate::StateMachine::index_changes), if the engine keeps one.
    fn index(&self) -> Option<Arc<dyn StoredState>> {
        None
    }

    /// The number of entries from which an [`index`](Self::index) is worthwhile: roughly as many as can be read during startup.
    fn index_entries_min(&self) -> u64 {
        1_000_000
    }

    /// The maximum size of stored data that the machine may cache in memory. It changes with the group's share of the node's memory.
    fn cache_bytes_max(&self) -> usize;
}

/// A state machine failed to read data that it had evicted from memory.
#[derive(Debug)]
pub struct StateLost(pub Corrupt);

impl StateLost {
    /// Unwinds to the driver, which stops the node. Any reply, even a rejection, would diverge from the other replicas.
    pub fn stop(self) -> ! {
        std::panic::resume_unwind(Box::new(self))
    }
}
