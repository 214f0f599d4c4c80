//! The parts of a search's result: its recommendations, and its table of candidates.

use crate::model::candidate::{Candidate, decode_quorums, serialize_quorums};
use crate::model::distribution::Distribution;
use crate::model::objective::{objective_value, relative_gain};
use crate::model::search_space::{DEFAULT_NAMESPACE, SearchSpace};
use crate::search::candidate_result::{CandidateResult, mean_of};
use crate::search::comparison::Comparison;
use crate::search::namespaces::{etcd_namespace, jurisdiction_cost_ms};
use crate::search::spread::{Spread, is_near_saturation};
use concur::{Execution, Fanout, Order, Quorums};
use serde::{Serialize, Serializer};

/// One of the lab's three main questions, and its answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Answer {
    /// The question.
    pub question: &'static str,
    /// The answer, as plain text.
    pub answer: String,
}

/// Today's system beside the recommendation for the default namespace.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct BaselineGain {
    /// Today's system and its latencies.
    pub system: Recommendation,
    /// The same as a row, with the rank 0.
    pub row: ResultRow,
    /// Its healthy value of the objective: ms, or operations per second.
    pub value: f64,
    /// The recommendation's value.
    pub recommended_value: f64,
    /// The share of `value` by which the recommendation is better. It may be negative if today's system misses a constraint.
    pub gain: f64,
    /// Whether today's system is the recommendation.
    pub is_kept: bool,
}

/// The timeouts that suit the distances between all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RecommendedTimeouts {
    /// The heartbeat interval.
    pub heartbeat_ms: f64,
    /// The election timeout.
    pub election_ms: f64,
    /// The timeout of requests.
    pub request_ms: f64,
}

/// The recommendation for one namespace.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Recommendation {
    /// The namespace.
    pub namespace: String,
    /// The strategy's name.
    pub strategy: &'static str,
    /// The region of each voter.
    pub regions: Vec<String>,
    /// The region of each observer.
    pub observers: Vec<String>,
    /// The healthy value of the objective: ms, operations per second, or US dollars a month.
    pub objective_value: f64,
    /// The cost of this namespace alone, in US dollars a month.
    pub monthly_cost: f64,
    /// The leader's region.
    pub leader: Option<String>,
    /// The sizes of the prepare, accept and fast quorums, unless they are the strategy's own.
    pub quorums: Option<(usize, usize, usize)>,
    /// Whether a quorum is a majority of the regions, with a majority in each.
    pub quorums_by_region: bool,
    /// `broadcast` or `thrifty`.
    pub volume: &'static str,
    /// `on-commit` or `everywhere`.
    pub execution: &'static str,
    /// `total` or `per-key`.
    pub order: &'static str,
    /// Whether the etcd API serves this namespace.
    pub serves_etcd_api: bool,
    /// The regions whose loss alone stops the namespace.
    pub critical_regions: Vec<String>,
    /// Whether it has two voters in each of two regions, with `survive = "either-region"`.
    pub survives_either_region: bool,
    /// The jurisdiction in which all replicas lie.
    pub jurisdiction: Option<String>,
    /// The mean latency in ms that the jurisdiction adds.
    pub jurisdiction_cost_ms: Option<f64>,
    /// The latency of writes, if the workload has any.
    pub writes: Option<LatencySummary>,
    /// The latency of reads, if the workload has any.
    pub reads: Option<LatencySummary>,
    /// The latencies of each region with clients.
    pub by_region: Vec<RegionLatency>,
    /// Whether the scenario has a `[[namespace]]` table for it.
    pub is_declared: bool,
    /// Whether its load nearly fills a machine or a link, so that its figures depend on the seed.
    pub is_near_saturation: bool,
    /// The variation between seeds, if it ran with several.
    pub spread: Option<Spread>,
}

/// The latencies of one region's clients.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RegionLatency {
    /// The region.
    pub region: String,
    /// Its share of the clients.
    pub share: f64,
    /// The region of the voter or observer to which they connect.
    pub nearest_replica: String,
    /// The latency of their writes.
    pub writes: Option<LatencySummary>,
    /// The latency of their reads.
    pub reads: Option<LatencySummary>,
}

/// Statistics of simulated latencies, weighted by the clients' shares.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[non_exhaustive]
pub struct LatencySummary {
    /// The median.
    pub median_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The mean.
    pub mean_ms: f64,
}

