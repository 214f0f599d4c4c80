//! A [`Verdict`] condenses a cluster's findings for a person: one line with the answer, and one message with one next step for each cause.
//!
//! A node that is down causes a finding in every namespace. The verdict states that cause once, and omits its consequences.

use crate::admin::keyspace::shard_messages::fold_shard_messages;
use concur_base::helpers::pluralise;
use concur_directory::DIRECTORY_NAME;
use concur_directory::health::{Cause, ReportedFinding, is_stopped};
use concur_proto::concur::admin::v1::{Finding, NamespaceHealth, NodeHealth, StatusResponse};
use std::fmt;

/// The lines of one issue, and the names in one sentence.
const LINES_MAX: usize = 5;
const NAMES_MAX: usize = 3;

/// A summary of a cluster's health. Programs should decide by the findings, and not by these texts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// One sentence that begins with `HEALTHY`, `DEGRADED` or `UNAVAILABLE`.
    pub headline: String,
    /// The causes, beginning with the absent nodes, and then by severity.
    pub issues: Vec<Issue>,
}

/// One cause in a [`Verdict`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Issue {
    /// What is wrong, and where.
    pub lines: Vec<String>,
    /// What to do, unless the lines or an earlier issue say so.
    pub next_step: Option<String>,
    /// Whether it lists the nodes that the headline counts.
    is_absence: bool,
}

/// What is known of all absent nodes.
#[derive(Clone, Copy)]
enum Absence {
    Down,
    /// Some are silent, and may be running.
    Unreachable,
    /// Some run, but take no part.
    OutOfService,
}

impl Verdict {
    /// The verdict on the health of `node_count` nodes.
    pub fn of(health: &StatusResponse, node_count: usize) -> Self {
        let (absences, mut others): (Vec<_>, Vec<_>) = health.findings.iter().partition(|finding| has_cause(finding, Cause::is_absence));
        let errors = Vec::from_iter(health.findings.iter().filter(|finding| finding.is_error()));
        others.retain(|finding| !errors.iter().any(|error| explains(health, error, finding)));

        let (possibly_lost, expected): (Vec<_>, Vec<_>) = absences.iter().copied().partition(|finding| is_destructive(finding));
        let mut issues = Vec::new();
        if !possibly_lost.is_empty() {
            issues.push(absence_issue(health, &possibly_lost, Some(step_for_possible_loss(health, &possibly_lost))));
        }
        for group in group_by(expected, |finding| finding.remedy.clone()) {
            issues.push(absence_issue(health, &group, shared_step(&group)));
        }
        for group in group_by(others, |finding| (finding.cause.clone(), remedy_pattern(finding))) {
            let next_step = shared_step(&group).filter(|_| !group.iter().all(|finding| has_better_remedy(health, finding)));
            issues.push(Issue { lines: finding_lines(&group), next_step, is_absence: false });
        }

        let mut steps = Vec::new();
        for issue in &mut issues {
            issue.next_step.take_if(|step| steps.contains(step));
            steps.extend(issue.next_step.clone());
        }
        Self { headline: headline(health, &absences, node_count), issues }
    }

    /// One finding as a line, with its severity, its subject and its remedy.
    pub fn line_of(finding: &Finding) -> String {
        format!("{}: {}", label(finding, &finding.node), finding.text())
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.headline)?;
        for issue in &self.issues {
            match issue.is_absence {
                true => writeln!(f, "  {}", issue.lines.join("\n  "))?,
                false => writeln!(f, "\n{}", issue.lines.join("\n"))?,
            }
            if let Some(step) = &issue.next_step {
                writeln!(f, "  {step}")?;
            }
        }
        Ok(())
    }
}

impl Absence {
    fn of(health: &StatusResponse, absences: &[&Finding]) -> Self {
        let has_stopped = |absence: &&Finding| health.nodes.iter().any(|report| report.name == absence.node && is_stopped(report));
        if absences.iter().any(|absence| absence.known_cause() != Some(Cause::NodeUnreachable)) {
            Self::OutOfService
        } else if absences.iter().all(has_stopped) {
            Self::Down
        } else {
            Self::Unreachable
        }
    }
}

