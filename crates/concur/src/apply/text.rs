//! The text of a [`Plan`], which `concur diff` prints and reviewers read.
//!
//! The first line is the answer. Each change follows with its keys, their effect and its steps. The end has what the operator must do.

use super::moves::write_moves;
use super::page::{Page, milliseconds};
use super::{Action, Consent, Plan, PlannedChange, Restart, Step, Subject, WriteLatency};
use crate::RoundTripSource;
use concur_base::helpers::pluralise;
use concur_directory::apply::{Layout, Replica};
use concur_directory::finding::quote_for_shell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// More consecutive steps than this, which differ only in their shard, are shown as one.
const LISTED_SHARD_STEPS_MAX: usize = 2;
/// The cell of a value that a change leaves as it is.
const UNCHANGED: &str = "same";
const UNKNOWN: &str = "unknown";

/// The last line has no line break.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_plan(self, false).fmt(f)
    }
}

impl Plan {
    /// Returns the text of the plan. With `strict`, its first line counts unmanaged subjects as differences.
    pub fn to_text(&self, strict: bool) -> String {
        write_plan(self, strict).to_string()
    }
}

fn write_plan(plan: &Plan, is_strict: bool) -> Page {
    let mut page = Page::default();
    page.paragraph(0, &summary(plan, is_strict));

    let mut first_step_number = 1;
    for change in &plan.changes {
        page.blank_line();
        write_change(&mut page, plan, change);
        if let Some(cost) = plan.growth_cost(&change.subject) {
            cost.write(&mut page);
        }
        write_steps(&mut page, &change.steps, first_step_number);
        first_step_number += change.steps.len();
    }
    write_moves(&mut page, plan);
    write_assumptions(&mut page, plan);

    write_list(&mut page, "Warnings:", &plan.warnings);
    write_obstacles(&mut page, plan);
    write_consents(&mut page, plan);
    write_restarts(&mut page, plan);
    write_list(&mut page, "Nodes that differ from the file, which apply does not change:", &plan.node_differences);
    write_unmanaged(&mut page, plan);
    page
}

fn summary(plan: &Plan, is_strict: bool) -> String {
    let mut clauses = Vec::new();
    if !plan.is_empty() {
        clauses.push(format!("{} in {}", pluralise(plan.changes.len(), "change"), pluralise(plan.steps().count(), "step")));
    } else if plan.has_differences(is_strict) {
        clauses.push("Nothing to apply".to_owned());
    } else {
        clauses.push("The cluster matches the file".to_owned());
    }

    let blocked_count = plan.changes.iter().filter(|change| change.obstacle.is_some()).count();
    let risky_count = plan.changes.iter().filter(|change| !change.risks.is_empty()).count();
    if blocked_count > 0 {
        clauses.push(format!("{blocked_count} {} blocked", if blocked_count == 1 { "is" } else { "are" }));
    }
    if risky_count > 0 {
        clauses.push(format!("{} {} consent", pluralise(risky_count, "change"), if risky_count == 1 { "needs" } else { "need" }));
    }
    if !plan.restarts.is_empty() {
        clauses.push(format!("{} must restart", pluralise(plan.restarts.len(), "node")));
    }
    if !plan.node_differences.is_empty() {
        clauses.push("the nodes differ".to_owned());
    }
    if is_strict && !plan.unmanaged.is_empty() {
        clauses.push(format!("the file omits {} of the cluster", pluralise(plan.unmanaged.len(), "part")));
    }
    clauses.join("; ") + "."
}

