//! Builds the [`VerdictTable`], which the terminal, the report and Python all show.

use super::answers::uses_estimates;
use super::{crowded_regions_sentence, tolerance_phrase};
use crate::model::candidate::Candidate;
use crate::model::cluster_kind::primary_name;
use crate::model::objective::{format_objective, objective_value};
use crate::model::search_space::{DEFAULT_NAMESPACE, SearchSpace};
use crate::model::subjects::SUBJECT;
use crate::model::text::{format_dollars, format_latency, join_list};
use crate::model::trial::has_shortened_election;
use crate::output::requirements::Requirements;
use crate::output::search_result::VerdictTable;
use crate::search::candidate_result::CandidateResult;
use crate::search::comparison::Comparison;
use crate::search::layout::SizedKeyspace;
use crate::search::result::{LatencySummary, Recommendation};
use concur::{Execution, Fanout, Objective, Order, Quorums, Route};
use concur_base::helpers::pluralise;

/// A cell without a value.
pub(super) const EMPTY_CELL: &str = "-";
const LATENCY_COLUMNS: std::ops::Range<usize> = 4..6;

impl Comparison<'_> {
    /// The verdict as a table.
    pub fn table(&self) -> VerdictTable {
        let columns = ["namespace", "rule", "protocol", "voters and observers", "write", "read", "pause"].map(String::from).to_vec();
        let keyspaces = self.keyspaces();
        let mut rows = Vec::new();
        for (space, result) in self.namespace_results() {
            let mut row = self.table_row(space, result, None);
            let Some(index) = keyspaces.iter().position(|keyspace| keyspace.namespace == space.namespace) else {
                rows.push(row);
                continue;
            };

            // The simulated latencies are those of the shards.
            row[LATENCY_COLUMNS].fill("no load".into());
            let mut keyspace_row = self.table_row(space, result, self.sized_keyspaces[index].routes.first());
            let SizedKeyspace { name, prefix, shards, node_count, .. } = &keyspaces[index];
            let route = if prefix.is_empty() { String::new() } else { format!("\nroute {prefix}") };
            keyspace_row[0] = format!("{name}§{route}\n{shards} shards\n{node_count} nodes");
            rows.extend([row, keyspace_row]);
        }

        let cost = self.cost();
        let node_count = self.cluster_system().members.len();
        let (nodes, dollars) = (pluralise(node_count, "node"), format_dollars(cost.total));
        let total = match cost.node_count {
            needed if needed < node_count => {
                format!("The whole cluster has {nodes}. The verdict needs only {needed} of them, for about {dollars} a month.")
            }
            _ => format!("The whole cluster has {nodes}, and costs about {dollars} a month."),
        };
        VerdictTable { columns, rows, total, notes: self.table_notes() }
    }

    /// The regions of a namespace's observers in the written files, where every node holds the primary namespace.
    pub(crate) fn deployed_observers(&self, recommendation: &Recommendation) -> Vec<String> {
        let (fixed, listed) = (self.system(), self.cluster_system());
        let (primary, nodes) = match self.apply_file_name() {
            "system.toml" => (DEFAULT_NAMESPACE, &fixed.members),
            _ => (primary_name(&listed), &listed.members),
        };
        if recommendation.namespace != primary {
            return recommendation.observers.clone();
        }

        let places = &self.space.places;
        let mut voters = recommendation.regions.clone();
        let mut observers = Vec::new();
        for node in nodes {
            // The node list may spell a region differently from the scenario.
            let region = &fixed.members.iter().find(|member| member.name == node.name).unwrap_or(node).region;
            let region = places.find(region).map_or(region, |index| &places.names[index]);
            if let Some(index) = voters.iter().position(|voter| voter == region) {
                voters.swap_remove(index);
            } else {
                observers.push(region.clone());
            }
        }
        observers.sort_by_cached_key(|region| (places.find(region), region.clone()));
        observers
    }

    /// The row of a namespace, or of the keyspace with this `route` that takes its load.
    fn table_row(&self, space: &SearchSpace<'_>, result: &CandidateResult, route: Option<&Route>) -> Vec<String> {
        let recommendation = Recommendation::new(space, result, "");
        let is_added = |name: &str| self.space.places.find(name).is_some_and(|region| self.is_unnamed(region));
        let mut members = list_regions(&recommendation.regions, recommendation.leader.as_ref(), is_added);
        if stops_with_a_region(space, result) {
            members += " ‡";
        }
        let observers = self.deployed_observers(&recommendation);
        if route.is_none() && !observers.is_empty() {
            members += &format!("\nobservers: {}", list_regions(&observers, None, is_added));
        }

        let latency = |summary: Option<LatencySummary>| match summary {
            Some(summary) => format!("{}\np99 {}", format_latency(summary.median_ms), format_latency(summary.p99_ms)),
            None => EMPTY_CELL.into(),
        };
        let pause = match self.write_pause_ms(space, result) {
            _ if space.survives_either_region => self.takeover_pause_cell(space, &result.ranked.candidate),
            _ if has_shortened_election(space, &result.ranked.candidate) => "not simulated".into(),
            Some(0.0) => "none".into(),
            Some(f64::INFINITY) => "no recovery".into(),
            Some(pause_ms) => format_latency(pause_ms),
            None => EMPTY_CELL.into(),
        };
        let (writes, reads) = (latency(recommendation.writes), latency(recommendation.reads));
        vec![space.namespace.clone(), rule_cell(space, route), protocol_cell(space, result), members, writes, reads, pause]
    }

    fn table_notes(&self) -> Vec<String> {
        let mut notes = vec![self.legend()];
        if self.node_regions().into_iter().any(|region| self.is_unnamed(region)) {
            notes.push("* The lab added this region. To keep to your own, list them as `regions` under `[candidates]`.".into());
        }
        notes.extend(self.keyspace_note().map(|note| format!("§ {note}")));
        notes.extend(self.rates_note());
        notes.extend(self.merge_for_namespaces(|_, result| {
            let is_per_key = result.ranked.candidate.order == Order::PerKey;
            is_per_key.then(|| format!("† Under per-key order, {SUBJECT} has no watches, locks, history or common revision."))
        }));
        notes.extend(self.merge_for_namespaces(|space, result| {
            let tolerance = tolerance_phrase(space, &result.ranked.candidate);
            let zones = crowded_regions_sentence(space, &result.ranked.candidate).map(|text| format!(" {text}")).unwrap_or_default();
            match stops_with_a_region(space, result) {
                true => Some(format!("‡ The loss of a region can stop {SUBJECT}. It {tolerance}.{zones}")),
                false => Some(format!("{SUBJECT} {tolerance}.{zones}")),
            }
        }));
        notes.extend(self.merge_for_namespaces(|space, result| {
            let recommendation = Recommendation::new(space, result, "");
            let has_further_observers = self.deployed_observers(&recommendation).len() > recommendation.observers.len();
            has_further_observers.then(|| format!("Every node holds {SUBJECT}, so keep regulated data in a namespace with a rule."))
        }));
        notes.extend(self.third_site_notes());
        notes.extend(self.etcd_namespace_note());

        let requirements = Requirements::of(self.space.scenario);
        notes.extend(self.merge_for_namespaces(|space, _| {
            let own = requirements.iter().find(|own| own.namespace == space.namespace)?;
            (space.workload.reads > 0.0 || !own.needs.is_empty()).then(|| own.consistency_template.clone())
        }));
        let mut laws = Vec::from_iter(self.space.scenario.regulations.values().map(|law| law.name));
        laws.sort_unstable();
        laws.dedup();
        if !laws.is_empty() {
            notes.push(format!("The rule for {} is a suggestion, and not legal advice.", join_list(laws, "and")));
        }

        if self.space.objective() == Objective::Throughput {
            let value = format_objective(Objective::Throughput, objective_value(Objective::Throughput, &self.best().now));
            notes.push(format!("The peak throughput of `{DEFAULT_NAMESPACE}` is {value}."));
        }
        notes.extend(self.baseline_sentence());
        notes
    }

    fn legend(&self) -> String {
        let mut legend = String::from("Latencies are the median and the p99. The pause is the longest gap between writes at a failover.");
        if self.namespace_results().any(|(space, result)| uses_estimates(space, &Recommendation::new(space, result, ""))) {
            legend += " Some round trips are estimated from distance.";
        }
        legend
    }

    /// Where etcd's clients find their namespace, unless it is the default one. The two files differ in that.
    fn etcd_namespace_note(&self) -> Option<String> {
        let name = Some(self.etcd_namespace()).filter(|name| name != DEFAULT_NAMESPACE)?;
        let (_, result) = self.namespace_results().find(|(space, _)| space.namespace == name)?;
        let served = format!("`{name}`, which runs `{}`", result.ranked.candidate.name());

        let listed = self.cluster_system();
        let own_port = listed.namespaces.iter().find(|namespace| namespace.name == name).and_then(|namespace| namespace.etcd_port);
        Some(match own_port.filter(|_| primary_name(&listed) != name) {
            Some(port) => format!(
                "With system.toml, etcd's clients and `concur put` get {served}. With cluster.toml, they get `{}` on the client port, and \
                 `{name}` on port {port}.",
                primary_name(&listed)
            ),
            None => format!("Clients of the etcd API, `concur put` among them, get {served}."),
        })
    }
}