fn headline(health: &StatusResponse, absences: &[&Finding], node_count: usize) -> String {
    let absence = Absence::of(health, absences);
    let nodes = describe_nodes(absence, absences.len(), node_count);
    let has_absence = !absences.is_empty();
    if let Some(outage) = describe_outage(health) {
        let explains_outage = |cause: &&Finding| {
            health.findings.iter().any(|finding| has_cause(finding, Cause::is_outage) && explains(health, cause, finding))
        };
        let conjunction = match absence {
            _ if !has_absence => "but",
            _ if !absences.iter().any(explains_outage) => "and",
            // They may have a quorum beyond a partition.
            Absence::Unreachable => "so, as far as the others can tell,",
            Absence::Down | Absence::OutOfService => "so",
        };
        return format!("UNAVAILABLE: {nodes}, {conjunction} {outage}.");
    }

    let namespaces = &health.namespaces;
    let has_directory_outage = namespaces.iter().any(|namespace| namespace.health() == NamespaceHealth::NoQuorum);
    let are_all_available = !namespaces.is_empty() && namespaces.iter().all(|namespace| namespace.health() == NamespaceHealth::Available);
    let has_error = health.findings.iter().any(ReportedFinding::is_error);
    match (has_absence, has_error) {
        _ if has_directory_outage => format!("DEGRADED: {nodes}, and the directory has no quorum, so no namespace can be changed."),
        (true, _) if are_all_available && absences.len() + 1 == node_count => {
            format!("DEGRADED: {nodes}, and every namespace has a quorum, but on a single node.")
        }
        (true, _) if are_all_available => format!("DEGRADED: {nodes}, but every namespace has a quorum."),
        (true, _) => format!("DEGRADED: {nodes}."),
        (false, true) => format!("DEGRADED: {nodes}, but an error needs attention."),
        (false, false) if are_all_available => format!("HEALTHY: {nodes}, and every namespace has a quorum."),
        (false, false) => format!("HEALTHY: {nodes}."),
    }
}

fn describe_nodes(absence: Absence, absent_count: usize, node_count: usize) -> String {
    let state = match absence {
        Absence::Down => "down",
        Absence::Unreachable => "unreachable",
        Absence::OutOfService => "out of service",
    };
    match (absent_count, node_count) {
        (0, 1) => "the node is up".into(),
        (0, _) => format!("all {node_count} nodes are up"),
        (1, _) => format!("1 of {} is {state}", pluralise(node_count, "node")),
        (count, _) => format!("{count} of {} nodes are {state}", node_count.max(count)),
    }
}

/// The worst thing that clients notice.
fn describe_outage(health: &StatusResponse) -> Option<String> {
    use NamespaceHealth::{Corrupt, Full, Lost, NoQuorum};
    let namespaces = Vec::from_iter(health.namespaces.iter().filter(|namespace| namespace.name != DIRECTORY_NAME));
    let names_in = |states: [NamespaceHealth; 2]| {
        Vec::from_iter(namespaces.iter().filter(|namespace| states.contains(&namespace.health())).map(|namespace| namespace.name.as_str()))
    };
    let sentence = |names: &[&str], singular: &str, plural: &str| match names {
        [] => None,
        [name] => Some(format!("the namespace {name} {singular}")),
        _ if names.len() <= NAMES_MAX => Some(format!("the namespaces {} {plural}", names.join(", "))),
        _ => Some(format!("{} of {} namespaces {plural}", names.len(), namespaces.len())),
    };

    // These need no recovery, so the headline must not suggest that they have lost their quorums.
    let (stopped, without_quorum): (Vec<_>, Vec<_>) =
        names_in([NoQuorum, Lost]).into_iter().partition(|name| is_stopped_by_strict_access(health, name));
    if let Some(stop) = sentence(&stopped, "is stopped by strict access", "are stopped by strict access") {
        return Some(match sentence(&without_quorum, "has no quorum", "have no quorum") {
            Some(loss) => format!("{loss}, and {stop}"),
            None => stop,
        });
    }
    if without_quorum.len() > 1 && without_quorum.len() == namespaces.len() {
        return Some("no namespace has a quorum".into());
    }
    sentence(&without_quorum, "has no quorum", "have no quorum")
        .or_else(|| sentence(&names_in([Full, Corrupt]), "rejects writes", "reject writes"))
}

