//! The votes that a replica may send to the origins of batches; the rest of the shortcuts is shared (`slots/shortcuts`).

use super::messages::Message;
use super::state::Zab;
use crate::slots::shortcuts::{AcceptedPrefix, LeaderLog, Shortcut, ShortcutState};
use concur_base::{Context, Value};

impl LeaderLog for Zab {
    fn shortcut_state(&mut self) -> &mut ShortcutState {
        &mut self.shortcuts
    }

    fn shortcut_message(message: Shortcut) -> Message {
        Message::Shortcut(message)
    }

    /// A synchronized history is a prefix of the leader's. Proposals that overtake `NewLeader` do not count until the replica has adopted
    /// the epoch, because a history without them could outrank its own.
    fn accepted_prefix(&self) -> Option<AcceptedPrefix> {
        let end = self.history.end();
        let is_broadcast = self.is_synchronized() && end.epoch == self.accepted_epoch;
        is_broadcast.then_some(AcceptedPrefix { ballot: self.accepted_epoch.0, length: end.length })
    }

    fn accepted_value(&self, slot: u64) -> Option<&Value> {
        self.history.get(slot).map(|entry| &*entry.value)
    }

    fn decide_prefix(&mut self, length: u64, cx: &mut Context<Self>) {
        self.commit_to(length, cx);
    }
}
