//! The heartbeat tick: retransmission, catch-up, revocation of failed owners, and timeouts. The timer runs only while a slot is undecided,
//! a read is pending or a peer lags.

use super::revocation::Stage;
use super::{BALLOT_ZERO, Mencius, Message, OwnerProgress, Proposal, REVOCATION_LOOKAHEAD, SlotRange, Timer};
use crate::saturation::is_retransmit_due;
use crate::slots::CatchUp;
use concur_base::{Context, ReplicaId, ReplicaSet, Ticket, Value};

impl Mencius {
    /// Starts the heartbeat timer if it is stopped.
    pub(super) fn start_ticking(&mut self, cx: &mut Context<Self>) {
        if self.voter_index.is_some() && !std::mem::replace(&mut self.is_ticking, true) {
            cx.arm(Timer::Tick, cx.config.heartbeat);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<Self>) {
        self.is_ticking = false;
        if self.voter_index.is_none() {
            return;
        }
        self.peers.tick();
        self.fetch_snapshot(cx);
        self.catch_up(cx);
        self.check_owners(cx);
        self.retransmit(cx);
        self.retry_reads(cx);
        if !self.is_busy() {
            return;
        }
        self.broadcast_progress(cx);
        self.start_ticking(cx);
    }

    fn is_busy(&self) -> bool {
        let decided_below = self.slots.decided_below();
        let has_pending_work = !self.proposals.is_empty() || !self.revocations.is_empty() || !self.reads.is_empty();
        has_pending_work
            || decided_below < self.used_below
            || self.pending_fetch.is_some()
            || !self.unresponsive_since_restart.is_empty()
            || !self.peers.have_all_decided_below(decided_below)
    }

    /// Broadcasts this replica's progress. Unresponsive peers that may be lagging get a request instead, which forces a response.
    fn broadcast_progress(&self, cx: &mut Context<Self>) {
        let decided_below = self.slots.decided_below();
        let unresponsive_peers =
            self.peers.unresponsive_peers(2).intersection(self.peers.lagging_peers(decided_below)).union(self.unresponsive_since_restart);
        self.send_catch_up(
            cx.config.others().minus(unresponsive_peers),
            CatchUp::Summary { decided_below, known_below: self.used_below },
            cx,
        );
        self.send_catch_up(unresponsive_peers, CatchUp::Request { from: decided_below }, cx);
    }

    /// An election timeout, in ticks.
    pub(super) fn election_ticks(cx: &Context<Self>) -> u32 {
        let ticks = cx.config.election.as_nanos() / cx.config.heartbeat.as_nanos().max(1);
        u32::try_from(ticks).unwrap_or(u32::MAX / 8).min(u32::MAX / 8)
    }

    /// Retransmits unanswered requests with backoff, and at most one message's worth of values per tick.
    fn retransmit(&mut self, cx: &mut Context<Self>) {
        let (voters, me) = (cx.config.voters(), self.me);
        let mut bytes = 0;
        for (&slot, proposal) in &mut self.proposals {
            proposal.elapsed_ticks = proposal.elapsed_ticks.saturating_add(1);
            // An owner that has promised a higher ballot for its slot no longer proposes there.
            if is_retransmit_due(proposal.elapsed_ticks, proposal.value.size_bytes()) && self.slots.promised_ballot(slot) == BALLOT_ZERO {
                if bytes > cx.config.message_bytes_max {
                    proposal.elapsed_ticks -= 1; // Keep it due for the next tick.
                    continue;
                }
                let missing_voters = voters.minus(proposal.accepted_by).without(me);
                bytes += proposal.value.size_bytes() * missing_voters.len();
                cx.send(
                    missing_voters,
                    Message::Accept { slot, value: Value::clone(&proposal.value), skipped_ranges: self.unsent_skips.clone() },
                );
            }
        }
        for (&index, revocation) in &mut self.revocations {
            revocation.elapsed_ticks = revocation.elapsed_ticks.saturating_add(1);
            let (owner, span, ballot) = (self.voters[index as usize], revocation.span, revocation.ballot);
            match &revocation.stage {
                _ if !is_retransmit_due(revocation.elapsed_ticks, 0) => {}
                Stage::Prepare { responses } => {
                    let missing_voters = voters.minus(responses.keys().copied().collect()).without(me);
                    cx.send(missing_voters, Message::Prepare { owner, span, ballot });
                }
                Stage::Propose { slot_values, accepted_by } => {
                    cx.send(voters.minus(*accepted_by).without(me), Message::Propose { span, ballot, slot_values: slot_values.clone() });
                }
            }
        }
    }

    /// Checks each owner's first undecided slot. If the slot is needed and has stalled, requests it and eventually revokes it.
    fn check_owners(&mut self, cx: &mut Context<Self>) {
        for index in 0..self.stride() {
            let (owner_index, owner) = (index as usize, self.voters[index as usize]);
            let undecided_slot = self.first_undecided[owner_index];
            self.revocations.retain(|&other, revocation| other != index || undecided_slot < revocation.span.end);
            let progress = &mut self.owner_progress[owner_index];
            if progress.slot != undecided_slot {
                *progress = OwnerProgress { slot: undecided_slot, is_slow: progress.is_slow, ..OwnerProgress::default() };
            } else if undecided_slot < self.used_below || self.needs_renewal(owner) {
                let progress = &mut self.owner_progress[owner_index];
                progress.elapsed_ticks = progress.elapsed_ticks.saturating_add(1);
            }
            if self.revocations.contains_key(&index) {
                continue;
            }
            if undecided_slot < self.used_below {
                self.request_slots(owner, cx);
            }
            if let Some(wait_ticks) = self.revocation_timeout(owner, cx)
                && self.owner_progress[owner_index].elapsed_ticks >= wait_ticks.saturating_add(self.revocation_delay(owner, cx))
            {
                let is_suspected = self.is_suspected(owner, cx);
                self.owner_progress[owner_index].is_slow |= !is_suspected && owner != self.me;
                self.revoke_slots(index, self.end_of_revocation(owner), cx);
            }
        }
    }

    /// How many ticks an owner's first undecided slot may stall before this replica revokes it; `None` if no revocation is needed.
    fn revocation_timeout(&self, owner: ReplicaId, cx: &Context<Self>) -> Option<u32> {
        let election_ticks = Self::election_ticks(cx);
        let undecided_slot = self.first_undecided[self.index_of(owner) as usize];
        if owner == self.me {
            // A slot left over from before a restart, or by a stalled revoker. A proposal that is making progress continues at ballot zero.
            let wait_ticks = match self.proposals.get(&undecided_slot) {
                None if self.slots.promised_ballot(undecided_slot) > BALLOT_ZERO => Some(election_ticks),
                None => Some(2),
                Some(proposal) => (!self.can_continue(undecided_slot, proposal)).then_some(election_ticks),
            };
            return wait_ticks.filter(|_| undecided_slot < self.used_below.min(self.next_free_slot));
        }
        match self.is_suspected(owner, cx) {
            true if undecided_slot < self.used_below => Some(2),
            true => self.needs_renewal(owner).then_some(0),
            false => (undecided_slot < self.used_below).then_some(2 * election_ticks),
        }
    }

    /// The end of a revocation's range. For another owner it is far enough ahead that the other voters keep their normal latency; for this
    /// replica's own slots it stops at the current proposals.
    fn end_of_revocation(&self, owner: ReplicaId) -> u64 {
        if owner != self.me {
            return self.used_below.saturating_add(REVOCATION_LOOKAHEAD);
        }
        let undecided_slot = self.first_undecided[self.index_of(owner) as usize];
        let first_continuing_slot = self
            .proposals
            .iter()
            .find(|(slot, proposal)| **slot > undecided_slot && self.can_continue(**slot, proposal))
            .map(|(&slot, _)| slot);
        first_continuing_slot.unwrap_or(self.next_free_slot).min(self.next_free_slot)
    }

    /// Whether an own proposal can continue at ballot zero, because no voter is known to have promised a higher ballot for it.
    fn can_continue(&self, slot: u64, proposal: &Proposal) -> bool {
        proposal.rejected_by.is_empty() && self.slots.promised_ballot(slot) == BALLOT_ZERO
    }

    /// How many ticks this replica leaves a revocation to other voters. Live voters are staggered, and back off randomly after a collision.
    fn revocation_delay(&mut self, owner: ReplicaId, cx: &mut Context<Self>) -> u32 {
        let (rank, election_ticks) = (self.revocation_rank(owner, cx), u64::from(Self::election_ticks(cx).max(1)));
        let owner_index = self.index_of(owner) as usize;
        let progress = &mut self.owner_progress[owner_index];
        *progress.extra_delay_ticks.get_or_insert_with(|| {
            let backoff = if progress.attempt_count == 0 { 1 } else { election_ticks << progress.attempt_count.min(5) };
            (2 * rank + cx.rng.below(backoff + rank)).min(u64::from(u32::MAX)) as u32
        })
    }

    /// The number of live voters ahead of this one in the revocation order for an owner's slots; the owner itself is first.
    fn revocation_rank(&self, owner: ReplicaId, cx: &Context<Self>) -> u64 {
        let (n, election_ticks) = (self.stride(), Self::election_ticks(cx));
        let index = self.index_of(owner);
        let distance = (self.voter_index.unwrap_or(0) + n - index) % n;
        let earlier_voters = (1..distance).map(|step| self.voters[((index + step) % n) as usize]);
        earlier_voters.filter(|&id| self.peers.is_alive(id, election_ticks)).count() as u64
    }

    /// Whether an owner appears to have failed: it is unresponsive, disconnected or marked slow.
    pub(super) fn is_suspected(&self, owner: ReplicaId, cx: &Context<Self>) -> bool {
        let has_failed = self.peers.is_down(owner) || !self.peers.is_alive(owner, Self::election_ticks(cx));
        owner != self.me && (has_failed || self.owner_progress[self.index_of(owner) as usize].is_slow)
    }

    /// Whether an owner's slots are revoked beyond the used ones, and half of the lookahead is consumed.
    fn needs_renewal(&self, owner: ReplicaId) -> bool {
        let undecided_slot = self.first_undecided[self.index_of(owner) as usize];
        undecided_slot >= self.used_below.saturating_add(self.stride())
            && undecided_slot < self.used_below.saturating_add(REVOCATION_LOOKAHEAD / 2)
    }

    /// Extends the revocations of failed owners after more slots are used. Only the first live voter does so.
    pub(super) fn renew_revocations(&mut self, cx: &mut Context<Self>) {
        for index in 0..self.stride() {
            let owner = self.voters[index as usize];
            let needs_revocation = self.needs_renewal(owner) && self.is_suspected(owner, cx) && !self.revocations.contains_key(&index);
            if needs_revocation && self.revocation_rank(owner, cx) == 0 {
                self.revoke_slots(index, self.end_of_revocation(owner), cx);
            }
        }
    }

    /// Requests an owner's needed, stalled slots: first from the owner, which skips its unused ones, then from all peers.
    fn request_slots(&self, owner: ReplicaId, cx: &mut Context<Self>) {
        let owner_index = self.index_of(owner) as usize;
        let span = SlotRange { from: self.first_undecided[owner_index], end: self.used_below };
        let can_continue = self.proposals.get(&span.from).is_some_and(|proposal| self.can_continue(span.from, proposal));
        let to = match self.owner_progress[owner_index].elapsed_ticks {
            _ if can_continue => ReplicaSet::EMPTY,
            1 if owner != self.me && !self.peers.is_down(owner) => ReplicaSet::one(owner),
            ticks if ticks == 1 || is_retransmit_due(ticks, 0) => cx.config.others(),
            _ => ReplicaSet::EMPTY,
        };
        cx.send_after(Ticket(0), to, Message::SlotRequest { owner, span }); // A request makes no promise.
    }

    /// Immediately requests from every owner the slots that this replica is waiting for.
    pub(super) fn request_from_all_owners(&self, cx: &mut Context<Self>) {
        for (&owner, &undecided_slot) in self.voters.iter().zip(&self.first_undecided) {
            if undecided_slot < self.used_below && owner != self.me {
                let span = SlotRange { from: undecided_slot, end: self.used_below };
                cx.send_after(Ticket(0), ReplicaSet::one(owner), Message::SlotRequest { owner, span }); // A request makes no promise.
            }
        }
    }
}
