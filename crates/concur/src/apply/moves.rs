//! The moves that a cluster makes by itself once its nodes are those of a system, with their cost, and their part of a plan's text.

use super::page::{Page, milliseconds};
use super::{Plan, Subject, WriteLatency};
use crate::System;
use concur_base::helpers::pluralise;
use concur_directory::apply::{ExpectedMove, Layout, MoveForecast, Replica, Tolerance};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of kinds of moves that the text lists, and of namespaces that it names in one list.
const LISTED_MOVES_MAX: usize = 10;
const LISTED_NAMES_MAX: usize = 5;
/// A smaller increase of latency is within the error of the prediction.
const SLOWDOWN_MIN: Duration = Duration::from_millis(2);

/// A change of one namespace's voters that the cluster will make by itself.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Move {
    /// The namespace or the shard.
    pub namespace: String,
    /// The voters that leave.
    pub from: Vec<Replica>,
    /// The voters that join.
    pub to: Vec<Replica>,
    /// The reason, as a clause.
    pub reason: String,
    /// The entry of its `lead` in which no voter is left.
    pub lost_lead: Option<String>,
    /// The failures that it survives now.
    pub tolerance_before: Tolerance,
    /// The failures that it survives afterwards.
    pub tolerance_after: Tolerance,
    /// The latency of a write at its leader or, without one, at its best-placed voter; `None` if the round trips are unknown.
    pub quorum_latency_before: Option<Duration>,
    /// The same afterwards.
    pub quorum_latency_after: Option<Duration>,
}

impl Move {
    /// A clause for each way in which the namespace is worse off.
    fn drawbacks(&self) -> Vec<String> {
        let mut clauses = Vec::new();
        if !self.tolerance_after.covers(self.tolerance_before) {
            clauses.push(format!("failures survived fall from {} to {}", self.tolerance_before, self.tolerance_after));
        }
        if let Some(lead) = &self.lost_lead {
            clauses.push(format!("no voter stays in {lead}, which `lead` prefers"));
        }
        if let Some((before, after)) = self.quorum_latency_before.zip(self.quorum_latency_after)
            && after >= before.saturating_add(SLOWDOWN_MIN)
        {
            clauses.push(format!("the quorum slows from {} to {}", milliseconds(before), milliseconds(after)));
        }
        clauses
    }

    fn describe(&self) -> String {
        let path = describe_path(&self.from, &self.to);
        let drawbacks = self.drawbacks();
        let cost = if drawbacks.is_empty() { String::new() } else { format!(". Then {}", drawbacks.join("; ")) };
        format!("{path}, because {}{cost}.", self.reason)
    }
}

/// Adds the predicted latencies to the planner's moves.
pub(super) fn predict_moves(expected_moves: &[ExpectedMove], system: &System) -> Vec<Move> {
    // Thousands of namespaces have few distinct layouts.
    let mut latencies = BTreeMap::new();
    let mut quorum_latency = |name: &str, layout: &Layout| {
        let predict = || WriteLatency::of_quorum(layout, system, &Subject::Namespace(name.into()));
        *latencies.entry(latency_key(layout)).or_insert_with(predict)
    };

    let mut moves = Vec::new();
    for ExpectedMove { namespace, before, after, reason, lost_lead, .. } in expected_moves {
        moves.push(Move {
            namespace: namespace.clone(),
            from: voters_only_in(before, after),
            to: voters_only_in(after, before),
            reason: reason.clone(),
            lost_lead: lost_lead.clone(),
            tolerance_before: before.tolerance,
            tolerance_after: after.tolerance,
            quorum_latency_before: quorum_latency(namespace, before),
            quorum_latency_after: quorum_latency(namespace, after),
        });
    }
    moves
}

/// A sentence for each reason why namespaces cannot leave a retired node.
pub(super) fn blocked_moves(forecast: &MoveForecast) -> Vec<String> {
    let mut names_by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for (name, reason) in &forecast.blocked {
        names_by_reason.entry(reason).or_default().push(name);
    }

    let describe = |(reason, names): (&str, Vec<&str>)| format!("{} will hold up the retirement: {reason}", describe_names(&names));
    names_by_reason.into_iter().map(describe).collect()
}