/// Whether an unavailable namespace has no outage of its own, and only waits for its nodes to reach the directory.
fn is_stopped_by_strict_access(health: &StatusResponse, name: &str) -> bool {
    let has_own_outage = health.findings.iter().any(|finding| finding.namespace == name && has_cause(finding, Cause::is_outage));
    let has_cut_off_node = health.findings.iter().any(|finding| finding.known_cause() == Some(Cause::NodeCutOff));
    has_cut_off_node && !has_own_outage
}

/// Whether a finding only follows from another, or can wait until that is resolved.
fn explains(health: &StatusResponse, cause: &Finding, effect: &Finding) -> bool {
    use Cause::*;
    let (Some(cause_kind), Some(effect_kind)) = (cause.known_cause(), effect.known_cause()) else { return false };
    let is_same_node = cause.node == effect.node;
    match effect_kind {
        MoveWaiting | FormerCopies | LeaderRelayed | ToleranceUnmet | LeadUnmet => cause_kind.is_absence(),
        MoveBlocked => cause_kind == NodeUnreachable && !is_destructive(cause) && is_on_all_running_nodes(health, &effect.namespace),
        // A node that is merely starting would not bring that quorum back.
        NoQuorum => matches!(cause_kind, NodeUnreachable | NodeEmpty) && votes_in(health, cause, &effect.namespace),
        VotersDisconnected => {
            matches!(cause_kind, TlsFailed | NodeStarting | CertificateExpired) && votes_in(health, cause, &effect.namespace)
        }
        WritesStalled | SlowMember => is_same_node && cause_kind.is_storage_fault(),
        EndpointUnreachable | ReportMissing => is_same_node && cause_kind == CertificateExpired,
        _ => false,
    }
}

/// Whether a node's peer has found the reason for which its own finding can only suggest checks.
fn has_better_remedy(health: &StatusResponse, finding: &Finding) -> bool {
    let is_reason = |other: &Finding| other.node == finding.node && other.known_cause() == Some(Cause::ReportMissing);
    matches!(finding.known_cause(), Some(Cause::NodeCutOff | Cause::EndpointUnreachable)) && health.findings.iter().any(is_reason)
}

fn votes_in(health: &StatusResponse, finding: &Finding, name: &str) -> bool {
    health.namespaces.iter().any(|namespace| namespace.name == name && namespace.voters.contains(&finding.node))
}

fn is_on_all_running_nodes(health: &StatusResponse, name: &str) -> bool {
    let Some(namespace) = health.namespaces.iter().find(|namespace| namespace.name == name) else { return false };
    health.nodes.iter().all(|node| node.health() == NodeHealth::Unreachable || namespace.voters.contains(&node.name))
}

fn absence_issue(health: &StatusResponse, findings: &[&Finding], next_step: Option<String>) -> Issue {
    let reason_of = |finding: &Finding| match peer_reason(health, finding).filter(|_| is_destructive(finding)) {
        Some(reason) => reason.message.clone(),
        None => finding.message.clone(),
    };
    let groups = group_by(findings.to_vec(), reason_of);
    let lines = groups.iter().map(|group| format!("{}: {}", node_names(group), reason_of(group[0])));
    Issue { lines: shorten(lines.collect()), next_step, is_absence: true }
}

/// What a peer has found at the address of an absent node.
fn peer_reason<'a>(health: &'a StatusResponse, absence: &Finding) -> Option<&'a Finding> {
    let report = health.nodes.iter().find(|node| node.name == absence.node)?;
    report.findings.iter().find(|finding| finding.cause == absence.cause)
}

fn step_for_possible_loss(health: &StatusResponse, findings: &[&Finding]) -> String {
    let (pronoun, disks) = if findings.len() == 1 { ("it", "its disk is") } else { ("them", "their disks are") };
    let mut actions = Vec::new();
    for finding in findings {
        let is_empty = finding.known_cause() == Some(Cause::NodeEmpty);
        let first = if is_empty { "check that the right disk is mounted".into() } else { format!("start {pronoun}") };
        let repair = peer_reason(health, finding).and_then(|reason| reason.remedy.clone()).map(|remedy| remedy.description);
        for action in [first].into_iter().chain(repair) {
            if !actions.contains(&action) {
                actions.push(action);
            }
        }
    }
    format!("{} Only if {disks} lost, run `concur recover`.", to_sentence(&actions.join(", or ")))
}

