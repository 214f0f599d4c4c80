//! Requests read barriers from the protocol, or from a voter if this replica does not vote or needs a relay, and handles the responses.
//!
//! If the protocol redirects a request, the replica forwards it to the named voter. That voter may pass it on once more, which serves
//! observers and voters with a relay. A third voter refuses it instead, so voters that name each other as the leader cause no loop.

use super::{BarrierRound, GrantedReads, PendingRead, QUORUM_TIMEOUT_ELECTIONS, Reads, RemoteRequest, Timestamp};
use crate::api::Output;
use crate::context::Context;
use crate::peers::Peers;
use crate::replication::Replication;
use concur_base::{AnyInput, BootCount, Footprint, Frontier, Ordering, ReadId, Refusal, ReplicaId, ReplicaSet, Time};
use concur_network::Body;
use std::collections::btree_map::Entry;
use std::time::Duration;

/// The number of barriers that may be in flight without pacing. Near members answer before a paced one is due.
const UNPACED_BARRIERS_MAX: usize = 2;
/// The number of paced barriers per round trip, so a read waits for at most this fraction of one.
const BARRIERS_PER_ROUND_TRIP: u32 = 16;
/// The maximum number of barriers in flight. Later reads share the next barrier.
const BARRIERS_IN_FLIGHT_MAX: usize = 64;
/// The maximum number of barriers that this replica requests on behalf of other members.
const REMOTE_BARRIERS_MAX: usize = 1024;
/// The bit of an id's number that marks a request as passed on. Earlier releases only echo the id, and pass nothing on.
const PASSED_ON_BIT: u64 = 1 << 63;

impl Reads {
    /// Requests a barrier for the waiting reads.
    pub(crate) fn request_barrier(&mut self, peers: &Peers, replication: &mut Replication, cx: &Context, out: &mut Output) {
        if cx.lifecycle.is_changing_epoch() {
            return;
        }
        let now = cx.now;
        if self.startup_gate.as_ref().is_some_and(|gate| gate.quorum_deadline.is_some() && !gate.is_probing && gate.probe_at <= now) {
            self.probe_quorum();
        }
        if self.lease.is_renewing() {
            self.renew_lease_if_due(cx);
        }
        let overdue_ids: Vec<ReadId> = self.rounds.iter().filter(|(_, round)| round.retry_at <= now).map(|(&id, _)| id).collect();
        for id in overdue_ids {
            // Each request gets a new id, so that a late response to an old request never serves later reads.
            let round = self.rounds.remove(&id).expect("the round was found above");
            self.queued_reads.extend(round.reads);
            self.tries_all_voters = true;
        }
        if self.next_barrier_at(cx).is_none_or(|at| at > now) {
            return;
        }
        let reads = std::mem::take(&mut self.queued_reads);
        let id = self.allocate_id(cx.settings.boot_count);
        let footprint = barrier_footprint(&reads, cx);
        let requested = (footprint == Footprint::Everything).then(|| Timestamp::now(cx));
        let retry_at = now + cx.settings.config.election;
        self.rounds.insert(id, BarrierRound { reads, requested_at: requested, sent_at: now, retry_at, was_rejected: false });
        if let Some(route) = cx.relay {
            return cx.send_body(ReplicaSet::one(route.via), false, Body::BarrierRequest { id, footprint }, out);
        }
        if cx.lifecycle.is_voter() {
            if self.lease.is_renewing() {
                self.request_leader_barrier(cx, out);
            }
            return replication.push_input(AnyInput::Read { id, footprint });
        }
        // A non-voter sends the request to the nearest voters, round robin.
        let live_voters = peers.live_members_or_all(cx.settings.config.others(), cx);
        let nearest_voters = live_voters.intersection(cx.nearest_voters);
        let requested = if nearest_voters.is_empty() || self.tries_all_voters { live_voters } else { nearest_voters };
        if let Some(to) = requested.iter().nth(id.number as usize % requested.len().max(1)) {
            cx.send_body(ReplicaSet::one(to), false, Body::BarrierRequest { id, footprint }, out);
        }
    }

