//! The page that `concur audit report` writes, for readers who are not engineers.

use super::evidence::{Compliance, backups_text, date, findings, holder_text, join, rule_text, unreached_backups};
use concur_base::helpers::pluralise;
use concur_charts::{Page, Presence, Residency, ResidencySite};
use concur_client::directory::RegionRule;
use concur_directory::{
    AuditFinding, CopyState, ErasureReceipt, FailureDomains, History, HoldingPeriod, NamespaceHistory, Origin, VerifiedLog,
};
use std::collections::BTreeMap;

/// The maximum number of maps, each of which adds about 40 kB.
const MAPS_MAX: usize = 100;

const INTRODUCTION: &str = "A namespace is one set of data. Its rule says where it may be stored. Each copy is on a node, which is a server in a \
                            region. A node that gives up a copy deletes it, and then scrubs it: it rewrites its files without the data.";
const LIMITS: &str = "The regions are those that the operators declared, and the nodes are assumed to be honest. The log does not cover what \
                      applications read, copies of disks, or blocks that a file system has freed.";

/// The report on these namespaces. Those with violations come first, then the others that have a rule.
pub(crate) fn page(log: &VerifiedLog, namespaces: &[(u64, &NamespaceHistory)]) -> Page {
    let history = &log.history;
    let has_violation = |namespace: &NamespaceHistory| findings(history, namespace).iter().any(|finding| finding.is_violation);
    let is_outside = |namespace: &NamespaceHistory| Compliance::of(history, namespace) == Compliance::Outside;
    let has_rule = |namespace: &NamespaceHistory| namespace.rules.iter().any(|(_, rule)| *rule != RegionRule::Anywhere);
    let mut namespaces: Vec<&NamespaceHistory> = namespaces.iter().map(|(_, namespace)| *namespace).collect();
    namespaces.sort_by_cached_key(|namespace| {
        (!has_violation(namespace), !is_outside(namespace), !has_rule(namespace), namespace.removed_ms.is_some())
    });
    let violators: Vec<&String> = namespaces.iter().filter(|namespace| has_violation(namespace)).map(|namespace| &namespace.name).collect();
    let restricted_count = namespaces.iter().filter(|namespace| has_rule(namespace)).count();
    let outside_count = namespaces.iter().filter(|namespace| is_outside(namespace)).count();
    let verdict = match (violators.len(), restricted_count) {
        (0, 0) => "No namespace has a rule about where it may be stored.".into(),
        (0, _) if outside_count > 0 => format!(
            "No copy was placed against its rule, but lost disks or backups of {} may remain outside the present rule.",
            pluralise(outside_count, "namespace")
        ),
        (0, _) => "No copy was placed against its rule, and no node has data where a rule forbids it.".into(),
        (1..=3, _) => format!("Data is or was stored against its rule: {}.", join(violators)),
        (violator_count, _) => format!("The data of {violator_count} namespaces is or was stored against their rules."),
    };
    let (first_ms, last_ms) = log.period_ms;
    let mut scope = format!(
        "This report covers {}, {restricted_count} with a rule, from {} to {}.",
        pluralise(namespaces.len(), "namespace"),
        date(first_ms),
        date(last_ms)
    );
    let notes = namespaces.iter().flat_map(|namespace| findings(history, namespace)).filter(|finding| !finding.is_violation);
    if let note_count @ 1.. = notes.count() {
        scope += &format!(" It has {} on what the log cannot vouch for, such as lost disks and backups.", pluralise(note_count, "note"));
    }
    let anchor =
        log.anchor.map_or("not compared with a hash that was kept earlier".into(), |number| format!("a kept hash matches entry {number}"));
    // The log has no operator's statement of a zone's region.
    let domains = FailureDomains::default();
    let section =
        |(index, namespace): (usize, &&NamespaceHistory)| residency(history, namespace, (index < MAPS_MAX).then_some(&domains)).into();
    Page {
        title: "Data residency report".into(),
        verdict,
        summary: vec![scope, INTRODUCTION.into()],
        sections: namespaces.iter().enumerate().map(section).collect(),
        made: vec![
            ("Evidence".into(), format!("an audit log of {} entries with an intact hash chain; {anchor}", log.chain.count())),
            ("Last hash".into(), format!("`{}`", log.chain.last_hash())),
            ("Limits".into(), LIMITS.into()),
        ],
        ..Page::default()
    }
}

/// The picture of one namespace. It has a map if it gets the `domains` that locate its regions and zones.
pub(crate) fn residency(history: &History, namespace: &NamespaceHistory, domains: Option<&FailureDomains>) -> Residency {
    let mut presences = BTreeMap::<&str, Presence>::new();
    for period in &namespace.stays {
        let presence = match period.state {
            CopyState::Scrubbed => Presence::Former,
            _ if !history.allows(namespace.rule(), &period.region) => Presence::Outside,
            CopyState::Member => Presence::Present,
            _ => Presence::Unscrubbed,
        };
        presences.entry(&period.region).and_modify(|known| *known = presence.max(*known)).or_insert(presence);
    }
    for finding in history.findings(namespace) {
        if let AuditFinding::BackupsOutside(_, region) = finding {
            presences.insert(region, Presence::Outside);
        }
    }
    let site = |(name, presence): (&str, Presence)| {
        let position = domains.and_then(|domains| domains.cloud_region(name)).map(|region| (region.latitude, region.longitude));
        ResidencySite::new(if name.is_empty() { "no region" } else { name }, position, presence)
    };
    let mut picture = Residency::new(&namespace.name, summary(namespace));
    picture.sites = presences.into_iter().filter(|_| domains.is_some()).map(site).collect();
    let label = |is_violation| if is_violation { "Violation" } else { "Note" }.to_owned();
    picture.facts =
        findings(history, namespace).into_iter().map(|finding| (label(finding.is_violation), sentence(&finding.text))).collect();
    picture.facts.extend(timeline(history, namespace));
    picture
}