/// A simulated candidate, as a flat row. Its latencies are those of reads and writes together. All rows have the volume and the execution
/// of the default namespace's [`Recommendation`].
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ResultRow {
    /// 1 is recommended.
    pub rank: usize,
    /// The strategy.
    pub param_strategy: &'static str,
    /// The number of replicas.
    pub param_replicas: usize,
    /// Their regions.
    pub param_regions: Vec<String>,
    /// The leader's region.
    pub param_leader: Option<String>,
    /// The quorums, as in [`Candidate::quorums`]. [`quorum_rule`](Self::quorum_rule) decodes them.
    #[serde(flatten, serialize_with = "serialize_row_quorums")]
    pub param_quorums: Option<(usize, usize, usize)>,
    /// `total` or `per-key`.
    pub param_order: &'static str,
    /// The healthy mean latency by the closed forms, in ms.
    pub predicted_mean_ms: f64,
    /// The mean latency by the closed forms after the worst loss, in ms.
    pub predicted_after_ms: f64,
    /// The simulated healthy mean latency.
    pub mean_ms: f64,
    /// The simulated mean latency under the worst fault.
    pub after_ms: f64,
    /// The healthy median latency.
    pub p50_ms: f64,
    /// The healthy p99 latency.
    pub p99_ms: f64,
    /// The bytes between regions for each operation.
    pub far_bytes: f64,
    /// The [`score`](crate::score()) of the objective; for throughput, of the ms that 100,000 operations take.
    pub score: f64,
    /// Its standard error.
    pub error: f64,
    /// The number of seeds.
    pub seeds: usize,
}

const CSV_HEADER: &str = "rank,param_strategy,param_replicas,param_regions,param_leader,param_quorums,param_order,predicted_mean_ms,\
                          predicted_after_ms,mean_ms,after_ms,p50_ms,p99_ms,far_bytes,score,error,seeds,param_volume,param_execution,monthly_cost\n";

fn serialize_row_quorums<S: Serializer>(quorums: &Option<(usize, usize, usize)>, serializer: S) -> Result<S::Ok, S::Error> {
    serialize_quorums("param_quorums", *quorums, serializer)
}

impl Comparison<'_> {
    /// The recommendation for each namespace, the default one first.
    pub fn recommendations(&self) -> Vec<Recommendation> {
        let etcd_namespace = self.etcd_namespace();
        let others = self.assignments.iter().map(|assignment| Recommendation {
            jurisdiction_cost_ms: jurisdiction_cost_ms(&self.space, assignment),
            ..Recommendation::new(&assignment.space, &assignment.result, &etcd_namespace)
        });
        std::iter::once(Recommendation::new(&self.space, self.best(), &etcd_namespace)).chain(others).collect()
    }

    /// The namespace that serves the etcd API in the recommended system.
    pub(crate) fn etcd_namespace(&self) -> String {
        Some(self.system().etcd_namespace).filter(|name| !name.is_empty()).unwrap_or(DEFAULT_NAMESPACE.into())
    }

    /// The gain over today's system, if the scenario names one.
    pub fn baseline(&self) -> Option<BaselineGain> {
        let (baseline, objective) = (self.baseline.as_ref()?, self.space.objective());
        let [value, recommended_value] = [&baseline.result, self.best()].map(|result| objective_value(objective, &result.now));
        let mut row = ResultRow::new(&baseline.space, 0, &baseline.result);
        if row.predicted_after_ms.is_infinite() {
            // Only the losses that it survives were simulated.
            row.after_ms = f64::INFINITY;
        }
        Some(BaselineGain {
            system: Recommendation::new(&baseline.space, &baseline.result, etcd_namespace(self.space.scenario)),
            row,
            value,
            recommended_value,
            gain: relative_gain(objective, value, recommended_value),
            is_kept: baseline.is_kept,
        })
    }

    /// One row for each simulated candidate of the default namespace.
    pub fn rows(&self) -> Vec<ResultRow> {
        self.standings.iter().enumerate().map(|(index, result)| ResultRow::new(&self.space, index + 1, result)).collect()
    }

    /// A table for notebooks and spreadsheets: the simulated candidates, then those that only the closed forms ranked, with empty cells.
    pub fn csv(&self) -> String {
        let is_simulated = |candidate: &Candidate| self.standings.iter().any(|result| result.ranked.candidate == *candidate);
        let unsimulated_rows = self.candidates.iter().filter(|ranked| !is_simulated(&ranked.candidate)).zip(self.standings.len() + 1..);
        let unsimulated_rows =
            unsimulated_rows.map(|(ranked, rank)| ResultRow::new(&self.space, rank, &CandidateResult::new(ranked.clone())));
        let costs = self.standings.iter().map(CandidateResult::monthly_cost).chain(std::iter::repeat(f64::NAN));
        let lines = self.rows().into_iter().chain(unsimulated_rows).zip(costs).map(|(row, cost)| row.csv(&self.space, cost));
        std::iter::once(CSV_HEADER.into()).chain(lines).collect()
    }
}

