//! The storage engine: the applied state on disk, written in the background.
//!
//! Commands are applied and acknowledged in memory, and the engine catches up asynchronously. It receives the changes in small *write
//! batches*, each with its *mark*: the applied position after the batch (opaque here; in practice an encoded frontier). A batch and its
//! mark are written in one transaction. Individual transactions need not be durable, because the write-ahead log serves as the redo log.
//! The engine syncs periodically, and after a crash it is at the mark of the last sync. The log must keep everything above that mark.
//!
//! - [`Engine`] writes the state, and [`EngineReader`] reads it concurrently from any thread. [`RedbEngine`] is the on-disk implementation;
//!   [`MemoryEngine`] serves diskless nodes and tests.
//! - [`EngineThread`] runs an engine on its own thread. It takes batches from a bounded queue, coalesces the waiting ones into one
//!   transaction, and reports the written and durable marks.
//!
//! Each group has its own key space. A snapshot from a peer is *installed*: its entries are staged beside the group's current state, and
//! one transaction swaps them in. An interrupted install leaves the old state, and the next open removes the staged entries.
//!
//! The engine does not interpret keys or values, and retries nothing. If a disk write fails, the engine *stalls*: it continues in memory,
//! and nothing becomes durable until its owner calls [`Engine::rewrite`] to write a new file. Any other error stops it.

pub mod memory;
mod paced_file;
pub mod redb;
pub mod thread;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concur_base::{EncodedEntries, GroupId};
use thiserror::Error;

pub use self::memory::MemoryEngine;
pub use self::redb::{ENGINE_FORMAT_VERSION, RedbEngine, RedbStoredState, StoredStates};
pub use self::thread::{EngineCommand, EngineEvent, EngineOptions, EngineThread, SubmitError};

/// Keys and their new values; `None` removes the key. If a key occurs twice, the later entry wins.
pub type WriteBatch = Vec<(Bytes, Option<Bytes>)>;

/// The changes of one group's state, and the applied position after them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupWrite {
    /// The group.
    pub group: GroupId,
    /// The changes.
    pub batch: WriteBatch,
    /// The applied position after them.
    pub mark: Bytes,
}

/// An engine failure. The engine's file is not written again.
#[derive(Clone, PartialEq, Eq, Error)]
#[error("the state engine could not {operation}: {message}")]
pub struct EngineError {
    /// The operation that failed.
    pub operation: &'static str,
    /// Whether the disk was full; see [`is_out_of_space`](crate::is_out_of_space).
    pub full: bool,
    /// The engine's message.
    pub message: String,
}

concur_base::debug_as_display!(EngineError);

impl EngineError {
    const READ_OPERATION: &str = "read its file";

    fn from_corruption(reason: &str) -> Self {
        let message = format!(
            "it is damaged: {reason}. Move the data directory away, replace the disk if it reports errors, and let the node rejoin with \
             an empty directory: it is rebuilt from its peers"
        );
        Self { operation: Self::READ_OPERATION, full: false, message }
    }

    /// Whether the error is file corruption.
    pub fn is_damage(&self) -> bool {
        self.operation == Self::READ_OPERATION
    }
}

/// The parameters of an [incremental rewrite](Engine::begin_rewrite).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct RewriteOptions {
    /// The free disk space.
    pub free_bytes: u64,
    /// The part of it that the new file must leave free.
    pub headroom_bytes: u64,
    /// Whether removed data must be gone afterwards. A scrub omits the stored indexes, which name removed keys, and ends the views that
    /// keep the old file open for long.
    pub is_scrub: bool,
}

/// The result of [`Engine::continue_rewrite`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteProgress {
    /// More calls are needed.
    Pending,
    /// The engine has switched to the new file, and everything is durable.
    Done {
        /// The size of the keys and values that were copied.
        copied_bytes: u64,
    },
}

