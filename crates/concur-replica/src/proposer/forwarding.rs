//! Forwards batches to the leader, and retries the batches that were rejected or lost.
//!
//! A batch is resubmitted:
//!
//! - if no leader is known, as soon as the protocol has handled an input that may reveal the leader, but after at least a quarter of a
//!   heartbeat interval and at most a whole one ([`Replication::retry_at`]);
//! - if a peer rejected it without naming a leader, or was overloaded, after 1, 2, 4, then 8 heartbeats;
//! - otherwise after an election timeout, which doubles with each retry.

use super::Proposer;
use super::inflight::{BACKOFF_DOUBLINGS_MAX, retry_timeout};
use crate::api::Output;
use crate::context::{Context, RETRY_DELAY_MIN};
use crate::peers::Peers;
use crate::replication::Replication;
use concur_core::{AnyInput, BatchId, Refusal, ReplicaId, ReplicaSet, Time, Value};
use concur_execution::AppliedTable;
use concur_network::Body;

/// The number of leader hints that a batch follows before it backs off.
const REDIRECTS_MAX: u32 = 3;
/// After this many heartbeats of silence a peer may have stopped.
const SILENT_HEARTBEATS: u32 = 3;

impl Proposer {
    /// Handles a value that a peer forwards for proposal. An already applied batch is not proposed again; the peer will learn its decision.
    pub(crate) fn handle_forward(
        &mut self,
        from: ReplicaId,
        value: Value,
        executed: &AppliedTable,
        replication: &mut Replication,
        cx: &Context,
        out: &mut Output,
    ) {
        let is_valid = |value: &Value| match value {
            Value::Seal(reconfig) => cx.is_valid_reconfig(reconfig),
            _ => true,
        };
        match value.id().filter(|id| id.origin == from && is_valid(&value)) {
            None => out.notes.push(("malformed envelope dropped", None)),
            Some(id) if executed.contains(id) => out.notes.push(("duplicate batch skipped", None)),
            Some(_) if cx.settings.bundle_commands_min.is_some() => self.bundler.add_forwarded(from, value, cx.now),
            Some(_) => replication.push_input(AnyInput::Submit(value)),
        }
    }

    /// Handles a batch that the protocol rejected or abandoned.
    pub(crate) fn handle_rejected_proposal(
        &mut self,
        id: BatchId,
        reason: Refusal,
        peers: &Peers,
        replication: &mut Replication,
        cx: &Context,
        out: &mut Output,
    ) {
        let (leader, busy) = match reason {
            Refusal::Redirect(leader) => (leader, false),
            Refusal::Lost => (None, false),
            Refusal::Busy => (None, true),
        };
        if id.origin != cx.me() {
            return cx.send_body(ReplicaSet::one(id.origin), true, Body::ForwardRejected { id, leader, busy }, out);
        }
        if id.boot == cx.settings.boot && !self.forward_batch(id.number, leader, peers, cx, out) {
            self.schedule_retry(id.number, busy, replication, cx);
        }
    }

    /// Handles a peer's rejection of a forwarded batch.
    pub(crate) fn handle_forward_rejected(
        &mut self,
        id: BatchId,
        reason: Refusal,
        peers: &Peers,
        replication: &mut Replication,
        cx: &Context,
        out: &mut Output,
    ) {
        if !cx.is_local(id) {
            return;
        }
        let is_redirected = matches!(reason, Refusal::Redirect(leader) if self.forward_batch(id.number, leader, peers, cx, out));
        if !is_redirected {
            self.schedule_retry(id.number, true, replication, cx);
        }
    }

    /// Schedules an early resubmission of the batches forwarded to a peer that is probably down.
    pub(crate) fn handle_peer_down(&mut self, id: ReplicaId, cx: &Context) {
        self.inflight.handle_peer_down(id, cx.now + cx.settings.config.heartbeat / 2);
    }

    /// Resubmits the batches for which no leader was known.
    pub(crate) fn retry_leaderless(&mut self, now: Time) {
        self.inflight.retry_leaderless(now);
    }

    pub(super) fn resubmit_batch(&mut self, number: u64, replication: &mut Replication, cx: &Context) {
        let retries = self.inflight.by_number.get(&number).map_or(0, |flight| flight.retries + 1).min(BACKOFF_DOUBLINGS_MAX);
        let retry_at = cx.now + retry_timeout(retries, cx);
        let Some(flight) = self.inflight.by_number.get_mut(&number) else { return };
        flight.retries = retries;
        flight.retry_at = retry_at;
        flight.redirects = 0;
        flight.awaits_leader = false;
        (flight.is_retrying, flight.is_rejected) = (true, false);
        replication.push_input(AnyInput::Submit(flight.value.clone()));
    }

    /// Forwards a batch to the hinted leader, if that is another replica and the redirect limit is not reached. A non-voter without a hint
    /// tries the live voters round robin. Returns false if the caller must schedule a retry.
    fn forward_batch(&mut self, number: u64, leader: Option<ReplicaId>, peers: &Peers, cx: &Context, out: &mut Output) -> bool {
        let (me, voters) = (cx.me(), cx.settings.config.voters());
        let candidates = peers.live_or_all(voters.without(me), cx);
        let (retry_at, silence) = (cx.now + retry_timeout(0, cx), cx.settings.config.heartbeat * SILENT_HEARTBEATS);
        let Some(flight) = self.inflight.by_number.get_mut(&number) else { return true };
        let rotation = (flight.retries + flight.redirects) as usize % candidates.len().max(1);
        let fallback = if cx.lifecycle.is_voter() { None } else { candidates.iter().nth(rotation) };
        let to = leader.filter(|&to| to != me && voters.contains(to)).or(fallback);
        // Do not resend the batch to a replica that already has it and has gone silent. Poll the protocol until it names another leader, or
        // that replica responds.
        let is_silent = |to: &ReplicaId| peers.get(*to).is_some_and(|peer| cx.now.since(peer.last_contact) >= silence);
        let to = to.filter(|to| flight.forwarded_to != Some(*to) || !is_silent(to));
        let Some(to) = to.filter(|_| flight.redirects < REDIRECTS_MAX) else { return false };
        flight.redirects += 1;
        flight.forwarded_to = Some(to);
        flight.retry_at = retry_at;
        let body = Body::Forward(flight.value.clone());
        cx.send_body(ReplicaSet::one(to), false, body, out);
        true
    }

    /// Schedules a resubmission. With backoff, the delay doubles each time. Otherwise it ends as soon as the protocol may know a leader.
    fn schedule_retry(&mut self, number: u64, with_backoff: bool, replication: &mut Replication, cx: &Context) {
        let (now, heartbeat) = (cx.now, cx.settings.config.heartbeat.max(RETRY_DELAY_MIN));
        let Some(flight) = self.inflight.by_number.get_mut(&number) else { return };
        if !with_backoff {
            flight.retries = 0;
            flight.awaits_leader = true;
            replication.record_unanswered(now);
        }
        (flight.is_retrying, flight.is_rejected) = (true, true);
        flight.retry_at = flight.retry_at.min(now + heartbeat * (1 << flight.retries));
    }
}
