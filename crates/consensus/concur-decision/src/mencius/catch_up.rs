//! Catch-up: requesting individual slots that block progress, ranges of slots when lagging, and a snapshot when the slots are compacted.

use super::{LEARNED_BY_CATCH_UP, Mencius, Message, SlotRange};
use crate::saturation::response_allowance;
use crate::slots::CatchUp;
use concur_base::{Context, Frontier, Instance, LaneId, Refusal, ReplicaId, ReplicaSet, Ticket};
use std::cmp::Ordering;

impl Mencius {
    /// Handles a slot that execution is blocked on. If values follow it, the tick requests it; if not, it is not needed.
    pub(super) fn handle_missing_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        if instance.number < self.used_below {
            self.start_ticking(cx);
        }
    }

    /// Handles a peer's request for an owner's slots: skips this replica's free slots in the range, and sends the known decisions.
    pub(super) fn handle_slot_request(&mut self, from: ReplicaId, owner: ReplicaId, span: SlotRange, cx: &mut Context<Self>) {
        if span.end <= self.window_end() {
            self.observe_used_below(span.end, cx);
        }
        // Queued data may hold the decisions. If not, the peer asks again.
        if cx.link_delays.backlogged_peers.contains(from) {
            return;
        }

        let (mut slot_values, is_truncated) = self.collect_decisions(owner, span, cx);
        let value_bytes = slot_values.values.iter().map(|(_, value)| value.size_bytes()).sum();
        let allowance = response_allowance(value_bytes, is_truncated, cx);
        if !self.peers.admit_owner_request(from, owner, span.from, allowance, cx.now) {
            slot_values.values.clear();
        }
        self.send_slot_values(from, span, slot_values, cx);
    }

    /// Handles a catch-up message. Slots in the peer's decided prefix need no skip from this replica.
    pub(super) fn handle_catch_up(
        &mut self,
        from: ReplicaId,
        catch_up: CatchUp,
        [next_free_slot, floor]: [u64; 2],
        cx: &mut Context<Self>,
    ) {
        let (decided_below, known_below) = match &catch_up {
            CatchUp::Summary { decided_below, known_below } => (*decided_below, *known_below),
            CatchUp::Decisions { decided_below, .. } => (*decided_below, 0),
            CatchUp::Request { from } => (*from, 0),
            CatchUp::Compacted { below } => (*below, 0),
        };
        if matches!(&catch_up, CatchUp::Decisions { first, .. } if *first > self.slots.decided_below()) {
            return; // A response to a request from before the restart, when this replica knew more.
        }
        let is_request = matches!(catch_up, CatchUp::Request { .. });
        let is_compacted = matches!(catch_up, CatchUp::Compacted { .. });
        self.peer_floors.entry(from).and_modify(|known_below| *known_below = floor.max(*known_below));
        self.advance_past_decided(decided_below.min(self.window_end()));
        self.observe_used_below(known_below, cx);
        let outcome = self.peers.handle_catch_up(from, catch_up, &mut self.slots, cx);
        for (slot, value) in &outcome.new_decisions {
            cx.note(LEARNED_BY_CATCH_UP, Some(Instance::slot(*slot)));
            self.deliver_decision(*slot, value, cx);
        }
        // A lagging peer whose request is deferred would answer a summary with the same request, once per round trip.
        let needs_summary = is_request && decided_below >= self.slots.decided_below();
        let summary = CatchUp::Summary { decided_below: self.slots.decided_below(), known_below: self.used_below };
        let response = outcome.response.or(needs_summary.then_some(summary));
        if let Some(catch_up) = response {
            self.send_catch_up(ReplicaSet::one(from), catch_up, cx);
        }
        if let Some(below) = outcome.fetch_below {
            self.pending_fetch = Some((from, below));
        }
        if is_compacted {
            self.restart_stale_revocations(decided_below, cx);
        }
        self.notify_revoked_owner(from, next_free_slot, cx);
        self.compact(cx);
        if self.needs_catch_up(decided_below) {
            self.start_ticking(cx);
        }
    }

    fn needs_catch_up(&self, decided_below: u64) -> bool {
        self.pending_fetch.is_some()
            || decided_below > self.slots.decided_below()
            || !self.peers.have_all_decided_below(self.slots.decided_below())
    }

    /// If a peer's next slot is revoked, sends it the decisions of all its revoked slots.
    fn notify_revoked_owner(&self, peer: ReplicaId, next_free_slot: u64, cx: &mut Context<Self>) {
        let is_owners_future_slot =
            next_free_slot >= self.slots.decided_below() && next_free_slot < self.window_end() && self.owner(next_free_slot) == peer;
        if is_owners_future_slot && self.slots.is_decided(next_free_slot) {
            self.send_decisions(peer, peer, SlotRange { from: next_free_slot, end: u64::MAX }, cx);
        }
    }

    /// Moves `next_free_slot` past a prefix that some replica knows to be decided.
    fn advance_past_decided(&mut self, decided_below: u64) {
        if let Some(index) = self.voter_index {
            self.next_free_slot = self.next_free_slot.max(self.first_slot_of(index, decided_below));
            self.advance_next_free();
        }
    }

    /// Requests decisions from the most advanced peer if this replica has stalled.
    pub(super) fn catch_up(&mut self, cx: &mut Context<Self>) {
        let decided_below = self.slots.decided_below();
        let decided_at_last_tick = std::mem::replace(&mut self.decided_at_last_tick, decided_below);
        if decided_at_last_tick == decided_below
            && let Some(id) = self.peers.most_advanced_peer(decided_below)
        {
            self.send_catch_up(ReplicaSet::one(id), CatchUp::Request { from: decided_below }, cx);
        }
    }

    /// Fetches a snapshot from a peer that has compacted slots that are still missing.
    pub(super) fn fetch_snapshot(&mut self, cx: &mut Context<Self>) {
        if let Some((from, below)) = self.pending_fetch.take()
            && below > self.slots.decided_below()
        {
            cx.fetch(from, Frontier::slots(cx.config.epoch, below));
        }
    }

    /// Handles a peer's snapshot that is now installed and durable.
    pub(super) fn handle_snapshot_installed(&mut self, frontier: &Frontier, cx: &mut Context<Self>) {
        if frontier.epoch != cx.config.epoch || !self.slots.mark_applied(frontier.below(LaneId(0))) {
            return;
        }
        let below = self.slots.decided_below();
        let remaining_proposals = self.proposals.split_off(&below);
        for proposal in std::mem::replace(&mut self.proposals, remaining_proposals).into_values() {
            if let Some(id) = proposal.value.id() {
                // The value was either applied elsewhere or lost its slot. A client that resubmits it finds out which.
                self.proposal_slots.remove(&id);
                cx.refuse(id, Refusal::Lost);
            }
        }
        self.revocations.retain(|_, revocation| revocation.span.from >= below);
        self.advance_used_below(self.slots.base(), cx);
        for index in 0..self.stride() {
            self.advance_first_undecided(index);
        }
        self.advance_past_decided(self.slots.decided_below());
        self.start_ticking(cx);
    }

    /// Raises the compaction floor: everything below `frontier` is durably applied locally.
    pub(super) fn raise_floor(&mut self, frontier: &Frontier, cx: &mut Context<Self>) {
        match frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => {}
            Ordering::Equal => {
                self.floor = self.floor.max(frontier.below(LaneId(0)));
                self.compact(cx);
            }
            // The epoch has ended, so compaction waits for no peer.
            Ordering::Greater => self.slots.compact(self.slots.decided_below(), cx.config.retained_bytes_max),
        }
    }

    /// Compacts durably applied slots. Slots that some voter lacks are retained up to `retained_bytes_max`; slots that a live voter lacks,
    /// up to four times that limit or one message.
    fn compact(&mut self, cx: &Context<Self>) {
        let ticks = Self::election_ticks(cx);
        let applied_by_all = self.peer_floors.values().copied().min().unwrap_or(u64::MAX);
        let live_decided_below = self.peers.min_decided_below(|id| self.peers.is_alive(id, ticks));
        let bytes_max = cx.config.retained_bytes_max;
        let live_bytes_max = bytes_max.saturating_mul(4).max(cx.config.message_bytes_max);
        self.slots.compact_retaining(self.floor, bytes_max, [applied_by_all, live_decided_below], live_bytes_max);
    }

    /// Sends a catch-up message without waiting for records. It is either a request, or a statement about decisions or durable state that
    /// no restart can contradict.
    pub(super) fn send_catch_up(&self, to: ReplicaSet, catch_up: CatchUp, cx: &mut Context<Self>) {
        cx.send_after(Ticket(0), to, Message::CatchUp { catch_up, next_free_slot: self.next_free_slot, floor: self.floor });
    }

    /// Sends a progress summary to a reconnected peer, which may have missed decisions.
    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        self.peers.set_down(id, false);
        if self.voter_index.is_some() && self.voters.contains(&id) && id != self.me {
            self.send_catch_up(
                ReplicaSet::one(id),
                CatchUp::Summary { decided_below: self.slots.decided_below(), known_below: self.used_below },
                cx,
            );
        }
    }
}
