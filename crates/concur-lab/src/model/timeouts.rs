//! The timeouts that suit a candidate's distances.

use crate::model::candidate::Candidate;
use crate::model::cluster_kind::primary_name;
use crate::model::search_space::{DEFAULT_NAMESPACE, SearchSpace};
use concur::Timeouts;
use concur_base::{Phase, nearest_quorum_rtt};
use std::time::Duration;

impl SearchSpace<'_> {
    /// The longest round trip between a candidate's members.
    pub(crate) fn diameter(&self, candidate: &Candidate) -> Duration {
        self.places.diameter(&self.member_regions(candidate))
    }

    /// The cluster's election timeout with a candidate: the file's own if the distances allow it, or else ten round trips.
    pub(crate) fn election_timeout(&self, candidate: &Candidate) -> Duration {
        let (configured, diameter) = (self.scenario.system.timeouts.election, self.diameter(candidate).max(self.cluster_diameter));
        let is_configured_usable = configured != Timeouts::default().election && configured >= diameter * 5;
        if is_configured_usable {
            configured
        } else {
            configured.max(Duration::from_millis((diameter * 10).as_micros().div_ceil(100_000) as u64 * 100))
        }
    }

    /// The heartbeat interval that goes with an election timeout: the file's own, or else a tenth of the timeout. A protocol with a fast
    /// path waits half an interval for its fast quorum after the slow one has replied, so the interval is at least twice that wait.
    pub(crate) fn heartbeat_interval(&self, candidate: &Candidate, election_timeout: Duration) -> Duration {
        let (configured, quorums) = (self.scenario.system.timeouts.heartbeat, candidate.quorum_system());
        let wait = |&from: &usize| {
            let row: Vec<Duration> = candidate.replicas.iter().map(|&to| self.places.round_trips[from][to]).collect();
            nearest_quorum_rtt(&quorums, Phase::Fast, &row).saturating_sub(nearest_quorum_rtt(&quorums, Phase::Accept, &row))
        };
        let has_fast_path = candidate.strategy.0.traits.delay == concur_base::CommitPath::Fast;
        let wait = candidate.replicas.iter().map(wait).max().filter(|_| has_fast_path).unwrap_or_default();
        let derived_interval =
            (election_timeout / 10).max(Duration::from_millis((wait.as_millis() as u64).saturating_mul(2).saturating_add(10)));
        if configured == Timeouts::default().heartbeat { derived_interval } else { configured }.min(election_timeout / 3)
    }

    /// The timeouts with which the nodes run a candidate.
    pub(crate) fn own_timeouts(&self, candidate: &Candidate) -> Timeouts {
        let election = self.election_timeout(candidate);
        let cluster = Timeouts { election, heartbeat: self.heartbeat_interval(candidate, election), ..self.scenario.system.timeouts };
        let system = &self.scenario.system;
        let primary = if system.node_list { primary_name(system) } else { DEFAULT_NAMESPACE };
        if self.namespace == primary && !self.is_sharded() {
            // Every node is a member of it.
            return cluster;
        }
        cluster.of_namespace(self.cluster_diameter, self.diameter(candidate))
    }

    /// The request timeout: the file's own, or else one that outlasts an election, which begins after up to two election timeouts.
    pub(crate) fn request_timeout(&self, candidate: &Candidate) -> Duration {
        let configured = self.scenario.system.timeouts.request;
        let election_time = self.election_timeout(candidate).min(Duration::from_secs(3_600)) * 3;
        if configured == Timeouts::default().request { configured.max(election_time) } else { configured }
    }
}