fn summary(namespace: &NamespaceHistory) -> String {
    let mut nodes_by_region = BTreeMap::<&str, usize>::new();
    for period in namespace.stays.iter().filter(|period| period.state == CopyState::Member) {
        *nodes_by_region.entry(if period.region.is_empty() { "no declared region" } else { &period.region }).or_default() += 1;
    }
    let places: Vec<String> = nodes_by_region.iter().map(|(region, &nodes)| format!("{} in {region}", pluralise(nodes, "node"))).collect();
    match namespace.removed_ms {
        Some(time_ms) => format!("It was allowed in {}, and was removed on {}.", rule_text(namespace.rule()), date(time_ms)),
        None => format!("It may be stored in {}. It is now served by {}.", rule_text(namespace.rule()), join(&places)),
    }
}

/// The namespace's life, as dated sentences in order.
fn timeline(history: &History, namespace: &NamespaceHistory) -> Vec<(String, String)> {
    let beginning = match namespace.origin {
        Origin::Created => "It was created.",
        Origin::Restored => "It was restored or recovered, and this log began to cover it.",
        _ => "This log began to cover it.",
    };
    // A cluster without a directory has no log, and so no times.
    let mut events = Vec::from_iter((namespace.added_ms != 0).then(|| (namespace.added_ms, beginning.to_owned())));
    events.extend(namespace.rules.iter().map(|(time_ms, rule)| (*time_ms, format!("Its rule became: {}.", rule_text(rule)))));
    events.extend(namespace.removed_ms.map(|time_ms| (time_ms, "It was removed.".into())));
    for period in &namespace.stays {
        events.push((period.added_ms, format!("Node {} became a holder.", holder_text(period))));
        events.extend(ending(period).map(|text| (period.changed_ms, text)));
    }
    events.extend(
        namespace.erasures.iter().flat_map(|erasure| erasure_events(erasure, unreached_backups(history, namespace, erasure).len())),
    );
    events.sort_by_key(|(time_ms, _)| *time_ms);
    let mut rows: Vec<(String, String)> = Vec::new();
    for (time_ms, text) in events {
        match rows.last_mut() {
            Some((label, texts)) if *label == date(time_ms) => *texts += &format!("\n{text}"),
            _ => rows.push((date(time_ms), text)),
        }
    }
    rows.extend((!namespace.backups.is_empty()).then(|| ("Backups".into(), sentence(&backups_text(&namespace.backups)))));
    rows
}

fn ending(period: &HoldingPeriod) -> Option<String> {
    let holder = holder_text(period);
    Some(match period.state {
        CopyState::Member => return None,
        CopyState::Scrubbed => format!("Node {holder} scrubbed its copy."),
        CopyState::Deleted => format!("Node {holder} deleted its copy, but has not scrubbed it."),
        CopyState::Lost => format!("The disk of node {holder} left the cluster without a scrub."),
        _ => format!("Node {holder} stopped serving it, but has not deleted its copy."),
    })
}

/// The order of an erasure, and each node's scrub at its own time.
fn erasure_events(erasure: &ErasureReceipt, backup_count: usize) -> impl Iterator<Item = (u64, String)> {
    let ErasureReceipt { id, operator, key_count, awaited, lost, .. } = erasure;
    let mut order = format!(
        "Receipt {id:x}: {operator} ordered the erasure of {}, with all earlier versions.",
        pluralise(*key_count as usize, "record")
    );
    let gaps = [("Not yet scrubbed on", join(awaited)), ("Not reached: disks of", join(lost))];
    order.extend(gaps.iter().filter(|(_, nodes)| !nodes.is_empty()).map(|(label, nodes)| format!(" {label} {nodes}.")));
    if let Some(deadline_ms) = erasure.deadline_ms.filter(|_| erasure.completed_ms.is_none()) {
        order += &format!(" Not finished yet; its deadline is {}.", date(deadline_ms));
    }
    if erasure.is_undone {
        order += " Undone: a recovery or a restore may have brought the records back.";
    }
    if backup_count > 0 {
        order += &format!(" Not reached: {}.", pluralise(backup_count, "earlier backup"));
    }
    let scrubs =
        erasure.scrubbed.iter().map(move |(node, time_ms)| (*time_ms, format!("Node {node} scrubbed its files for receipt {id:x}.")));
    std::iter::once((erasure.time_ms, order)).chain(scrubs)
}

/// Capitalises a finding, unless it begins with a node's name, and appends a full stop.
fn sentence(text: &str) -> String {
    match text.split_once(' ') {
        Some((first @ ("a" | "it" | "the"), rest)) => format!("{}{} {rest}.", first[..1].to_uppercase(), &first[1..]),
        _ => format!("{text}."),
    }
}
