//! The engine's reports, and requests that wait for it: to store everything applied, so that it can be read there, or to release unused space.
//!
//! The engine has a thread of its own, so neither blocks the node. Changes applied meanwhile gather in `behind`; the node refuses commands
//! only when that backlog is very large.

use super::state::Host;
use crate::handle::DefragmentError;
use crate::node::driver::behind::Behind;
use crate::node::driver::exchange::Notice;
use crate::node::driver::group::Wanted;
use crate::node::measure::Synced;
use bytes::Bytes;
use concur_core::{GroupId, Mark, Wire};
use concur_store::engine::{EngineCommand, EngineError, EngineEvent};

/// The least free space with which the node defragments.
const COMPACTION_BYTES: u64 = 8 << 20;
/// What a second file leaves free for the log, unless that is more than half.
const LEFT_BYTES: u64 = 256 << 20;

impl Host {
    /// Passes a group's request to the engine. If the engine has failed, callers see only a closed channel.
    pub(super) fn ask_engine(&mut self, group: GroupId, wanted: Wanted) {
        let number = self.upkeep.next;
        let command = match wanted {
            // A stalled engine can be read: it keeps in memory what its file lacks.
            Wanted::Kept(..) if self.room.is_stalled => EngineCommand::Tell(number),
            Wanted::Compacted(reply) if self.room.is_stalled => return self.rewrite_now(reply),
            _ if self.engine_failed.is_some() => return self.give_up(group, wanted),
            // Defragmentation moves data before it frees any, so the engine would run out of room.
            Wanted::Compacted(reply) if self.parts.dir.free_bytes().is_ok_and(|free| free < COMPACTION_BYTES) => {
                let _ = reply.send(Err(DefragmentError::NoSpace));
                return;
            }
            Wanted::Compacted(reply) if self.upkeep.is_compacting() => return self.upkeep.joined.push(reply),
            Wanted::Compacted(_) => {
                EngineCommand::Defragment(number, self.parts.dir.free_bytes().map_or(0, |free| free - (free / 2).min(LEFT_BYTES)))
            }
            Wanted::Kept(..) | Wanted::View(_) => EngineCommand::Tell(number),
        };
        self.upkeep.next += 1;
        self.upkeep.waiting.insert(number, (group, wanted));
        self.show_fullness();
        self.with_engine(|behind| behind.then(command));
    }

    /// Drops a request that the engine will not answer.
    pub(super) fn give_up(&mut self, group: GroupId, wanted: Wanted) {
        if let Wanted::View(view) = wanted {
            self.notify(group, Notice::ViewGone(group, view));
        }
    }

    /// Adds to what the engine has to do, which shows whether it has failed.
    pub(super) fn with_engine(&mut self, add: impl FnOnce(&mut Behind) -> Result<(), EngineError>) {
        let added = add(&mut self.parts.behind.lock());
        if let Err(error) = added {
            self.engine_gone(&error);
        }
    }

    pub(super) fn engine_told(&mut self, event: EngineEvent) {
        match event {
            EngineEvent::Durable(group, mark) => {
                if let Err(error) = self.parts.dir.note_state() {
                    tracing::warn!("{error}; it is noted later that there is a state");
                }
                if let Ok(mark) = Mark::<Bytes>::from_bytes(&mark) {
                    self.notify(group, Notice::Stored(group, Box::new(mark.frontier)));
                }
            }
            EngineEvent::Failed(error) => self.engine_gone(&error),
            EngineEvent::Stalled(error) => self.engine_stalled(&error),
            EngineEvent::Rewritten(result) => self.engine_rewritten(result),
            EngineEvent::Told(number, done) => {
                let view = self.upkeep.told(number, done, &self.parts.behind.lock());
                if let Some((group, view)) = view {
                    self.notify(group, Notice::OpenView(group, view));
                }
            }
            EngineEvent::Synced(took) => self.parts.synced.iter().for_each(|measure| measure(Synced::Engine, took)),
            EngineEvent::Written(..) => {}
        }
    }
}
