//! The figures that set the recommendation beside the simplest, the fastest and the cheapest system.

use crate::captioned::Captioned;
use crate::comparison::Comparison;
use crate::cost::format_dollars;
use crate::objective::format_objective;
use crate::picks::{Pick, PickLabel};
use crate::result::{LatencySummary, Recommendation, RegionLatency};
use crate::search_space::DEFAULT_NAMESPACE;
use crate::text::{format_latency, join_list};
use concur::Objective;
use concur_core::internal::pluralise;
use concur_viz::{LatencyBars, Row, SystemTable};

/// Formats one property of a system, or returns `None` if the system lacks it.
type Property = fn(&Pick) -> Option<String>;

const PROPERTIES: [(&str, Property); 10] = [
    ("strategy", |pick| Some(pick.system.strategy.into())),
    ("voters", |pick| Some(list_regions(&pick.system.regions))),
    ("leader", |pick| pick.system.leader.clone()),
    ("observers", |pick| (!pick.system.observers.is_empty()).then(|| list_regions(&pick.system.observers))),
    ("quorums", |pick| describe_quorums(&pick.system)),
    ("tolerates", |pick| Some(pluralise(pick.tolerated_failures, "failure"))),
    ("mean", |pick| Some(format_latency(pick.mean_ms))),
    ("p99", |pick| Some(format_latency(pick.p99_ms))),
    ("after failure", |pick| pick.after_ms.map(format_latency)),
    ("monthly cost", |pick| Some(format_dollars(pick.monthly_cost))),
];

impl Comparison<'_> {
    /// The recommended, the simplest, the fastest and the cheapest system, side by side.
    pub(super) fn picks_table(&self) -> SystemTable {
        let picks = self.picks();
        let headers = picks.iter().map(|pick| join_list(pick.labels.iter().map(|label| label.name()), "and")).collect();
        let mut properties = Vec::new();
        for (name, property) in PROPERTIES {
            if picks.iter().any(|pick| property(pick).is_some()) {
                properties.push((name.into(), picks.iter().map(|pick| property(pick).unwrap_or("–".into())).collect()));
            }
        }
        if let objective @ (Objective::Median | Objective::WorstRegion | Objective::Throughput) = self.space.objective() {
            let values = picks.iter().map(|pick| format_objective(objective, pick.system.objective_value));
            properties.push((objective.name().into(), values.collect()));
        }
        let scope = if self.assignments.is_empty() { String::new() } else { format!(" in the namespace {DEFAULT_NAMESPACE}") };
        SystemTable::new(headers, properties, format!("Reads and writes together{scope}."))
    }

    /// The latency of each region's clients, with the recommendation and with the simplest system. If the recommendation is the simplest,
    /// the runner-up takes the second place.
    pub(super) fn gains_figure(&self) -> Captioned {
        let recommended = Recommendation::new(&self.space, self.best(), "");
        let runner_up = || self.runner_up().map(|result| Recommendation::new(self.space_of(result), result, ""));
        let mut systems = vec![(recommended.strategy.to_owned(), recommended.clone())];
        if let Some(other) = self.simpler_system().or_else(runner_up) {
            let prefix = if other.strategy == recommended.strategy { "simplest " } else { "" };
            systems.push((format!("{prefix}{}", other.strategy), other));
        }

        let (measure, statistic): (&str, fn(LatencySummary) -> f64) = match self.space.objective() {
            Objective::Median => ("median latency", |summary| summary.median_ms),
            Objective::P99 => ("p99 latency", |summary| summary.p99_ms),
            _ => ("mean latency", |summary| summary.mean_ms),
        };
        let mut groups = Vec::new();
        let mut rows = Vec::from_iter(systems.iter().map(|(name, _)| Row::new(name, [])));
        for (index, region) in recommended.by_region.iter().enumerate() {
            for (kind, is_read) in [("writes", false), ("reads", true)] {
                let summary = |region: &RegionLatency| if is_read { region.reads } else { region.writes };
                if summary(region).is_none() {
                    continue;
                }
                groups.push(format!("{kind} in {}", region.region));
                for (row, (_, system)) in rows.iter_mut().zip(&systems) {
                    row.values.push(system.by_region.get(index).and_then(summary).map_or(f64::NAN, statistic));
                }
            }
        }
        let footnotes = systems.iter().map(|(name, system)| format!("{name} runs {}.", describe_placement(system))).collect();
        Captioned { footnotes, ..Captioned::new(LatencyBars::new(measure, groups, rows)) }
    }

    /// The simplest system, unless it is the recommended one.
    pub(super) fn simpler_system(&self) -> Option<Recommendation> {
        self.picks().into_iter().skip(1).find(|pick| pick.labels.contains(&PickLabel::Simplest)).map(|pick| pick.system)
    }
}

/// Lists regions as in "ohio ×2, tokyo".
fn list_regions(regions: &[String]) -> String {
    let describe = |same: &[String]| if same.len() > 1 { format!("{} ×{}", same[0], same.len()) } else { same[0].clone() };
    Vec::from_iter(regions.chunk_by(PartialEq::eq).map(describe)).join(", ")
}

fn describe_quorums(system: &Recommendation) -> Option<String> {
    match system.quorums {
        Some((prepare, accept, _)) => Some(format!("{accept} to commit, {prepare} to recover")),
        None => system.quorums_by_region.then(|| "by region".into()),
    }
}

fn describe_placement(system: &Recommendation) -> String {
    let mut parts = vec![format!("in {}", list_regions(&system.regions))];
    parts.extend(system.leader.iter().map(|leader| format!("led from {leader}")));
    parts.extend((!system.observers.is_empty()).then(|| format!("observed from {}", list_regions(&system.observers))));
    parts.extend(describe_quorums(system).map(|quorums| format!("quorums: {quorums}")));
    parts.join("; ")
}
