//! The votes that a replica may send to the origins of batches; the rest of the shortcuts is shared (`slots/shortcuts`).

use super::messages::Message;
use super::state::MultiPaxos;
use crate::slots::shortcuts::{AcceptedPrefix, LeaderLog, Shortcut, ShortcutState};
use concur_base::{Context, Value};

impl LeaderLog for MultiPaxos {
    fn shortcut_state(&mut self) -> &mut ShortcutState {
        &mut self.shortcuts
    }

    fn shortcut_message(message: Shortcut) -> Message {
        Message::Shortcut(message)
    }

    /// The prefix ends at the first slot without a vote at the promised ballot. A decided slot counts as one with a vote, as it does in
    /// `Accepted` (the `multipaxos` module docs explain why).
    fn accepted_prefix(&self) -> Option<AcceptedPrefix> {
        let has_current_vote = |slot: u64| self.slots.vote(slot).is_some_and(|(ballot, _)| ballot == self.promised_ballot);
        let first_gap = self.slots.holes().find(|&slot| !has_current_vote(slot));
        Some(AcceptedPrefix { ballot: super::ballot_number(self.promised_ballot), length: first_gap.unwrap_or(self.slots.known_below()) })
    }

    fn accepted_value(&self, slot: u64) -> Option<&Value> {
        self.slots.vote(slot).map(|(_, value)| &**value)
    }

    fn decide_prefix(&mut self, length: u64, cx: &mut Context<Self>) {
        self.learn_decided_prefix(length, u64::MAX, cx);
    }
}
