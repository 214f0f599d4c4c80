//! The storage engine: applied state on disk, written in the background.
//!
//! Commands are applied and answered in memory; the engine follows. It gets the changes in small *bulks*, each with its *mark*, the applied
//! position after it (opaque here; in practice an encoded frontier). A bulk and its mark are one transaction. Single transactions need not
//! be durable, because the write-ahead log serves as the redo log. The engine is made durable at intervals, and after a crash it has the
//! mark of the last interval. The log must keep everything above that mark.
//!
//! - [`Engine`] writes the state, and [`EngineRead`] reads it from any thread at the same time: [`RedbEngine`] on disk, [`MemoryEngine`]
//!   for a node without a disk and for tests.
//! - [`EngineThread`] writes on its own thread. It takes bulks from a bounded queue, joins the waiting ones into one transaction, and
//!   reports what is written and what is durable.
//!
//! Each group has its own namespace. A snapshot from a peer is *installed*: its entries are collected beside the group's present state, and
//! one transaction replaces that state. So an interrupted install leaves the old state, and the next opening removes the rest.
//!
//! The engine does not know what keys and values mean, and retries nothing. If the disk refuses a write, the engine *stalls*: it
//! goes on in memory, and nothing is durable until its owner has it write a new file ([`Engine::rewrite`]). Any other error stops it.

pub mod memory;
mod paced;
pub mod redb;
pub mod thread;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concur_core::{EncodedEntries, GroupId};
use thiserror::Error;

pub use self::memory::MemoryEngine;
pub use self::redb::{ENGINE_FORMAT_VERSION, EngineImage, RedbEngine};
pub use self::thread::{EngineCommand, EngineEvent, EngineOptions, EngineThread, Refused};

/// Keys and their new values; `None` removes the key. If a key occurs twice, the later entry wins.
pub type Bulk = Vec<(Bytes, Option<Bytes>)>;

/// The changes of one group's state, and the applied position after them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The group.
    pub group: GroupId,
    /// The changes.
    pub bulk: Bulk,
    /// The applied position after them.
    pub mark: Bytes,
}

/// Why an engine stopped. Its file is not written again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the state engine could not {operation}: {message}")]
pub struct EngineError {
    /// The operation that failed.
    pub operation: &'static str,
    /// Whether the disk was full; see [`says_no_room`](crate::says_no_room).
    pub full: bool,
    /// The engine's message.
    pub message: String,
}

impl EngineError {
    const DAMAGED: &str = "read what it holds";

    fn damaged(what: &str) -> Self {
        let message = format!(
            "it is damaged: {what}. Move the data directory away, replace the disk if it reports errors, and let the node join again with \
             an empty directory: it is rebuilt from its peers"
        );
        Self { operation: Self::DAMAGED, full: false, message }
    }

    /// Whether the file is not as it was written.
    pub fn is_damage(&self) -> bool {
        self.operation == Self::DAMAGED
    }
}

