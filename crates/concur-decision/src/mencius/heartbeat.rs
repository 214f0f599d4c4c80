//! The heartbeat tick: retransmission, catch-up, revocation of failed owners, and timeouts. The timer runs only while a slot is undecided,
//! a read is pending or a peer lags.

use super::revocation::Stage;
use super::{Mencius, Message, Proposal, REVOCATION_LOOKAHEAD, SlotRange, Timer, Watch, ZERO};
use crate::slots::CatchUp;
use concur_core::{Context, ReplicaId, ReplicaSet, Ticket, Value};

impl Mencius {
    /// Starts the heartbeat timer if it is stopped.
    pub(super) fn start_ticking(&mut self, cx: &mut Context<Self>) {
        if self.voter_index.is_some() && !std::mem::replace(&mut self.ticking, true) {
            cx.arm(Timer::Tick, cx.config.heartbeat);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<Self>) {
        self.ticking = false;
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
        let decided = self.slots.decided();
        let driven = !self.proposals.is_empty() || !self.revocations.is_empty() || !self.reads.is_empty();
        driven
            || decided < self.used
            || self.pending_fetch.is_some()
            || !self.silent_since_restart.is_empty()
            || !self.peers.all_decided_to(decided)
    }

    /// Broadcasts this replica's progress. Silent peers that may be lagging get a request instead, which forces a response.
    fn broadcast_progress(&self, cx: &mut Context<Self>) {
        let decided = self.slots.decided();
        let silent = self.peers.silent(2).intersection(self.peers.lagging(decided)).union(self.silent_since_restart);
        self.send_catch_up(cx.config.others().minus(silent), CatchUp::Summary { decided, known: self.used }, cx);
        self.send_catch_up(silent, CatchUp::Request { from: decided }, cx);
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
            proposal.ticks = proposal.ticks.saturating_add(1);
            // An owner that has promised a higher ballot for its slot no longer proposes there.
            if is_due(proposal.ticks) && self.slots.promised(slot) == ZERO {
                if bytes > cx.config.message_bytes_max {
                    proposal.ticks -= 1; // Keep it due for the next tick.
                    continue;
                }
                let missing = voters.minus(proposal.oks).without(me);
                bytes += proposal.value.size_bytes() * missing.len();
                cx.send(missing, Message::Accept { slot, value: Value::clone(&proposal.value), skipped: self.unsent_skips.clone() });
            }
        }
        for (&index, revocation) in &mut self.revocations {
            revocation.ticks = revocation.ticks.saturating_add(1);
            let (owner, span, ballot) = (self.voters[index as usize], revocation.span, revocation.ballot);
            match &revocation.stage {
                _ if !is_due(revocation.ticks) => {}
                Stage::Prepare { responses } => {
                    let missing = voters.minus(responses.keys().copied().collect()).without(me);
                    cx.send(missing, Message::Prepare { owner, span, ballot });
                }
                Stage::Propose { slot_values, oks } => {
                    cx.send(voters.minus(*oks).without(me), Message::Propose { span, ballot, slot_values: slot_values.clone() });
                }
            }
        }
    }

    /// Checks each owner's first undecided slot. If the slot is needed and has stalled, requests it and eventually revokes it.
    fn check_owners(&mut self, cx: &mut Context<Self>) {
        for index in 0..self.stride() {
            let (at, owner) = (index as usize, self.voters[index as usize]);
            let open = self.first_undecided[at];
            self.revocations.retain(|&other, revocation| other != index || open < revocation.span.end);
            let watch = &mut self.watches[at];
            if watch.slot != open {
                *watch = Watch { slot: open, slow: watch.slow, ..Watch::default() };
            } else if open < self.used || self.needs_renewal(owner) {
                let watch = &mut self.watches[at];
                watch.ticks = watch.ticks.saturating_add(1);
            }
            if self.revocations.contains_key(&index) {
                continue;
            }
            if open < self.used {
                self.request_slots(owner, cx);
            }
            if let Some(wait) = self.revocation_timeout(owner, cx)
                && self.watches[at].ticks >= wait.saturating_add(self.revocation_delay(owner, cx))
            {
                let suspected = self.is_suspected(owner, cx);
                self.watches[at].slow |= !suspected && owner != self.me;
                self.revoke(index, self.end_of_revocation(owner), cx);
            }
        }
    }

    /// How many ticks an owner's first undecided slot may stall before this replica revokes it; `None` if no revocation is needed.
    fn revocation_timeout(&self, owner: ReplicaId, cx: &Context<Self>) -> Option<u32> {
        let election = Self::election_ticks(cx);
        let open = self.first_undecided[self.index_of(owner) as usize];
        if owner == self.me {
            // A slot left over from before a restart, or by a stalled revoker. A proposal that is making progress continues at ballot zero.
            let wait = match self.proposals.get(&open) {
                None if self.slots.promised(open) > ZERO => Some(election),
                None => Some(2),
                Some(proposal) => (!self.can_continue(open, proposal)).then_some(election),
            };
            return wait.filter(|_| open < self.used.min(self.next));
        }
        match self.is_suspected(owner, cx) {
            true if open < self.used => Some(2),
            true => self.needs_renewal(owner).then_some(0),
            false => (open < self.used).then_some(2 * election),
        }
    }

