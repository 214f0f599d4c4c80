//! Propose: the replica collects commands into batches and submits them to its protocol, or forwards them to the leader. It retries lost
//! batches under the same id.
//!
//! Commands that arrive while a batch is uncommitted accumulate for the next batch. At high commit latency, batches are pipelined: as many
//! are in flight as the latency warrants ([`PipelinePacer`](crate::state::pipeline_pacer::PipelinePacer)), and [`crate::batch_order`]
//! preserves their order. At low latency one batch is in flight at a time, because smaller batches would cost more and gain nothing. A busy
//! leader proposes its own batch together with batches that are about to be forwarded
//! ([`BatchBundler`](crate::state::bundler::BatchBundler)).
//!
//! A batch is resubmitted:
//!
//! - if no leader is known, as soon as the protocol has handled an input that may reveal the leader, but after at least a quarter of a
//!   heartbeat interval and at most a whole one ([`ProtocolRetry`]);
//! - if a peer rejected it without naming a leader, or was overloaded, after 1, 2, 4, then 8 heartbeats;
//! - otherwise after an election timeout, which doubles with each retry.

use crate::api::{Output, Refused, Settings, Token};
use crate::batch_item::Item;
use crate::batch_order::BATCH_ORDER_LEVEL;
use crate::replica::Replica;
use crate::state::command_queue::QueuedCommand;
use crate::state::inflight::{BACKOFF_DOUBLINGS_MAX, InflightBatch, ProtocolRetry, REDIRECTS_MAX, RETRY_DELAY_MIN};
use concur_core::{
    AnyInput, Batch, BatchId, Footprint, Frontier, Ordering, Refusal, ReplicaId, ReplicaSet, StateMachine, Time, Value, Wire,
};
use concur_execution::SessionPosition;
use concur_network::Body;
use std::time::Duration;

/// After this many heartbeats of silence a peer may have stopped.
const SILENT_HEARTBEATS: u32 = 3;

impl<M: StateMachine> Replica<M> {
    /// Batches the waiting commands while the in-flight limit allows, and resubmits overdue batches.
    pub(crate) fn propose(&mut self, out: &mut Output) {
        if self.lifecycle.is_changing_epoch() {
            return; // Nothing is proposed during an epoch change.
        }
        if self.bundler.expire_wait(self.now) {
            out.notes.push(("bundle wait timed out", None));
        }
        self.inputs.extend(self.bundler.take_ready(self.now).into_iter().map(AnyInput::Submit));
        while self.next_batch_at().is_some_and(|at| at <= self.now) {
            self.propose_batch(out);
        }
        let overdue: Vec<u64> = self.inflight.by_number.iter().filter(|(_, f)| f.retry_at <= self.now).map(|(&n, _)| n).collect();
        for number in overdue {
            self.resubmit_batch(number);
        }
    }

    /// The earliest time for the next batch; `None` if no command is waiting, or if a batch must commit first.
    pub(crate) fn next_batch_at(&self) -> Option<Time> {
        if self.pending.len() == 0 {
            return None;
        }
        let in_flight = self.inflight.len();
        if in_flight == 0 {
            return Some(self.bundler.wait_deadline().unwrap_or(self.now));
        }
        let Settings { batches_in_flight_max, config, configuration, .. } = &self.settings;
        let limit = batches_in_flight_max.min(&config.window_max);
        // Stop pipelining during a retry: later batches would commit first and be skipped.
        if configuration.level < BATCH_ORDER_LEVEL || in_flight >= *limit || self.inflight.has_retrying_batch() {
            return None;
        }
        self.pacer.next_at(self.settings.batch_spacing, *limit)
    }