fn write_change(page: &mut Page, plan: &Plan, change: &PlannedChange) {
    let is_creation = change.before.is_none() && change.differences.first().is_some_and(|difference| difference.from.is_empty());
    page.paragraph(0, &format!("{}{}", change.subject, if is_creation { " (new)" } else { "" }));
    for difference in change.differences.iter().filter(|difference| difference.key != "name") {
        let text = match difference.from.as_str() {
            "" => format!("{}: {}", difference.key, difference.to),
            from => format!("{}: {from} -> {}", difference.key, difference.to),
        };
        page.item("  ", 2, &text);
    }

    let Some(after) = &change.after else { return };
    let latency = plan.latency(&change.subject);
    let after = Column { layout: after, latency: latency.and_then(|latency| latency.after.as_ref()) };
    let before = change.before.as_ref().map(|layout| Column { layout, latency: latency.and_then(|latency| latency.before.as_ref()) });
    write_effect(page, before, after);

    if after.layout.has_tie_break && before.is_none_or(|before| !before.layout.has_tie_break) {
        page.paragraph(2, describe_tie_break(after.layout));
    }

    let at_start = before.unwrap_or(after).layout.tolerance;
    let weaker_end = at_start.weakest(after.layout.tolerance);
    if let Some(lowest) = change.lowest_tolerance.filter(|lowest| !lowest.covers(weaker_end)) {
        page.paragraph(2, &format!("On the way, it survives less: {lowest}."));
    }
    page.blank_line();
}

/// What `survive = "either-region"` costs and gives.
fn describe_tie_break(layout: &Layout) -> &'static str {
    if layout.tolerance.regions > 0 {
        "Every write crosses between its two regions. If either is lost, the other continues with every acknowledged write, provided that \
         its two voters and the third site are up."
    } else {
        "Every write crosses between its two regions. It survives the loss of either only once the directory and the primary namespace do: \
         give them a voter at a third site."
    }
}

/// The state of a namespace on one side of a change.
#[derive(Clone, Copy)]
struct Column<'a> {
    layout: &'a Layout,
    latency: Option<&'a WriteLatency>,
}

impl Column<'_> {
    fn write_latency(self, region: &str) -> Option<Duration> {
        self.latency?.regions.get(region).copied()
    }

    fn read_latency(self, region: &str) -> Option<Duration> {
        self.latency?.strong_reads.get(region).copied()
    }

    fn leader(self) -> String {
        match self.latency {
            Some(WriteLatency { leader: Some(name), is_leader_preferred: true, .. }) => format!("{name} (preferred)"),
            Some(WriteLatency { leader: Some(name), .. }) => format!("{name} (assumed)"),
            Some(_) => "none".into(),
            None => UNKNOWN.into(),
        }
    }

    fn data_regions(self) -> String {
        Vec::from_iter(self.layout.data_regions()).join(", ")
    }
}

/// Writes the table of a change's effect. A creation has no column for the state before.
fn write_effect(page: &mut Page, before: Option<Column>, after: Column) {
    let columns = || [before, Some(after)].into_iter().flatten();
    let mut rows: Vec<Vec<String>> = Vec::new();
    let mut add_row = |label: &str, cell: &dyn Fn(Column) -> String| {
        let cells: Vec<String> = columns().map(cell).collect();
        if cells.iter().any(|cell| !cell.is_empty()) {
            let cells = cells.into_iter().map(|cell| if cell.is_empty() { "none".into() } else { cell });
            rows.push(std::iter::once(label.to_owned()).chain(cells).collect());
        }
    };

    add_row("voters", &|column| names(&column.layout.voters));
    add_row("observers", &|column| names(&column.layout.observers));
    add_row("failures survived", &|column| column.layout.tolerance.to_string());
    add_row("data in", &|column| column.data_regions());
    let latencies = || columns().filter_map(|column| column.latency);
    if latencies().any(|latency| latency.leader.is_some()) {
        add_row("leader", &|column| column.leader());
    }
    let regions: BTreeSet<&String> = latencies().flat_map(|latency| latency.regions.keys()).collect();
    for region in regions {
        add_row(&format!("writes in {region}"), &|column| column.write_latency(region).map_or(UNKNOWN.into(), milliseconds));
    }
    let read_regions: BTreeSet<&String> = latencies().flat_map(|latency| latency.strong_reads.keys()).collect();
    for region in read_regions {
        add_row(&format!("strong reads in {region}"), &|column| column.read_latency(region).map_or(UNKNOWN.into(), milliseconds));
    }

    if before.is_some() {
        if rows.iter().all(|row| row[1] == row[2]) && latencies().next().is_some() {
            return page.paragraph(2, "Its replicas, fault tolerance and write latency stay the same.");
        }
        for row in rows.iter_mut().filter(|row| row[1] == row[2]) {
            row[2] = UNCHANGED.into();
        }
        rows.insert(0, ["", "before", "after"].map(String::from).into());
    }
    page.blank_line();
    page.table(2, &rows);

    let has_new_voters = before.is_none_or(|before| names(&before.layout.voters) != names(&after.layout.voters));
    if after.layout.is_planned && has_new_voters {
        page.paragraph(2, "The cluster chooses the voters, so it may choose others.");
    }
}

