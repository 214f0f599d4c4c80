//! Read index (Ongaro's dissertation, 2014, §6.4), for leader-based protocols.
//!
//! A leader that knows all decisions made before its term must still confirm that it is the leader. After a read arrives, it sends a round
//! of heartbeats. If a quorum responds, there was no other leader when the heartbeats were sent, so the decided prefix at that time
//! includes every write acknowledged before the read. All waiting reads share one round, and rounds overlap. A follower requests the
//! frontier from the leader and serves the read itself.
//!
//! With direct votes, a follower may acknowledge a write that the leader has not decided yet. A round then also waits until the leader has
//! decided every proposal that it made before the round. Those left before the heartbeats, so their votes return at about the same time.
//! The response still names a decided prefix, which followers take as a commit notice.
//!
//! Each protocol implements [`ReadIndex`] to define when its leader is up to date and which quorum confirms its leadership.

use concur_base::{Context, Frontier, Protocol, ReadId, Refusal, ReplicaId, ReplicaSet, Shortcuts, Ticket, Time};
use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

/// The maximum number of unconfirmed rounds; further reads wait for the next round.
const ROUNDS_MAX: usize = 256;
/// The maximum number of reads waiting for a round, and of forwarded reads. A replica batches all its concurrent reads into one.
const READS_MAX: usize = 1024;
/// A leader that responds to a forwarded read within this time is near.
const NEAR_LATENCY_MAX: Duration = Duration::from_millis(10);
/// The same with direct votes, which are chosen to save round trips at the cost of messages.
const DIRECT_NEAR_LATENCY_MAX: Duration = Duration::from_millis(2);
/// The number of slow responses in a row after which a near leader counts as distant. Fewer are taken for load.
const SLOW_RESPONSES_MAX: u8 = 8;

pub(crate) const READ_SERVED: &str = "read served by index";
pub(crate) const READ_FORWARDED: &str = "read forwarded";

/// The pending reads at a leader. Each round records the decided prefix at its start.
#[derive(Debug, Clone, Hash)]
pub(crate) struct LeaderReads<D> {
    /// The latest round; heartbeats carry its number.
    pub(crate) round: u64,
    /// The reads not yet assigned to a round.
    waiting_reads: Vec<PendingRead>,
    /// The rounds not yet confirmed by a quorum, oldest first.
    rounds: VecDeque<ReadRound<D>>,
}

impl<D> Default for LeaderReads<D> {
    fn default() -> Self {
        Self { round: 0, waiting_reads: Vec::new(), rounds: VecDeque::new() }
    }
}

impl<D> LeaderReads<D> {
    fn queues(&mut self) -> impl Iterator<Item = &mut Vec<PendingRead>> {
        self.rounds.iter_mut().map(|round| &mut round.reads).chain([&mut self.waiting_reads])
    }
}

/// A read, identified by the replica that serves it and its id there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PendingRead {
    origin: ReplicaId,
    id: ReadId,
}

#[derive(Debug, Clone, Hash)]
struct ReadRound<D> {
    number: u64,
    decided_prefix: D,
    /// With direct votes, the number of slots that the leader must decide first.
    proposed_length: Option<u64>,
    reads: Vec<PendingRead>,
}

/// The reads forwarded to the leader, and how quickly it responds.
#[derive(Debug, Clone, Hash, Default)]
pub(crate) struct ForwardedReads {
    /// Oldest first.
    pending: VecDeque<(ReadId, Time)>,
    /// The read whose response is being timed, even if a quorum has granted it since, and when a near leader will have responded.
    timed_read: Option<(ReadId, Time)>,
    slow_responses_left: u8,
}

impl ForwardedReads {
    /// Whether this leader has recently responded quickly.
    pub(super) fn is_leader_near(&self) -> bool {
        self.slow_responses_left > 0
    }

    fn push(&mut self, id: ReadId, now: Time, near_latency_max: Duration) {
        if self.timed_read.take_if(|(_, due_at)| now > *due_at).is_some() {
            self.slow_responses_left = self.slow_responses_left.saturating_sub(1);
        }
        self.timed_read.get_or_insert((id, now + near_latency_max));
        self.pending.push_back((id, now));
    }

    /// Removes a read after a response; returns false if it is no longer pending. The response may be to an earlier request, even from an
    /// earlier leader: that leader confirmed its leadership after the read arrived, so the response is valid.
    pub(crate) fn record_response(&mut self, id: ReadId, now: Time) -> bool {
        if self.timed_read.take_if(|(timed_id, due_at)| *timed_id == id && now <= *due_at).is_some() {
            self.slow_responses_left = SLOW_RESPONSES_MAX;
        }
        self.remove(id)
    }

