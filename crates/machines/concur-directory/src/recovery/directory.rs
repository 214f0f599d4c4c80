//! Recovery of a directory that has lost its quorum, while the nodes keep running.
//!
//! The reachable node with the newest copy starts a *successor*: a new group with that copy's state, in which it is the only voter. The
//! other nodes stop their replicas, keep them, and join the successor. Directories are ordered by their configuration's `history`.
//!
//! The copy may lack any number of commands, and the lost voters may even continue behind a partition. So the successor drops pending
//! moves, takes each namespace's rule from its reports, and moves and erases nothing until the operator resumes it.

use crate::health::finding::{Cause, Finding, Remedy};
use crate::state::RecoveryState;
use crate::{
    AuditEvent, Author, DIRECTORY_NAME, Directory, DirectoryError, GroupReport, HostedRecord, HostingState, Lifecycle, NODES_MAX,
    RegionRule,
};
use concur_base::{Epoch, GroupId, wire_struct};
use concur_peers::{Configuration, Member, Newcomer, Role};
use std::collections::{BTreeMap, BTreeSet};

/// The highest history of a directory.
pub const DIRECTORY_HISTORY_MAX: u64 = (1 << 32) - 1;
/// The latest minute since 1970 that a history takes from a clock. It leaves room for recoveries after one with a wrong clock.
const CLOCK_MINUTE_MAX: u64 = 60_000_000;
/// The lowest feature level of a successor.
const SUCCESSOR_LEVEL: u32 = 5;

pub(crate) const PAUSE_REASON: &str =
    "the directory was recovered, and moves and erases nothing until you run `concur namespace recover @directory --resume`";

/// A node's replica of the directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectoryReport {
    /// The node.
    pub node: Newcomer,
    /// The incarnation of its disk.
    pub incarnation: u64,
    /// The configuration of the replica, if the node runs one.
    pub configuration: Option<Configuration>,
    /// The [position](Directory::position) of its copy. Until a replica has a state, that is the copy of its predecessor.
    pub copy: Option<(Epoch, u64)>,
    /// Whether the replica has just served a linearizable read.
    pub has_quorum: bool,
    /// Whether the node can write to its disk, and its peers accept that disk.
    pub is_sound: bool,
    /// The copy's [confirmed ancestors](Directory::confirmed_ancestors).
    pub ancestors: BTreeMap<Epoch, u64>,
}

/// The steps after which all reachable nodes run one directory with a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryRecoveryPlan {
    /// The node with the newest copy.
    pub source: String,
    /// The version of that copy.
    pub version: u64,
    /// Whether the source must start a successor.
    pub is_quorum_lost: bool,
    /// The nodes that must switch to the source's directory.
    pub followers: Vec<String>,
    /// The members that have not reported.
    pub unreachable: Vec<String>,
}

/// Decides from the reports of the reachable nodes whether the newest directory needs a successor.
///
/// # Errors
///
/// Fails if no node has a usable copy.
pub fn plan_directory_recovery(reports: &[DirectoryReport]) -> Result<DirectoryRecoveryPlan, DirectoryError> {
    let newest = newest_configuration(reports)?;
    let current = || reports.iter().filter(|report| report.history() == Some(newest.history));
    let can_vote = |report: &&DirectoryReport| {
        report.is_sound && newest.member_by_name(&report.node.name).is_some_and(|member| newest.may_vote(member.id, report.incarnation))
    };
    // A running majority may be in an election.
    let is_quorum_lost = !current().any(|report| report.has_quorum) && 2 * current().filter(can_vote).count() <= newest.voters().len();
    let members = || reports.iter().filter(|report| !report.has_left(newest));
    let candidates = members().filter(|report| report.is_sound || report.has_quorum);
    let source = candidates.filter_map(|report| Some((report.copy?, std::cmp::Reverse(&report.node.name)))).max();
    let ((_, version), std::cmp::Reverse(source)) = source.ok_or_else(|| {
        DirectoryError::NotReady("no reachable node has a copy of the directory on a working disk; `concur status` shows why".into())
    })?;
    let followers = members().filter(|report| report.node.name != *source && (is_quorum_lost || report.history() != Some(newest.history)));
    let unreachable = newest.members.iter().filter(|member| reports.iter().all(|report| report.node.name != member.name));
    Ok(DirectoryRecoveryPlan {
        source: source.clone(),
        version,
        is_quorum_lost,
        followers: followers.map(|report| report.node.name.clone()).collect(),
        unreachable: unreachable.map(|member| member.name.clone()).collect(),
    })
}

