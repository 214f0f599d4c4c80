//! The engine's stored state as a state machine reads it, in runs whose stores cache few values.
//!
//! About a quarter of all runs are of this type.

use bytes::Bytes;
use concur_base::{Corrupt, StoredState};
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard};

/// Low enough that the small stores of a run still get an index.
const INDEX_ENTRIES_MIN: u64 = 8;

/// One state in the engine: the one that a replica started from or a snapshot that it installed, with the changes written since.
#[derive(Debug)]
pub(crate) struct EngineState {
    entries: Mutex<BTreeMap<Bytes, Bytes>>,
    /// The stored index of this state; `None` for an index itself.
    pub(crate) index: Option<Arc<EngineState>>,
    cache_bytes_max: usize,
}

impl EngineState {
    pub(crate) fn new(entries: BTreeMap<Bytes, Bytes>, index: BTreeMap<Bytes, Bytes>, cache_bytes_max: usize) -> Arc<Self> {
        let index = Some(Arc::new(Self { entries: Mutex::new(index), index: None, cache_bytes_max }));
        Arc::new(Self { entries: Mutex::new(entries), index, cache_bytes_max })
    }

    pub(crate) fn entries(&self) -> MutexGuard<'_, BTreeMap<Bytes, Bytes>> {
        self.entries.lock().expect("the lock is not poisoned, because a run ends with its first panic")
    }
}

impl StoredState for EngineState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        Ok(self.entries().get(key).cloned())
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.entries().range::<[u8], _>((Included(from), Unbounded)).all(|(key, value)| visit(key, value));
        Ok(())
    }

    fn index(&self) -> Option<Arc<dyn StoredState>> {
        self.index.clone().map(|index| index as _)
    }

    fn index_entries_min(&self) -> u64 {
        INDEX_ENTRIES_MIN
    }

    fn cache_bytes_max(&self) -> usize {
        self.cache_bytes_max
    }
}