fn finding_lines(findings: &[&Finding]) -> Vec<String> {
    if has_cause(findings[0], |cause| cause.is_unmet_need() || cause == Cause::RegionLost) {
        return shorten(group_by(findings.to_vec(), |finding| finding.message.clone()).iter().map(|group| shared_line(group)).collect());
    }

    let groups = group_by(findings.to_vec(), |finding| (finding.namespace.clone(), finding.message.clone()));
    let mut lines = Vec::new();
    for group in &groups {
        let first = group[0];
        lines.push((first.namespace.as_str(), format!("{}: {}", label(first, &node_names(group)), first.message)));
    }
    shorten(fold_shard_messages(lines))
}

/// One line for the equal warnings of any number of namespaces.
fn shared_line(findings: &[&Finding]) -> String {
    let names = Vec::from_iter(findings.iter().take(NAMES_MAX).map(|finding| finding.namespace.as_str())).join(", ");
    let subject = match findings.len() {
        1 => format!("namespace {names}"),
        2..=NAMES_MAX => format!("each of the namespaces {names}"),
        count => format!("each of the namespaces {names} and {} more", count - NAMES_MAX),
    };
    format!("{} in {subject}: {}", findings[0].severity_name(), findings[0].message)
}

/// The severity and the subject. The error of a whole namespace names it in its message.
fn label(finding: &Finding, nodes: &str) -> String {
    let subject = match (nodes, finding.namespace.as_str(), finding.is_error()) {
        ("", _, true) | ("", "", _) => String::new(),
        (nodes, "", _) => format!(" at {nodes}"),
        (nodes, namespace, true) => format!(" at {nodes} in {namespace}"),
        (_, DIRECTORY_NAME, false) => " in the directory".into(),
        (_, namespace, false) => format!(" in namespace {namespace}"),
    };
    finding.severity_name() + &subject
}

/// The remedy of findings whose remedies differ at most in their subjects.
fn shared_step(findings: &[&Finding]) -> Option<String> {
    let step = to_sentence(&findings[0].remedy.as_ref()?.description);
    let are_all_equal = findings.iter().all(|finding| finding.remedy == findings[0].remedy);
    Some(if are_all_equal { step } else { format!("{step} Do the same for the others.") })
}

/// The words of a finding's remedy, without the names of its subjects.
fn remedy_pattern(finding: &Finding) -> Vec<String> {
    let words = finding.remedy.iter().flat_map(|remedy| remedy.description.split([' ', '`']));
    words.filter(|word| !word.is_empty() && *word != finding.namespace && *word != finding.node).map(String::from).collect()
}