    fn remove(&mut self, id: ReadId) -> bool {
        let position = self.pending.iter().position(|(forwarded_id, _)| *forwarded_id == id);
        position.and_then(|index| self.pending.remove(index)).is_some()
    }
}

/// A protocol whose leader serves reads by read index.
pub(crate) trait ReadIndex: Protocol {
    /// The decided prefix, as the leader reports it.
    type DecidedPrefix: Copy + Debug + Hash;
    /// The timer for resending forwarded reads.
    const RETRY_TIMER: Self::Timer;

    /// The pending reads, if this replica is the leader.
    fn leader_reads(&mut self) -> Option<&mut LeaderReads<Self::DecidedPrefix>>;
    /// The reads forwarded to the leader.
    fn forwarded_reads(&mut self) -> &mut ForwardedReads;
    /// The leader, if it is another replica.
    fn remote_leader(&self) -> Option<ReplicaId>;
    /// The length of the prefix that this replica knows to be decided.
    fn decided_length(&self) -> u64;
    /// One past the last slot in which this replica has voted or knows the decision, including compacted slots.
    fn vote_end(&self) -> u64;
    /// The decided prefix, once this leader knows all decisions made before its term.
    fn read_index(&self) -> Option<Self::DecidedPrefix>;
    /// Whether the voters that acknowledged this round prove that there was no other leader when it began.
    fn is_leadership_confirmed(&self, round: u64, cx: &Context<Self>) -> bool;
    /// Sends the heartbeat of a new round.
    fn send_round(&mut self, cx: &mut Context<Self>);
    /// The frontier that covers `decided_prefix`.
    fn frontier(decided_prefix: Self::DecidedPrefix, cx: &Context<Self>) -> Frontier;
    /// Builds a follower's request.
    fn read_request(id: ReadId) -> Self::Message;
    /// Builds the leader's response.
    fn read_response(&self, id: ReadId, decided_prefix: Self::DecidedPrefix) -> Self::Message;
    /// Builds the response of a replica that is not the leader.
    fn read_rejection(id: ReadId) -> Self::Message;

    /// Finds the frontier for a read, locally or by forwarding it to the leader.
    fn read(&mut self, id: ReadId, cx: &mut Context<Self>) {
        if self.leader_reads().is_some() {
            return self.enqueue_read((cx.config.me, id), cx);
        }
        let Some(leader) = self.remote_leader() else { return cx.refuse_read(id, Refusal::Redirect(None)) };
        let now = cx.now;
        let forwarded_reads = self.forwarded_reads();
        if forwarded_reads.pending.len() >= READS_MAX {
            return cx.refuse_read(id, Refusal::Busy);
        }
        if forwarded_reads.pending.is_empty() {
            cx.arm(Self::RETRY_TIMER, cx.config.heartbeat * 2);
        }
        let near_latency_max = if cx.shortcuts >= Shortcuts::DirectVotes { DIRECT_NEAR_LATENCY_MAX } else { NEAR_LATENCY_MAX };
        forwarded_reads.push(id, now, near_latency_max);
        cx.note(READ_FORWARDED, None);
        // A request makes no promise, so it waits for no record.
        cx.send_after(Ticket(0), ReplicaSet::one(leader), Self::read_request(id));
    }

    /// Handles a follower's request for a frontier. A duplicate gets its own response, and each frontier covers all writes acknowledged
    /// before that request.
    fn handle_read_index_request(&mut self, from: ReplicaId, id: ReadId, cx: &mut Context<Self>) {
        match self.leader_reads() {
            Some(_) => self.enqueue_read((from, id), cx),
            None => cx.send_after(Ticket(0), ReplicaSet::one(from), Self::read_rejection(id)), // A rejection makes no promise.
        }
    }

    /// Queues a read at the leader.
    fn enqueue_read(&mut self, (origin, id): (ReplicaId, ReadId), cx: &mut Context<Self>) {
        let (read, Some(reads)) = (PendingRead { origin, id }, self.leader_reads()) else { return };
        if reads.waiting_reads.contains(&read) {
            return;
        }
        if reads.waiting_reads.len() >= READS_MAX {
            return fail_read(read, Refusal::Busy, cx);
        }
        reads.waiting_reads.push(read);
        self.begin_read_round(cx);
    }

    /// Begins a round for the waiting reads, if this leader is up to date.
    fn begin_read_round(&mut self, cx: &mut Context<Self>) {
        let can_begin = |reads: &mut LeaderReads<_>| !reads.waiting_reads.is_empty() && reads.rounds.len() < ROUNDS_MAX;
        if !self.leader_reads().is_some_and(can_begin) {
            return;
        }
        let proposed_length = (cx.shortcuts >= Shortcuts::DirectVotes).then(|| self.vote_end());
        let (Some(decided_prefix), Some(reads)) = (self.read_index(), self.leader_reads()) else { return };
        reads.round += 1;
        reads.rounds.push_back(ReadRound {
            number: reads.round,
            decided_prefix,
            proposed_length,
            reads: std::mem::take(&mut reads.waiting_reads),
        });
        self.send_round(cx);
        self.confirm_reads(cx);
    }

