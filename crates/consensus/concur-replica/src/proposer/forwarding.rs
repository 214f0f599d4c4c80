//! Forwards batches to the leader, and retries the batches that were rejected or lost.
//!
//! A batch is resubmitted:
//!
//! - if no leader is known, as soon as the protocol has handled an input that may reveal the leader, but after at least a quarter of a
//!   heartbeat interval and at most a whole one ([`Replication::retry_at`]);
//! - if a peer rejected it without naming a leader, or was overloaded, after 1, 2, 4, then 8 heartbeats;
//! - otherwise after an election timeout, which doubles with each retry, and grows while links are saturated.
//!
//! A replica that has no link to the leader sends its batches through a [relay](crate::relay).

use super::Proposer;
use super::inflight::{BACKOFF_DOUBLINGS_MAX, retry_timeout};
use super::lane::Lane;
use crate::api::Output;
use crate::context::{Context, RETRY_DELAY_MIN};
use crate::peers::Peers;
use crate::replication::Replication;
use concur_base::{AnyInput, BatchId, Refusal, ReplicaId, ReplicaSet, Time, Value};
use concur_execution::AppliedTable;
use concur_network::Body;

/// The number of leader hints that a batch follows before it backs off.
const REDIRECTS_MAX: u32 = 3;
/// After this many heartbeats without a message, a peer may have stopped.
const UNRESPONSIVE_HEARTBEATS: u32 = 3;

impl Proposer {
    /// Handles a value that a peer forwards for proposal. An already applied batch is not proposed again; the peer will learn its decision.
    pub(crate) fn handle_forward(
        &mut self,
        from: ReplicaId,
        value: Value,
        applied_table: &AppliedTable,
        replication: &mut Replication,
        cx: &Context,
        out: &mut Output,
    ) {
        let is_valid = |value: &Value| match value {
            Value::Seal(reconfig) => cx.is_valid_reconfig(reconfig),
            _ => true,
        };
        match value.id().filter(|id| id.origin == from && is_valid(&value)) {
            None => out.trace_notes.push(("malformed envelope dropped", None)),
            Some(id) if applied_table.contains(id) => out.trace_notes.push(("duplicate batch skipped", None)),
            Some(_) if cx.settings.bundle_commands_min.is_some() => self.bundler.add_forwarded(from, value, cx.now),
            Some(_) => replication.push_input(AnyInput::Submit(value)),
        }
    }

