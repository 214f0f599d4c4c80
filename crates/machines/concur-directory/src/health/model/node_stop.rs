//! [`quorum_losses`] finds the groups that would have no quorum if one node stopped now.
//!
//! A [`Tolerance`](crate::Tolerance) assumes that all voters work. This counts only those that do, and a voter in doubt does not count.

use super::links::BrokenLinks;
use super::namespaces::{is_current, is_intact, is_serving};
use super::reach::is_stopped;
use super::reports::ReportedFinding;
use crate::health::finding::Cause;
use crate::{ClusterView, DIRECTORY_NAME, NamespaceView, NodeView};
use concur_base::{REPLICAS_MAX, ReplicaId, ReplicaSet, Strategy};
use concur_peers::{Change, Configuration, FIRST_STRATEGIES, Member, Role};
use concur_proto::concur::admin::v1::{NodeHealth, NodeStatus, ReplicaStatus, StatusResponse};
use std::collections::{BTreeMap, BTreeSet};

/// The commands by which a voter may lag and still count. Nodes report at different moments, so a busy group always shows some lag.
const LAG_COMMANDS_MAX: u64 = 50_000;

/// A group that would have no quorum without a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuorumLoss {
    /// The namespace or the shard, or `@directory`.
    pub namespace: String,
    /// Whether it has no quorum with that node either, which includes the moment of an election.
    pub is_already_lost: bool,
    /// A sentence without a full stop, which names the group and its voters that do not count.
    pub reason: String,
}

/// The groups that would have no quorum if `node` stopped now, the directory first. There are none if it is down already.
///
/// A tie-break between two regions does not count, because clients would wait for it.
pub fn quorum_losses(
    status: &StatusResponse,
    view: &ClusterView,
    node: &str,
    find_strategy: fn(&str) -> Option<Strategy>,
) -> Vec<QuorumLoss> {
    // A node keeps the spelling of its first start.
    let in_any_case = || view.nodes.iter().find(|listed| listed.name.eq_ignore_ascii_case(node));
    let node = view.node(node).or_else(in_any_case).map_or(node, |listed| &listed.name);
    if status.nodes.iter().any(|report| report.name == node && report.health() == NodeHealth::Unreachable) {
        return Vec::new();
    }

    let mut reports = BTreeMap::<&str, Vec<_>>::new();
    for report in &status.nodes {
        for replica in &report.replicas {
            reports.entry(&replica.namespace).or_default().push((report, replica));
        }
    }

    let links = BrokenLinks::of(&status.nodes);
    let directory = view.has_directory.then_some((DIRECTORY_NAME, None));
    let namespaces = view.serving_namespaces().map(|listed| (listed.name.as_str(), Some(listed)));
    let mut losses = Vec::new();
    for (name, listed) in directory.into_iter().chain(namespaces) {
        let mut replicas = reports.remove(name).unwrap_or_default();
        replicas.retain(|(report, replica)| is_current(report, replica, listed));
        replicas.sort_by_key(|(_, replica)| std::cmp::Reverse((replica.epoch, replica.applied)));

        let group = Group { name, listed, replicas, status, view, links: &links, find_strategy };
        losses.extend(group.loss_without(node));
    }
    losses
}

/// The directory or a namespace, with its members' reports.
struct Group<'a> {
    name: &'a str,
    /// `None` for the directory.
    listed: Option<&'a NamespaceView>,
    /// The most up-to-date replica comes first.
    replicas: Vec<(&'a NodeStatus, &'a ReplicaStatus)>,
    status: &'a StatusResponse,
    view: &'a ClusterView,
    links: &'a BrokenLinks<'a>,
    find_strategy: fn(&str) -> Option<Strategy>,
}

impl<'a> Group<'a> {
    fn loss_without(&self, node: &str) -> Option<QuorumLoss> {
        let voters = self.voter_sets().into_iter().find(|voters| voters.contains(node) && !self.has_quorum(voters, Some(node)))?;
        let is_already_lost = !self.has_quorum(&voters, None);

        let subject = if self.listed.is_some() { format!("namespace {}", self.name) } else { "the directory".into() };
        let mut reason = match is_already_lost {
            true => format!("{subject} has no quorum, even with {node}"),
            false => format!("{subject} would have no quorum without {node}"),
        };

        let others = Vec::from_iter(voters.iter().copied().filter(|voter| *voter != node));
        let faults = Vec::from_iter(others.iter().filter_map(|voter| Some(format!("{voter} {}", self.fault_of(voter)?))));
        if others.is_empty() {
            reason += ", which is its only voter";
        } else if !faults.is_empty() {
            reason += &format!(": {}", faults.join(", "));
        } else if let Some([first, second]) = self.links.find_among(&others) {
            reason += &format!(": {first} does not reach {second}");
        }
        Some(QuorumLoss { namespace: self.name.into(), is_already_lost, reason })
    }

