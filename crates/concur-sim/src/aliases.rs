//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::literature::SiteLatencies;
use crate::{Options, Schedule, Trace, examination::ConformanceSuite, kind::Ordering, latency::Topology};
use concur_core::{Protocol, QuorumSystem};
use std::time::Duration;

#[doc(hidden)]
pub use crate::{
    ChangeKind as Kind, ChangeRecipient as Asked, OperationKind as Act, PlannedChange as Wish, ShrinkResult as Shrunk,
    SweepConfig as Sweeping,
};

#[doc(hidden)]
impl<P: Protocol> ConformanceSuite<P> {
    pub fn every_promise(&self) {
        self.invariants()
    }

    pub fn replays(&self) {
        self.determinism()
    }
}

#[doc(hidden)]
impl SiteLatencies {
    pub fn beside(&self, contended: bool) -> Option<(Duration, Duration)> {
        self.measured_and_published(contended)
    }
}

#[doc(hidden)]
impl Options {
    pub fn ordering_named(word: &str) -> Option<Ordering> {
        Self::parse_ordering(word)
    }
}

#[doc(hidden)]
impl Schedule {
    pub fn draw(options: &Options, seed: u64) -> Self {
        Self::generate(options, seed)
    }

    pub fn first_level(&self) -> u32 {
        self.initial_feature_level()
    }

    pub fn machines(&self) -> usize {
        self.machine_count()
    }

    pub fn operations(&self) -> usize {
        self.operation_count()
    }

    pub fn reports_everything(&self) -> bool {
        self.reports_full_state()
    }
}

#[doc(hidden)]
impl Topology {
    pub fn nearest(&self, k: usize, site: usize) -> Duration {
        self.kth_smallest_rtt(k, site)
    }

    pub fn through_leader(&self, quorums: &QuorumSystem, leader: usize, site: usize) -> Duration {
        self.leader_commit_latency(quorums, leader, site)
    }

    pub fn fast(&self, quorums: &QuorumSystem, site: usize) -> Duration {
        self.fast_path_latency(quorums, site)
    }

    pub fn both_phases(&self, quorums: &QuorumSystem, site: usize) -> Duration {
        self.two_phase_latency(quorums, site)
    }

    pub fn lone(&self, delay: concur_core::CommitPath, quorums: &QuorumSystem, leader: usize, site: usize) -> Duration {
        self.uncontended_latency(delay, quorums, leader, site)
    }

    pub fn slow(&self, quorums: &QuorumSystem, site: usize, other: usize) -> Duration {
        self.slow_path_latency(quorums, site, other)
    }

    pub fn in_turn(&self, quorums: &QuorumSystem, last: Option<usize>, site: usize) -> Duration {
        self.rotating_idle_latency(quorums, last, site)
    }

    pub fn all_at_once(&self, quorums: &QuorumSystem, site: usize) -> Duration {
        self.rotating_concurrent_latency(quorums, site)
    }
}

#[doc(hidden)]
impl Trace {
    pub fn picture(&self, replicas: usize, lines_max: usize) -> String {
        self.render_diagram(replicas, lines_max)
    }
}