    /// The earliest time for the next barrier; `None` if no read is queued, or if a barrier in flight must end first.
    ///
    /// The barriers in flight span at most a round trip, so the pace needs no latency sample and suits the first reads too.
    pub(super) fn next_barrier_at(&self, cx: &Context) -> Option<Time> {
        if self.queued_reads.is_empty() || cx.lifecycle.is_changing_epoch() {
            return None;
        }
        if self.rounds.len() < UNPACED_BARRIERS_MAX {
            return Some(cx.now);
        }

        let (oldest, newest) = (self.rounds.values().next()?, self.rounds.values().next_back()?);
        let span = newest.sent_at.since(oldest.sent_at);
        let network_spacing = cx.network_delay.spacing(span).unwrap_or(Duration::MAX);
        // Pauses raise the latency as distance does, but more barriers would only use more processor time.
        let spacing_min = cx.settings.batch_spacing.min(network_spacing).max(cx.pause_allowance());
        let spacing = spacing_min.max(span / BARRIERS_PER_ROUND_TRIP);
        (self.rounds.len() < BARRIERS_IN_FLIGHT_MAX && !newest.was_rejected).then(|| newest.sent_at + spacing)
    }

    /// Handles another member's request for a barrier.
    pub(crate) fn handle_barrier_request(
        &mut self,
        from: ReplicaId,
        remote_id: ReadId,
        footprint: Footprint,
        replication: &mut Replication,
        cx: &Context,
        out: &mut Output,
    ) {
        if !cx.lifecycle.is_voter() || self.remote_requests.len() >= REMOTE_BARRIERS_MAX {
            return send_barrier_response(from, remote_id, None, cx, out);
        }
        let id = self.allocate_id(cx.settings.boot_count);
        let expires_at = cx.now + cx.settings.config.election * 2;
        self.remote_requests.insert(id, RemoteRequest { requester: from, id: remote_id, footprint: footprint.clone(), expires_at });
        replication.push_input(AnyInput::Read { id, footprint });
    }

    /// Handles the protocol's barrier, for local reads or for the member that requested it.
    pub(crate) fn handle_barrier_granted(&mut self, id: ReadId, frontier: Frontier, cx: &Context, out: &mut Output) {
        match self.remote_requests.remove(&id) {
            Some(request) => send_barrier_response(request.requester, request.id, Some(frontier), cx, out),
            None => self.record_grant(id, frontier, cx),
        }
    }

    /// Handles the protocol's rejection of a barrier request.
    pub(crate) fn handle_barrier_rejected(
        &mut self,
        id: ReadId,
        reason: Refusal,
        replication: &mut Replication,
        cx: &Context,
        out: &mut Output,
    ) {
        if let Refusal::Redirect(Some(leader)) = reason {
            if self.forward_request(id, leader, cx, out) {
                return out.trace_notes.push(("redirected read forwarded", None));
            }
            out.trace_notes.push(("redirected read not forwarded", None));
        }
        match self.remote_requests.remove(&id) {
            Some(request) => send_barrier_response(request.requester, request.id, None, cx, out),
            None => {
                replication.record_unserved_request(cx.now);
                self.record_rejection(id, cx.now + cx.settings.config.heartbeat.max(cx.leader_poll_interval()));
            }
        }
    }

    /// Sends a request to the voter that the protocol has named. Returns false if the request must be retried instead.
    fn forward_request(&mut self, id: ReadId, leader: ReplicaId, cx: &Context, out: &mut Output) -> bool {
        if !cx.settings.config.others().contains(leader) || cx.disconnected_members.contains(leader) {
            return false;
        }
        if let Some(round) = self.rounds.get(&id) {
            // Bounded and local reads rely on a barrier for the whole state, even if the read that asked for it has expired.
            let footprint = if round.requested_at.is_some() { Footprint::Everything } else { barrier_footprint(&round.reads, cx) };
            cx.send_body(ReplicaSet::one(leader), false, Body::BarrierRequest { id, footprint }, out);
            return true;
        }

        let Entry::Occupied(entry) = self.remote_requests.entry(id) else { return false };
        if entry.get().id.number & PASSED_ON_BIT != 0 || entry.get().requester == leader {
            return false;
        }
        let request = entry.remove();
        let id = ReadId { number: id.number | PASSED_ON_BIT, ..id };
        cx.send_body(ReplicaSet::one(leader), false, Body::BarrierRequest { id, footprint: request.footprint.clone() }, out);
        self.remote_requests.insert(id, request);
        true
    }

    /// Handles a voter's response to a barrier request. A barrier of another epoch is unusable.
    pub(crate) fn handle_barrier_response(
        &mut self,
        from: ReplicaId,
        id: ReadId,
        frontier: Option<Frontier>,
        cx: &Context,
        out: &mut Output,
    ) {
        if let Some(request) = self.remote_requests.remove(&id) {
            return send_barrier_response(request.requester, request.id, frontier, cx, out);
        }
        if let Some(requested_at) = self.lease.take_leader_request(id) {
            return self.lease.record_leader_barrier(frontier, requested_at, cx);
        }
        if frontier.is_some() && self.rounds.contains_key(&id) && cx.nearest_voters.contains(from) {
            self.tries_all_voters = false;
        }
        match frontier.filter(|frontier| frontier.epoch == cx.epoch()) {
            Some(frontier) => self.record_grant(id, frontier, cx),
            None => self.record_remote_rejection(id, cx.now + cx.leader_poll_interval()),
        }
    }