fn newest_configuration(reports: &[DirectoryReport]) -> Result<&Configuration, DirectoryError> {
    let configurations = reports.iter().filter_map(|report| report.configuration.as_ref());
    let newest = configurations.max_by_key(|configuration| (configuration.history, configuration.epoch));
    newest.ok_or_else(|| DirectoryError::NotFound("no reachable node has a directory".into()))
}

/// The history consists of the minute and the source's replica id. So of two recoveries that do not know of each other, the later one
/// wins, and simultaneous ones differ. Members keep their ids, by which a node that is removed before it returns can be told so.
fn successor_configuration(source: &DirectoryReport, reports: &[DirectoryReport], previous: &Configuration, time_ms: u64) -> Configuration {
    let Newcomer { name, peer, client, region } = source.node.clone();
    let listed = previous.member_by_name(&name).cloned();
    let founder = listed.unwrap_or_else(|| Member { id: previous.non_member_id(), name, peer, client, region, ..Member::default() });
    let minute = (time_ms / 60_000).min(CLOCK_MINUTE_MAX).max(previous.history.0 / NODES_MAX as u64 + 1);
    let history = Epoch(minute.saturating_mul(NODES_MAX as u64).saturating_add(founder.id.0.into()));
    // A member that returned without the successor's feature level would lose all its links.
    let supports_level = |name: &String| previous.level >= SUCCESSOR_LEVEL || reports.iter().any(|report| report.node.name == *name);
    let others = previous.members.iter().filter(|member| member.id != founder.id && supports_level(&member.name));
    let mut members: Vec<_> = others.map(|member| Member { role: Role::Observer, incarnation: 0, ..member.clone() }).collect();
    members.push(Member { role: Role::Voter, weight: 1, incarnation: source.incarnation, ..founder });
    members.sort_by_key(|member| member.id);
    Configuration {
        epoch: history,
        history,
        level: previous.level.max(SUCCESSOR_LEVEL),
        cluster_id: previous.cluster_id,
        removed_members: previous.removed_members.clone(),
        ..Configuration::initial(&previous.strategy, members)
    }
}

impl DirectoryReport {
    /// The history of the directory that the node runs.
    pub fn history(&self) -> Option<Epoch> {
        self.configuration.as_ref().map(|configuration| configuration.history)
    }

    /// Whether this node may switch to the peer's directory on an operator's order.
    pub fn may_follow(&self, peer: &Self) -> bool {
        let own_entry = peer.configuration.as_ref().and_then(|configuration| configuration.member_by_name(&self.node.name));
        peer.history() > self.history() && own_entry.is_some_and(|member| !member.role.votes())
    }

    /// Whether it needs no further order, because the operator has resumed that directory, which includes this node's whole copy.
    pub fn may_follow_unasked(&self, peer: &Self) -> bool {
        let is_included = |(history, version)| peer.ancestors.get(&history).is_some_and(|included| version <= *included);
        let is_resumed = !peer.ancestors.is_empty() && peer.copy.map(|(history, _)| history) == peer.history();
        self.may_follow(peer) && is_resumed && self.copy.is_none_or(is_included)
    }

    fn has_left(&self, newest: &Configuration) -> bool {
        self.configuration.as_ref().is_some_and(|own| {
            own.member_by_name(&self.node.name).is_none_or(|own| newest.removed_members.contains(&(own.name.clone(), own.member_id)))
        })
    }
}

impl Directory {
    /// Its history and its version. Later copies compare greater.
    pub fn position(&self) -> (Epoch, u64) {
        (self.recovery.history, self.version)
    }

