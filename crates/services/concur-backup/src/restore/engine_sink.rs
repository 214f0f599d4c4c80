//! `EngineSink` takes a group's first state into an engine that no node is using.

use super::OfflineError;
use bytes::Bytes;
use concur_core::GroupId;
use concur_node::StateSink;
use concur_store::engine::{Engine, RedbEngine, WriteBatch};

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
