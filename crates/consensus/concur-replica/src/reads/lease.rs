//! `ReadLease` serves strong reads from barriers that were requested before the reads arrived, in a group with
//! [local reads](concur_peers::Configuration::local_reads_ms).
//!
//! A barrier is valid for the lease length L, counted from its *request*. Every member delays each decision by 1.25 L before it applies it:
//!
//! ```text
//!   writer   decides w ───────── delay: 1.25 L ─────────▶ applies w, and replies
//!   reader       requests barrier b ───── lease: L ─────────▶│       b covers w, so a read waits until w is applied here
//!   reader   requests barrier a ───── lease: L ─────▶│               a may miss w, but ends before anybody can see w
//! ```
//!
//! **Why this is linearizable.** Whatever a member shows now, it could have shown 1.25 L ago without the delay. A protocol guarantees that
//! a barrier covers whatever could be shown before its request. So a barrier that is younger than L covers everything that any member has
//! applied. If that includes the end of the epoch, the read waits for it, and then takes a barrier of the next epoch.
//!
//! The argument needs three things:
//!
//! - Clocks run within 10% of real time: a lease then lasts at most 1.11 L, and a delay at least 1.13 L.
//! - The driver reads its clocks after it has taken a step's events. An earlier reading would shorten a delay, or prolong a lease.
//! - A barrier covers all keys, and is never passed to another member, who would count a second lease from its own request.

use super::{GrantedReads, PendingRead, Reads, Timestamp, reject_read};
use crate::api::{LocalReadCounts, Output, Refused};
use crate::context::{Context, RETRY_DELAY_MIN};
use concur_base::{Footprint, Frontier, ReadId, ReplicaSet, Span, Time};
use concur_execution::Sequencer;
use concur_network::Body;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The number of barriers that are requested per lease length. The lease has no gaps while a barrier takes less than three intervals.
const RENEWALS_PER_LEASE: u32 = 4;

/// The remembered barriers of this epoch, and the timer that renews them.
#[derive(Debug, Default)]
pub(super) struct ReadLease {
    /// In the order of their requests.
    barriers: VecDeque<LeasedBarrier>,
    /// The unanswered requests for the leader's own barrier, with their times.
    leader_requests: BTreeMap<ReadId, Timestamp>,
    /// When to request the next barrier; `None` if no client has read recently.
    renew_at: Option<Time>,
    last_read_at: Time,
    counts: LocalReadCounts,
}

#[derive(Debug)]
struct LeasedBarrier {
    requested_at: Timestamp,
    frontier: Frontier,
}

impl Reads {
    /// Queues a read that must be linearizable: behind a remembered barrier if the group has local reads, and otherwise for the next one.
    pub(crate) fn handle_linearizable_read(&mut self, read: PendingRead, sequencer: &Sequencer, cx: &Context, out: &mut Output) {
        let Some(length) = cx.read_lease().filter(|_| !is_quorum_probe(&read)) else { return self.enqueue_read(read, cx, out) };
        if cx.lifecycle.is_empty() || self.read_count >= cx.settings.pending_reads_max {
            return reject_read(read, Refused::Busy, out);
        }

        let lease = &mut self.lease;
        lease.last_read_at = cx.now;
        lease.renew_at.get_or_insert(cx.now);
        lease.drop_expired(length, cx);

        // The oldest barrier covers the fewest delayed decisions.
        let Some(barrier) = lease.barriers.front() else {
            lease.counts.without_lease += u64::from(read.is_strong);
            return self.push(read);
        };
        if sequencer.covers(&barrier.frontier) {
            lease.counts.immediate += u64::from(read.is_strong);
        } else {
            lease.counts.waited += u64::from(read.is_strong);
        }

        self.read_count += 1;
        let requested_at = Some(barrier.requested_at);
        match self.granted_reads.last_mut() {
            Some(granted) if granted.frontier == barrier.frontier && granted.requested_at == requested_at => granted.reads.push(read),
            _ => self.granted_reads.push(GrantedReads { frontier: barrier.frontier.clone(), reads: vec![read], requested_at }),
        }
    }

    /// How the strong reads were served while the group had local reads.
    pub(crate) fn local_read_counts(&self) -> LocalReadCounts {
        self.lease.counts
    }

