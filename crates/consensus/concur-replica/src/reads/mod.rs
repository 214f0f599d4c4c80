//! Reads. All waiting linearizable reads share one *read barrier*: a frontier supplied by the protocol, like Raft's read index. They are
//! served once that frontier is applied. A bounded-staleness read is served immediately if a recent enough barrier is applied. A read that
//! names a position waits until that position is applied. In a group with local reads, a barrier also serves the linearizable reads that
//! arrive during its [`lease`].
//!
//! Serializable reads (level `eventual`) are served from the current state. Only after a restart do they wait for the first barrier,
//! because the recovered state may be older than the replica's earlier responses: the log does not record which of its last entries are
//! committed, and the disk may have been restored to an empty state. If no quorum responds for three election timeouts, the replica serves
//! its applied state and keeps probing for a quorum.

mod barriers;
mod lease;
mod serving;

use crate::api::{Output, Refused, Reply, RequestId};
use crate::applied_state::{AppliedState, current_stamp};
use crate::context::Context;
use bytes::Bytes;
use concur_base::{Footprint, Frontier, Ordering, ReadId, ReplicaId, StateMachine, Time};
use concur_execution::Level;
use lease::ReadLease;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of election timeouts without a response after which the quorum is presumed lost.
const QUORUM_TIMEOUT_ELECTIONS: u32 = 3;

/// The waiting reads, by stage: before the barrier request, awaiting its response, and awaiting the barrier's application.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    queued_reads: Vec<PendingRead>,
    rounds: BTreeMap<ReadId, BarrierRound>,
    granted_reads: Vec<GrantedReads>,
    /// The reads that wait until a position is applied.
    awaiting_position: Vec<(Frontier, PendingRead)>,
    /// When the latest applied barrier for the whole state was requested. Every write acknowledged before that is applied.
    last_barrier_at: Option<Timestamp>,
    lease: ReadLease,
    /// The barriers that other members have requested, by this replica's id for each.
    remote_requests: BTreeMap<ReadId, RemoteRequest>,
    /// Holds serializable reads until the first barrier is applied.
    startup_gate: Option<StartupGate>,
    /// The total number of waiting reads.
    read_count: usize,
    next_number: u64,
    /// A non-voter's request has failed, and none of its nearest voters has granted a barrier since.
    tries_all_voters: bool,
}

/// Holds serializable reads from a replica's start until its first barrier is applied. The replica requests that barrier with an internal
/// read when the first serializable read arrives.
#[derive(Debug, Default)]
struct StartupGate {
    /// The held serializable reads.
    held_reads: Vec<PendingRead>,
    /// A barrier was requested, and no quorum has responded yet.
    is_probing: bool,
    /// When to request another barrier, if none is in flight. While the replica catches up, this checks that a quorum is still available.
    probe_at: Time,
    /// When the quorum is presumed lost. `None` before the first read.
    quorum_deadline: Option<Time>,
}

/// One waiting read.
#[derive(Debug)]
pub(crate) struct PendingRead {
    /// The driver's id for it; `None` for an internal read.
    pub(crate) request_id: Option<RequestId>,
    pub(crate) footprint: Footprint,
    pub(crate) query: Option<Bytes>,
    pub(crate) deadline: Time,
    /// Whether it waits for locks.
    pub(crate) is_strong: bool,
}

/// An instant by both the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Timestamp {
    now: Time,
    wall_ms: u64,
}

impl Timestamp {
    fn now(cx: &Context) -> Self {
        Self { now: cx.now, wall_ms: cx.wall_ms }
    }

    /// The time since `earlier`. The monotonic clock may have stopped while the machine was suspended, and the wall clock may have been
    /// adjusted, so this is the greater of the two intervals.
    fn since(self, earlier: Self) -> Duration {
        self.now.since(earlier.now).max(Duration::from_millis(self.wall_ms.saturating_sub(earlier.wall_ms)))
    }
}

/// Reads whose barrier is known.
#[derive(Debug)]
struct GrantedReads {
    /// The reads are served once this frontier is applied.
    frontier: Frontier,
    reads: Vec<PendingRead>,
    /// When the barrier was requested, if it covers the whole state.
    requested_at: Option<Timestamp>,
}

#[derive(Debug)]
struct BarrierRound {
    reads: Vec<PendingRead>,
    /// When the barrier was requested, if it covers the whole state.
    requested_at: Option<Timestamp>,
    sent_at: Time,
    /// When to retry, under a new id.
    retry_at: Time,
    /// The protocol rejected the barrier request.
    was_rejected: bool,
}