    /// Grants the reads of every round that a quorum has confirmed.
    fn confirm_reads(&mut self, cx: &mut Context<Self>) {
        while let Some(&ReadRound { number, proposed_length, .. }) = self.leader_reads().and_then(|reads| reads.rounds.front()) {
            if !self.is_leadership_confirmed(number, cx) {
                return;
            }
            if proposed_length.is_some_and(|length| length > self.decided_length()) {
                return;
            }

            let Some(round) = self.leader_reads().and_then(|reads| reads.rounds.pop_front()) else { return };
            let decided_prefix = proposed_length.and_then(|_| self.read_index()).unwrap_or(round.decided_prefix);
            for PendingRead { origin, id } in round.reads {
                cx.note(READ_SERVED, None);
                if origin == cx.config.me {
                    cx.read_at(id, Self::frontier(decided_prefix, cx));
                } else {
                    // A quorum holds these decisions durably, so they stay decided whatever this replica loses in a crash.
                    cx.send_after(Ticket(0), ReplicaSet::one(origin), self.read_response(id, decided_prefix));
                }
            }
            self.begin_read_round(cx);
        }
    }

    /// The reads of this replica that wait for a read index.
    fn waiting_read_ids(&mut self, me: ReplicaId) -> Vec<ReadId> {
        match self.leader_reads() {
            Some(reads) => reads.queues().flatten().filter(|read| read.origin == me).map(|read| read.id).collect(),
            None => self.forwarded_reads().pending.iter().map(|&(id, _)| id).collect(),
        }
    }

    /// Removes a read of this replica that no longer needs a read index. Returns false if it was granted or has failed before.
    fn withdraw_read(&mut self, me: ReplicaId, id: ReadId) -> bool {
        let withdrawn = PendingRead { origin: me, id };
        match self.leader_reads() {
            Some(reads) => reads.queues().any(|queue| queue.extract_if(.., |read| *read == withdrawn).count() > 0),
            None => self.forwarded_reads().remove(id),
        }
    }

    /// Fails a forwarded read, because its receiver is not the leader or is overloaded.
    fn handle_read_index_rejected(&mut self, id: ReadId, cx: &mut Context<Self>) {
        if self.forwarded_reads().remove(id) {
            cx.refuse_read(id, Refusal::Lost);
        }
    }

    /// Resends the forwarded reads, and fails those that have waited for an election timeout.
    fn retry_forwarded_reads(&mut self, cx: &mut Context<Self>) {
        while let Some(&(id, forwarded_at)) = self.forwarded_reads().pending.front()
            && cx.now.since(forwarded_at) >= cx.config.election
        {
            self.forwarded_reads().pending.pop_front();
            cx.refuse_read(id, Refusal::Lost);
        }
        let leader = self.remote_leader();
        let forwarded_reads = &self.forwarded_reads().pending;
        let Some(leader) = leader.filter(|_| !forwarded_reads.is_empty()) else { return };
        for &(id, _) in forwarded_reads {
            // A request makes no promise, so it waits for no record.
            cx.send_after(Ticket(0), ReplicaSet::one(leader), Self::read_request(id));
        }
        cx.arm(Self::RETRY_TIMER, cx.config.heartbeat * 2);
    }

    /// Fails the forwarded reads, because their leader is gone.
    fn fail_forwarded_reads(&mut self, cx: &mut Context<Self>) {
        for (id, _) in std::mem::take(self.forwarded_reads()).pending {
            cx.refuse_read(id, Refusal::Lost);
        }
    }

    /// Fails the pending reads, because this replica is no longer the leader.
    fn fail_pending_reads(&mut self, cx: &mut Context<Self>) {
        let LeaderReads { waiting_reads, rounds, .. } = self.leader_reads().map(std::mem::take).unwrap_or_default();
        for read in rounds.into_iter().flat_map(|round| round.reads).chain(waiting_reads) {
            fail_read(read, Refusal::Lost, cx);
        }
    }
}

fn fail_read<P: ReadIndex>(PendingRead { origin, id }: PendingRead, reason: Refusal, cx: &mut Context<P>) {
    if origin == cx.config.me {
        cx.refuse_read(id, reason);
    } else {
        cx.send_after(Ticket(0), ReplicaSet::one(origin), P::read_rejection(id)); // A rejection makes no promise.
    }
}