/// Writes the moves of the namespaces, and then those of the directory's votes.
pub(super) fn write_moves(page: &mut Page, plan: &Plan) {
    write_namespace_moves(page, plan);

    if !plan.directory_leavers.is_empty() || !plan.directory_newcomers.is_empty() {
        let path = describe_path(&plan.directory_leavers, &plan.directory_newcomers);
        page.paragraph(0, &format!("The directory will change its own voters: {path}. That moves no keys."));
    }
}

/// Writes one item for all namespaces that move alike. Moves with a drawback come first.
fn write_namespace_moves(page: &mut Page, plan: &Plan) {
    let occasion = describe_occasion(plan);
    if plan.moves.is_empty() {
        if !occasion.is_empty() {
            page.blank_line();
            page.paragraph(0, &format!("The cluster will move no namespace by itself{occasion}."));
        }
        return;
    }

    let mut groups = BTreeMap::<(bool, String), Vec<&str>>::new();
    for planned_move in &plan.moves {
        let is_harmless = planned_move.drawbacks().is_empty();
        groups.entry((is_harmless, planned_move.describe())).or_default().push(&planned_move.namespace);
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|((is_harmless, _), names)| (*is_harmless, std::cmp::Reverse(names.len())));
    let (listed, omitted) = groups.split_at(groups.len().min(LISTED_MOVES_MAX));

    page.blank_line();
    page.paragraph(0, &format!("The cluster will move {} by itself{occasion}:", pluralise(plan.moves.len(), "namespace")));
    for ((_, description), names) in listed {
        page.item("  - ", 0, &format!("{}: {description}", describe_names(names)));
    }
    if !omitted.is_empty() {
        let count: usize = omitted.iter().map(|(_, names)| names.len()).sum();
        let harmed_count: usize = omitted.iter().filter(|((is_harmless, _), _)| !is_harmless).map(|(_, names)| names.len()).sum();
        let share = if harmed_count == 0 { "none".into() } else { harmed_count.to_string() };
        let text = format!("{count} more, of which {share} will be slower, less tolerant or outside `lead`; `-o json` lists every move.");
        page.item("  - ", 0, &text);
    }
    page.paragraph(2, "Among equally good moves, it may choose others.");
}

/// The change of the nodes that causes the moves, such as " when n4 starts"; empty if the nodes stay.
fn describe_occasion(plan: &Plan) -> String {
    let mut clauses = Vec::new();
    for (nodes, singular, plural) in [(&plan.new_nodes, "starts", "start"), (&plan.retired_nodes, "retires", "retire")] {
        let names: Vec<&str> = nodes.iter().map(String::as_str).collect();
        if !names.is_empty() {
            clauses.push(format!("{} {}", describe_names(&names), if names.len() == 1 { singular } else { plural }));
        }
    }
    if clauses.is_empty() { String::new() } else { format!(" when {}", clauses.join(" and ")) }
}

pub(super) fn describe_names(names: &[&str]) -> String {
    match names.split_at_checked(LISTED_NAMES_MAX) {
        Some((listed, omitted)) if !omitted.is_empty() => format!("{} and {} more", listed.join(", "), omitted.len()),
        _ => names.join(", "),
    }
}

fn describe_path(from: &[Replica], to: &[Replica]) -> String {
    match (from, to) {
        ([], to) => format!("a vote for {}", describe_replicas(to)),
        (from, []) => format!("no vote for {}", describe_replicas(from)),
        (from, to) => format!("{} -> {}", describe_replicas(from), describe_replicas(to)),
    }
}

fn describe_replicas(replicas: &[Replica]) -> String {
    let describe = |Replica { name, region, .. }: &Replica| if region.is_empty() { name.clone() } else { format!("{name} ({region})") };
    replicas.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn voters_only_in(layout: &Layout, other: &Layout) -> Vec<Replica> {
    layout.voters.iter().filter(|voter| other.voters.iter().all(|kept| kept.name != voter.name)).cloned().collect()
}

/// A text that is equal for layouts with the same quorum latency. A voter's name matters only if `lead` has it.
fn latency_key(layout: &Layout) -> String {
    let describe = |voter: &Replica| (voter.region.clone(), voter.weight, layout.lead.iter().position(|entry| *entry == voter.name));
    let mut voters: Vec<_> = layout.voters.iter().map(describe).collect();
    voters.sort();
    format!("{:?}", (&layout.strategy, layout.quorums, &layout.lead, voters))
}