fn write_steps(page: &mut Page, steps: &[Step], first_number: usize) {
    let mut number = first_number;
    for run in steps.chunk_by(|a, b| shard_action(a).is_some() && shard_action(a) == shard_action(b)) {
        match shard_action(&run[0]).filter(|_| run.len() > LISTED_SHARD_STEPS_MAX) {
            Some((verb, target)) => {
                let text = format!("{verb} {} shards to {target}, one at a time", run.len());
                page.item(&format!("  {number}-{}. ", number + run.len() - 1), 0, &text);
            }
            None => {
                for (offset, step) in run.iter().enumerate() {
                    page.item(&format!("  {}. ", number + offset), 0, &describe_step(step));
                }
            }
        }
        number += run.len();
    }
}

fn describe_step(step: &Step) -> String {
    match &step.action {
        Action::Await(reason) => format!("{step}: {reason}"),
        _ => step.to_string(),
    }
}

/// The verb and the target of a step that is repeated for each shard of a route.
fn shard_action(step: &Step) -> Option<(&'static str, String)> {
    match &step.action {
        Action::Switch { strategy, .. } => Some(("switch", strategy.clone())),
        Action::SetQuorums { quorums, .. } => Some(("set the quorums of", quorums.to_string())),
        _ => None,
    }
}

/// Says once what the latencies of all changes rest on.
fn write_assumptions(page: &mut Page, plan: &Plan) {
    let mut predictions = Vec::new();
    for change in &plan.changes {
        let Some(latency) = plan.latency(&change.subject) else { continue };
        if change.before.is_some() {
            predictions.push(latency.before.as_ref());
        }
        predictions.push(latency.after.as_ref());
    }
    let known = || predictions.iter().flatten();

    let mut sentences = Vec::new();
    if known().next().is_some() {
        let source = match known().filter_map(|latency| latency.source).max() {
            Some(source @ RoundTripSource::Configured) => format!(", from the round trips {source}"),
            Some(source) => format!(", from round trips {source}"),
            None => String::new(),
        };
        sentences.push(format!("Latencies are predicted for an idle cluster without conflicting writes{source}."));
    }
    if known().any(|latency| latency.leader.is_some() && !latency.is_leader_preferred) {
        sentences.push("An assumed leader is the best-placed voter; without `lead`, any voter may be elected.".into());
    }
    if plan.changes.iter().any(|change| ends_with_local_reads(plan, change)) {
        sentences.push("Local reads wait for a recent write, and are linearizable while every clock runs within 10% of real time.".into());
    }
    if plan.changes.iter().any(|change| stalls_local_reads(plan, change)) {
        sentences.push("With local reads, a new lease, strategy or member stalls reads and writes for up to 2.5 leases.".into());
    }
    if predictions.contains(&None) {
        sentences.push(
            "Write latency is not predicted where round trips are unknown: give each node a cloud region, or add `[[link]]` tables.".into(),
        );
    }

    if !sentences.is_empty() {
        page.blank_line();
        page.paragraph(0, &sentences.join(" "));
    }
}

