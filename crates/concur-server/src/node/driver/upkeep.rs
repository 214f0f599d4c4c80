//! Who waits for the engine: to have what is executed, so that it can be looked at where it is kept, or to give unused space back.
//!
//! The engine has a thread of its own, so neither holds the node up. What is executed meanwhile gathers (`behind`); only when very
//! much has are commands refused.

use super::group::Wanted;
use super::state::Driver;
use crate::handle::DefragmentError;
use concur_core::{GroupId, StateMachine};
use concur_store::engine::EngineCommand;

/// With less room on the disk nothing is compacted.
const COMPACTION_BYTES: u64 = 8 << 20;

impl<M: StateMachine> Driver<M> {
    /// Passes on what is wanted of the engine. Whoever waits hears nothing but the end of its channel if the engine failed.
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
                // It moves what is kept before it gives anything back, and would end the engine's run.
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
                // The log needs room too.
                Wanted::Compacted(_) => {
                    self.parts.behind.then(EngineCommand::Defragment(number, self.parts.dir.free_bytes().unwrap_or(0) / 2))
                }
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
