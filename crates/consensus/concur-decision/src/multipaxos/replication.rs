//! Phase 2: the leader replicates values to the acceptors, retransmits lost messages and sends heartbeats.
//!
//! An `Accept` carries consecutive slots, and a bounded number may be in flight to each acceptor. While their slots are undecided, the
//! leader retransmits those that time out, one at a time until a response arrives. An acceptor requests the decisions that were made
//! without it (see `catch_up`), so an absent acceptor costs the leader nothing.

use super::messages::{Message, Timer};
use super::progress::{InflightAccept, Progress};
use super::proposal::split_into_runs;
use super::state::{Leader, MultiPaxos, Role};
use crate::slots::{CatchUp, ReadIndex, Slots};
use crate::timeouts::check_quorum;
use concur_base::{Ballot, Context, ReplicaId, ReplicaSet, Ticket, Value};
use std::sync::Arc;

impl Leader {
    /// The next slot to send to a voter, if its window is not full and there is something to send.
    fn next_slot_for(&self, peer: &Progress) -> Option<u64> {
        let mut unacknowledged_proposals =
            self.pending_proposals.range(peer.next_slot..).filter(|(_, proposal)| !proposal.accepted_by.contains(peer.id));
        unacknowledged_proposals.next().filter(|_| peer.can_send()).map(|(&slot, _)| slot)
    }

    /// The undecided values of consecutive slots from `first` on, up to `bytes_max` but at least one.
    fn values_from(&self, first: u64, slots: &Slots, bytes_max: usize) -> Vec<Value> {
        let mut bytes = 0;
        let consecutive_proposals =
            self.pending_proposals.range(first..).zip(first..).take_while(|((slot, _), expected)| *slot == expected);
        let values =
            consecutive_proposals.map(|((&slot, _), _)| slots.vote(slot).expect("a leader must have accepted its own proposals").1);
        let fits_in_message = |value: &&Arc<Value>| {
            let is_first = bytes == 0;
            bytes += value.size_bytes();
            is_first || bytes <= bytes_max
        };
        values.take_while(fits_in_message).map(|value| Value::clone(value)).collect()
    }
}

impl MultiPaxos {
    /// Sends each acceptor its missing values, as far as its window allows. Acceptors that need the same values share one message.
    pub(super) fn replicate(&mut self, cx: &mut Context<Self>) {
        let Self { slots, role: Role::Leader(leader), promised_ballot, promise_ticket, .. } = self else { return };
        let others = cx.config.others();
        loop {
            let due_sends: Vec<(ReplicaId, u64)> = leader
                .peers
                .iter()
                .filter(|peer| others.contains(peer.id))
                .filter_map(|peer| Some((peer.id, leader.next_slot_for(peer)?)))
                .collect();
            let Some(first) = due_sends.iter().map(|&(_, slot)| slot).min() else { return };
            let to: ReplicaSet = due_sends.iter().filter(|&&(_, slot)| slot == first).map(|&(id, _)| id).collect();
            let values = leader.values_from(first, slots, cx.config.message_bytes_max);
            let end = first + values.len() as u64;
            for peer in leader.peers.iter_mut().filter(|peer| to.contains(peer.id)) {
                peer.next_slot = end;
                peer.in_flight.push_back(InflightAccept { first, end, sent_at: cx.now });
            }
            // The leader's own vote need not be durable yet. It counts only once it is durable; and if a restart loses it, the replica
            // proposes nothing more at this ballot, which is durable and never reused.
            cx.send_after(
                *promise_ticket,
                to,
                Message::Accept { ballot: *promised_ballot, first, values, decided_below: slots.decided_below() },
            );
        }
    }

    /// Handles the leader's phase 2a. Slots are independent. In a slot that it has already accepted at this ballot or knows to be decided,
    /// this replica just responds as if it had voted (the `multipaxos` module docs explain why).
    pub(super) fn handle_accept(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        first: u64,
        values: Vec<Value>,
        decided_below: u64,
        cx: &mut Context<Self>,
    ) {
        if !self.follow_leader(from, ballot, cx) {
            return;
        }
        let count = values.len() as u64;
        let is_new = |slot: u64| !self.slots.is_decided(slot) && self.slots.vote(slot).is_none_or(|(vote_ballot, _)| vote_ballot < ballot);
        let new_votes = values.into_iter().zip(first..).filter(|&(_, slot)| is_new(slot));
        let new_votes: Vec<(u64, Arc<Value>)> = new_votes.map(|(value, slot)| (slot, Arc::new(value))).collect();
        for run in split_into_runs(new_votes) {
            self.accept_run(ballot, run, cx);
        }
        // Sent once the votes are durable.
        cx.send(ReplicaSet::one(from), Message::Accepted { ballot, first, count });
        self.learn_decided_prefix(decided_below, first, cx);
    }

