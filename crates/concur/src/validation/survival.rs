//! Validation rules for `survive`, in a namespace or a route whose voters the cluster chooses.

use crate::validation::placement::{PlacementKeys, Placements, spread_voters};
use crate::{DecisionMaking, Finding, Quorums, System};
use concur_base::ReplicaSet;
use concur_base::helpers::pluralise;
use concur_directory::{FailureDomains, Survival};
use std::collections::BTreeMap;

const THIRD_SITE: &str = "one node at a third site, which gets none of its keys";

/// `candidates` are the nodes that may vote.
pub(super) fn check_survival(placements: &Placements<'_>, keys: &PlacementKeys<'_>, candidates: ReplicaSet) -> Option<Finding> {
    let is_checkable = !placements.system.has_unknown_nodes();
    match keys.survive {
        Survival::Zone | Survival::Region if keys.replica_count() < 3 => Some(refusal(placements, keys, candidates)),
        Survival::Zone | Survival::Region if is_checkable => check_spread(placements, keys, candidates),
        Survival::EitherRegion if is_checkable => check_two_regions(placements, keys, candidates),
        _ => None,
    }
}

/// Checks the keys that a tie-break excludes.
pub(super) fn check_tie_break_keys(keys: &PlacementKeys<'_>, strategy: DecisionMaking, quorums: Option<Quorums>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if keys.survive != Survival::EitherRegion {
        return findings;
    }
    let mut refuse = |key: &str, what: String, fix: &str| {
        let why = "after the loss of a region, the two voters of the other elect a leader in place of a majority of four";
        findings.push(Finding::error("C102", format!("{}.{key}", keys.table), what, why, fix));
    };

    if keys.replica_count() != 4 {
        let what = format!("`survive = \"either-region\"` has 4 replicas, but `replicas` is {}", keys.replica_count());
        refuse("replicas", what, "remove `replicas`");
    }
    let (strategy, title) = (strategy.0, strategy.0.traits.title);
    let use_default_strategy = format!("set `decision_making = \"{}\"` in this table", System::default().decision_making.0.traits.name);
    if !strategy.traits.has_leader {
        let what = format!("`survive = \"either-region\"` needs a strategy with a leader, and {title} has none");
        refuse("survive", what, &use_default_strategy);
    } else if strategy.has_own_quorums(ReplicaSet::first(4)) {
        let what = format!("`survive = \"either-region\"` needs plain majorities, and {title} has its own quorums");
        refuse("survive", what, &use_default_strategy);
    }
    if quorums.is_some_and(|quorums| quorums != Quorums::Majority) {
        refuse("quorums", "`survive = \"either-region\"` needs plain majorities".into(), "remove `quorums`");
    }
    findings
}

fn check_spread(placements: &Placements<'_>, keys: &PlacementKeys<'_>, candidates: ReplicaSet) -> Option<Finding> {
    let domains = &placements.domains;
    let voters = placements.labels(placements.planned_voters(keys, candidates));
    if domains.meets(voters.iter().copied(), keys.survive) {
        return None;
    }

    // Releases that took each label for a region accepted some of these files, and their clusters must still start.
    let survives_zone = domains.meets(voters.iter().copied(), Survival::Zone);
    if keys.survive == Survival::Zone || !(survives_zone || has_enough_labels(placements, candidates, keys.replica_count())) {
        return Some(refusal(placements, keys, candidates));
    }

    let outcome = if survives_zone { "survives the loss of a zone, but not of a region" } else { "does not survive the loss of a region" };
    let what = format!("it {outcome}: the allowed nodes are {}", describe_regions(placements, candidates));
    let why = "the zones of a region fail together, and so do two names of one region";
    let fix = match has_two_regions(placements, candidates) {
        true => format!("use `survive = \"either-region\"`, with two nodes in each region and {THIRD_SITE}"),
        false => "allow nodes in more regions".to_owned(),
    };
    let fix = if survives_zone { format!("{fix}; or state `survive = \"zone\"`") } else { fix };
    Some(Finding::warning("C100", format!("{}.survive", keys.table), what, why, fix))
}

