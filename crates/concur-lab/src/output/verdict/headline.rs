//! The headline: what to run for the default namespace, and for each one that the scenario declares.

use super::system_phrase;
use crate::model::text::{format_latency, join_list};
use crate::search::comparison::Comparison;
use crate::search::layout::SizedKeyspace;
use crate::search::result::{LatencySummary, Recommendation};

impl Comparison<'_> {
    /// The recommendation for the default namespace, and today's system if the scenario names one. Each further string
    /// gives the system and the median latencies of a namespace that the scenario declares.
    pub fn headline(&self) -> Vec<String> {
        let recommendations = self.recommendations();
        let default = match self.baseline_sentence() {
            Some(baseline) if self.keeps_baseline() => baseline,
            Some(baseline) => format!("{} {baseline}", self.recommendation_sentence(&recommendations)),
            None => self.recommendation_sentence(&recommendations),
        };

        let keyspaces = self.keyspaces();
        let shards_of = |namespace: &str| {
            let keyspace = keyspaces.iter().find(|keyspace| keyspace.namespace == namespace);
            keyspace.map_or(String::new(), |SizedKeyspace { name, shards, node_count, .. }| {
                format!(" Its load goes to the keyspace `{name}`, with {shards} such shards on {node_count} nodes.")
            })
        };

        let mut headline = vec![default + &shards_of(&self.space.namespace)];
        for (assignment, recommendation) in self.assignments.iter().zip(&recommendations[1..]) {
            if recommendation.is_declared {
                let system = system_phrase(&assignment.space, &assignment.result);
                let name = &recommendation.namespace;
                headline.push(format!("For `{name}`, run {system}: {}.{}", medians_phrase(recommendation), shards_of(name)));
            }
        }
        headline
    }
}

/// A phrase such as "writes take 120 ms and reads take 9 ms (median)".
fn medians_phrase(recommendation: &Recommendation) -> String {
    let median = |summary: LatencySummary| format_latency(summary.median_ms);
    let writes = recommendation.writes.map(|summary| format!("writes take {}", median(summary)));
    let reads = recommendation.reads.map(|summary| format!("reads take {}", median(summary)));
    match join_list(writes.into_iter().chain(reads), "and").as_str() {
        "" => "no operation completed in the simulation".into(),
        medians => format!("{medians} (median)"),
    }
}