    /// Queues an internal read for the next barrier if one is due, or stops renewing after the clients have stopped reading.
    pub(super) fn renew_lease_if_due(&mut self, cx: &Context) {
        if self.lease.renew_at.is_none_or(|at| at > cx.now) {
            return;
        }
        let is_in_use = cx.now.since(self.lease.last_read_at) < cx.settings.read_lease_idle_timeout;
        let Some(length) = cx.read_lease().filter(|_| is_in_use) else { return self.lease.stop_renewing() };

        self.lease.renew_at = Some(cx.now + (length / RENEWALS_PER_LEASE).max(RETRY_DELAY_MIN));
        if self.queued_reads.is_empty() {
            // A later response would be of no use, so the request is not retried beyond the lease.
            let deadline = cx.now + length;
            self.push(PendingRead { request_id: None, footprint: Footprint::Everything, query: None, deadline, is_strong: false });
        }
    }

    /// Asks the leader for a second barrier, beside the one that this voter requests from its protocol.
    ///
    /// A distant follower's protocol answers with a quorum's votes. They arrive sooner, which keeps the lease without gaps, but include
    /// writes that are not committed yet, so reads would wait one commit longer for each. The leader's barrier replaces them in time.
    pub(super) fn request_leader_barrier(&mut self, cx: &Context, out: &mut Output) {
        let Some(length) = cx.read_lease() else { return };
        let Some(leader) = cx.inspect().leader.filter(|leader| *leader != cx.me()) else { return };

        let now = Timestamp::now(cx);
        let id = self.allocate_id(cx.settings.boot_count);
        self.lease.leader_requests.retain(|_, requested_at| now.since(*requested_at) < length);
        self.lease.leader_requests.insert(id, now);
        cx.send_body(ReplicaSet::one(leader), false, Body::BarrierRequest { id, footprint: Footprint::Everything }, out);
    }
}

impl ReadLease {
    /// Remembers a granted barrier for the whole state.
    pub(super) fn record_barrier(&mut self, frontier: &Frontier, requested_at: Timestamp, length: Duration, cx: &Context) {
        self.drop_expired(length, cx);
        let index = self.barriers.partition_point(|barrier| barrier.requested_at <= requested_at);

        // Two barriers of one instant expire together, and the lower one makes fewer reads wait.
        let twin = index.checked_sub(1).map(|previous| &mut self.barriers[previous]).filter(|twin| twin.requested_at == requested_at);
        match twin {
            Some(twin) if frontier.count() < twin.frontier.count() => twin.frontier = frontier.clone(),
            Some(_) => {}
            None => self.barriers.insert(index, LeasedBarrier { requested_at, frontier: frontier.clone() }),
        }
    }

    /// When a barrier was requested from the leader, if this is its id.
    pub(super) fn take_leader_request(&mut self, id: ReadId) -> Option<Timestamp> {
        self.leader_requests.remove(&id)
    }

    /// Remembers the leader's barrier. A refusal needs no retry, because the protocol was asked too.
    pub(super) fn record_leader_barrier(&mut self, frontier: Option<Frontier>, requested_at: Timestamp, cx: &Context) {
        let frontier = frontier.filter(|frontier| frontier.epoch == cx.epoch());
        if let (Some(frontier), Some(length)) = (frontier, cx.read_lease()) {
            self.record_barrier(&frontier, requested_at, length, cx);
        }
    }

    /// Forgets the barriers at an epoch change. The next epoch has passed their frontiers, and its own decisions may not wait for them.
    pub(super) fn leave_epoch(&mut self) {
        self.barriers.clear();
        self.leader_requests.clear();
    }

    pub(super) fn is_renewing(&self) -> bool {
        self.renew_at.is_some()
    }

    pub(super) fn stop_renewing(&mut self) {
        self.renew_at = None;
    }

    pub(super) fn wake_at(&self, cx: &Context) -> Option<Time> {
        self.renew_at.filter(|_| !cx.lifecycle.is_changing_epoch())
    }

    /// Drops barriers until the oldest one is valid.
    fn drop_expired(&mut self, length: Duration, cx: &Context) {
        let now = Timestamp::now(cx);
        while let Some(&LeasedBarrier { requested_at, .. }) = self.barriers.front() {
            // A wall clock that was set back would hide a suspension, during which the monotonic clock stands still.
            let is_set_back = now.wall_ms < requested_at.wall_ms;
            if now.since(requested_at) < length && !is_set_back {
                return;
            }
            self.barriers.pop_front();
        }
    }
}

/// Whether a read asks only whether a quorum responds: it has no query, and names the empty key. A lease would answer for the past, and
/// renewals after each health check would keep the group awake.
fn is_quorum_probe(read: &PendingRead) -> bool {
    let Footprint::Spans { reads, .. } = &read.footprint else { return false };
    read.query.is_none() && matches!(&reads[..], [Span::Key(key)] if key.is_empty())
}