    /// Builds and submits one batch. Rejects commands whose deadline has passed.
    fn propose_batch(&mut self, out: &mut Output) {
        let (commands_max, bytes_max) = (self.settings.batch_commands_max.max(1), self.settings.batch_bytes_max);
        let mut commands = Vec::with_capacity(self.pending.bytes().min(bytes_max));
        let mut waiting = Vec::with_capacity(self.pending.len().min(commands_max));
        // In a total order all commands conflict, so footprints are not computed.
        let is_total_order = self.settings.order == Ordering::Total;
        let mut footprint = if is_total_order { Footprint::Everything } else { Footprint::NOTHING };
        let mut after = Frontier::default();
        while waiting.len() < commands_max {
            let capacity = if waiting.is_empty() { usize::MAX } else { bytes_max.saturating_sub(commands.len()) };
            let Some(next) = self.pending.pop(capacity) else { break };
            if next.deadline <= self.now {
                out.replies.extend(next.token.map(|token| (token, Err(Refused::Expired))));
                continue;
            }
            if !is_total_order {
                self.add_to_footprint(&next, &mut footprint);
                next.after.iter().for_each(|position| after.join(position));
            }
            next.item.put(&mut commands);
            waiting.push(next.token.map(|token| (token, next.deadline)));
        }
        if waiting.is_empty() {
            return;
        }
        if after != Frontier::default() {
            self.prepend_required_frontier(after, &mut footprint, &mut commands, &mut waiting);
        }
        footprint.normalise();
        self.prepend_predecessors(&footprint, &mut commands, &mut waiting);
        let number = self.inflight.allocate_number();
        let id = BatchId { origin: self.me(), boot: self.settings.boot, number };
        let value = Value::Batch(Batch { id, logged_ms: self.wall_ms, footprint, commands: commands.into() });
        let retry_at = self.now + self.retry_timeout(0);
        self.inflight.by_number.insert(number, InflightBatch::new(value.clone(), waiting, self.now, retry_at));
        self.pacer.record_proposal(self.now);
        self.inputs.push_back(AnyInput::Submit(value));
    }

    /// Orders a batch after a frontier. Below feature level [`BATCH_ORDER_LEVEL`] the batch conflicts with everything instead.
    fn prepend_required_frontier(
        &self,
        frontier: Frontier,
        footprint: &mut Footprint,
        commands: &mut Vec<u8>,
        waiting: &mut Vec<Option<(Token, Time)>>,
    ) {
        if self.settings.configuration.level < BATCH_ORDER_LEVEL {
            return footprint.join(Footprint::Everything);
        }
        commands.splice(0..0, Item::AfterFrontier { frontier }.to_bytes());
        waiting.insert(0, None);
    }

    /// Adds the keys that a command touches in the state machine and in its session.
    fn add_to_footprint(&self, waiting: &QueuedCommand, footprint: &mut Footprint) {
        match &waiting.item {
            Item::Apply { session, body } => {
                footprint.join(self.machine.footprint(body));
                session.iter().for_each(|position| footprint.join(position.footprint()));
            }
            // A query is not a command, so the state machine cannot compute its footprint.
            Item::Query { .. } => footprint.join(waiting.footprint.as_deref().cloned().unwrap_or(Footprint::Everything)),
            Item::OpenSession { session } => footprint.join(SessionPosition::open_footprint(*session)),
            Item::ExpireSessions { .. }
            | Item::Tick { .. }
            | Item::AdaptiveTick { .. }
            | Item::SessionTick { .. }
            | Item::CaptureState
            | Item::StatePart { .. }
            | Item::AfterBatch { .. }
            | Item::AfterFrontier { .. } => {
                footprint.join(Footprint::Everything);
            }
        }
    }

    fn resubmit_batch(&mut self, number: u64) {
        let retries = self.inflight.by_number.get(&number).map_or(0, |flight| flight.retries + 1).min(BACKOFF_DOUBLINGS_MAX);
        let retry_at = self.now + self.retry_timeout(retries);
        let Some(flight) = self.inflight.by_number.get_mut(&number) else { return };
        flight.retries = retries;
        flight.retry_at = retry_at;
        flight.redirects = 0;
        flight.awaits_leader = false;
        (flight.is_retrying, flight.is_rejected) = (true, false);
        self.inputs.push_back(AnyInput::Submit(flight.value.clone()));
    }

    /// An election timeout, doubled for each retry.
    pub(crate) fn retry_timeout(&self, retries: u32) -> Duration {
        self.settings.config.election.max(RETRY_DELAY_MIN) * (1 << retries.min(BACKOFF_DOUBLINGS_MAX))
    }

    /// The time of the next retry to a peer that knows no leader yet.
    pub(crate) fn next_leader_poll_at(&self) -> Time {
        self.now + self.leader_poll_interval()
    }

