//! An in-memory engine, for stores that read their stored state.

use bytes::Bytes;
use concur_base::{Change, Corrupt, StoredState};
use concur_kv::Kv;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

#[derive(Debug, Default)]
pub struct TestEngine {
    pub entries: Mutex<BTreeMap<Bytes, Bytes>>,
    pub cache_bytes_max: usize,
    pub scanned_bytes: Mutex<usize>,
    pub index: Option<Arc<TestEngine>>,
    pub index_entries_min: u64,
}

impl TestEngine {
    pub fn write(&self, changes: Vec<Change>) {
        let mut entries = self.entries.lock().unwrap();
        for Change { key, value } in changes {
            entries.remove(&key);
            entries.extend(value.map(|value| (key, value)));
        }
    }
}

impl StoredState for TestEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        Ok(self.entries.lock().unwrap().get(key).cloned())
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.entries.lock().unwrap().range(Bytes::copy_from_slice(from)..).all(|(key, value)| {
            *self.scanned_bytes.lock().unwrap() += value.len();
            visit(key, value)
        });
        Ok(())
    }

    fn scan_keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) -> Result<(), Corrupt> {
        self.entries.lock().unwrap().range(Bytes::copy_from_slice(from)..).all(|(key, _)| visit(key));
        Ok(())
    }

    fn index(&self) -> Option<Arc<dyn StoredState>> {
        self.index.clone().map(|index| index as _)
    }

    fn index_entries_min(&self) -> u64 {
        self.index_entries_min
    }

    fn cache_bytes_max(&self) -> usize {
        self.cache_bytes_max
    }
}

pub fn assert_same_state(disk_backed_store: &Kv, in_memory_store: &Kv) {
    assert!(disk_backed_store.state_entries().eq(in_memory_store.state_entries()));
    let (from, to) = (in_memory_store.compacted(), in_memory_store.revision());
    let Ok(expected) = in_memory_store.history(from, to) else { return };
    let expected: Vec<_> = expected.collect();
    assert_eq!(disk_backed_store.history(from, to).unwrap().collect::<Vec<_>>(), expected);
    assert!(disk_backed_store.changes_between(from, to).unwrap().eq(in_memory_store.changes_between(from, to).unwrap()));
    assert!(
        expected
            .iter()
            .flat_map(|changes| changes.records)
            .all(|record| disk_backed_store.previous(record) == in_memory_store.previous(record))
    );
}
