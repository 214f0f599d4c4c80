//! `StateWriter` installs a group's first state in the engine, in chunks.

use bytes::Bytes;
use concur_core::GroupId;
use concur_peers::Configuration;
use concur_replica::epoch_start_entries;
use concur_store::engine::{Engine, EngineError, RedbEngine, WriteBatch};

const CHUNK_BYTES: usize = 1 << 20;

pub(super) struct StateWriter<'a> {
    engine: &'a mut RedbEngine,
    group: GroupId,
    chunk: WriteBatch,
    chunk_bytes: usize,
    result: Result<(), EngineError>,
}

impl<'a> StateWriter<'a> {
    pub(super) fn begin(engine: &'a mut RedbEngine, group: GroupId) -> Result<Self, EngineError> {
        engine.begin_install(group)?;
        Ok(Self { engine, group, chunk: WriteBatch::new(), chunk_bytes: 0, result: Ok(()) })
    }

    /// Returns `false` once the engine has failed, which [`finish`](Self::finish) reports.
    pub(super) fn write(&mut self, key: Bytes, value: &[u8]) -> bool {
        if self.result.is_err() {
            return false;
        }

        self.chunk_bytes += key.len() + value.len();
        // A slice would keep a whole chunk of the snapshot in memory, most of which may be dropped versions.
        self.chunk.push((key, Some(Bytes::copy_from_slice(value))));
        if self.chunk_bytes >= CHUNK_BYTES {
            self.chunk_bytes = 0;
            self.result = self.engine.install(self.group, &std::mem::take(&mut self.chunk));
        }
        self.result.is_ok()
    }

    pub(super) fn write_all(&mut self, entries: impl Iterator<Item = (Bytes, Bytes)>) {
        for (key, value) in entries {
            self.write(key, &value);
        }
    }

    /// Places the state at the start of the configuration's epoch, and makes it durable.
    pub(super) fn finish(mut self, configuration: &Configuration) -> Result<(), EngineError> {
        let start_entries = epoch_start_entries(configuration);
        let mark = start_entries.last().map(|(_, mark)| mark.clone()).unwrap_or_default();
        self.write_all(start_entries.into_iter());

        self.result?;
        self.engine.install(self.group, &self.chunk)?;
        self.engine.finish_install(self.group, &mark)
    }
}
