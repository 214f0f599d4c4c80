//! The queue of reads that wait for a read barrier, or for a position to be applied.

use crate::Token;
use bytes::Bytes;
use concur_core::{BootCount, Footprint, Frontier, ReadId, ReplicaId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of election timeouts without a response after which the quorum is presumed lost.
pub(crate) const QUORUM_TIMEOUT_ELECTIONS: u32 = 3;

/// The waiting reads, by stage: before the barrier request, awaiting its response, and awaiting the barrier's application.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    pub(crate) waiting: Vec<PendingRead>,
    pub(crate) rounds: BTreeMap<ReadId, BarrierRound>,
    pub(crate) granted: Vec<GrantedReads>,
    /// The reads that wait until a position is applied.
    pub(crate) awaiting_position: Vec<(Frontier, PendingRead)>,
    /// When the latest applied barrier for the whole state was requested. Every write acknowledged before that is applied.
    pub(crate) last_barrier_at: Option<Timestamp>,
    /// The barriers requested by non-voters: the member, its id for the request, and the expiry time.
    pub(crate) remote: BTreeMap<ReadId, (ReplicaId, ReadId, Time)>,
    /// Holds serializable reads until the first barrier is applied.
    pub(crate) startup_gate: Option<StartupGate>,
    /// The total number of waiting reads.
    pub(crate) count: usize,
    next_number: u64,
}

/// Holds serializable reads from a replica's start until its first barrier is applied. The replica requests that barrier with an internal
/// read when the first serializable read arrives.
#[derive(Debug, Default)]
pub(crate) struct StartupGate {
    /// The held serializable reads.
    pub(crate) held: Vec<PendingRead>,
    /// A barrier was requested, and no quorum has responded yet.
    pub(crate) is_probing: bool,
    /// When to request another barrier, if none is in flight. While the replica catches up, this checks that a quorum is still available.
    pub(crate) probe_at: Time,
    /// When the quorum is presumed lost. `None` before the first read.
    pub(crate) quorum_deadline: Option<Time>,
}

/// One waiting read.
#[derive(Debug)]
pub(crate) struct PendingRead {
    /// The driver's id for it; `None` for an internal read.
    pub(crate) token: Option<Token>,
    pub(crate) footprint: Footprint,
    pub(crate) query: Option<Bytes>,
    pub(crate) deadline: Time,
}

/// An instant by both the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timestamp {
    pub(crate) now: Time,
    pub(crate) wall_ms: u64,
}

impl Timestamp {
    /// The time since `earlier`. The monotonic clock may have stopped while the machine was suspended, and the wall clock may have been
    /// adjusted, so this is the greater of the two intervals.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.now.since(earlier.now).max(Duration::from_millis(self.wall_ms.saturating_sub(earlier.wall_ms)))
    }
}

/// Reads whose barrier is known.
#[derive(Debug)]
pub(crate) struct GrantedReads {
    /// The reads are served once this frontier is applied.
    pub(crate) frontier: Frontier,
    pub(crate) reads: Vec<PendingRead>,
    /// When the barrier was requested, if it covers the whole state.
    pub(crate) requested_at: Option<Timestamp>,
}

#[derive(Debug)]
pub(crate) struct BarrierRound {
    pub(crate) reads: Vec<PendingRead>,
    /// When the barrier was requested, if it covers the whole state.
    pub(crate) requested_at: Option<Timestamp>,
    /// When to retry, under a new id.
    pub(crate) retry_at: Time,
    /// The protocol rejected the barrier request.
    pub(crate) was_rejected: bool,
}