    /// The minimum interval between retries while the protocol knows no leader.
    pub(crate) fn leader_poll_interval(&self) -> Duration {
        (self.settings.config.heartbeat / 4).max(RETRY_DELAY_MIN)
    }

    /// Retries the batches and reads that the protocol could not serve earlier.
    pub(crate) fn retry_unanswered(&mut self) {
        self.protocol_retry = ProtocolRetry::default();
        self.inflight.retry_leaderless(self.now);
        self.reads.retry_rejected(self.now);
    }

    /// Handles a batch that the protocol rejected or abandoned.
    pub(crate) fn handle_rejected_proposal(&mut self, id: BatchId, reason: Refusal, out: &mut Output) {
        let (leader, busy) = match reason {
            Refusal::Redirect(leader) => (leader, false),
            Refusal::Lost => (None, false),
            Refusal::Busy => (None, true),
        };
        if id.origin != self.me() {
            return self.send_body(ReplicaSet::one(id.origin), true, Body::ForwardRejected { id, leader, busy }, out);
        }
        if id.boot == self.settings.boot && !self.forward_batch(id.number, leader, out) {
            self.schedule_retry(id.number, busy);
        }
    }

    /// Handles a peer's rejection of a forwarded batch.
    pub(crate) fn handle_forward_rejected(&mut self, id: BatchId, leader: Option<ReplicaId>, busy: bool, out: &mut Output) {
        let is_local = id.origin == self.me() && id.boot == self.settings.boot;
        if is_local && (busy || !self.forward_batch(id.number, leader, out)) {
            self.schedule_retry(id.number, true);
        }
    }

    /// Forwards a batch to the hinted leader, if that is another replica and the redirect limit is not reached. A non-voter without a hint
    /// tries the live voters round robin. Returns false if the caller must schedule a retry.
    fn forward_batch(&mut self, number: u64, leader: Option<ReplicaId>, out: &mut Output) -> bool {
        let (me, voters) = (self.me(), self.settings.config.voters());
        let is_live = |id: &ReplicaId| self.peers.get(id).is_some_and(|peer| self.seems_up(peer));
        let live_voters: ReplicaSet = voters.without(me).iter().filter(is_live).collect();
        let candidates = if live_voters.is_empty() { voters.without(me) } else { live_voters };
        let (retry_at, silence) = (self.now + self.retry_timeout(0), self.settings.config.heartbeat * SILENT_HEARTBEATS);
        let Some(flight) = self.inflight.by_number.get_mut(&number) else { return true };
        let rotation = (flight.retries + flight.redirects) as usize % candidates.len().max(1);
        let fallback = if self.lifecycle.is_voter() { None } else { candidates.iter().nth(rotation) };
        let to = leader.filter(|&to| to != me && voters.contains(to)).or(fallback);
        // Do not resend the batch to a replica that already has it and has gone silent. Poll the protocol until it names another leader, or
        // that replica responds.
        let is_silent = |to: &ReplicaId| self.peers.get(to).is_some_and(|peer| self.now.since(peer.last_contact) >= silence);
        let to = to.filter(|to| flight.forwarded_to != Some(*to) || !is_silent(to));
        let Some(to) = to.filter(|_| flight.redirects < REDIRECTS_MAX) else { return false };
        flight.redirects += 1;
        flight.forwarded_to = Some(to);
        flight.retry_at = retry_at;
        let body = Body::Forward(flight.value.clone());
        self.send_body(ReplicaSet::one(to), false, body, out);
        true
    }

    /// Schedules a resubmission. With backoff, the delay doubles each time. Otherwise it ends as soon as the protocol may know a leader.
    fn schedule_retry(&mut self, number: u64, with_backoff: bool) {
        let (now, heartbeat) = (self.now, self.settings.config.heartbeat.max(RETRY_DELAY_MIN));
        let Some(flight) = self.inflight.by_number.get_mut(&number) else { return };
        if !with_backoff {
            flight.retries = 0;
            flight.awaits_leader = true;
            self.protocol_retry.record_failure(now);
        }
        (flight.is_retrying, flight.is_rejected) = (true, true);
        flight.retry_at = flight.retry_at.min(now + heartbeat * (1 << flight.retries));
    }
}