pub(crate) fn stops_with_a_region(space: &SearchSpace<'_>, result: &CandidateResult) -> bool {
    !space.survives_either_region && space.depends_on_a_region(&result.ranked.candidate)
}

/// Lists regions as in "virginia (leader), ohio* ×2".
pub(super) fn list_regions(regions: &[String], leader: Option<&String>, is_marked: impl Fn(&str) -> bool) -> String {
    let mut groups = Vec::from_iter(regions.chunk_by(PartialEq::eq));
    groups.sort_by_key(|group| group.first() != leader);

    let describe = |group: &&[String]| {
        let mark = if is_marked(&group[0]) { "*" } else { "" };
        let count = if group.len() > 1 { format!(" ×{}", group.len()) } else { String::new() };
        let role = if group.first() == leader && groups.len() > 1 { " (leader)" } else { "" };
        format!("{}{mark}{count}{role}", group[0])
    };
    Vec::from_iter(groups.iter().map(describe)).join(", ")
}

/// A cell such as "EEA (GDPR)": the rule of a keyspace's `route`, or else that of the namespace.
fn rule_cell(space: &SearchSpace<'_>, route: Option<&Route>) -> String {
    let scenario = space.scenario;
    let stated = scenario.system.namespaces.iter().find(|namespace| namespace.name == space.namespace);
    let (jurisdiction, regions) = match route {
        Some(route) => (&route.jurisdiction, &route.regions[..]),
        None => (&space.jurisdiction, stated.map_or(&[][..], |stated| &stated.regions)),
    };

    let mut lines = Vec::new();
    match scenario.regulations.get(&space.namespace) {
        _ if jurisdiction.is_empty() => {}
        Some(law) => lines.push(format!("{jurisdiction} ({})", law.name)),
        None => lines.push(jurisdiction.clone()),
    }
    if !regions.is_empty() {
        let spelling = |name: &String| space.places.find(name).map_or(name, |index| &space.places.names[index]).clone();
        lines.push(format!("only {}", join_list(regions.iter().map(spelling), "and")));
    }
    if lines.is_empty() { "anywhere".into() } else { lines.join("\n") }
}

/// The protocol, and below it each setting that is not the default.
fn protocol_cell(space: &SearchSpace<'_>, result: &CandidateResult) -> String {
    let candidate = &result.ranked.candidate;
    let lines = [
        Some(candidate.strategy.0.traits.title.into()),
        quorums_line(candidate),
        (candidate.order == Order::PerKey).then(|| "per-key order†".into()),
        (space.volume.fanout() == Fanout::Thrifty).then(|| "thrifty fan-out".into()),
        (space.execution == Execution::Everywhere).then(|| "executes everywhere".into()),
    ];
    Vec::from_iter(lines.into_iter().flatten()).join("\n")
}

/// A candidate's quorums, unless they are its protocol's own.
pub(super) fn quorums_line(candidate: &Candidate) -> Option<String> {
    match candidate.quorum_rule() {
        Quorums::Majority => None,
        Quorums::Counts { prepare, accept, .. } => Some(format!("{accept} to write, {prepare} to elect")),
        Quorums::ByRegion => Some("quorums by region".into()),
    }
}
