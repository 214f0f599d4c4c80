//! The rule for a namespace that survives either region, while it does without one of them.

use crate::health::finding::{Cause, Finding};
use crate::{ClusterView, FailureDomains, NamespaceView, NodeState, NodeView, Placement, Survival};

/// One of a namespace's two regions takes no part in it, and the other continues.
pub(super) struct RegionLoss {
    /// The lost region, as [`FailureDomains`] spells it.
    pub(super) region: String,
    /// The names of the lost and of the surviving region, as the operator knows them.
    lost_name: String,
    surviving_name: String,
    /// Whether the surviving region has elected a leader.
    pub(super) is_serving: bool,
}

impl RegionLoss {
    /// The loss, if the members that `takes_part` accepts are all in one region, and another region has members too.
    pub(super) fn find(view: &ClusterView, namespace: &NamespaceView, takes_part: impl Fn(&String) -> bool) -> Option<Self> {
        if !matches!(namespace.spec.placement, Placement::Planned { survive: Survival::EitherRegion, .. }) {
            return None;
        }
        let members = namespace.voters.iter().chain(&namespace.joining);
        let (present, absent): (Vec<&String>, Vec<&String>) = members.partition(|member| takes_part(member));
        let surviving_labels = Vec::from_iter(present.iter().map(|member| view.label_of(member)));
        let lost_labels = Vec::from_iter(absent.iter().map(|member| view.label_of(member)));

        let domains = view.failure_domains();
        let region = domains.region_of(lost_labels.first()?);
        let is_whole_region = domains.region_count(lost_labels.iter().copied()) == 1
            && domains.region_count(surviving_labels.iter().copied()) == 1
            && domains.region_of(surviving_labels[0]) != region;
        is_whole_region.then(|| Self {
            region: region.into(),
            lost_name: region_name(&domains, lost_labels[0]).into(),
            surviving_name: region_name(&domains, surviving_labels[0]).into(),
            is_serving: false,
        })
    }

    pub(super) fn finding(&self) -> Finding {
        let Self { lost_name: lost, surviving_name: surviving, .. } = self;
        let message = match self.is_serving {
            true => format!("it serves from {surviving}, and stores new writes only there until {lost} is back"),
            false => format!("its requests wait while {surviving} takes over from {lost}, which needs no operator"),
        };
        Finding::new(Cause::RegionLost, message)
    }
}

/// The warning for a namespace that a recovery or a restore has left in one region, while the nodes of a second pair are down.
pub(super) fn awaited_pair(view: &ClusterView, namespace: &NamespaceView, is_silent: impl Fn(&str) -> bool) -> Option<Finding> {
    if !namespace.spec.placement.survives_either_region() {
        return None;
    }
    let domains = view.failure_domains();
    let own_labels = Vec::from_iter(namespace.voters.iter().map(|voter| view.label_of(voter)));
    if domains.region_count(own_labels.iter().copied()) != 1 {
        return None;
    }

    let is_candidate = |node: &&NodeView| {
        let is_elsewhere = domains.region_of(&node.region) != domains.region_of(own_labels[0]);
        is_elsewhere && node.state == NodeState::Active && view.allows_node(namespace, node)
    };
    let candidates = Vec::from_iter(view.nodes.iter().filter(is_candidate));
    let has_neighbour = |node: &NodeView| {
        candidates.iter().any(|other| other.name != node.name && domains.region_of(&other.region) == domains.region_of(&node.region))
    };
    let awaited = candidates.iter().filter(|node| has_neighbour(node) && (is_silent(&node.name) || !node.has_joined));
    let awaited = Vec::from_iter(awaited.map(|node| node.name.as_str()));
    if awaited.is_empty() {
        return None;
    }

    let region = region_name(&domains, own_labels[0]);
    let message = format!("it serves from {region}, and stores new writes only there until it has voters in a second region");
    Some(Finding::new(Cause::RegionLost, message).with_advice(format!("start {}", awaited.join(", "))))
}

/// The warning for a namespace that has three voters until a fourth is promoted. The pair is a majority without the other region.
///
/// The configuration does not tell whether that learner lacks writes, or only waits for its hold-down period.
pub(super) fn pending_failback(view: &ClusterView, namespace: &NamespaceView) -> Option<Finding> {
    let ([first, second, third], [learner]) = (&namespace.voters[..], &namespace.joining[..]) else { return None };
    if !namespace.spec.placement.survives_either_region() || !namespace.target.is_empty() {
        return None;
    }
    let domains = view.failure_domains();
    let labels = [first, second, third, learner].map(|name| view.label_of(name));
    domains.two_regions(labels)?;

    let returning_label = view.label_of(learner);
    let serving_label = labels.into_iter().find(|label| domains.region_of(label) != domains.region_of(returning_label))?;
    let [serving, returning] = [serving_label, returning_label].map(|label| region_name(&domains, label));
    let message = format!("new writes are only certain to be in {serving}, because {learner} does not vote yet");
    let advice = format!("this ends by itself once {returning} has kept up for a while. Until then, do not take {serving} down");
    Some(Finding::new(Cause::RegionLost, message).with_advice(advice))
}

/// The region of a label. A label that is itself a region keeps its spelling.
pub(super) fn region_name<'a>(domains: &'a FailureDomains, label: &'a str) -> &'a str {
    if domains.is_zone(label) { domains.region_of(label) } else { label }
}