fn ends_with_local_reads(plan: &Plan, change: &PlannedChange) -> bool {
    let Subject::Namespace(name) = &change.subject else { return false };
    plan.system().namespaces.iter().any(|namespace| namespace.name == *name && namespace.local_reads.is_some())
}

fn stalls_local_reads(plan: &Plan, change: &PlannedChange) -> bool {
    let changes_lease = change.differences.iter().any(|difference| difference.key == "local_reads");
    change.before.is_some() && (changes_lease || ends_with_local_reads(plan, change))
}

fn write_obstacles(page: &mut Page, plan: &Plan) {
    let describe = |change: &PlannedChange| Some(format!("{}: {}", change.subject, change.obstacle.as_ref()?));
    let obstacles: Vec<String> = plan.changes.iter().filter_map(describe).collect();
    write_list(page, "Apply cannot start now:", &obstacles);
}

fn write_consents(page: &mut Page, plan: &Plan) {
    let mut reasons: BTreeMap<&Consent, BTreeSet<&str>> = BTreeMap::new();
    for risk in plan.changes.iter().flat_map(|change| &change.risks) {
        reasons.entry(&risk.consent).or_default().insert(&risk.reason);
    }
    if reasons.is_empty() {
        return;
    }

    page.blank_line();
    page.paragraph(0, "These flags give the consent that the plan needs:");
    for (consent, reasons) in reasons {
        page.verbatim(2, &format!("--allow {}", quote_for_shell(&consent.to_string())));
        for reason in reasons {
            page.paragraph(6, reason);
        }
    }
}

fn write_restarts(page: &mut Page, plan: &Plan) {
    // Nodes usually have the same settings, and then share one list.
    let mut groups: Vec<Vec<&Restart>> = Vec::new();
    for restart in &plan.restarts {
        match groups.iter_mut().find(|group| group[0].settings == restart.settings) {
            Some(group) => group.push(restart),
            None => groups.push(vec![restart]),
        }
    }

    for group in groups {
        let nodes: Vec<&str> = group.iter().map(|restart| restart.node.as_str()).collect();
        page.blank_line();
        page.paragraph(0, &format!("Restart {} with this file{}:", nodes.join(", "), if nodes.len() > 1 { ", one at a time" } else { "" }));
        for setting in &group[0].settings {
            let [from, to] = [&setting.from, &setting.to].map(|value| value.as_deref().unwrap_or("not set"));
            let remark = if setting.is_overridden { " (first remove the flag or variable that overrides it)" } else { "" };
            page.item("  ", 2, &format!("{}: {from} -> {to}{remark}", setting.key));
        }
    }

    if !plan.uncompared_nodes.is_empty() {
        page.blank_line();
        let nodes = plan.uncompared_nodes.join(", ");
        page.paragraph(0, &format!("The settings of these nodes were not compared (unreachable, or an older release): {nodes}"));
    }
}

fn write_unmanaged(page: &mut Page, plan: &Plan) {
    if plan.unmanaged.is_empty() {
        return;
    }

    let subjects: Vec<String> = plan.unmanaged.iter().map(ToString::to_string).collect();
    page.blank_line();
    page.paragraph(0, "Unmanaged, because the file omits them; apply leaves them as they are:");
    page.paragraph(2, &subjects.join(", "));
}

fn write_list(page: &mut Page, heading: &str, items: &[String]) {
    if items.is_empty() {
        return;
    }

    page.blank_line();
    page.paragraph(0, heading);
    for item in items {
        page.item("  - ", 0, item);
    }
}

fn names(replicas: &[Replica]) -> String {
    let names: BTreeSet<&str> = replicas.iter().map(|replica| replica.name.as_str()).collect();
    Vec::from_iter(names).join(", ")
}