    /// Handles a value whose origin cannot reach the leader: passes it on to the leader, or proposes it.
    pub(crate) fn handle_relay(
        &mut self,
        from: ReplicaId,
        (value, is_urgent): (Value, bool),
        applied_table: &AppliedTable,
        replication: &mut Replication,
        cx: &Context,
        out: &mut Output,
    ) {
        let Some(origin) = value.id().map(|id| id.origin).filter(|origin| cx.other_members().contains(*origin)) else {
            return out.trace_notes.push(("malformed envelope dropped", None));
        };
        match cx.reachable_leader().filter(|&leader| leader != cx.me() && origin == from) {
            Some(leader) => {
                out.trace_notes.push(("batch relayed to the leader", None));
                cx.send_body(ReplicaSet::one(leader), is_urgent, Body::Relay { value, is_urgent }, out);
            }
            None => self.handle_forward(origin, value, applied_table, replication, cx, out),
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
        let (leader, is_busy) = match reason {
            Refusal::Redirect(leader) => (leader, false),
            Refusal::Lost => (None, false),
            Refusal::Busy => (None, true),
        };
        if id.origin != cx.me() {
            return cx.send_body(ReplicaSet::one(id.origin), true, Body::ForwardRejected { id, leader, is_busy }, out);
        }
        if id.boot == cx.settings.boot_count && !self.forward_batch(id.number, leader, peers, cx, out) {
            self.schedule_retry(id.number, is_busy, replication, cx);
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
        if let Refusal::Redirect(leader) = reason {
            // A coordinator leads only at times, and would not say when a nearer voter could propose again.
            self.hinted_leader = leader.filter(|_| cx.settings.strategy.traits.has_leader);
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
        let retry_count = self.inflight.by_number.get(&number).map_or(0, |batch| batch.retry_count + 1).min(BACKOFF_DOUBLINGS_MAX);
        let retry_at = cx.now + retry_timeout(retry_count, cx);
        let Some(batch) = self.inflight.by_number.get_mut(&number) else { return };
        self.hinted_leader.take_if(|leader| batch.forwarded_to == Some(*leader));
        batch.retry_count = retry_count;
        (batch.retry_at, batch.sent_at) = (retry_at, cx.now);
        batch.redirect_count = 0;
        batch.awaits_leader = false;
        (batch.is_retrying, batch.is_rejected) = (true, false);
        replication.push_input(AnyInput::Submit(batch.value.clone()));
    }

    /// Forwards a batch to the hinted leader, if that is another replica and the redirect limit is not reached. A non-voter without a hint
    /// starts with the last known leader or the nearest voter, and then tries the live voters in turn.
    /// Returns false if the caller must schedule a retry.
    fn forward_batch(&mut self, number: u64, leader: Option<ReplicaId>, peers: &Peers, cx: &Context, out: &mut Output) -> bool {
        let (me, voters) = (cx.me(), cx.settings.config.voters());
        let candidates = peers.live_members_or_all(voters.without(me), cx);
        let (retry_at, contact_timeout) = (cx.now + retry_timeout(0, cx), cx.settings.config.heartbeat * UNRESPONSIVE_HEARTBEATS);
        let Some(batch) = self.inflight.by_number.get_mut(&number) else { return true };
        let next_voter = match batch.forwarded_to {
            None => self.hinted_leader.into_iter().chain(cx.nearest_voters.iter()).find(|&voter| candidates.contains(voter)),
            Some(previous) => candidates.iter().find(|&voter| voter > previous),
        };
        let fallback = next_voter.or(candidates.iter().next()).filter(|_| !cx.lifecycle.is_voter());
        let leader = leader.filter(|&to| to != me && voters.contains(to));
        // A non-voter learns of the leader from a voter that can reach it.
        let is_cut_off = cx.handles_gray_failures() && leader.is_some_and(|leader| cx.disconnected_members.contains(leader));
        let relay = cx.relay.map(|route| route.via).or(fallback.filter(|&voter| is_cut_off && Some(voter) != leader));
        let to = relay.or(leader).or(fallback);
        // Do not resend the batch to a replica that already has it and has become unresponsive. Poll the protocol until it names another
        // leader, or that replica responds.
        let is_unresponsive = |to: &ReplicaId| peers.get(*to).is_some_and(|peer| cx.now.since(peer.last_contact) >= contact_timeout);
        let to = to.filter(|to| batch.forwarded_to != Some(*to) || cx.relay.is_some() || !is_unresponsive(to));
        let Some(to) = to.filter(|_| batch.redirect_count < REDIRECTS_MAX) else { return false };
        batch.redirect_count += 1;
        batch.forwarded_to = Some(to);
        (batch.retry_at, batch.sent_at) = (retry_at, cx.now);
        let (value, is_urgent) = (batch.value.clone(), batch.lane == Lane::High);
        let body = if relay.is_some() { Body::Relay { value, is_urgent } } else { Body::Forward(value) };
        cx.send_body(ReplicaSet::one(to), is_urgent, body, out);
        true
    }

    /// Schedules a resubmission. With backoff, the delay doubles each time. Otherwise it ends as soon as the protocol may know a leader.
    fn schedule_retry(&mut self, number: u64, with_backoff: bool, replication: &mut Replication, cx: &Context) {
        let (now, heartbeat) = (cx.now, cx.settings.config.heartbeat.max(RETRY_DELAY_MIN));
        let Some(batch) = self.inflight.by_number.get_mut(&number) else { return };
        if !with_backoff {
            batch.retry_count = 0;
            batch.awaits_leader = true;
            replication.record_unserved_request(now);
        }
        (batch.is_retrying, batch.is_rejected) = (true, true);
        batch.retry_at = batch.retry_at.min(now + heartbeat * (1 << batch.retry_count));
    }
}