impl Recommendation {
    pub(crate) fn of_alternative((space, result): &(SearchSpace<'_>, CandidateResult)) -> Self {
        Self::new(space, result, etcd_namespace(space.scenario))
    }

    pub(crate) fn new(space: &SearchSpace<'_>, result: &CandidateResult, etcd_namespace: &str) -> Self {
        let (candidate, name) = (&result.ranked.candidate, |region_index: usize| space.places.names[region_index].clone());
        let summary =
            |is_read: bool, region_index: Option<usize>| {
                LatencySummary::of(&result.distribution(|sample| {
                    sample.is_read == is_read && region_index.is_none_or(|region_index| sample.place == region_index)
                }))
            };
        let members = space.member_regions(candidate);
        let region = |&(region_index, share): &(usize, f64)| RegionLatency {
            region: name(region_index),
            share,
            nearest_replica: name(members[space.nearest_replica(&members, &[], region_index).1]),
            writes: summary(false, Some(region_index)),
            reads: summary(true, Some(region_index)),
        };
        Self {
            namespace: space.namespace.clone(),
            strategy: candidate.name(),
            regions: candidate.replicas.iter().copied().map(name).collect(),
            observers: space.observers(candidate).into_iter().map(name).collect(),
            objective_value: objective_value(space.objective(), &result.now),
            monthly_cost: result.monthly_cost(),
            leader: candidate.leader_region().map(name),
            quorums: candidate.custom_sizes(),
            quorums_by_region: candidate.quorum_rule() == Quorums::ByRegion,
            volume: volume_name(space.volume.fanout()),
            execution: execution_name(space.execution),
            order: order_name(candidate.order),
            serves_etcd_api: space.namespace == etcd_namespace,
            critical_regions: space.critical_places(candidate).into_iter().map(name).collect(),
            survives_either_region: space.survives_either_region,
            jurisdiction: Some(space.jurisdiction.clone()).filter(|jurisdiction| !jurisdiction.is_empty()),
            jurisdiction_cost_ms: None,
            writes: summary(false, None),
            reads: summary(true, None),
            by_region: space.clients.iter().map(region).collect(),
            is_declared: space.scenario.system.namespaces.iter().any(|namespace| namespace.name == space.namespace),
            is_near_saturation: is_near_saturation(space, result),
            spread: Spread::of(space, result),
        }
    }
}

impl LatencySummary {
    fn of(distribution: &Distribution) -> Option<Self> {
        let (median_ms, p99_ms) = (distribution.quantile_ms(0.5), distribution.quantile_ms(0.99));
        (!distribution.is_empty()).then(|| Self { median_ms, p99_ms, mean_ms: distribution.mean_ms() })
    }
}

impl ResultRow {
    /// Its quorums, as a system states them.
    pub fn quorum_rule(&self) -> Quorums {
        decode_quorums(self.param_quorums)
    }

    fn new(space: &SearchSpace<'_>, rank: usize, result: &CandidateResult) -> Self {
        let (candidate, name) = (&result.ranked.candidate, |region_index: usize| space.places.names[region_index].clone());
        Self {
            rank,
            param_strategy: candidate.name(),
            param_replicas: candidate.replicas.len(),
            param_regions: candidate.replicas.iter().copied().map(name).collect(),
            param_leader: candidate.leader_region().map(name),
            param_quorums: candidate.quorums,
            param_order: order_name(candidate.order),
            predicted_mean_ms: result.ranked.now_ms,
            predicted_after_ms: result.ranked.after_ms,
            mean_ms: result.mean_ms(),
            after_ms: result.mean_under_fault_ms(),
            p50_ms: result.quantile_ms(0.5),
            p99_ms: result.quantile_ms(0.99),
            far_bytes: mean_of(&result.now, |trial| trial.far_bytes),
            score: result.score(),
            error: result.standard_error(),
            seeds: result.now.len(),
        }
    }

    fn csv(&self, space: &SearchSpace<'_>, monthly_cost: f64) -> String {
        let number = |value: f64| if value.is_finite() { format!("{value:.3}") } else { String::new() };
        let mut cells = vec![
            self.rank.to_string(),
            self.param_strategy.into(),
            self.param_replicas.to_string(),
            text_cell(&self.param_regions.join(" ")),
            text_cell(self.param_leader.as_deref().unwrap_or_default()),
            match self.quorum_rule() {
                Quorums::Majority => String::new(),
                Quorums::Counts { prepare, accept, .. } => format!("{prepare} {accept}"),
                Quorums::ByRegion => "region".into(),
            },
            self.param_order.into(),
            number(self.predicted_mean_ms),
            number(self.predicted_after_ms),
        ];
        let simulated_cells = [self.mean_ms, self.after_ms, self.p50_ms, self.p99_ms, self.far_bytes, self.score, self.error].map(number);
        cells.extend(
            simulated_cells.into_iter().chain([self.seeds.to_string()]).map(|cell| if self.seeds == 0 { String::new() } else { cell }),
        );
        cells.extend([volume_name(space.volume.fanout()), execution_name(space.execution)].map(String::from));
        cells.push(number(monthly_cost));
        cells.join(",") + "\n"
    }
}

fn order_name(order: Order) -> &'static str {
    if order == Order::Total { "total" } else { "per-key" }
}

fn volume_name(volume: Fanout) -> &'static str {
    if volume == Fanout::Thrifty { "thrifty" } else { "broadcast" }
}

fn execution_name(execution: Execution) -> &'static str {
    if execution == Execution::Everywhere { "everywhere" } else { "on-commit" }
}

/// A CSV cell that a spreadsheet reads as text. An apostrophe keeps it from being a formula, also where `;` separates the columns.
fn text_cell(text: &str) -> String {
    let escape_formula =
        |part: &str| if part.trim_start_matches([' ', '"']).starts_with(['=', '+', '-', '@']) { format!("'{part}") } else { part.into() };
    let text = text.split(';').map(escape_formula).collect::<Vec<_>>().join(";");
    if text.contains([',', ';', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}
