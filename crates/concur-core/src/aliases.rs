//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::{
    Change, CommitPath, Epoch, Freshness, Frontier, GroupId, HistoryMismatch, ModelDisk, Phase, Position, QuorumSystem, RangeSet,
    ReadToken, Reader, ReplicaSet, Ticket, Value,
};
use bytes::Bytes;
use std::ops::Add;
use std::time::Duration;

#[doc(hidden)]
pub use crate::{
    ApplyContext as At, DEADLINE_TOLERANCE_MS as ELAPSED_MS_AHEAD, HistoryMismatch as OtherHistory, ReconfigEntry as Seal,
    RecoverFn as Recover, StartContext as Start, StoredState as StoredImage, TraceEventKind as Happening, nearest_quorum_rtt as nearest,
    parse_go_duration as go_duration,
};

#[doc(hidden)]
impl CommitPath {
    pub fn least(self, quorums: &QuorumSystem, rtt: &[Vec<Duration>], leader: usize, site: usize) -> Duration {
        self.min_latency(quorums, rtt, leader, site)
    }

    pub fn least_of<T: Add<Output = T>>(
        self,
        quorum_rtt: impl Fn(Phase, usize) -> T,
        rtt_between: impl Fn(usize, usize) -> T,
        leader: usize,
        site: usize,
    ) -> T {
        self.min_latency_with(quorum_rtt, rtt_between, leader, site)
    }

    pub fn most(self, quorums: &QuorumSystem, rtt: &[Vec<Duration>], leader: usize, site: usize) -> Duration {
        self.max_latency(quorums, rtt, leader, site)
    }
}

#[doc(hidden)]
impl<R, M> ModelDisk<R, M> {
    pub fn last(&self) -> Ticket {
        self.last_ticket()
    }

    pub fn leaving(&mut self) -> Vec<(ReplicaSet, M)> {
        self.take_sendable()
    }
}

#[doc(hidden)]
impl Frontier {
    pub fn keep_prefix(&mut self, other: &Frontier) {
        self.intersect_prefix(other)
    }
}

#[doc(hidden)]
impl Change {
    pub fn everything(state: impl Iterator<Item = (Bytes, Bytes)>) -> Vec<Change> {
        Self::full_state(state)
    }

    pub fn says_everything(&self) -> bool {
        self.is_full_state_marker()
    }
}

#[doc(hidden)]
impl RangeSet {
    pub fn pieces(&self) -> usize {
        self.range_count()
    }
}

#[doc(hidden)]
impl ReadToken {
    pub fn note(&mut self, at: Position, is_write: bool) {
        self.record(at, is_write)
    }

    pub fn learn(&mut self, response: &Self) -> Result<(), HistoryMismatch> {
        self.merge_response(response)
    }

    pub fn asks(&self, level: Freshness, cluster: u64, group: GroupId, history: Epoch) -> Result<Option<Frontier>, HistoryMismatch> {
        self.required_frontier(level, cluster, group, history)
    }
}

#[doc(hidden)]
impl Value {
    pub fn is_seal(&self) -> bool {
        self.is_reconfig()
    }
}

#[doc(hidden)]
impl Reader {
    pub fn left(&self) -> usize {
        self.remaining()
    }
}

#[doc(hidden)]
pub use crate::{CommitPath as Delay, duration_to_string as show_duration};

#[doc(hidden)]
impl RangeSet {
    pub fn end_of_run(&self, n: u64) -> Option<u64> {
        self.end_of_range(n)
    }
}

#[doc(hidden)]
impl QuorumSystem {
    pub fn tolerates(&self) -> usize {
        self.tolerated_failures()
    }

    pub fn disjoint(&self, a: Phase, b: Phase) -> Option<(ReplicaSet, ReplicaSet)> {
        self.find_disjoint_quorums(a, b)
    }
}