/// Whether the voters can be spread so that a majority remains without any one label.
fn has_enough_labels(placements: &Placements<'_>, candidates: ReplicaSet, replicas: usize) -> bool {
    // A placeholder for each label hides it from the catalog.
    let labels = placements.labels(candidates);
    let placeholder = |label: &&str| labels.iter().position(|other| other == label).unwrap_or_default().to_string();
    let placeholders: Vec<String> = labels.iter().map(placeholder).collect();
    let placeholders: Vec<&str> = placeholders.iter().map(String::as_str).collect();

    let domains = FailureDomains::new(placeholders.iter().copied(), []);
    let voters = spread_voters(&domains, &placeholders, ReplicaSet::EMPTY, ReplicaSet::first(labels.len()), replicas);
    domains.meets(voters.iter().map(|id| placeholders[usize::from(id.0)]), Survival::Region)
}

fn refusal(placements: &Placements<'_>, keys: &PlacementKeys<'_>, candidates: ReplicaSet) -> Finding {
    let domain = keys.survive.name();
    let what = format!("{} on the allowed nodes cannot survive the loss of a {domain}", pluralise(keys.replica_count(), "replica"));
    let why = format!("a majority must remain without any one {domain}, which takes at least three replicas, in three {domain}s");
    let fix = if keys.survive == Survival::Zone {
        "set each member's `region` to its zone, allow nodes in more zones, or remove `survive`".to_owned()
    } else if has_two_regions(placements, candidates) {
        format!("with two regions, use `survive = \"either-region\"`; it needs two nodes in each, and {THIRD_SITE}")
    } else {
        "give every member a region, allow nodes in more regions, or remove `survive`".to_owned()
    };
    Finding::error("C093", format!("{}.survive", keys.table), what, why, fix)
}

fn check_two_regions(placements: &Placements<'_>, keys: &PlacementKeys<'_>, candidates: ReplicaSet) -> Option<Finding> {
    let field = format!("{}.survive", keys.table);
    let labels = placements.labels(candidates);
    let has_pair = |label: &&str| !label.is_empty() && placements.nodes_in_region(label).intersection(candidates).len() >= 2;
    if placements.domains.region_count(labels.into_iter().filter(has_pair)) < 2 {
        let what =
            format!("it needs two nodes in each of two regions, but the allowed nodes are {}", describe_regions(placements, candidates));
        let why = "each region must keep a copy of every write, and elect a leader without the other";
        let fix = super::zones::suggest_admission(placements.system, keys.regions, keys.jurisdiction);
        return Some(Finding::error("C093", field, what, why, fix.unwrap_or("add members in the allowed regions".into())));
    }

    if placements.nodes_by_region().len() < 3 {
        let what = "`survive = \"either-region\"` needs a third site, but the nodes have only two regions".into();
        let why = "the cluster's directory decides which region continues, so it must keep its own quorum without either";
        let fix = "add a member with any other `region`; it may be outside the residency rule, and gets none of these keys";
        return Some(Finding::error("C103", field, what, why, fix));
    }

    // A node list refuses weights anyway, and they would distort the primary namespace's quorums.
    if !placements.system.has_equal_weights() {
        return None;
    }
    let region = placements.region_without_arbiter(placements.planned_voters(keys, candidates))?;
    let what = format!("the primary namespace `{}` would stop without {region}", placements.system.primary_name());
    let why = "it holds the cluster's users, so the other region could not take over";
    let fix = "spread `voters` under `[system]` over both regions and the third site, and remove `[quorums]`";
    Some(Finding::error("C103", field, what, why, fix))
}

fn has_two_regions(placements: &Placements<'_>, nodes: ReplicaSet) -> bool {
    let labels = placements.labels(nodes);
    !labels.contains(&"") && placements.domains.region_count(labels) == 2
}

/// Counts nodes by region, as in `2 in osaka, 1 in tokyo`.
fn describe_regions(placements: &Placements<'_>, nodes: ReplicaSet) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for label in placements.labels(nodes) {
        *counts.entry(placements.region_name(label)).or_default() += 1;
    }
    let describe = |(region, count): (&str, usize)| match region {
        "" => format!("{count} without a region"),
        region => format!("{count} in {region}"),
    };
    if counts.is_empty() { "none".into() } else { counts.into_iter().map(describe).collect::<Vec<_>>().join(", ") }
}
