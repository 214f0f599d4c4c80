//! Chooses a candidate's observers, which serve weak reads near their clients.
//!
//! Observers do not change quorums, so they follow from the voters instead of multiplying the placements.

use crate::model::candidate::Candidate;
use crate::model::search_space::SearchSpace;
use concur::{Level, Objective};

/// The most observers, unless the scenario says otherwise.
const DEFAULT_OBSERVERS_MAX: usize = 8;
/// The most observers of a namespace.
pub(crate) const OBSERVERS_MAX: usize = 32;
/// An observer must save this much of its region's mean latency.
const GAIN_MIN_MS: f64 = 5.0;

impl SearchSpace<'_> {
    /// The region of each of a candidate's observers, in ascending order.
    pub fn observers(&self, candidate: &Candidate) -> Vec<usize> {
        if let Some((_, observers)) = self.stated_observers.as_ref().filter(|(stated, _)| stated == candidate) {
            return observers.clone();
        }
        let mut observers = self.possible_observers(&candidate.replicas);
        let excess_ms = |observers: &[usize]| self.latency_excess_ms(candidate, observers);
        let rating = |observers: &[usize]| (excess_ms(observers), self.predicted_ms(self.objective(), candidate, observers, &[]));
        if self.objective() == Objective::Cost {
            // Each one must be needed for the goals, or save more traffic than it costs.
            for index in (0..observers.len()).rev() {
                let others = [&observers[..index], &observers[index + 1..]].concat();
                if rating(&others) <= rating(&observers) {
                    observers = others;
                }
            }
        }

        // An observer lengthens the way of its clients' writes.
        if !observers.is_empty() && rating(&observers) < rating(&[]) { observers } else { Vec::new() }
    }

    /// The region of each voter, and then of each observer.
    pub(crate) fn member_regions(&self, candidate: &Candidate) -> Vec<usize> {
        [candidate.replicas.clone(), self.observers(candidate)].concat()
    }

    /// The allowed regions that bring weak reads nearer than these voters are. Each in turn is the one that saves most.
    pub(crate) fn possible_observers(&self, replicas: &[usize]) -> Vec<usize> {
        let reads = self.workload.reads;
        if reads == 0.0 || self.workload.read_level() == Level::Strong || self.survives_either_region || self.is_sharded() {
            return Vec::new();
        }
        let nearest_allowed = |client: usize| self.regions[self.nearest_replica(&self.regions, &[], client).1];
        let route =
            |&(client, share): &(usize, f64)| (client, share, self.nearest_replica(replicas, &[], client).0, nearest_allowed(client));
        let (mut routes, mut observers) = (Vec::from_iter(self.clients.iter().map(route)), Vec::new());
        while observers.len() < self.scenario.candidates.observers_max.unwrap_or(DEFAULT_OBSERVERS_MAX).min(OBSERVERS_MAX) {
            let gains = routes.iter().filter_map(|&(client, share, access_ms, region)| {
                let gain_ms = reads * (access_ms - self.rtt_ms[client][region]);
                (gain_ms >= GAIN_MIN_MS).then_some((share * gain_ms, region))
            });
            let Some((_, region)) = gains.max_by(|a, b| a.0.total_cmp(&b.0)) else { break };
            routes.iter_mut().for_each(|(client, _, access_ms, _)| *access_ms = access_ms.min(self.rtt_ms[*client][region]));
            observers.push(region);
        }
        observers.sort_unstable();
        observers
    }
}
