//! The acceptor role: one durable vote per slot and round. In a fast round the voter accepts the first value to arrive; in a classic round,
//! the coordinator's value.

use super::messages::{Message, Record};
use super::state::FastPaxos;
use super::{is_main_ballot, only_replica, recovery_ballot};
use concur_base::{Ballot, Context, ReplicaId, ReplicaSet, Value};
use std::sync::Arc;

impl FastPaxos {
    /// The lowest ballot at which this replica may still vote in a slot: the higher of its promises for all slots and for this slot.
    fn min_ballot(&self, slot: u64) -> Ballot {
        self.promised_ballot.max(self.slots.promised_ballot(slot))
    }

    /// Handles a proposer's value in a fast round. The message also shows that the round is fast, which is true regardless of the sender,
    /// so a voter may first learn it here.
    pub(super) fn handle_propose(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        first_fast_slot: u64,
        slot: u64,
        value: Value,
        cx: &mut Context<Self>,
    ) {
        if self.slots.is_decided(slot) {
            return self.send_decision(from, slot, cx);
        }
        if ballot > self.promised_ballot {
            let last_contact = self.last_contact;
            self.follow_coordinator(ballot, cx);
            self.last_contact = last_contact; // The message did not come from the coordinator.
        }
        self.learn_first_fast_slot(ballot, Some(first_fast_slot), cx);
        self.record_value(slot, ballot, &value, cx);
        if ballot < self.promised_ballot {
            let ballot = self.promised_ballot;
            return cx.send(only_replica(from), Message::Nack { ballot });
        }
        if self.first_fast_slot != Some(first_fast_slot) {
            return; // A ballot becomes fast only once.
        }
        let previous_vote = self.slots.vote(slot).filter(|(vote_ballot, _)| *vote_ballot == ballot).map(|(_, value)| value.id());
        let id = match previous_vote {
            Some(voted_id) => voted_id,
            // This replica has promised the slot's recovery round.
            None if self.min_ballot(slot) > ballot => return,
            None => {
                let id = value.id();
                self.vote_fast(slot, ballot, value, cx);
                id
            }
        };
        cx.send(ReplicaSet::one(from).with(ballot.owner), Message::Accepted { ballot, slot, id });
    }

    /// Votes in a fast round and promises the slot's recovery round: the vote doubles as a promise to the same coordinator (§3.2).
    fn vote_fast(&mut self, slot: u64, ballot: Ballot, value: Value, cx: &mut Context<Self>) {
        assert!(!value.is_reconfig(), "a fast round must not carry a reconfiguration entry");
        cx.persist(Record::Accepted { slot, ballot, is_fast: true, value: value.clone() });
        self.slots.accept(slot, ballot, Arc::new(value));
        self.slots.promise(slot, recovery_ballot(ballot));
    }

    /// Handles the coordinator's value in a classic round. The vote is also a promise for this slot.
    pub(super) fn handle_accept(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, value: Value, cx: &mut Context<Self>) {
        if self.slots.is_decided(slot) {
            return self.send_decision(from, slot, cx);
        }
        let min_ballot = self.min_ballot(slot);
        if ballot < min_ballot {
            return cx.send(only_replica(from), Message::Nack { ballot: min_ballot });
        }
        self.follow_coordinator(ballot, cx);
        let (id, is_main) = (value.id(), is_main_ballot(ballot));
        if is_main && self.first_fast_slot.is_some_and(|first_fast_slot| slot >= first_fast_slot && ballot == self.promised_ballot) {
            return; // A slot gets "any" or a value, never both.
        }
        match self.slots.vote(slot).filter(|(vote_ballot, _)| *vote_ballot == ballot).map(|(_, voted_value)| voted_value.id() == id) {
            Some(true) => {}
            Some(false) => return, // A classic ballot has one value.
            None => {
                cx.persist(Record::Accepted { slot, ballot, is_fast: false, value: value.clone() });
                self.slots.accept(slot, ballot, Arc::new(value));
            }
        }
        cx.send(only_replica(from), Message::Accepted { ballot, slot, id });
        self.repropose_if_lost(slot, id, cx);
    }

    /// Promises the recovery round for one slot and reports the last vote in it.
    pub(super) fn handle_prepare_slot(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, cx: &mut Context<Self>) {
        if self.slots.is_decided(slot) {
            return self.send_decision(from, slot, cx);
        }
        let min_ballot = self.min_ballot(slot);
        if ballot < min_ballot {
            return cx.send(only_replica(from), Message::Nack { ballot: min_ballot });
        }
        self.follow_coordinator(ballot, cx);
        if ballot > self.slots.promised_ballot(slot) {
            cx.persist(Record::SlotPromised { slot, ballot });
            self.slots.promise(slot, ballot);
        }
        let vote = self.slots.vote(slot).map(|(ballot, value)| crate::slots::Vote { ballot, value: Value::clone(value) });
        cx.send(only_replica(from), Message::PromiseSlot { ballot, slot, vote });
    }
}
