//! The JSON of a [`Plan`], which `concur diff -o json` prints.

use super::{GrowthCost, Move, Plan, PlannedChange, Restart, WriteLatency};
use crate::RoundTripSource;
use concur_directory::apply::{Layout, Replica, Tolerance};
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Subjects, steps and consents are texts. `has_differences` ignores unmanaged subjects, and `text` is the plan as it displays.
impl Serialize for Plan {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let plan = PlanJson {
            has_differences: self.has_differences(false),
            changes: self.changes.iter().map(|change| ChangeJson::new(change, self)).collect(),
            moves: self.moves.iter().map(MoveJson::new).collect(),
            consents: texts(self.consents()),
            restarts: &self.restarts,
            uncompared_nodes: &self.uncompared_nodes,
            node_differences: &self.node_differences,
            warnings: &self.warnings,
            unmanaged: texts(&self.unmanaged),
            text: self.to_string(),
        };
        plan.serialize(serializer)
    }
}

#[derive(Serialize)]
struct PlanJson<'a> {
    has_differences: bool,
    changes: Vec<ChangeJson<'a>>,
    moves: Vec<MoveJson<'a>>,
    consents: Vec<String>,
    restarts: &'a [Restart],
    uncompared_nodes: &'a [String],
    node_differences: &'a [String],
    warnings: &'a [String],
    unmanaged: Vec<String>,
    text: String,
}

#[derive(Serialize)]
struct ChangeJson<'a> {
    subject: String,
    differences: Vec<DifferenceJson<'a>>,
    steps: Vec<String>,
    before: Option<LayoutJson<'a>>,
    after: Option<LayoutJson<'a>>,
    lowest_tolerance: Option<ToleranceJson>,
    risks: Vec<RiskJson<'a>>,
    obstacle: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    growth_cost: Option<&'a GrowthCost>,
}

#[derive(Serialize)]
struct MoveJson<'a> {
    namespace: &'a str,
    from: Vec<ReplicaJson<'a>>,
    to: Vec<ReplicaJson<'a>>,
    reason: &'a str,
    lost_lead: Option<&'a str>,
    tolerance_before: ToleranceJson,
    tolerance_after: ToleranceJson,
    quorum_ms_before: Option<f64>,
    quorum_ms_after: Option<f64>,
}

#[derive(Serialize)]
struct DifferenceJson<'a> {
    key: &'a str,
    from: &'a str,
    to: &'a str,
}

#[derive(Serialize)]
struct RiskJson<'a> {
    consent: String,
    reason: &'a str,
}

#[derive(Serialize)]
struct LayoutJson<'a> {
    strategy: &'a str,
    quorums: String,
    voters: Vec<ReplicaJson<'a>>,
    observers: Vec<ReplicaJson<'a>>,
    is_planned: bool,
    has_tie_break: bool,
    lead: &'a [String],
    tolerance: ToleranceJson,
    rule: String,
    data_regions: BTreeSet<&'a str>,
    /// By region; empty if the round trips are unknown.
    write_ms: BTreeMap<&'a str, f64>,
    /// By region; only for a namespace that has local reads before or after the change.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    strong_read_ms: BTreeMap<&'a str, f64>,
    assumed_leader: Option<&'a str>,
    round_trips: Option<RoundTripSource>,
}

#[derive(Serialize)]
struct ReplicaJson<'a> {
    name: &'a str,
    region: &'a str,
    weight: u64,
}

#[derive(Serialize)]
struct ToleranceJson {
    nodes: usize,
    zones: usize,
    regions: usize,
}

impl<'a> ChangeJson<'a> {
    fn new(change: &'a PlannedChange, plan: &'a Plan) -> Self {
        let latency = plan.latency(&change.subject);
        let latency_before = latency.and_then(|latency| latency.before.as_ref());
        let latency_after = latency.and_then(|latency| latency.after.as_ref());

        let differences = change.differences.iter();
        Self {
            subject: change.subject.to_string(),
            differences: differences.map(|it| DifferenceJson { key: it.key, from: &it.from, to: &it.to }).collect(),
            steps: texts(&change.steps),
            before: change.before.as_ref().map(|layout| LayoutJson::new(layout, latency_before)),
            after: change.after.as_ref().map(|layout| LayoutJson::new(layout, latency_after)),
            lowest_tolerance: change.lowest_tolerance.map(ToleranceJson::new),
            risks: change.risks.iter().map(|risk| RiskJson { consent: risk.consent.to_string(), reason: &risk.reason }).collect(),
            obstacle: change.obstacle.as_deref(),
            growth_cost: plan.growth_cost(&change.subject),
        }
    }
}

impl<'a> MoveJson<'a> {
    fn new(planned_move: &'a Move) -> Self {
        let milliseconds = |time: Duration| time.as_micros() as f64 / 1e3;
        Self {
            namespace: &planned_move.namespace,
            from: planned_move.from.iter().map(ReplicaJson::new).collect(),
            to: planned_move.to.iter().map(ReplicaJson::new).collect(),
            reason: &planned_move.reason,
            lost_lead: planned_move.lost_lead.as_deref(),
            tolerance_before: ToleranceJson::new(planned_move.tolerance_before),
            tolerance_after: ToleranceJson::new(planned_move.tolerance_after),
            quorum_ms_before: planned_move.quorum_latency_before.map(milliseconds),
            quorum_ms_after: planned_move.quorum_latency_after.map(milliseconds),
        }
    }
}

impl<'a> LayoutJson<'a> {
    fn new(layout: &'a Layout, latency: Option<&'a WriteLatency>) -> Self {
        let latencies = latency.into_iter().flat_map(|latency| &latency.regions);
        let reads = latency.into_iter().flat_map(|latency| &latency.strong_reads);
        Self {
            strategy: &layout.strategy,
            quorums: layout.quorums.to_string(),
            voters: layout.voters.iter().map(ReplicaJson::new).collect(),
            observers: layout.observers.iter().map(ReplicaJson::new).collect(),
            is_planned: layout.is_planned,
            has_tie_break: layout.has_tie_break,
            lead: &layout.lead,
            tolerance: ToleranceJson::new(layout.tolerance),
            rule: layout.rule.to_string(),
            data_regions: layout.data_regions(),
            write_ms: latencies.map(|(region, time)| (region.as_str(), time.as_micros() as f64 / 1e3)).collect(),
            strong_read_ms: reads.map(|(region, time)| (region.as_str(), time.as_micros() as f64 / 1e3)).collect(),
            assumed_leader: latency.and_then(|latency| latency.leader.as_deref()),
            round_trips: latency.and_then(|latency| latency.source),
        }
    }
}

impl<'a> ReplicaJson<'a> {
    fn new(replica: &'a Replica) -> Self {
        Self { name: &replica.name, region: &replica.region, weight: replica.weight }
    }
}

impl ToleranceJson {
    fn new(tolerance: Tolerance) -> Self {
        Self { nodes: tolerance.nodes, zones: tolerance.zones, regions: tolerance.regions }
    }
}

fn texts(items: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
