//! Requests that wait for the engine: to store everything applied, so that it can be read there, or to release unused space.
//!
//! The engine has a thread of its own, so neither blocks the node. Changes applied meanwhile gather in `behind`; the node refuses commands
//! only when that backlog is very large.

use super::group::Wanted;
use super::state::Driver;
use crate::handle::DefragmentError;
use concur_core::{GroupId, StateMachine};
use concur_store::engine::EngineCommand;

/// The least free space with which the node defragments.
const COMPACTION_BYTES: u64 = 8 << 20;
/// What a second file leaves free for the log, unless that is more than half.
const LEFT_BYTES: u64 = 256 << 20;

impl<M: StateMachine> Driver<M> {
    /// Passes the groups' requests to the engine. If the engine has failed, callers see only a closed channel.
    pub(crate) fn look_after_the_engine(&mut self) {
        let wanted = self.parts.groups.iter_mut().flat_map(|group| {
            let id = group.local.id;
            group.local.wanted.drain(..).map(move |wanted| (id, wanted))
        });
        let wanted: Vec<_> = wanted.collect();
        if wanted.iter().any(|(_, wanted)| matches!(wanted, Wanted::Kept(..) | Wanted::View(_))) {
            self.store_owed(None);
        }
        for (id, wanted) in wanted {
            if self.engine_failed.is_some() {
                if let Wanted::View(view) = wanted {
                    self.views.gone(id, view);
                }
                continue;
            }
            let wanted = match wanted {
                // Defragmentation moves data before it frees any, so the engine would run out of room.
                Wanted::Compacted(reply) if self.parts.dir.free_bytes().is_ok_and(|free| free < COMPACTION_BYTES) => {
                    let _ = reply.send(Err(DefragmentError::NoSpace));
                    continue;
                }
                Wanted::Compacted(reply) if self.upkeep.is_compacting() => {
                    self.upkeep.joined.push(reply);
                    continue;
                }
                wanted => wanted,
            };
            let number = self.upkeep.next;
            self.upkeep.next += 1;
            let passed = match &wanted {
                Wanted::Kept(..) | Wanted::View(_) => self.parts.behind.then(EngineCommand::Tell(number)),
                Wanted::Compacted(_) => self.parts.behind.then(EngineCommand::Defragment(
                    number,
                    self.parts.dir.free_bytes().map_or(0, |free| free - (free / 2).min(LEFT_BYTES)),
                )),
            };
            self.upkeep.waiting.insert(number, (id, wanted));
            if let Err(error) = passed {
                self.engine_gone(&error);
            }
        }
    }

    /// Opens a view of a group's state for a peer.
    pub(super) fn open_view(&mut self, id: GroupId, view: u64) {
        let group = self.parts.groups.iter().find(|group| group.local.id == id);
        let Some(bytes_max) = group.map(|group| group.local.replica.settings().transfer_bytes_max) else { return };
        match self.parts.behind.reader() {
            Some(engine) => self.views.open(id, view, engine, bytes_max),
            None => self.views.gone(id, view),
        }
    }
}