    /// The voters that it may have while the node is down: those that the directory lists, those of its newest report, and those that it
    /// moves to. A move proceeds only once its newcomers have caught up.
    fn voter_sets(&self) -> Vec<BTreeSet<&'a str>> {
        let to_set = |names: &'a [String]| BTreeSet::from_iter(names.iter().map(String::as_str));
        let listed_voters = match self.listed {
            Some(listed) => to_set(&listed.voters),
            None => self.view.nodes.iter().filter(|node| node.is_directory_voter).map(|node| node.name.as_str()).collect(),
        };

        let target = to_set(self.listed.map_or(&[], |listed| &listed.target));
        let is_target_imminent = target.difference(&listed_voters).all(|newcomer| self.fault_of(newcomer).is_none());

        let mut sets = vec![listed_voters];
        sets.extend(self.replicas.first().map(|(_, newest)| to_set(&newest.voters)));
        if is_target_imminent {
            sets.push(target);
        }
        sets
    }

    /// Whether one working voter reaches a quorum of others, so that it could lead them.
    fn has_quorum(&self, voters: &BTreeSet<&str>, stopped_node: Option<&str>) -> bool {
        let configuration = self.configuration_of(voters);
        // A strategy that only the nodes' program knows is taken to have majority quorums.
        let find = self.find_strategy;
        let Some(strategy) = find(&configuration.strategy).or_else(|| find(FIRST_STRATEGIES[0])) else { return false };

        let is_working = |member: &&Member| Some(member.name.as_str()) != stopped_node && self.fault_of(&member.name).is_none();
        let working = Vec::from_iter(configuration.members.iter().filter(is_working));
        working.iter().any(|leader| {
            let followers = working.iter().filter(|member| self.links.find_among(&[&leader.name, &member.name]).is_none());
            let reached: ReplicaSet = followers.map(|member| member.id).collect();
            configuration.quorum_error(&strategy, reached).is_none()
        })
    }

    fn configuration_of(&self, voters: &BTreeSet<&str>) -> Configuration {
        let mut members = Vec::new();
        for (index, &name) in voters.iter().take(REPLICAS_MAX).enumerate() {
            let weight = self.listed.and_then(|listed| listed.weights.get(name)).copied().unwrap_or(1);
            let region = self.view.label_of(name).to_owned();
            members.push(Member { id: ReplicaId(index as u8), name: name.into(), role: Role::Voter, weight, region, ..Member::default() });
        }

        let Some(listed) = self.listed else { return Configuration::initial(FIRST_STRATEGIES[0], members) };
        let mut configuration = Configuration::initial(&listed.strategy, members);
        if let Change::Quorums { counts, by_region } = listed.quorums.change() {
            configuration.counts = counts;
            configuration.quorums_by_region = by_region;
        }
        configuration
    }

    /// Why a member would not help to form a quorum now.
    fn fault_of(&self, name: &str) -> Option<&'static str> {
        let report = self.status.nodes.iter().find(|report| report.name == name);
        let has_stopped = report.is_some_and(is_stopped);
        let Some(report) = report.filter(|report| report.health() != NodeHealth::Unreachable) else {
            return Some(if has_stopped { "is down" } else { "is unreachable" });
        };
        let mut causes = report.findings.iter().filter_map(ReportedFinding::known_cause);
        if causes.any(|cause| cause.is_storage_fault() || cause == Cause::ThreadStalled) {
            return Some("cannot write");
        }

        let is_rebuilding = |node: &NodeView| node.rebuilding.iter().any(|namespace| namespace == self.name);
        if self.view.node(name).is_some_and(is_rebuilding) {
            return Some("is rebuilding its copy");
        }
        let Some((_, replica)) = self.replicas.iter().find(|(report, _)| report.name == name) else { return Some("reports no copy") };
        if !is_intact(replica) {
            return Some("has diverged");
        }

        let (_, newest) = self.replicas[0];
        if replica.epoch < newest.epoch || newest.applied.saturating_sub(replica.applied) > LAG_COMMANDS_MAX {
            return Some("is catching up");
        }
        if newest.voters.iter().any(|voter| voter == name) && !is_serving(replica) {
            return Some(if replica.is_voter { "has no leader" } else { "does not vote yet" });
        }
        None
    }
}
