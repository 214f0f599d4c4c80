//! Finds the preferred leaders that cannot lead, because they do not vote. The cluster accepts such a preference, and ignores it.

use super::desired::DEFAULT_NAMESPACE;
use super::{PlannedChange, Subject};
use crate::System;
use concur_directory::ClusterView;
use concur_directory::apply::{ClusterSpec, DesiredNamespace, ExpectedMove, Layout};

/// A sentence for each namespace whose own `lead` names none of the voters that it has after these changes and moves.
pub(super) fn unmet_preferences(
    system: &System,
    spec: &ClusterSpec,
    view: &ClusterView,
    changes: &[PlannedChange],
    moves: &[ExpectedMove],
) -> Vec<String> {
    let domains = system.failure_domains();
    let mut sentences = Vec::new();
    for namespace in spec.namespaces.iter().filter(|namespace| has_own_preference(system, namespace)) {
        let name = &namespace.name;
        let lead = namespace.group.settings.lead.as_deref().unwrap_or_default();
        let voters = final_voters(name, view, changes, moves);
        let is_preferred = |(node, region): &(&String, &String)| lead.iter().any(|entry| entry == *node || domains.names(entry, region));

        if !lead.is_empty() && !voters.is_empty() && !voters.iter().any(is_preferred) {
            let voter_names: Vec<&str> = voters.iter().map(|(node, _)| node.as_str()).collect();
            sentences.push(format!(
                "`lead` of {name} has no effect, because it names {}, and the voters are {}. Name a voter, or place one there",
                lead.join(", "),
                voter_names.join(", ")
            ));
        }
    }
    sentences
}

/// A namespace that only inherits `lead` is often elsewhere on purpose.
fn has_own_preference(system: &System, namespace: &DesiredNamespace) -> bool {
    let has_leader = crate::find(&namespace.group.strategy).is_some_and(|strategy| strategy.traits.has_leader);
    let states_lead = system.namespaces.iter().any(|stated| stated.name == namespace.name && !stated.lead.is_empty());
    has_leader && (states_lead || namespace.name == DEFAULT_NAMESPACE)
}

/// The name and the region of each voter.
fn final_voters<'a>(
    name: &str,
    view: &'a ClusterView,
    changes: &'a [PlannedChange],
    moves: &'a [ExpectedMove],
) -> Vec<(&'a String, &'a String)> {
    let change = changes.iter().find(|change| matches!(&change.subject, Subject::Namespace(changed) if changed == name));
    let moved: Option<&Layout> = moves.iter().find(|expected| expected.namespace == name).map(|expected| &expected.after);
    if let Some(layout) = moved.or(change.and_then(|change| change.after.as_ref())) {
        return layout.voters.iter().map(|voter| (&voter.name, &voter.region)).collect();
    }

    let voters = view.namespace(name).into_iter().flat_map(|namespace| &namespace.voters);
    voters.filter_map(|voter| view.node(voter)).map(|node| (&node.name, &node.region)).collect()
}