/// Groups findings by a key, in the order of each key's first finding.
fn group_by<K: PartialEq>(findings: Vec<&Finding>, key_of: impl Fn(&Finding) -> K) -> Vec<Vec<&Finding>> {
    let mut groups: Vec<(K, Vec<&Finding>)> = Vec::new();
    for finding in findings {
        let key = key_of(finding);
        match groups.iter_mut().find(|(other, _)| *other == key) {
            Some((_, group)) => group.push(finding),
            None => groups.push((key, vec![finding])),
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

fn shorten(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LINES_MAX + 1 {
        let rest = lines.split_off(LINES_MAX);
        lines.push(format!("and {} more, which `concur status -o wide` lists", rest.len()));
    }
    lines
}

fn node_names(findings: &[&Finding]) -> String {
    Vec::from_iter(findings.iter().map(|finding| finding.node.as_str()).filter(|name| !name.is_empty())).join(", ")
}

fn to_sentence(text: &str) -> String {
    let mut characters = text.chars();
    let initial = characters.next().into_iter().flat_map(char::to_uppercase);
    initial.chain(characters).chain(['.']).collect()
}

fn has_cause(finding: &Finding, is_wanted: fn(Cause) -> bool) -> bool {
    finding.known_cause().is_some_and(is_wanted)
}

fn is_destructive(finding: &Finding) -> bool {
    finding.remedy.as_ref().is_some_and(|remedy| remedy.is_destructive)
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_directory::health::{self, Remedy};
    use concur_proto::concur::admin::v1::{NamespaceStatus, NodeStatus};

    #[test]
    fn only_an_absent_voter_explains_an_outage() {
        let verdict_without = |node: &str| {
            let outage = health::Finding::new(Cause::NoQuorum, "orders has lost a copy").in_namespace("orders");
            let absence = health::Finding::new(Cause::NodeUnreachable, "unreachable").at_node(node);
            let findings = vec![outage.into(), absence.with_remedy(Remedy::destructive("it is lost", &["recover"])).into()];
            let mut orders = NamespaceStatus { name: "orders".into(), voters: vec!["n1".into()], ..Default::default() };
            orders.set_health(NamespaceHealth::NoQuorum);
            let reason = health::Finding::new(Cause::NodeUnreachable, "connection refused");
            let report = NodeStatus { name: node.into(), findings: vec![reason.into()], ..Default::default() };
            Verdict::of(&StatusResponse { findings, namespaces: vec![orders], nodes: vec![report], ..Default::default() }, 5)
        };

        assert_eq!(verdict_without("n1").headline, "UNAVAILABLE: 1 of 5 nodes is down, so the namespace orders has no quorum.");
        assert_eq!(verdict_without("n1").issues.len(), 1);
        assert_eq!(verdict_without("n5").headline, "UNAVAILABLE: 1 of 5 nodes is down, and the namespace orders has no quorum.");
        assert_eq!(verdict_without("n5").issues[1].lines, ["critical: orders has lost a copy"]);
    }

    #[test]
    fn silent_node_is_not_called_down() {
        let outage = health::Finding::new(Cause::NoQuorum, "orders has no quorum").in_namespace("orders");
        let silence = health::Finding::new(Cause::NodeUnreachable, "no response").at_node("n1").with_advice("repair the network");
        let report = NodeStatus { name: "n1".into(), findings: vec![silence.clone().into()], ..Default::default() };
        let mut orders = NamespaceStatus { name: "orders".into(), voters: vec!["n1".into()], ..Default::default() };
        orders.set_health(NamespaceHealth::NoQuorum);
        let findings = vec![outage.into(), silence.into()];

        let verdict = Verdict::of(&StatusResponse { findings, namespaces: vec![orders], nodes: vec![report], ..Default::default() }, 3);

        let expected = "UNAVAILABLE: 1 of 3 nodes is unreachable, so, as far as the others can tell, the namespace orders has no quorum.";
        assert_eq!(verdict.headline, expected);
    }

    #[test]
    fn thousand_namespaces_with_one_unmet_need_get_one_message() {
        let finding = |index: usize| {
            let name = format!("t{index}");
            let remedy = Remedy::command(&["namespace", "set", &name, "--lead", "paris"]);
            health::Finding::new(Cause::LeadUnmet, "it has no voter in paris").in_namespace(&name).with_remedy(remedy).into()
        };

        let verdict = Verdict::of(&StatusResponse { findings: (0..1000).map(finding).collect(), ..Default::default() }, 3);

        assert!(verdict.headline.starts_with("HEALTHY"), "{verdict}");
        assert_eq!(verdict.issues.len(), 1);
        assert_eq!(verdict.issues[0].lines, ["warning in each of the namespaces t0, t1, t2 and 997 more: it has no voter in paris"]);
    }

    #[test]
    fn namespace_that_strict_access_stops_is_not_said_to_lack_a_quorum() {
        let unavailable = |name: &str| {
            let mut namespace = NamespaceStatus { name: name.into(), voters: vec!["n1".into()], ..Default::default() };
            namespace.set_health(NamespaceHealth::NoQuorum);
            namespace
        };
        let outage = health::Finding::new(Cause::NoQuorum, "default has no quorum").in_namespace("default");
        let refusal = health::Finding::new(Cause::NodeCutOff, "this node serves no data").at_node("n1");
        let namespaces = vec![unavailable("default"), unavailable("orders")];
        let health = StatusResponse { findings: vec![outage.into(), refusal.into()], namespaces, ..Default::default() };

        let headline = Verdict::of(&health, 3).headline;

        assert!(
            headline.ends_with("the namespace default has no quorum, and the namespace orders is stopped by strict access."),
            "{headline}"
        );
    }
}
