//! Reads. All waiting linearizable reads share one *read barrier*: a frontier supplied by the protocol, like Raft's read index. They are
//! served once that frontier is applied. A bounded-staleness read is served immediately if a recent enough barrier is applied. A read that
//! names a position waits until that position is applied.
//!
//! Serializable reads (level `eventual`) are served from the current state. Only after a restart do they wait for the first barrier,
//! because the recovered state may be older than the replica's earlier responses: the log does not record which of its last entries are
//! committed, and the disk may have been restored to an empty state. If no quorum responds for three election timeouts, the replica serves
//! its applied state and keeps probing for a quorum.

use crate::api::{Output, Refused};
use crate::read_replies::reject_read;
use crate::replica::Replica;
use crate::state::read_queue::{BarrierRound, PendingRead, QUORUM_TIMEOUT_ELECTIONS, Timestamp};
use concur_core::{AnyInput, Footprint, Frontier, Ordering, ReadId, ReplicaId, ReplicaSet, StateMachine};
use concur_execution::Level;
use concur_network::Body;
use std::time::Duration;

/// The maximum number of barriers in flight. Later reads share the next barrier.
const BARRIERS_IN_FLIGHT_MAX: usize = 2;
/// The maximum number of barriers that this replica requests on behalf of non-voters.
const REMOTE_BARRIERS_MAX: usize = 1024;

impl<M: StateMachine> Replica<M> {
    /// Whether serializable reads are held, because the replica has just started and is probing for a quorum or catching up.
    pub fn is_holding_reads(&self) -> bool {
        self.reads.startup_gate.as_ref().is_some_and(|gate| gate.quorum_deadline.is_none_or(|at| at > self.now))
    }

    /// Serves a serializable read from the current state, or holds it until the first barrier after startup.
    pub(crate) fn handle_eventual_read(&mut self, read: PendingRead, out: &mut Output) {
        let (lost_at, is_full) =
            (self.now + self.settings.config.election * QUORUM_TIMEOUT_ELECTIONS, self.reads.len() >= self.settings.pending_reads_max);
        let Some(gate) = &mut self.reads.startup_gate else { return self.serve_read(Level::Eventual, read, out) };
        if is_full {
            return reject_read(read, Refused::Busy, out);
        }
        gate.held.push(read);
        let is_first = gate.quorum_deadline.is_none();
        gate.quorum_deadline.get_or_insert(lost_at);
        self.reads.count += 1;
        if is_first {
            self.reads.probe_quorum();
        }
    }

    /// Serves a read once everything up to `frontier` is applied, in the frontier's epoch or a later one.
    pub(crate) fn handle_read_after(&mut self, frontier: Frontier, read: PendingRead, out: &mut Output) {
        if self.sequencer.covers(&frontier) {
            return self.serve_read(Level::Eventual, read, out);
        }
        if self.reads.len() >= self.settings.pending_reads_max {
            return reject_read(read, Refused::Busy, out);
        }
        self.reads.count += 1;
        self.reads.awaiting_position.push((frontier, read));
    }

    /// Serves a read immediately if a barrier requested at most `age` ago is applied, and otherwise after the next barrier. While such
    /// reads keep arriving, the barrier is refreshed before it expires, so that they do not wait.
    pub(crate) fn handle_bounded_read(&mut self, age: Duration, read: PendingRead, out: &mut Output) {
        let now = self.timestamp();
        if let Some(requested) = self.reads.last_barrier_at.filter(|&requested| now.since(requested) <= age) {
            if now.since(requested) > age / 2 && !self.reads.has_full_barrier_pending() {
                self.reads.probe_quorum();
            }
            return self.serve_read(Level::Eventual, read, out);
        }
        // A barrier for only these keys could not serve later reads.
        if self.settings.order == Ordering::Partial && !self.reads.has_full_barrier_pending() {
            self.reads.probe_quorum();
        }
        self.enqueue_read(read, out);
    }

    /// Queues a read for the next barrier.
    pub(crate) fn enqueue_read(&mut self, read: PendingRead, out: &mut Output) {
        if self.lifecycle.is_empty() || self.reads.len() >= self.settings.pending_reads_max {
            return reject_read(read, Refused::Busy, out);
        }
        self.reads.push(read);
    }

    fn timestamp(&self) -> Timestamp {
        Timestamp { now: self.now, wall_ms: self.wall_ms }
    }

    /// On shutdown, rejects the reads that wait for the first barrier or for an unapplied position, so that their clients try another
    /// member.
    pub(crate) fn reject_held_reads(&mut self, out: &mut Output) {
        let mut held = self.reads.startup_gate.take().map(|gate| gate.held).unwrap_or_default();
        held.extend(std::mem::take(&mut self.reads.awaiting_position).into_iter().map(|(_, read)| read));
        self.reads.count -= held.len();
        held.into_iter().for_each(|read| reject_read(read, Refused::Stopping, out));
    }

