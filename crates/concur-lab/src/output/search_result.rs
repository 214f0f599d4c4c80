//! `SearchResult` is the owned, serialisable summary of a search.

use crate::model::cost::MonthlyCost;
use crate::output::commands::ClusterCommands;
use crate::search::curve::Crossover;
use crate::search::departures::Departure;
use crate::search::layout::SizedKeyspace;
use crate::search::picks::Pick;
use crate::search::result::{Answer, BaselineGain, Recommendation, RecommendedTimeouts, ResultRow};
use serde::Serialize;

/// The result of a search. It borrows nothing.
///
/// ```no_run
/// # let scenario = concur::Scenario::from_toml(concur_lab::EXAMPLE)?;
/// let result = concur_lab::Search::new(&scenario)?.run()?.result();
/// for choice in &result.recommendations {
///     println!("{}: {} in {}", choice.namespace, choice.strategy, choice.regions.join(", "));
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SearchResult {
    /// The verdict as a table, with a row for each namespace.
    pub table: VerdictTable,
    /// What to run: for the default namespace, and then for each one that the scenario declares.
    pub headline: Vec<String>,
    /// The recommendation for the default namespace and its rivals, with the figures by which they were ranked.
    pub ranking: Vec<RankedSystem>,
    /// The rule behind the `ranking`.
    pub reason: String,
    /// The ways in which the recommendation defeats the scenario's purpose, or is uncertain.
    pub warnings: Vec<String>,
    /// The recommended, the simplest, the fastest and the cheapest system of the default namespace.
    pub picks: Vec<Pick>,
    /// The gain of each departure from Raft with three voters and majorities.
    pub departures: Vec<Departure>,
    /// The short answers on consistency, residency and latency.
    pub answers: Vec<Answer>,
    /// The verdict in sentences.
    pub verdict: Vec<String>,
    /// The recommendation for each namespace, the default one first.
    pub recommendations: Vec<Recommendation>,
    /// The keyspaces that take the loads which one namespace cannot carry.
    pub keyspaces: Vec<SizedKeyspace>,
    /// Other layouts that would be faster. The lab has not chosen them.
    pub suggestions: Vec<String>,
    /// The confirmed crossovers of the default namespace.
    pub crossovers: Vec<Crossover>,
    /// The simulated candidates of the default namespace.
    pub rows: Vec<ResultRow>,
    /// How many candidates the closed forms evaluated.
    pub candidates: usize,
    /// Whether another candidate tied with the recommended one.
    pub close: bool,
    /// The file that runs the recommended system.
    pub system_toml: String,
    /// The same system as a node list, which is the file for `concur apply`.
    pub cluster_toml: String,
    /// What `cluster_toml` still needs, or cannot express.
    pub cluster_notes: Vec<String>,
    /// The commands that apply the recommendations to a running cluster.
    pub commands: ClusterCommands,
    /// The name of the objective by which candidates were ranked.
    pub objective: &'static str,
    /// The gain over today's system, if the scenario names one.
    pub baseline: Option<BaselineGain>,
    /// The timeouts of the recommended system.
    pub timeouts: RecommendedTimeouts,
    /// The cost of the recommended cluster, with all its namespaces.
    pub cost: MonthlyCost,
    /// The cost of each of the `rows`, in US dollars a month.
    pub monthly_costs: Vec<f64>,
    /// The best default namespace in the scenario's own regions, if the recommended one uses others.
    pub within_named_regions: Option<Recommendation>,
    /// A better default namespace in other regions, if the scenario keeps its own, as one with members or links does.
    pub with_other_regions: Option<Recommendation>,
}

/// The recommended cluster, as text for people. [`Recommendation`] has the same figures as numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct VerdictTable {
    /// The headers: the namespace, its rule, its protocol, its voters and observers, its write and read latency, and its pause.
    pub columns: Vec<String>,
    /// One row for each namespace, the default one first, and for each sized keyspace. A cell may have several lines.
    pub rows: Vec<Vec<String>>,
    /// The size and the price of the whole cluster.
    pub total: String,
    /// The meaning of the cells and of their marks.
    pub notes: Vec<String>,
}

/// The recommendation or one of its rivals. The figures are values of the objective, averaged over the seeds: ms, US dollars a month, or
/// for throughput the ms that 100,000 operations take.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RankedSystem {
    /// Its name in the report.
    pub name: String,
    /// The system and its latencies.
    pub system: Recommendation,
    /// The value while nothing fails.
    pub healthy: f64,
    /// The value for the same clients after the `failure`.
    pub after_failure: Option<f64>,
    /// The failure that hurts it most. `None` if no failure counts, or if it has no score.
    pub failure: Option<String>,
    /// Three quarters of `healthy` and one quarter of `after_failure`, or else `healthy` alone. `None` for a rival that stops in a failure
    /// which it must survive.
    pub score: Option<f64>,
    /// The part of the rule that decided. It refers to other systems as rows, which are counted from 1.
    pub outcome: String,
}

impl SearchResult {
    /// The warnings and the suggestions, each with its label.
    pub fn explanations(&self) -> Vec<(String, String)> {
        let mut explanations = Vec::from_iter(self.warnings.iter().map(|warning| ("Warning".into(), warning.clone())));
        explanations.extend(self.suggestions.iter().map(|suggestion| ("Option".into(), suggestion.clone())));
        explanations
    }
}