impl ReadQueue {
    /// Creates the queue of a starting replica.
    pub(crate) fn new() -> Self {
        Self { startup_gate: Some(StartupGate::default()), ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Queues a read for the next barrier.
    pub(crate) fn push(&mut self, read: PendingRead) {
        self.count += 1;
        self.waiting.push(read);
    }

    /// Whether a barrier for the whole state is in flight or queued.
    pub(crate) fn has_full_barrier_pending(&self) -> bool {
        let covers_all_keys = |read: &PendingRead| read.footprint == Footprint::Everything;
        self.waiting.iter().any(covers_all_keys) || self.rounds.values().any(|round| round.requested_at.is_some())
    }

    /// Queues an internal read. Its barrier is the first since startup, or confirms that a quorum is still available.
    pub(crate) fn probe_quorum(&mut self) {
        self.push(PendingRead { token: None, footprint: Footprint::Everything, query: None, deadline: Time(u64::MAX) });
        if let Some(gate) = &mut self.startup_gate {
            gate.is_probing = true;
        }
    }

    /// Requeues all reads for a new barrier at an epoch change, because old barriers may include discarded instances. Returns whether any
    /// read was requeued.
    pub(crate) fn invalidate_barriers(&mut self) -> bool {
        let rounds = std::mem::take(&mut self.rounds).into_values().map(|round| round.reads);
        let granted = std::mem::take(&mut self.granted).into_iter().map(|granted| granted.reads);
        let before = self.waiting.len();
        self.waiting.extend(rounds.chain(granted).flatten());
        if let Some(gate) = &mut self.startup_gate {
            gate.is_probing = gate.quorum_deadline.is_some();
        }
        self.waiting.len() > before
    }

    /// Removes and returns the barrier requests of other members.
    pub(crate) fn take_remote(&mut self) -> Vec<(ReplicaId, ReadId)> {
        std::mem::take(&mut self.remote).into_values().map(|(requester, id, _)| (requester, id)).collect()
    }

    pub(crate) fn allocate_id(&mut self, boot: BootCount) -> ReadId {
        self.next_number += 1;
        ReadId { boot, number: self.next_number - 1 }
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        let rounds = self.rounds.values().map(|round| round.retry_at);
        rounds.chain(self.startup_gate.as_ref().and_then(StartupGate::wake_at)).min()
    }

    /// Records the frontier at which a round of reads may be served.
    pub(crate) fn granted(&mut self, id: ReadId, frontier: Frontier, now: Time, election: Duration) {
        let Some(round) = self.rounds.remove(&id) else { return };
        if let Some(gate) = &mut self.startup_gate
            && round.reads.iter().any(|read| read.token.is_none())
        {
            (gate.is_probing, gate.probe_at, gate.quorum_deadline) =
                (false, now + election, Some(now + election * QUORUM_TIMEOUT_ELECTIONS));
        }
        self.granted.push(GrantedReads { frontier, reads: round.reads, requested_at: round.requested_at });
    }

    /// Records that the protocol has no barrier for these reads yet. The request is retried when that may have changed, at `retry_at` at
    /// the latest.
    pub(crate) fn record_rejection(&mut self, id: ReadId, retry_at: Time) {
        if let Some(round) = self.rounds.get_mut(&id) {
            round.retry_at = round.retry_at.min(retry_at);
            round.was_rejected = true;
        }
    }

    /// Retries the rejected rounds, because the protocol may have a barrier now.
    pub(crate) fn retry_rejected(&mut self, now: Time) {
        for round in self.rounds.values_mut().filter(|round| round.was_rejected) {
            round.retry_at = round.retry_at.min(now);
        }
    }

    /// Records that a peer could not supply a barrier. Another peer is tried at `retry_at`.
    pub(crate) fn record_remote_rejection(&mut self, id: ReadId, retry_at: Time) {
        if let Some(round) = self.rounds.get_mut(&id) {
            round.retry_at = round.retry_at.min(retry_at);
        }
    }

    /// Removes the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time, mut on_expired: impl FnMut(Token)) {
        let rounds = self.rounds.values_mut().map(|round| &mut round.reads);
        let granted = self.granted.iter_mut().map(|granted| &mut granted.reads);
        let held = self.startup_gate.iter_mut().map(|gate| &mut gate.held);
        for reads in std::iter::once(&mut self.waiting).chain(rounds).chain(granted).chain(held) {
            let before = reads.len();
            reads.retain(|read| {
                if read.deadline <= now {
                    read.token.into_iter().for_each(&mut on_expired);
                }
                read.deadline > now
            });
            self.count -= before - reads.len();
        }
        self.rounds.retain(|_, round| !round.reads.is_empty());
        self.remote.retain(|_, (_, _, until)| *until > now);
        self.granted.retain(|granted| !granted.reads.is_empty());
        let before = self.awaiting_position.len();
        self.awaiting_position.retain(|(_, read)| {
            if read.deadline <= now {
                read.token.into_iter().for_each(&mut on_expired);
            }
            read.deadline > now
        });
        self.count -= before - self.awaiting_position.len();
    }
}

impl StartupGate {
    fn wake_at(&self) -> Option<Time> {
        let lost_at = self.quorum_deadline?;
        let probe_at = (!self.is_probing).then_some(self.probe_at);
        probe_at.into_iter().chain((!self.held.is_empty()).then_some(lost_at)).min()
    }
}