/// The applied state of all groups.
pub trait Engine: Send {
    /// Completes any verification that opening deferred. An [`EngineThread`] calls this first.
    fn verify(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Applies writes in order, in one transaction. Readers see them when this returns. They survive a crash if `is_durable` is set, or
    /// after a later call that sets it. An empty slice makes earlier writes durable.
    fn apply(&mut self, writes: &[GroupWrite], is_durable: bool) -> Result<(), EngineError>;

    /// Replaces the group's state with the entries of `write`, in one transaction. Removes all other keys and does not rewrite unchanged
    /// entries. Durability is that of [`apply`](Self::apply) without `is_durable`.
    fn replace(&mut self, write: &GroupWrite) -> Result<(), EngineError>;

    /// Updates the [stored index](concur_base::StateMachine::index_changes) of the group's current state, if this engine keeps one.
    fn write_index(&mut self, _group: GroupId, _batch: &WriteBatch) -> Result<(), EngineError> {
        Ok(())
    }

    /// Converts another portion of the file to blocks, until it [is packed](EngineReader::is_packed). Releases that read only
    /// format 1 reject the file after the first call.
    fn pack(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Lets later writes split large values to save space. Releases that read only formats 1 and 2 then reject the file.
    fn allow_split_bodies(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Starts staging a new state for `group` beside its current one. Aborts any unfinished install.
    fn begin_install(&mut self, group: GroupId) -> Result<(), EngineError>;

    /// Adds entries to the staged state.
    fn install(&mut self, group: GroupId, batch: &WriteBatch) -> Result<(), EngineError>;

    /// Like [`install`](Self::install), for entries in their wire encoding. Readers may see them only a few calls later.
    fn install_encoded(&mut self, group: GroupId, entries: &EncodedEntries) -> Result<(), EngineError> {
        self.install(group, &entries.to_vec().into_iter().map(|(key, value)| (key, Some(value))).collect())
    }

    /// Discards the staged state, if any.
    fn abort_install(&mut self, group: GroupId) -> Result<(), EngineError>;

    /// Replaces the group's state with the staged one, at `mark`. Durable when this returns.
    fn finish_install(&mut self, group: GroupId, mark: &Bytes) -> Result<(), EngineError>;

    /// Returns unused space to the file system, blocking readers meanwhile. Does nothing and returns false while a [`StateView`] is open.
    fn compact(&mut self) -> Result<bool, EngineError>;

    /// Copies all data into a new file, if it fits into `free_bytes`, and switches to that file. Everything is then durable and no space is
    /// unused. Readers are not blocked. After an error the engine's contents are unchanged.
    fn rewrite(&mut self, _free_bytes: u64) -> Result<(), EngineError> {
        self.apply(&[], true)
    }

    /// Starts a [`rewrite`](Self::rewrite) that proceeds in steps, between which the engine may be written. Aborts any unfinished one.
    fn begin_rewrite(&mut self, _options: RewriteOptions) -> Result<(), EngineError> {
        Ok(())
    }

    /// Does one short step of measuring the unused space, and [begins a rewrite](Self::begin_rewrite) if half of the file stays unused.
    /// Returns whether it did. That rewrite fails before it would fill the disk.
    fn begin_rewrite_if_sparse(&mut self) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Does the next step of the rewrite. Call this after each write. An error aborts the rewrite.
    fn continue_rewrite(&mut self) -> Result<RewriteProgress, EngineError> {
        self.apply(&[], true).map(|()| RewriteProgress::Done { copied_bytes: 0 })
    }

    /// Removes the unfinished new file, if any.
    fn abort_rewrite(&mut self) {}

    /// Whether an open [`StateView`] prevents space from being reclaimed.
    fn has_open_views(&self) -> bool {
        false
    }

    /// The disk error that stalled the engine, if any. A call that returns this error has still taken effect for readers.
    fn stall_error(&self) -> Option<EngineError> {
        None
    }

    /// Turns *urgent mode* on or off. It is for an engine that has a backlog or is being waited for, and removes the pauses between writes.
    fn set_urgent(&mut self, _is_urgent: bool) {}

    /// The longest sync since the previous call, if the engine measures syncs.
    fn take_slowest_sync(&mut self) -> Option<Duration> {
        None
    }

    /// Returns a reader for this engine.
    fn reader(&self) -> Arc<dyn EngineReader>;
}

/// The read side of an [`Engine`]. It sees all applied writes, durable or not.
pub trait EngineReader: Send + Sync {
    /// The groups that have a state.
    fn groups(&self) -> Result<Vec<GroupId>, EngineError>;

    /// The applied position of a group; `None` if it has no state.
    fn mark(&self, group: GroupId) -> Result<Option<Bytes>, EngineError>;

    /// Reads one value.
    fn get(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// A consistent view of a group's whole state, which later writes do not change; `None` if the group has no state.
    fn view(&self, group: GroupId) -> Result<Option<StateView>, EngineError>;

    /// Switches the write in progress to urgent mode; see [`Engine::set_urgent`].
    fn set_urgent(&self) {}

    /// Whether [`Engine::pack`] has nothing left to do.
    fn is_packed(&self) -> bool {
        true
    }

    /// Whether [`Engine::verify`] has nothing left to do.
    fn is_verified(&self) -> bool {
        true
    }

    /// Waits for the result of [`Engine::verify`].
    fn wait_until_verified(&self) -> Result<(), EngineError> {
        Ok(())
    }
}

/// Keys and values, in key order.
pub type Entries = Box<dyn Iterator<Item = Result<(Bytes, Bytes), EngineError>> + Send>;

/// A consistent view of a group's whole state at one mark, for loading at startup or for streaming. The engine retains the data of an open
/// view, so the file grows by the amount written meanwhile.
pub struct StateView {
    /// The applied position of the state.
    pub mark: Bytes,
    make_iterator: Box<dyn Fn() -> Result<Entries, EngineError> + Send>,
    scan: Option<ScanCallback>,
}

type ScanCallback = Box<dyn Fn(&mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), EngineError> + Send>;

impl StateView {
    fn new(mark: Bytes, make_iterator: impl Fn() -> Result<Entries, EngineError> + Send + 'static) -> Self {
        Self { mark, make_iterator: Box::new(make_iterator), scan: None }
    }

    /// Visits the same entries as [`entries`](Self::entries) without copying them, until `visit` returns false.
    pub fn scan(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), EngineError> {
        match &self.scan {
            Some(scan) => scan(visit),
            None => self.entries()?.find(|entry| !entry.as_ref().is_ok_and(|(key, value)| visit(key, value))).transpose().map(drop),
        }
    }

    /// Iterates over the state from its beginning; each call gives the same entries.
    pub fn entries(&self) -> Result<Entries, EngineError> {
        (self.make_iterator)()
    }
}

impl std::fmt::Debug for StateView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateView").field("mark", &self.mark).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