/// Another member's request for a barrier.
#[derive(Debug)]
struct RemoteRequest {
    requester: ReplicaId,
    /// The requester's id for it.
    id: ReadId,
    footprint: Footprint,
    expires_at: Time,
}

impl Reads {
    /// Creates the state of a starting replica.
    pub(crate) fn new() -> Self {
        Self { startup_gate: Some(StartupGate::default()), ..Self::default() }
    }

    /// Serves a serializable read from the current state, or holds it until the first barrier after startup.
    pub(crate) fn handle_eventual_read<M: StateMachine>(
        &mut self,
        read: PendingRead,
        state: &AppliedState<M>,
        cx: &Context,
        out: &mut Output,
    ) {
        let (quorum_deadline, is_full) =
            (cx.now + cx.settings.config.election * QUORUM_TIMEOUT_ELECTIONS, self.read_count >= cx.settings.pending_reads_max);
        let Some(gate) = &mut self.startup_gate else { return serve_read(Level::Eventual, read, state, cx, out) };
        if is_full {
            return reject_read(read, Refused::Busy, out);
        }
        gate.held_reads.push(read);
        let is_first = gate.quorum_deadline.is_none();
        gate.quorum_deadline.get_or_insert(quorum_deadline);
        self.read_count += 1;
        if is_first {
            self.probe_quorum();
        }
    }

    /// Serves a read once everything up to `frontier` is applied, in the frontier's epoch or a later one.
    pub(crate) fn handle_read_after<M: StateMachine>(
        &mut self,
        frontier: Frontier,
        read: PendingRead,
        state: &AppliedState<M>,
        cx: &Context,
        out: &mut Output,
    ) {
        if state.sequencer.covers(&frontier) {
            return serve_read(Level::Eventual, read, state, cx, out);
        }
        if self.read_count >= cx.settings.pending_reads_max {
            return reject_read(read, Refused::Busy, out);
        }
        self.read_count += 1;
        self.awaiting_position.push((frontier, read));
    }

    /// Serves a read immediately if a barrier requested at most `staleness_max` ago is applied, and otherwise after the next barrier. While
    /// such reads keep arriving, the barrier is refreshed before it expires, so that they do not wait.
    pub(crate) fn handle_bounded_read<M: StateMachine>(
        &mut self,
        staleness_max: Duration,
        read: PendingRead,
        state: &AppliedState<M>,
        cx: &Context,
        out: &mut Output,
    ) {
        let now = Timestamp::now(cx);
        if let Some(requested_at) = self.last_barrier_at.filter(|&requested_at| now.since(requested_at) <= staleness_max) {
            if now.since(requested_at) > staleness_max / 2 && !self.has_full_barrier_pending() {
                self.probe_quorum();
            }
            return serve_read(Level::Eventual, read, state, cx, out);
        }
        // A barrier for only these keys could not serve later reads.
        if cx.settings.order == Ordering::Partial && cx.read_lease().is_none() && !self.has_full_barrier_pending() {
            self.probe_quorum();
        }
        self.handle_linearizable_read(read, &state.sequencer, cx, out);
    }

    /// Queues a read for the next barrier.
    fn enqueue_read(&mut self, read: PendingRead, cx: &Context, out: &mut Output) {
        if cx.lifecycle.is_empty() || self.read_count >= cx.settings.pending_reads_max {
            return reject_read(read, Refused::Busy, out);
        }
        self.push(read);
    }

    /// Takes back a read that has waited for a lock. Its barrier is within the applied `frontier`.
    pub(crate) fn resume_read(&mut self, read: PendingRead, frontier: Frontier) {
        self.read_count += 1;
        self.granted_reads.push(GrantedReads { frontier, reads: vec![read], requested_at: None });
    }

    /// On shutdown, rejects the reads that wait for the first barrier or for an unapplied position, so that their clients try another
    /// member. No further read needs the lease.
    pub(crate) fn reject_held_reads(&mut self, out: &mut Output) {
        self.lease.stop_renewing();
        let mut held_reads = self.startup_gate.take().map(|gate| gate.held_reads).unwrap_or_default();
        held_reads.extend(std::mem::take(&mut self.awaiting_position).into_iter().map(|(_, read)| read));
        self.read_count -= held_reads.len();
        held_reads.into_iter().for_each(|read| reject_read(read, Refused::Stopping, out));
    }