    /// Whether it was recovered, and waits for [`Command::ResumeAfterRecovery`](crate::Command::ResumeAfterRecovery).
    pub fn is_paused(&self) -> bool {
        self.recovery.is_paused
    }

    /// The last version that it includes of each earlier history; none while it is paused.
    pub fn confirmed_ancestors(&self) -> BTreeMap<Epoch, u64> {
        if self.is_paused() { BTreeMap::new() } else { self.recovery.ancestors.clone() }
    }

    /// The first state and configuration of a successor of this copy, which `source` has.
    ///
    /// # Errors
    ///
    /// Fails if no node runs a directory, or the histories are used up.
    pub fn successor(
        &self,
        source: &DirectoryReport,
        reports: &[DirectoryReport],
        author: &Author,
    ) -> Result<(Self, Configuration), DirectoryError> {
        let configuration = successor_configuration(source, reports, newest_configuration(reports)?, author.time_ms);
        let history = configuration.history;
        if history.0 > DIRECTORY_HISTORY_MAX {
            return Err(DirectoryError::Impossible("the directory cannot be recovered again; restore a backup into a new cluster".into()));
        }
        let (mut next, before) = (self.clone(), self.audited_state(None));
        next.record(author, GroupId(0), "", AuditEvent::DirectoryRecovered { node: source.node.name.clone() });
        next.add_members_as_nodes(&configuration);
        // The report of a missed move looks like `member remove`, which would take any other node out of the cluster.
        let learners = self.learner_nodes();
        next.nodes.iter_mut().for_each(|(name, node)| node.is_explicit |= !learners.contains(name));
        let mut ancestors = self.recovery.ancestors.clone();
        ancestors.extend([self.position()]);
        let awaited_nodes = next.nodes.keys().cloned().collect();
        next.recovery = RecoveryState {
            history,
            ancestors,
            is_paused: true,
            awaited_nodes,
            inherited_ids: self.namespaces.keys().copied().collect(),
            ordered_rules: BTreeSet::new(),
        };
        next.previous_placements.clear();
        next.quorum_orders.clear();
        // A withdrawal would erase a successor that may have begun to serve.
        let dropped_orders = std::mem::take(&mut next.successions.pending);
        next.prune_dropped_voters();
        for id in dropped_orders.values().filter_map(|order| order.predecessor) {
            // Its copies may stay sealed, so nobody must wait for it to start.
            if let Some(namespace) = next.namespaces.get_mut(&id).filter(|it| it.lifecycle == Lifecycle::Creating(Vec::new())) {
                namespace.lifecycle = Lifecycle::Ready;
            }
        }
        for (id, _) in self.live_namespaces() {
            next.namespaces.entry(id).and_modify(|namespace| namespace.target = None);
            next.inherit_rule(id);
        }
        next.record_changes(before, author);
        next.version += 1;
        Ok((next, configuration))
    }

    /// A finding for each namespace in which it lists a node as a voter, although an order that it has missed has made that node erase
    /// or seal its copy.
    pub fn missed_order_findings(&self, node: &str, hosting: &HostingState) -> Vec<Finding> {
        let describe = |id: &GroupId| {
            let name = &self.namespaces.get(id).filter(|namespace| namespace.is_live() && namespace.has_vote(node))?.name;
            let message = |verb| format!("it has {verb} its copy of {name} on an order that the recovered directory has missed");
            let finding = if hosting.tombstones.contains_key(id) && !hosting.groups.contains_key(id) {
                let remedy = Remedy::command(&["member", "replace", node, "--namespace", name]).only_if("that namespace has a quorum");
                Finding::new(Cause::ReplicaMissing, message("erased")).with_remedy(remedy)
            } else {
                // That order's successor may have issued fencing tokens, so only another succession ends the seal.
                hosting.seals.get(id)?.iter().find(|order| self.may_have_missed(**order) && self.succession(name).is_none())?;
                let condition = "that namespace serves, all its voters run, and its writers are stopped";
                let remedy = Remedy::destructive(condition, &["namespace", "recover", name, "--ignore-quorum", "--yes"]);
                Finding::new(Cause::CopySealed, message("sealed")).with_remedy(remedy)
            };
            Some(finding.in_namespace(name))
        };
        self.recovery.inherited_ids.iter().filter_map(describe).collect()
    }

