//! An in-memory engine, which loses its contents when the process exits. A view copies the state, so it suits only small states.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use concur_base::GroupId;

use super::{Engine, EngineError, EngineReader, GroupWrite, StateView, WriteBatch};

/// An in-memory [`Engine`]. See the [module documentation](self).
#[derive(Debug, Default)]
pub struct MemoryEngine {
    groups: Arc<Groups>,
    staged_states: BTreeMap<GroupId, BTreeMap<Bytes, Bytes>>,
}

#[derive(Debug, Default)]
struct Groups(Mutex<BTreeMap<GroupId, GroupState>>);

#[derive(Debug, Default)]
struct GroupState {
    mark: Bytes,
    table: BTreeMap<Bytes, Bytes>,
}

impl Groups {
    /// No change can panic half-way, so a poisoned lock still guards a consistent state.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, GroupState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn apply_batch(table: &mut BTreeMap<Bytes, Bytes>, batch: &WriteBatch) {
    for (key, value) in batch {
        match value {
            Some(value) => table.insert(key.clone(), value.clone()),
            None => table.remove(key),
        };
    }
}

impl Engine for MemoryEngine {
    fn apply(&mut self, writes: &[GroupWrite], _is_durable: bool) -> Result<(), EngineError> {
        let mut groups = self.groups.lock();
        for write in writes {
            let group = groups.entry(write.group).or_default();
            apply_batch(&mut group.table, &write.batch);
            group.mark = write.mark.clone();
        }
        Ok(())
    }

    fn replace(&mut self, write: &GroupWrite) -> Result<(), EngineError> {
        let mut table = BTreeMap::new();
        apply_batch(&mut table, &write.batch);
        self.groups.lock().insert(write.group, GroupState { mark: write.mark.clone(), table });
        Ok(())
    }

    fn begin_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        self.staged_states.insert(group, BTreeMap::new());
        Ok(())
    }

    fn install(&mut self, group: GroupId, batch: &WriteBatch) -> Result<(), EngineError> {
        apply_batch(self.staged_states.entry(group).or_default(), batch);
        Ok(())
    }

    fn abort_install(&mut self, group: GroupId) -> Result<(), EngineError> {
        self.staged_states.remove(&group);
        Ok(())
    }

    fn finish_install(&mut self, group: GroupId, mark: &Bytes) -> Result<(), EngineError> {
        let table = self.staged_states.remove(&group).unwrap_or_default();
        self.groups.lock().insert(group, GroupState { mark: mark.clone(), table });
        Ok(())
    }

    fn compact(&mut self) -> Result<bool, EngineError> {
        Ok(true)
    }

    fn reader(&self) -> Arc<dyn EngineReader> {
        self.groups.clone()
    }
}

impl EngineReader for Groups {
    fn groups(&self) -> Result<Vec<GroupId>, EngineError> {
        Ok(self.lock().keys().copied().collect())
    }

    fn mark(&self, group: GroupId) -> Result<Option<Bytes>, EngineError> {
        Ok(self.lock().get(&group).map(|group| group.mark.clone()))
    }

    fn get(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.lock().get(&group).and_then(|group| group.table.get(key).cloned()))
    }

    fn view(&self, group: GroupId) -> Result<Option<StateView>, EngineError> {
        let groups = self.lock();
        let view = groups.get(&group).map(|group| {
            let entries: Vec<_> = group.table.iter().map(|(key, value)| Ok((key.clone(), value.clone()))).collect();
            StateView::new(group.mark.clone(), move || Ok(Box::new(entries.clone().into_iter())))
        });
        Ok(view)
    }
}
