//! The figures that set the recommendation beside the simplest, the fastest and the cheapest system.

use crate::model::objective::format_objective;
use crate::model::search_space::DEFAULT_NAMESPACE;
use crate::model::text::{format_dollars, format_latency, join_list};
use crate::search::comparison::Comparison;
use crate::search::picks::Pick;
use crate::search::result::Recommendation;
use concur::Objective;
use concur_base::helpers::pluralise;
use concur_charts::SystemTable;

/// Formats one property of a system, or returns `None` if the system lacks it.
type Property = fn(&Pick) -> Option<String>;

const PROPERTIES: [(&str, Property); 8] = [
    ("voters", |pick| Some(list_regions(&pick.system.regions))),
    ("leader", |pick| pick.system.leader.clone()),
    ("observers", |pick| (!pick.system.observers.is_empty()).then(|| list_regions(&pick.system.observers))),
    ("quorums", |pick| describe_quorums(&pick.system)),
    ("tolerates", |pick| Some(pluralise(pick.tolerated_failures, "failure"))),
    ("mean", |pick| Some(format_latency(pick.mean_ms))),
    ("p99", |pick| Some(format_latency(pick.p99_ms))),
    ("monthly cost", |pick| Some(format_dollars(pick.monthly_cost))),
];

impl Comparison<'_> {
    /// The recommended, the simplest, the fastest and the cheapest system, side by side.
    pub fn picks_table(&self) -> SystemTable {
        let picks = self.picks();
        let headers = picks.iter().map(|pick| join_list(pick.labels.iter().map(|label| label.name()), "and")).collect();
        let titles = self.picked_results().into_iter().map(|(result, _)| result.ranked.candidate.strategy.0.traits.title.into());
        let mut properties = vec![("protocol".into(), titles.collect())];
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
        let regions = if self.with_other_regions.is_some() { " in the file's regions" } else { "" };
        let caption = format!("Reads and writes together{scope}. Only systems{regions} that meet the constraints are compared.");
        SystemTable::new(headers, properties, caption)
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