/// The applied state of all groups.
pub trait Engine: Send {
    /// Verifies what its opening has left unverified. An [`EngineThread`] calls this first.
    fn verify(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Applies writes in order, in one transaction. Readers see them when this returns. They survive a crash if `durable` is set, or after
    /// a later call that sets it. An empty slice makes earlier writes durable.
    fn apply(&mut self, writes: &[Write], durable: bool) -> Result<(), EngineError>;

    /// Makes the group's state equal to what a write holds, in one transaction: removes every key that it does not name, and leaves
    /// unchanged entries alone. Durable like a write without `durable`.
    fn replace(&mut self, write: &Write) -> Result<(), EngineError>;

    /// Changes the [stored index](concur_core::StateMachine::index_changes) of the group's present state, if this engine keeps one.
    fn write_index(&mut self, _group: GroupId, _bulk: &Bulk) -> Result<(), EngineError> {
        Ok(())
    }

    /// Converts some more of the file to the newest format, until it [is packed](EngineRead::is_packed). Older programs refuse it from the
    /// first call on.
    fn pack(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Begins to collect a new state for `group` beside its present one. An earlier unfinished install is dropped.
    fn begin_install(&mut self, group: GroupId) -> Result<(), EngineError>;

    /// Adds entries to the new state.
    fn install(&mut self, group: GroupId, bulk: &Bulk) -> Result<(), EngineError>;

    /// The same for entries as a peer sent them. Readers may see them only a few calls later.
    fn install_encoded(&mut self, group: GroupId, entries: &EncodedEntries) -> Result<(), EngineError> {
        self.install(group, &entries.to_vec().into_iter().map(|(key, value)| (key, Some(value))).collect())
    }

    /// Drops the new state, if one was begun.
    fn give_up_install(&mut self, group: GroupId) -> Result<(), EngineError>;

    /// Replaces the group's state by the collected one, at `mark`; durable when this returns.
    fn finish_install(&mut self, group: GroupId, mark: &Bytes) -> Result<(), EngineError>;

    /// Returns unused space to the file system. Returns false, and does nothing, while somebody holds a [`View`]. Readers have to wait
    /// meanwhile.
    fn compact(&mut self) -> Result<bool, EngineError>;

    /// Copies everything into a new file, if that fits into `free_bytes`, and goes on there. All is durable then, and no space is unused.
    /// Readers do not wait. After an error the engine holds what it held.
    fn rewrite(&mut self, _free_bytes: u64) -> Result<(), EngineError> {
        self.apply(&[], true)
    }

    /// Whether somebody holds a [`View`] that keeps space from being returned.
    fn is_viewed(&self) -> bool {
        false
    }

    /// Why nothing becomes durable, if the disk has refused a write. A call that returns this error has taken effect for readers.
    fn stalled(&self) -> Option<EngineError> {
        None
    }

    /// Tells the engine whether too much waits for it. If so, it no longer pauses between its writes.
    fn hurry(&mut self, _hurried: bool) {}

    /// The longest that the disk took to make something durable since this was asked last, if the engine measures that.
    fn slowest_sync(&mut self) -> Option<Duration> {
        None
    }

    /// The reading side.
    fn reader(&self) -> Arc<dyn EngineRead>;
}

/// The reading side of an [`Engine`]. It sees everything applied, durable or not.
pub trait EngineRead: Send + Sync {
    /// The groups that have a state.
    fn groups(&self) -> Result<Vec<GroupId>, EngineError>;

    /// The applied position of a group; `None` if it has no state.
    fn mark(&self, group: GroupId) -> Result<Option<Bytes>, EngineError>;

    /// One value.
    fn get(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// A consistent view of a group's whole state, which later writes do not change; `None` if the group has no state.
    fn view(&self, group: GroupId) -> Result<Option<View>, EngineError>;

    /// Ends the pauses of the write that is under way; see [`Engine::hurry`].
    fn hurry(&self) {}

    /// Whether [`Engine::pack`] has nothing left to do.
    fn is_packed(&self) -> bool {
        true
    }

    /// Whether [`Engine::verify`] has nothing left to do.
    fn is_verified(&self) -> bool {
        true
    }

    /// Waits for the result of [`Engine::verify`].
    fn await_verified(&self) -> Result<(), EngineError> {
        Ok(())
    }
}

/// Keys and values, in key order.
pub type Entries = Box<dyn Iterator<Item = Result<(Bytes, Bytes), EngineError>> + Send>;

/// A group's whole state at one mark, to load at a start or to stream. While a view exists the engine keeps everything that it shows, so
/// the file grows by what is written meanwhile.
pub struct View {
    /// The applied position of the state.
    pub mark: Bytes,
    begin: Box<dyn Fn() -> Result<Entries, EngineError> + Send>,
    scan: Option<Scan>,
}

type Scan = Box<dyn Fn(&mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), EngineError> + Send>;

impl View {
    fn new(mark: Bytes, begin: impl Fn() -> Result<Entries, EngineError> + Send + 'static) -> Self {
        Self { mark, begin: Box::new(begin), scan: None }
    }

    /// Shows the same entries as [`entries`](Self::entries) without a copy, until `visit` returns false.
    pub fn scan(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), EngineError> {
        match &self.scan {
            Some(scan) => scan(visit),
            None => self.entries()?.find(|entry| !entry.as_ref().is_ok_and(|(key, value)| visit(key, value))).transpose().map(drop),
        }
    }

    /// Iterates over the state from its beginning; each call gives the same entries.
    pub fn entries(&self) -> Result<Entries, EngineError> {
        (self.begin)()
    }
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("mark", &self.mark).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
