//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::{Candidate, CandidateResult, Comparison, Fault, RegionTable, Search, SearchError, SearchSpace, Trial};
use concur_sim::load::LoadFault;
use std::time::Duration;

#[doc(hidden)]
pub use crate::{Comparison as Found, Crossover as Flip, Fault as Harm, ResultRow as FoundRow};

#[doc(hidden)]
impl SearchSpace<'_> {
    pub fn harms_of(&self, candidate: &Candidate) -> Vec<Fault> {
        self.faults_of(candidate)
    }
}

#[doc(hidden)]
pub use crate::{
    CandidateResult as Standing, Metric as Measure, RankedCandidate as Ranked, RegionTable as Places, SearchSpace as Setting,
    build_load as load, rank_candidates as ranked, run_trial as trial,
};

#[doc(hidden)]
impl SearchSpace<'_> {
    pub fn after_ms(&self, candidate: &Candidate) -> f64 {
        self.mean_after_loss_ms(candidate)
    }
}

#[doc(hidden)]
impl<'s> Search<'s> {
    pub fn setting(&self) -> &SearchSpace<'s> {
        self.space()
    }
}

#[doc(hidden)]
impl Candidate {
    pub fn detail(&self, space: &SearchSpace<'_>) -> String {
        self.describe(space)
    }
}

#[doc(hidden)]
impl CandidateResult {
    pub fn after_ms(&self) -> f64 {
        self.mean_under_fault_ms()
    }

    pub fn error(&self) -> f64 {
        self.standard_error()
    }

    pub fn worst(&self) -> Option<&(Fault, Vec<Trial>)> {
        self.worst_fault()
    }
}

#[doc(hidden)]
impl Fault {
    pub fn says(&self, regions: &RegionTable) -> String {
        self.describe(regions)
    }

    pub fn troubles(&self, replicas: &[usize], from: Duration, duration: Duration) -> Vec<LoadFault> {
        self.load_faults(replicas, from, duration)
    }
}

#[doc(hidden)]
impl<'s> Comparison<'s> {
    pub fn setting(&self) -> &SearchSpace<'s> {
        self.space()
    }

    pub fn second(&self) -> Option<&CandidateResult> {
        self.runner_up()
    }

    pub fn fault(&self) -> Result<concur_viz::FaultTimeline, SearchError> {
        self.fault_timeline()
    }

    pub fn flip(&self) -> concur_viz::Crossovers {
        self.conflict_crossovers()
    }

    pub fn front(&self) -> concur_viz::ParetoFront {
        self.pareto_front()
    }

    pub fn knee(&self) -> concur_viz::LoadCurve {
        self.load_curve()
    }

    pub fn lanes(&self) -> Result<concur_viz::SequenceDiagram, SearchError> {
        self.sequence_diagram()
    }

    pub fn levels(&self) -> Result<concur_viz::ReadLevels, SearchError> {
        self.read_levels()
    }

    pub fn losses(&self) -> concur_viz::LossMatrix {
        self.loss_matrix()
    }

    pub fn replicas(&self) -> concur_viz::ValidationCurve {
        self.replica_count_curve()
    }

    pub fn tail(&self) -> concur_viz::TailLatency {
        self.tail_latency()
    }

    pub fn who_pays(&self) -> concur_viz::RegionLatencies {
        self.region_latencies()
    }
}
