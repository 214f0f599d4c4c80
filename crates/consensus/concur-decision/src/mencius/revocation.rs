//! Revocation: a voter decides a range of slots that their owner has left undecided.
//!
//! Phase 1 obtains promises for every undecided slot of one owner in a range, and collects the votes. Phase 2 proposes in each slot the
//! value of the highest vote, or a no-op if there is none. The range shares one ballot and one response per voter, but each slot has its
//! own promise and vote.

use super::{
    Mencius, Message, OWN_SLOTS_RECOVERED, OWN_SLOTS_REVOKED, OwnerProgress, REVOCATION_PREEMPTED, REVOCATION_RENEWED, REVOKED_WITH_NOOPS,
    REVOKED_WITH_VALUE, Record, SLOTS_REVOKED, SlotRange, SlotReport, SlotValues,
};
use crate::slots::Slot;
use concur_base::{Ballot, Context, Instance, Phase, ReplicaId, ReplicaSet, Ticket, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A revocation that this replica drives.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Revocation {
    /// The slots.
    pub(super) span: SlotRange,
    pub(super) ballot: Ballot,
    pub(super) stage: Stage,
    /// Ticks since the last response.
    pub(super) elapsed_ticks: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// Phase 1: for each voter, the slot below which its reports are complete, and the reports.
    Prepare { responses: BTreeMap<ReplicaId, (u64, Vec<SlotReport>)> },
    /// Phase 2: the proposed values, and the voters that have accepted them.
    Propose { slot_values: SlotValues, accepted_by: ReplicaSet },
}

/// Identifies a revocation by its owner, slots and ballot.
type RevocationKey = (ReplicaId, SlotRange, Ballot);

impl Mencius {
    /// Starts revoking an owner's undecided slots below `end`, at a ballot never used in any of them. The ballot is durable before it is
    /// sent.
    pub(super) fn revoke_slots(&mut self, index: u64, end: u64, cx: &mut Context<Self>) {
        let span = SlotRange { from: self.first_undecided[index as usize], end: end.min(self.window_end()) };
        if span.from >= span.end {
            return;
        }
        let owner = self.voters[index as usize];
        let undecided_slots = self.slots_of(index, span).filter(|&slot| !self.slots.is_decided(slot));
        let promised_round = undecided_slots.map(|slot| self.slots.promised_ballot(slot).round).max().unwrap_or(0);
        let ballot = Ballot { round: promised_round.max(self.owner_progress[index as usize].highest_round) + 1, owner: self.me };
        let note_name = match () {
            () if owner == self.me => OWN_SLOTS_RECOVERED,
            () if span.from >= self.used_below => REVOCATION_RENEWED,
            () => SLOTS_REVOKED,
        };
        cx.note(note_name, Some(Instance::slot(span.from)));
        self.promise_range(owner, span, ballot, cx);
        let (end, reports) = self.collect_reports(index, span, cx);
        self.revocations.insert(index, Revocation { span, ballot, stage: Stage::Prepare { responses: BTreeMap::new() }, elapsed_ticks: 0 });
        cx.send(cx.config.others(), Message::Prepare { owner, span, ballot });
        cx.send(ReplicaSet::one(self.me), Message::Promise { owner, span, ballot, end, reports });
        self.start_ticking(cx);
    }

    /// Promises a ballot in every undecided slot of the range that has no higher promise. Own slots in the range are then no longer free.
    fn promise_range(&mut self, owner: ReplicaId, span: SlotRange, ballot: Ballot, cx: &mut Context<Self>) {
        let index = self.index_of(owner);
        let has_lower_promise = |&slot: &u64| !self.slots.is_decided(slot) && self.slots.promised_ballot(slot) < ballot;
        for slot in self.slots_of(index, span).filter(has_lower_promise).collect::<Vec<_>>() {
            self.slots.promise(slot, ballot);
        }
        cx.persist(Record::Promised { owner, span, ballot });
        self.abandon_lower_revocation(index, ballot);
        let old_next_free_slot = self.next_free_slot;
        self.advance_next_free();
        if self.next_free_slot != old_next_free_slot && ballot.owner != self.me {
            cx.note(OWN_SLOTS_REVOKED, Some(Instance::slot(old_next_free_slot)));
        }
    }

    /// Abandons this replica's revocation of an owner's slots if its ballot is lower than `ballot`.
    fn abandon_lower_revocation(&mut self, index: u64, ballot: Ballot) {
        if self.revocations.get(&index).is_some_and(|revocation| revocation.ballot < ballot) {
            self.revocations.remove(&index);
        }
    }

    /// Promises a revoker's ballot and reports the local votes and decisions.
    pub(super) fn handle_prepare(&mut self, from: ReplicaId, owner: ReplicaId, span: SlotRange, ballot: Ballot, cx: &mut Context<Self>) {
        let index = self.index_of(owner);
        if span.from < self.slots.base() {
            return self.send_compacted(from, cx);
        }
        if span.end > self.window_end() {
            return;
        }
        let undecided_slots: Vec<u64> = self.slots_of(index, span).filter(|&slot| !self.slots.is_decided(slot)).collect();
        let promised_ballot = undecided_slots.iter().map(|&slot| self.slots.promised_ballot(slot)).max().unwrap_or_default();
        if promised_ballot > ballot {
            return cx.send(ReplicaSet::one(from), Message::Nack { owner, span, ballot: promised_ballot });
        }
        if undecided_slots.iter().any(|&slot| self.slots.promised_ballot(slot) < ballot) {
            self.promise_range(owner, span, ballot, cx);
            self.reset_revocation_timeout(index);
            self.start_ticking(cx);
        }
        let (end, reports) = self.collect_reports(index, span, cx);
        cx.send(ReplicaSet::one(from), Message::Promise { owner, span, ballot, end, reports });
    }

    /// Returns the slot below which the reports are complete, and as many votes and decisions in an owner's slots as fit in one message.
    fn collect_reports(&self, index: u64, span: SlotRange, cx: &Context<Self>) -> (u64, Vec<SlotReport>) {
        let (mut reports, mut bytes): (Vec<SlotReport>, usize) = (Vec::new(), 0);
        for slot in self.slots_of(index, span) {
            let (ballot, value) = match self.slots.get(slot) {
                Some(Slot::Decided(value)) => (None, value),
                Some(Slot::Open { vote: Some((ballot, value)), .. }) => (Some(*ballot), value),
                _ => continue,
            };
            let end = slot + self.stride();
            match reports.last_mut() {
                Some(last) if value.is_noop() && last.value.is_noop() && (last.ballot, last.span.end) == (ballot, slot) => {
                    last.span.end = end
                }
                _ => {
                    bytes += value.size_bytes();
                    if bytes > cx.config.message_bytes_max && !reports.is_empty() {
                        return (slot, reports);
                    }
                    reports.push(SlotReport { span: SlotRange { from: slot, end }, ballot, value: Value::clone(value) });
                }
            }
        }
        (span.end, reports)
    }

    /// Records a voter's promise and reports.
    pub(super) fn handle_promise(
        &mut self,
        from: ReplicaId,
        key: RevocationKey,
        end: u64,
        reports: Vec<SlotReport>,
        cx: &mut Context<Self>,
    ) {
        let Some((index, revocation)) = self.active_revocation(key) else { return };
        let Stage::Prepare { responses } = &mut revocation.stage else { return };
        responses.insert(from, (end, reports));
        let responders: ReplicaSet = responses.keys().copied().collect();
        if cx.config.quorums.is_quorum(Phase::Prepare, responders) {
            let responses = std::mem::take(responses);
            self.finish_prepare(index, key, responses.into_values().collect(), cx);
        }
    }

    /// The revocation that a message refers to, if it is still active.
    fn active_revocation(&mut self, (owner, span, ballot): RevocationKey) -> Option<(u64, &mut Revocation)> {
        let index = self.index_of(owner);
        let revocation = self.revocations.get_mut(&index)?;
        let is_same_revocation = (revocation.span, revocation.ballot) == (span, ballot);
        revocation.elapsed_ticks = if is_same_revocation { 0 } else { revocation.elapsed_ticks };
        is_same_revocation.then_some((index, revocation))
    }

    /// Completes phase 1 once a quorum has responded. For each slot that the whole quorum reported, proposes the value of the highest vote,
    /// or a no-op if there is none. Slots reported as decided are decided locally.
    fn finish_prepare(
        &mut self,
        index: u64,
        (owner, span, ballot): RevocationKey,
        responses: Vec<(u64, Vec<SlotReport>)>,
        cx: &mut Context<Self>,
    ) {
        let mut end = responses.iter().map(|(end, _)| *end).min().unwrap_or(span.from);
        let mut highest_votes: BTreeMap<u64, (Option<Ballot>, Arc<Value>)> = BTreeMap::new();
        for report in responses.into_iter().flat_map(|(_, reports)| reports) {
            let value = Arc::new(report.value);
            for slot in self.slots_of(index, report.span) {
                match highest_votes.get(&slot) {
                    Some((previous_vote, _)) if !outranks(report.ballot, *previous_vote) => {}
                    _ => drop(highest_votes.insert(slot, (report.ballot, Arc::clone(&value)))),
                }
            }
        }
        let (mut slot_values, mut bytes, noop) = (SlotValues::new(owner), 0, Arc::new(Value::Noop));
        for slot in self.slots_of(index, span) {
            let (vote, value) = highest_votes.get(&slot).map_or((Some(super::BALLOT_ZERO), &noop), |(vote, value)| (*vote, value));
            if vote.is_none() {
                self.decide_slot(slot, value, cx);
            }
            if slot >= end || self.slots.is_decided(slot) {
                continue;
            }
            bytes += value.size_bytes();
            if bytes > cx.config.message_bytes_max && !slot_values.values.is_empty() && !value.is_noop() {
                end = slot;
                continue;
            }
            slot_values.push(slot, value, self.stride());
        }
        if slot_values.is_empty() {
            self.revocations.remove(&index);
            return self.continue_revocation(index, span, cx);
        }
        self.start_propose(index, (owner, span, ballot), slot_values, cx);
    }

    fn start_propose(&mut self, index: u64, (owner, span, ballot): RevocationKey, slot_values: SlotValues, cx: &mut Context<Self>) {
        let Some(revocation) = self.revocations.get_mut(&index) else { return };
        revocation.stage = Stage::Propose { slot_values: slot_values.clone(), accepted_by: ReplicaSet::EMPTY };
        self.accept_values(ballot, &slot_values, cx);
        cx.send(cx.config.others(), Message::Propose { span, ballot, slot_values });
        cx.send(ReplicaSet::one(self.me), Message::ProposeOk { owner, span, ballot });
    }

    /// Accepts the values in every locally undecided slot that lacks this vote, and persists exactly those votes. Returns false if there
    /// are none.
    fn accept_values(&mut self, ballot: Ballot, slot_values: &SlotValues, cx: &mut Context<Self>) -> bool {
        let mut new_votes = self.expand_undecided(slot_values);
        new_votes.retain(|(slot, _)| self.slots.vote(*slot).is_none_or(|(previous_vote, _)| previous_vote != ballot));
        let (mut accepted_values, stride) = (SlotValues::new(slot_values.owner), self.stride());
        let mut used_below = 0;
        for (slot, value) in new_votes {
            self.slots.accept(slot, ballot, Arc::clone(&value));
            accepted_values.push(slot, &value, stride);
            used_below = used_below.max(if value.is_noop() { 0 } else { slot + 1 });
        }
        self.advance_next_free();
        let has_new_votes = !accepted_values.is_empty();
        if has_new_votes {
            cx.persist(Record::RevocationAccepted { ballot, slot_values: accepted_values });
        }
        self.observe_used_below(used_below, cx);
        has_new_votes
    }

    /// Handles a revoker's phase 2a. In a locally decided slot, this replica counts as having accepted only if the proposed value is the
    /// decided one; at a ballot below the decision's it may differ.
    pub(super) fn handle_propose(
        &mut self,
        from: ReplicaId,
        span: SlotRange,
        ballot: Ballot,
        slot_values: &SlotValues,
        cx: &mut Context<Self>,
    ) {
        let owner = slot_values.owner;
        let last = slot_values.noops.iter().map(|span| span.end.saturating_sub(self.stride()));
        if last.chain(slot_values.values.iter().map(|(slot, _)| *slot)).any(|last| last >= self.window_end()) {
            return;
        }
        if span.from < self.slots.base() {
            return self.send_compacted(from, cx);
        }
        let contradicts_decision =
            |(slot, value): &(u64, Arc<Value>)| self.slots.value(*slot).is_some_and(|decided_value| decided_value != value);
        if let Some((slot, _)) = self.expand_from(slot_values, span.from).into_iter().find(contradicts_decision) {
            return self.send_decisions(from, owner, SlotRange { from: slot, end: u64::MAX }, cx);
        }
        let promised_ballot =
            self.expand_undecided(slot_values).iter().map(|(slot, _)| self.slots.promised_ballot(*slot)).max().unwrap_or_default();
        if promised_ballot > ballot {
            return cx.send(ReplicaSet::one(from), Message::Nack { owner, span, ballot: promised_ballot });
        }
        // A ballot has one value per slot, so no correct replica sent this.
        let conflicts_with_vote = |(slot, value): &(u64, Arc<Value>)| {
            self.slots.vote(*slot).is_some_and(|(at, previous_vote)| at == ballot && previous_vote != value)
        };
        if self.expand_undecided(slot_values).iter().any(conflicts_with_vote) {
            return;
        }
        self.abandon_lower_revocation(self.index_of(owner), ballot);
        // A pure retransmission does not reset the revocation timeout, because the sender may not be receiving the responses.
        if self.accept_values(ballot, slot_values, cx) {
            self.reset_revocation_timeout(self.index_of(owner));
        }
        self.start_ticking(cx);
        cx.send(ReplicaSet::one(from), Message::ProposeOk { owner, span, ballot });
    }

    /// Counts a voter's acceptance of the whole proposal.
    pub(super) fn handle_propose_ok(&mut self, from: ReplicaId, key: RevocationKey, cx: &mut Context<Self>) {
        let Some((index, revocation)) = self.active_revocation(key) else { return };
        let Stage::Propose { slot_values, accepted_by } = &mut revocation.stage else { return };
        accepted_by.insert(from);
        if !cx.config.quorums.is_quorum(Phase::Accept, *accepted_by) {
            return;
        }
        let slot_values = slot_values.clone();
        self.revocations.remove(&index);
        cx.note(if slot_values.values.is_empty() { REVOKED_WITH_NOOPS } else { REVOKED_WITH_VALUE }, Some(Instance::slot(key.1.from)));
        // A quorum holds the values durably, so they stay decided whatever this replica loses in a crash.
        cx.send_after(Ticket(0), cx.config.others(), Message::Decisions { slot_values: slot_values.clone() });
        self.decide_all(&slot_values, cx);
        self.continue_revocation(index, key.1, cx);
    }

    /// Continues with the slots that did not fit into one message.
    fn continue_revocation(&mut self, index: u64, span: SlotRange, cx: &mut Context<Self>) {
        if self.first_undecided[index as usize] < span.end {
            self.revoke_slots(index, span.end, cx);
        }
    }

    /// Handles a voter's compaction of the slots below `below`, for which it will not respond to a `Prepare`. Restarts the affected
    /// revocations after the local decided prefix; compacted slots that are still unknown must be learned first.
    pub(super) fn restart_stale_revocations(&mut self, below: u64, cx: &mut Context<Self>) {
        let stale = |(_, revocation): &(&u64, &Revocation)| revocation.span.from < below.min(self.slots.decided_below());
        let stale: Vec<(u64, SlotRange)> =
            self.revocations.iter().filter(stale).map(|(&index, revocation)| (index, revocation.span)).collect();
        for (index, span) in stale {
            self.revocations.remove(&index);
            self.continue_revocation(index, span, cx);
        }
    }

    /// Handles a voter's promise of a higher ballot in these slots. Competing revokers back off randomly, and an owner waits for the
    /// result.
    pub(super) fn handle_nack(&mut self, from: ReplicaId, owner: ReplicaId, span: SlotRange, ballot: Ballot, cx: &mut Context<Self>) {
        let index = self.index_of(owner);
        if self.revocations.get(&index).is_some_and(|revocation| revocation.span == span && revocation.ballot < ballot) {
            cx.note(REVOCATION_PREEMPTED, Some(Instance::slot(span.from)));
            self.revocations.remove(&index);
            let progress = &mut self.owner_progress[index as usize];
            let (attempt_count, highest_round) = (progress.attempt_count.saturating_add(1), progress.highest_round.max(ballot.round));
            *progress = OwnerProgress { attempt_count, highest_round, elapsed_ticks: 0, extra_delay_ticks: None, ..*progress };
        }
        if owner == self.me {
            let progress = &mut self.owner_progress[index as usize];
            progress.highest_round = progress.highest_round.max(ballot.round);
            self.abandon_revoked_slots(from, span, ballot, cx);
        }
    }

    /// Handles the rejection of an own proposal by a voter that has promised a revoker's ballot, and so will reject every proposal up to
    /// the end of that range. If the rejecting and failed voters leave no quorum at ballot zero, this replica abandons those slots even if
    /// the revoker never contacts it. Otherwise each slot would delay a proposal by an election timeout.
    fn abandon_revoked_slots(&mut self, from: ReplicaId, span: SlotRange, ballot: Ballot, cx: &mut Context<Self>) {
        let failed_voters: ReplicaSet = cx.config.others().iter().filter(|&id| self.is_suspected(id, cx)).collect();
        let Some(proposal) = self.proposals.get_mut(&span.from) else { return };
        proposal.rejected_by.insert(from);
        let is_quorum_possible =
            cx.config.quorums.is_quorum(Phase::Accept, cx.config.voters().minus(proposal.rejected_by).minus(failed_voters));
        let free_range = SlotRange { from: self.next_free_slot.max(span.from), end: span.end.min(self.window_end()) };
        if !is_quorum_possible && free_range.from < free_range.end {
            self.promise_range(self.me, free_range, ballot, cx);
        }
    }

    /// Abandons a revocation if one of its slots was decided with a different value. That happened at a higher ballot, so no voter will
    /// accept this proposal as a whole.
    pub(super) fn abandon_if_contradicted(&mut self, index: u64, slot: u64, value: &Value, cx: &mut Context<Self>) {
        let Some(Revocation { stage: Stage::Propose { slot_values, .. }, .. }) = self.revocations.get(&index) else { return };
        let proposed_value = slot_values.values.iter().find(|(value_slot, _)| *value_slot == slot).map(|(_, value)| value);
        let is_noop_slot = slot_values.noops.iter().any(|span| (span.from..span.end).contains(&slot));
        let is_contradicted =
            if is_noop_slot { !value.is_noop() } else { proposed_value.is_some_and(|proposed_value| proposed_value != value) };
        if is_contradicted {
            cx.note(REVOCATION_PREEMPTED, Some(Instance::slot(slot)));
            self.revocations.remove(&index);
        }
    }

    /// Restarts the revocation timeout, because another replica is revoking the owner's slots.
    fn reset_revocation_timeout(&mut self, index: u64) {
        let progress = &mut self.owner_progress[index as usize];
        (progress.elapsed_ticks, progress.extra_delay_ticks) = (0, None);
    }
}

/// Whether `vote` outranks `previous_vote`. A decision (`None`) outranks every vote.
fn outranks(vote: Option<Ballot>, previous_vote: Option<Ballot>) -> bool {
    match (vote, previous_vote) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(vote), Some(previous_vote)) => vote > previous_vote,
    }
}