    /// Rejects the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time, out: &mut Output) {
        let mut on_expired = |request_id| out.replies.push((request_id, Err(Refused::Expired)));
        let rounds = self.rounds.values_mut().map(|round| &mut round.reads);
        let granted = self.granted_reads.iter_mut().map(|granted| &mut granted.reads);
        let held_reads = self.startup_gate.iter_mut().map(|gate| &mut gate.held_reads);
        for reads in std::iter::once(&mut self.queued_reads).chain(rounds).chain(granted).chain(held_reads) {
            let previous_len = reads.len();
            reads.retain(|read| {
                if read.deadline <= now {
                    read.request_id.into_iter().for_each(&mut on_expired);
                }
                read.deadline > now
            });
            self.read_count -= previous_len - reads.len();
        }
        self.rounds.retain(|_, round| !round.reads.is_empty());
        self.remote_requests.retain(|_, request| request.expires_at > now);
        self.granted_reads.retain(|granted| !granted.reads.is_empty());
        let previous_len = self.awaiting_position.len();
        self.awaiting_position.retain(|(_, read)| {
            if read.deadline <= now {
                read.request_id.into_iter().for_each(&mut on_expired);
            }
            read.deadline > now
        });
        self.read_count -= previous_len - self.awaiting_position.len();
    }

    pub(crate) fn wake_at(&self, cx: &Context) -> Option<Time> {
        let rounds = self.rounds.values().map(|round| round.retry_at).chain(self.next_barrier_at(cx));
        let wake_at = rounds.chain(self.startup_gate.as_ref().and_then(StartupGate::wake_at)).min();
        match self.lease.wake_at(cx) {
            Some(renew_at) => Some(wake_at.map_or(renew_at, |at| at.min(renew_at))),
            None => wake_at,
        }
    }

    /// Whether serializable reads are held, because the replica has just started and is probing for a quorum or catching up.
    pub(crate) fn is_holding_reads(&self, cx: &Context) -> bool {
        self.startup_gate.as_ref().is_some_and(|gate| gate.quorum_deadline.is_none_or(|at| at > cx.now))
    }

    /// Whether no read is waiting, and no lease is being renewed.
    pub(crate) fn is_idle(&self) -> bool {
        self.read_count == 0 && !self.lease.is_renewing()
    }

    /// The positions that reads wait for.
    pub(crate) fn awaited_frontiers(&self) -> impl Iterator<Item = &Frontier> {
        self.awaiting_position.iter().map(|(frontier, _)| frontier)
    }

    /// Queues a read for the next barrier.
    fn push(&mut self, read: PendingRead) {
        self.read_count += 1;
        self.queued_reads.push(read);
    }

    /// Whether a barrier for the whole state is in flight or queued.
    fn has_full_barrier_pending(&self) -> bool {
        let covers_all_keys = |read: &PendingRead| read.footprint == Footprint::Everything;
        self.queued_reads.iter().any(covers_all_keys) || self.rounds.values().any(|round| round.requested_at.is_some())
    }

    /// Queues an internal read. Its barrier is the first since startup, or confirms that a quorum is still available.
    fn probe_quorum(&mut self) {
        self.push(PendingRead {
            request_id: None,
            footprint: Footprint::Everything,
            query: None,
            deadline: Time(u64::MAX),
            is_strong: false,
        });
        if let Some(gate) = &mut self.startup_gate {
            gate.is_probing = true;
        }
    }
}

impl StartupGate {
    fn wake_at(&self) -> Option<Time> {
        let quorum_deadline = self.quorum_deadline?;
        let probe_at = (!self.is_probing).then_some(self.probe_at);
        probe_at.into_iter().chain((!self.held_reads.is_empty()).then_some(quorum_deadline)).min()
    }
}

/// Serves a read from the current state, or rejects it if the replica has no state.
fn serve_read<M: StateMachine>(level: Level, read: PendingRead, state: &AppliedState<M>, cx: &Context, out: &mut Output) {
    if cx.lifecycle.is_empty() {
        return reject_read(read, Refused::Busy, out);
    }
    let body = read.query.map(|query| state.machine.query(&query)).unwrap_or_default();
    out.replies
        .extend(read.request_id.map(|request_id| (request_id, Ok(Reply { body, stamp: current_stamp(level, &state.sequencer, cx) }))));
}

/// Rejects a read.
pub(crate) fn reject_read(read: PendingRead, error: Refused, out: &mut Output) {
    out.replies.extend(read.request_id.map(|request_id| (request_id, Err(error))));
}