    /// Whether a node has not registered since the directory's recovery.
    pub(crate) fn awaits_node(&self, name: &str) -> bool {
        self.recovery.awaited_nodes.contains(name)
    }

    /// Whether it was recovered, and does not know this group.
    pub(crate) fn may_have_missed(&self, id: GroupId) -> bool {
        self.recovery.history.0 > 0 && !self.is_id_used(id)
    }

    /// The group that has this one's name, if the two differ by a recovery or restore that this directory has missed.
    pub(crate) fn rival_of(&self, group: &GroupReport) -> Option<GroupId> {
        let (id, listed) = self.namespace(&group.name).filter(|_| self.recovery.history.0 > 0 && self.succession(&group.name).is_none())?;
        (listed.is_live() && id.is_related_to(group.id)).then_some(id)
    }

    /// Leaves the name to the later of two rivals, unless this directory has started the listed one. The other keeps its copies.
    pub(crate) fn retire_loser(&mut self, adopted_id: GroupId, listed_id: GroupId) {
        let (adopted, listed) = (&self.namespaces[&adopted_id], &self.namespaces[&listed_id]);
        let is_own = listed.first_configuration.is_some() && !self.recovery.inherited_ids.contains(&listed_id);
        let is_replaced = !is_own && adopted.configuration.history > listed.configuration.history;
        self.retire(if is_replaced { listed_id } else { adopted_id }, None);
    }

    /// Takes a namespace's rule from its reported configuration, unless this history has ordered one.
    pub(crate) fn inherit_rule(&mut self, id: GroupId) {
        let is_inherited = self.recovery.history.0 > 0 && !self.recovery.ordered_rules.contains(&id);
        let Some(namespace) = self.namespaces.get(&id).filter(|namespace| is_inherited && !self.is_rule_enforced(namespace)) else {
            return;
        };
        let regions = namespace.configuration.allowed_regions.clone();
        for region in regions.iter().flatten() {
            self.regions.entry(region.clone()).or_default();
        }
        self.previous_placements.remove(&id);
        self.namespaces.entry(id).and_modify(|namespace| {
            (namespace.spec.regions, namespace.target) = (regions.map_or(RegionRule::Anywhere, RegionRule::Regions), None);
            namespace.generation += 1;
        });
    }

    /// An inherited rule always equals the reported one, so a difference after a command is an order.
    pub(crate) fn record_ordered_rules(&mut self) {
        if self.recovery.history.0 > 0 {
            let is_ordered = |id: &GroupId| self.recovery.ordered_rules.contains(id) || !self.is_rule_enforced(&self.namespaces[id]);
            self.recovery.ordered_rules = self.namespaces.keys().copied().filter(is_ordered).collect();
        }
    }
}

impl HostingState {
    /// The directory that the node must run, unless its join record names it.
    pub fn directory_id(&self) -> Option<GroupId> {
        self.groups.iter().find(|(_, record)| record.name == DIRECTORY_NAME).map(|(&id, _)| id)
    }

    /// Replaces the directory that the node runs. The tombstone only keeps the previous one from starting: its data stays.
    pub fn switch_directory(&mut self, previous: Option<GroupId>, id: GroupId, configuration: Configuration, has_joined: bool) {
        for previous in previous.into_iter().chain(self.directory_id()) {
            self.groups.remove(&previous);
            self.tombstones.entry(previous).or_default();
        }
        self.groups.insert(id, HostedRecord { name: DIRECTORY_NAME.into(), is_per_key: false, configuration, has_joined });
        // The successor may not have reached these generations, or may not know these namespaces.
        self.settings.values_mut().for_each(|(generation, _)| *generation = 0);
    }
}

wire_struct!(DirectoryReport { node, incarnation, configuration, copy, has_quorum, is_sound, ancestors });
wire_struct!(DirectoryRecoveryPlan { source, version, is_quorum_lost, followers, unreachable });