    /// Requests a barrier for the waiting reads.
    pub(crate) fn request_barrier(&mut self, out: &mut Output) {
        if self.lifecycle.is_changing_epoch() {
            return;
        }
        let now = self.now;
        if self.reads.startup_gate.as_ref().is_some_and(|gate| gate.quorum_deadline.is_some() && !gate.is_probing && gate.probe_at <= now) {
            self.reads.probe_quorum();
        }
        let overdue: Vec<ReadId> = self.reads.rounds.iter().filter(|(_, round)| round.retry_at <= now).map(|(&id, _)| id).collect();
        for id in overdue {
            // Each request gets a new id, so that a late response to an old request never serves later reads.
            let round = self.reads.rounds.remove(&id).expect("the round was found above");
            self.reads.waiting.extend(round.reads);
        }
        if self.reads.waiting.is_empty() || self.reads.rounds.len() >= BARRIERS_IN_FLIGHT_MAX {
            return;
        }
        let reads = std::mem::take(&mut self.reads.waiting);
        let id = self.reads.allocate_id(self.settings.boot);
        let footprint = self.barrier_footprint(&reads);
        let requested = (footprint == Footprint::Everything).then(|| self.timestamp());
        self.reads.rounds.insert(
            id,
            BarrierRound { reads, requested_at: requested, retry_at: now + self.settings.config.election, was_rejected: false },
        );
        if self.lifecycle.is_voter() {
            return self.inputs.push_back(AnyInput::Read { id, footprint });
        }
        // A non-voter sends the request to the voters, round robin.
        let voters = self.settings.config.others();
        let is_live = |id: &ReplicaId| self.peers.get(id).is_some_and(|peer| self.seems_up(peer));
        let live_voters: ReplicaSet = voters.iter().filter(is_live).collect();
        let requested = if live_voters.is_empty() { voters } else { live_voters };
        if let Some(to) = requested.iter().nth(id.number as usize % requested.len().max(1)) {
            self.send_body(ReplicaSet::one(to), false, Body::BarrierRequest { id, footprint }, out);
        }
    }

    /// Handles a non-voter's request for a barrier.
    pub(crate) fn handle_barrier_request(&mut self, from: ReplicaId, remote_id: ReadId, footprint: Footprint, out: &mut Output) {
        if !self.lifecycle.is_voter() || self.reads.remote.len() >= REMOTE_BARRIERS_MAX {
            return self.send_barrier_response(from, remote_id, None, out);
        }
        let id = self.reads.allocate_id(self.settings.boot);
        self.reads.remote.insert(id, (from, remote_id, self.now + self.settings.config.election * 2));
        self.inputs.push_back(AnyInput::Read { id, footprint });
    }

    /// Handles the protocol's barrier, for local reads or for the member that requested it.
    pub(crate) fn handle_barrier_granted(&mut self, id: ReadId, frontier: Frontier, out: &mut Output) {
        match self.reads.remote.remove(&id) {
            Some((requester, remote_id, _)) => self.send_barrier_response(requester, remote_id, Some(frontier), out),
            None => self.reads.granted(id, frontier, self.now, self.settings.config.election),
        }
    }

    /// Handles the protocol's rejection of a barrier request.
    pub(crate) fn handle_barrier_rejected(&mut self, id: ReadId, out: &mut Output) {
        match self.reads.remote.remove(&id) {
            Some((requester, remote_id, _)) => self.send_barrier_response(requester, remote_id, None, out),
            None => {
                self.protocol_retry.record_failure(self.now);
                self.reads.record_rejection(id, self.now + self.settings.config.heartbeat.max(self.leader_poll_interval()));
            }
        }
    }

    pub(crate) fn send_barrier_response(&self, to: ReplicaId, id: ReadId, frontier: Option<Frontier>, out: &mut Output) {
        self.send_body(ReplicaSet::one(to), false, Body::BarrierResponse { id, frontier }, out);
    }

    /// Handles a voter's response to a barrier request. A barrier of another epoch is unusable.
    pub(crate) fn handle_barrier_response(&mut self, id: ReadId, frontier: Option<Frontier>) {
        match frontier.filter(|frontier| frontier.epoch == self.epoch()) {
            Some(frontier) => self.reads.granted(id, frontier, self.now, self.settings.config.election),
            None => self.reads.record_remote_rejection(id, self.next_leader_poll_at()),
        }
    }

    fn barrier_footprint(&self, reads: &[PendingRead]) -> Footprint {
        if self.settings.order == Ordering::Total {
            return Footprint::Everything;
        }
        let mut footprint = Footprint::NOTHING;
        for read in reads {
            footprint.join(read.footprint.clone());
        }
        footprint.normalise();
        footprint
    }
}
