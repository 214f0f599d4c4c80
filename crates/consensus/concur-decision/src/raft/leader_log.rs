//! The votes that a replica may send to the origins of batches; the rest of the shortcuts is shared (`slots/shortcuts`).

use super::messages::Message;
use super::state::Raft;
use crate::slots::shortcuts::{AcceptedPrefix, LeaderLog, Shortcut, ShortcutState};
use concur_base::{Context, Value};

impl LeaderLog for Raft {
    fn shortcut_state(&mut self) -> &mut ShortcutState {
        &mut self.shortcuts
    }

    fn shortcut_message(message: Shortcut) -> Message {
        Message::Shortcut(message)
    }

    /// A log that ends in the current term is a prefix of its leader's. Entries of earlier terms are never committed by counting (§5.4.2).
    fn accepted_prefix(&self) -> Option<AcceptedPrefix> {
        let end = self.log.end();
        (end.term == self.term).then_some(AcceptedPrefix { ballot: self.term.0, length: end.length })
    }

    fn accepted_value(&self, slot: u64) -> Option<&Value> {
        self.log.get(slot).map(|entry| &*entry.value)
    }

    fn decide_prefix(&mut self, length: u64, cx: &mut Context<Self>) {
        self.learn_commit_length(length, cx);
    }
}
