//! `EngineSink` takes a group's first state into an engine that no node is using.

use super::OfflineError;
use bytes::Bytes;
use concur_base::{Corrupt, GroupId};
use concur_node::{EntryVisitor, StateSink};
use concur_store::engine::{Engine, RedbEngine, WriteBatch};
use std::collections::BTreeMap;

pub(crate) struct EngineSink<'a> {
    pub(crate) engine: &'a mut RedbEngine,
    pub(crate) group: GroupId,
}

impl StateSink for EngineSink<'_> {
    type Error = OfflineError;

    const CHUNK_BYTES: usize = 1 << 20;

    fn begin(&mut self) -> Result<(), OfflineError> {
        Ok(self.engine.begin_install(self.group)?)
    }

    fn write(&mut self, chunk: WriteBatch) -> Result<(), OfflineError> {
        Ok(self.engine.install(self.group, &chunk)?)
    }

    fn finish(self, mark: Bytes) -> Result<(), OfflineError> {
        Ok(self.engine.finish_install(self.group, &mark)?)
    }
}

/// Scans a first state that is prepared in memory.
pub(crate) fn visit_entries(state: &BTreeMap<Bytes, Bytes>, visit: &mut EntryVisitor<'_>) -> Result<(), Corrupt> {
    for (key, value) in state {
        if !visit(key.clone(), value.clone())? {
            break;
        }
    }
    Ok(())
}