    /// The end of a revocation's range. For another owner it is far enough ahead that the other voters keep their normal latency; for this
    /// replica's own slots it stops at the current proposals.
    fn end_of_revocation(&self, owner: ReplicaId) -> u64 {
        if owner != self.me {
            return self.used.saturating_add(REVOCATION_LOOKAHEAD);
        }
        let open = self.first_undecided[self.index_of(owner) as usize];
        let continuing =
            self.proposals.iter().find(|(slot, proposal)| **slot > open && self.can_continue(**slot, proposal)).map(|(&slot, _)| slot);
        continuing.unwrap_or(self.next).min(self.next)
    }

    /// Whether an own proposal can continue at ballot zero, because no voter is known to have promised a higher ballot for it.
    fn can_continue(&self, slot: u64, proposal: &Proposal) -> bool {
        proposal.rejected_by.is_empty() && self.slots.promised(slot) == ZERO
    }

    /// How many ticks this replica leaves a revocation to other voters. Live voters are staggered, and back off randomly after a collision.
    fn revocation_delay(&mut self, owner: ReplicaId, cx: &mut Context<Self>) -> u32 {
        let (rank, election) = (self.revocation_rank(owner, cx), u64::from(Self::election_ticks(cx).max(1)));
        let at = self.index_of(owner) as usize;
        let watch = &mut self.watches[at];
        *watch.delay.get_or_insert_with(|| {
            let backoff = if watch.attempts == 0 { 1 } else { election << watch.attempts.min(5) };
            (2 * rank + cx.rng.below(backoff + rank)).min(u64::from(u32::MAX)) as u32
        })
    }

    /// The number of live voters ahead of this one in the revocation order for an owner's slots; the owner itself is first.
    fn revocation_rank(&self, owner: ReplicaId, cx: &Context<Self>) -> u64 {
        let (n, election) = (self.stride(), Self::election_ticks(cx));
        let index = self.index_of(owner);
        let distance = (self.voter_index.unwrap_or(0) + n - index) % n;
        let before = (1..distance).map(|step| self.voters[((index + step) % n) as usize]);
        before.filter(|&id| self.peers.is_alive(id, election)).count() as u64
    }

    /// Whether an owner appears to have failed: it is silent, disconnected or marked slow.
    pub(super) fn is_suspected(&self, owner: ReplicaId, cx: &Context<Self>) -> bool {
        let failed = self.peers.is_down(owner) || !self.peers.is_alive(owner, Self::election_ticks(cx));
        owner != self.me && (failed || self.watches[self.index_of(owner) as usize].slow)
    }

    /// Whether an owner's slots are revoked beyond the used ones, and half of the lookahead is consumed.
    fn needs_renewal(&self, owner: ReplicaId) -> bool {
        let open = self.first_undecided[self.index_of(owner) as usize];
        open >= self.used.saturating_add(self.stride()) && open < self.used.saturating_add(REVOCATION_LOOKAHEAD / 2)
    }

    /// Extends the revocations of failed owners after more slots are used. Only the first live voter does so.
    pub(super) fn renew_revocations(&mut self, cx: &mut Context<Self>) {
        for index in 0..self.stride() {
            let owner = self.voters[index as usize];
            let due = self.needs_renewal(owner) && self.is_suspected(owner, cx) && !self.revocations.contains_key(&index);
            if due && self.revocation_rank(owner, cx) == 0 {
                self.revoke(index, self.end_of_revocation(owner), cx);
            }
        }
    }

    /// Requests an owner's needed, stalled slots: first from the owner, which skips its unused ones, then from all peers.
    fn request_slots(&self, owner: ReplicaId, cx: &mut Context<Self>) {
        let at = self.index_of(owner) as usize;
        let span = SlotRange { from: self.first_undecided[at], end: self.used };
        let continuing = self.proposals.get(&span.from).is_some_and(|proposal| self.can_continue(span.from, proposal));
        let to = match self.watches[at].ticks {
            _ if continuing => ReplicaSet::EMPTY,
            1 if owner != self.me && !self.peers.is_down(owner) => ReplicaSet::one(owner),
            ticks if ticks == 1 || is_due(ticks) => cx.config.others(),
            _ => ReplicaSet::EMPTY,
        };
        cx.send_after(Ticket(0), to, Message::SlotRequest { owner, span }); // A request makes no promise.
    }

    /// Immediately requests from every owner the slots that this replica is waiting for.
    pub(super) fn request_from_all_owners(&self, cx: &mut Context<Self>) {
        for (&owner, &open) in self.voters.iter().zip(&self.first_undecided) {
            if open < self.used && owner != self.me {
                let span = SlotRange { from: open, end: self.used };
                cx.send_after(Ticket(0), ReplicaSet::one(owner), Message::SlotRequest { owner, span }); // A request makes no promise.
            }
        }
    }
}

/// Whether to retransmit a request whose last response was `ticks` ago.
fn is_due(ticks: u32) -> bool {
    ticks >= 2 && (ticks.is_power_of_two() || ticks.is_multiple_of(16))
}