    /// Retries the rejected rounds, because the protocol may have a barrier now.
    pub(crate) fn retry_rejected(&mut self, now: Time) {
        for round in self.rounds.values_mut().filter(|round| round.was_rejected) {
            round.retry_at = round.retry_at.min(now);
        }
    }

    pub(crate) fn leave_epoch(&mut self, cx: &Context, out: &mut Output) {
        self.lease.leave_epoch();
        if self.invalidate_barriers() {
            out.trace_notes.push(("read barrier invalidated by a reconfiguration", None));
        }
        for (to, id) in self.take_remote_requests() {
            send_barrier_response(to, id, None, cx, out);
        }
    }

    /// Requeues all reads for a new barrier at an epoch change, because old barriers may include discarded instances. Returns whether any
    /// read was requeued.
    fn invalidate_barriers(&mut self) -> bool {
        let rounds = std::mem::take(&mut self.rounds).into_values().map(|round| round.reads);
        let granted = std::mem::take(&mut self.granted_reads).into_iter().map(|granted| granted.reads);
        let previous_len = self.queued_reads.len();
        self.queued_reads.extend(rounds.chain(granted).flatten());
        if let Some(gate) = &mut self.startup_gate {
            gate.is_probing = gate.quorum_deadline.is_some();
        }
        self.queued_reads.len() > previous_len
    }

    /// Removes and returns the barrier requests of other members.
    fn take_remote_requests(&mut self) -> Vec<(ReplicaId, ReadId)> {
        std::mem::take(&mut self.remote_requests).into_values().map(|request| (request.requester, request.id)).collect()
    }

    pub(super) fn allocate_id(&mut self, boot: BootCount) -> ReadId {
        self.next_number += 1;
        ReadId { boot, number: self.next_number - 1 }
    }

    /// Records the frontier at which a round of reads may be served.
    fn record_grant(&mut self, id: ReadId, frontier: Frontier, cx: &Context) {
        let Some(round) = self.rounds.remove(&id) else { return };
        if let (Some(length), Some(requested_at)) = (cx.read_lease(), round.requested_at) {
            self.lease.record_barrier(&frontier, requested_at, length, cx);
        }

        let (now, election_timeout) = (cx.now, cx.settings.config.election);
        // The gate relies on an internal read that waits until it is served. A renewal of the lease expires instead.
        if let Some(gate) = &mut self.startup_gate
            && round.reads.iter().any(|read| read.request_id.is_none() && read.deadline == Time(u64::MAX))
        {
            (gate.is_probing, gate.probe_at, gate.quorum_deadline) =
                (false, now + election_timeout, Some(now + election_timeout * QUORUM_TIMEOUT_ELECTIONS));
        }
        self.granted_reads.push(GrantedReads { frontier, reads: round.reads, requested_at: round.requested_at });
    }

    /// Records that the protocol has no barrier for these reads yet. The request is retried when that may have changed, at `retry_at` at
    /// the latest.
    fn record_rejection(&mut self, id: ReadId, retry_at: Time) {
        if let Some(round) = self.rounds.get_mut(&id) {
            round.retry_at = round.retry_at.min(retry_at);
            round.was_rejected = true;
        }
    }

    /// Records that a peer could not supply a barrier. Another peer is tried at `retry_at`.
    fn record_remote_rejection(&mut self, id: ReadId, retry_at: Time) {
        if let Some(round) = self.rounds.get_mut(&id) {
            round.retry_at = round.retry_at.min(retry_at);
        }
    }
}

fn send_barrier_response(to: ReplicaId, id: ReadId, frontier: Option<Frontier>, cx: &Context, out: &mut Output) {
    cx.send_body(ReplicaSet::one(to), false, Body::BarrierResponse { id, frontier }, out);
}

fn barrier_footprint(reads: &[PendingRead], cx: &Context) -> Footprint {
    // A lease serves later reads of any key.
    if cx.settings.order == Ordering::Total || cx.read_lease().is_some() {
        return Footprint::Everything;
    }
    let mut footprint = Footprint::NOTHING;
    for read in reads {
        footprint.join(read.footprint.clone());
    }
    footprint.normalise();
    footprint
}