    /// Counts the votes of a voter, possibly this replica, in these slots.
    pub(super) fn handle_accepted(&mut self, from: ReplicaId, ballot: Ballot, first: u64, count: u64, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let (end, now) = (first + count, cx.now);
        if ballot != self.promised_ballot || end > leader.next_slot {
            return;
        }
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = now;
        peer.record_accepted(first, end);
        for proposal in leader.pending_proposals.range_mut(first..end).map(|(_, proposal)| proposal) {
            proposal.accepted_by.insert(from);
        }
        self.advance_commit(first, end, cx);
        self.replicate(cx);
    }

    /// Sends a leader's heartbeats or a candidate's requests, and retransmits unanswered messages.
    pub(super) fn tick_heartbeat(&mut self, cx: &mut Context<Self>) {
        match &self.role {
            Role::Follower(_) => {}
            Role::PrePrepareState(_) => {
                cx.arm(Timer::Heartbeat, cx.config.heartbeat);
                self.send_pre_prepare(cx);
            }
            Role::Candidate(_) => {
                cx.arm(Timer::Heartbeat, cx.config.heartbeat);
                // Messages to itself are never lost.
                self.send_prepare(cx.config.others(), cx);
                self.fetch_snapshot_as_candidate(cx);
            }
            Role::Leader(leader) if check_quorum(leader.peers.iter().map(|peer| (peer.id, peer.last_contact)), cx) => {
                cx.arm(Timer::Heartbeat, cx.config.heartbeat);
                self.probe_own_disk(cx);
                self.send_heartbeat(cx);
                self.retransmit(cx);
                self.transfer_leadership(cx);
            }
            Role::Leader(_) => self.become_follower(cx),
        }
        self.fetch_snapshot(cx);
    }

    /// Sends a message to self, which is delivered once all earlier records, including all own votes so far, are durable.
    fn probe_own_disk(&self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &self.role else { return };
        let first = leader.pending_proposals.first_key_value().map_or(leader.next_slot, |(&slot, _)| slot);
        let disk_probe = Message::Accepted { ballot: self.promised_ballot, first, count: leader.next_slot - first };
        cx.send(ReplicaSet::one(cx.config.me), disk_probe);
    }

    /// Sends one heartbeat to all voters.
    pub(super) fn send_heartbeat(&self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &self.role else { return };
        let (round, decided_below, first_new_slot) = (leader.reads.round, self.slots.decided_below(), leader.first_new_slot);
        // The heartbeat carries only the leader's ballot, which is durable, and state that a quorum holds.
        cx.send_after(
            self.promise_ticket,
            cx.config.others(),
            Message::Heartbeat { ballot: self.promised_ballot, round, decided_below, first_new_slot },
        );
    }

    fn retransmit(&mut self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let timeout = (cx.config.election / 4).max(cx.config.heartbeat * 2);
        for peer in leader.peers.iter_mut().filter(|peer| peer.is_overdue(cx.now, timeout + cx.link_delays.allowance_for(peer.id))) {
            peer.become_probe();
        }
        self.replicate(cx);
    }

    pub(super) fn handle_heartbeat(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        round: u64,
        [decided_below, first_new_slot]: [u64; 2],
        cx: &mut Context<Self>,
    ) {
        if !self.follow_leader(from, ballot, cx) {
            return;
        }
        self.learn_decided_prefix(decided_below, u64::MAX, cx);
        self.fail_stale_proposals(ballot, first_new_slot, cx);
        let own_decided_below = self.slots.decided_below();
        // The response states that this replica knows no higher ballot. That stays true if a restart loses the current one: any promise or
        // response at a higher ballot would have waited for its record, so no higher ballot can be lost.
        cx.send_after(Ticket(0), ReplicaSet::one(from), Message::HeartbeatResponse { ballot, round, decided_below: own_decided_below });
        if let Role::Follower(follower) = &mut self.role {
            let has_missed_decisions = own_decided_below < decided_below.min(follower.last_announced_below);
            follower.last_announced_below = decided_below;
            if has_missed_decisions {
                // Everything sent before the previous heartbeat has arrived or is lost. A request makes no promise.
                cx.send_after(Ticket(0), ReplicaSet::one(from), Message::CatchUp(CatchUp::Request { from: own_decided_below }));
            }
        }
        self.fetch_snapshot(cx);
    }

    pub(super) fn handle_heartbeat_response(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        round: u64,
        decided_below: u64,
        cx: &mut Context<Self>,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        if ballot != self.promised_ballot || round > leader.reads.round {
            return;
        }
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = cx.now;
        peer.heartbeat_round = peer.heartbeat_round.max(round);
        peer.decided_below = peer.decided_below.max(decided_below);
        self.confirm_reads(cx);
    }
}
