//! The rules of a cluster whose nodes are started with a list of each other: admission, retirement, and the primary namespace on every node.
//!
//! A list adds or retires only the node that has it, so lists may differ during a rollout. A node that is missing from its own list drains,
//! but still observes the primary namespace, so that it serves clients until it stops. Only then does the directory remove it.

use crate::admin::{NAME_CHARS_MAX, check_name};
use crate::reconcile::rebalance_votes;
use crate::state::Listing;
use crate::{
    AdminRequest, Availability, Command, Directory, DirectoryError, Environment, Holder, Lifecycle, Namespace, NamespaceUpdate, Node,
    NodeState, Placement, RegionRule,
};
use DirectoryError::{AlreadyExists, Conflict, Invalid, NotReady};
use concur_core::GroupId;
use concur_peers::{Change, Configuration, Member, Newcomer};
use std::collections::BTreeSet;

/// The directory's feature level from which it has the commands of this module.
const NODE_LIST_LEVEL: u32 = 5;
/// A node retires only if this many others stay.
const REMAINING_NODES_MIN: usize = 3;

/// The decision to let an empty node join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    /// Adds the node, or declares its previous disk lost. `None` if that is done.
    pub command: Option<Command>,
    /// The new disk's incarnation must exceed this one, even if its clock is behind.
    pub last_incarnation: u64,
}

/// Checks the name of a listed node or of its region.
///
/// # Errors
///
/// [`DirectoryError::Invalid`], with `kind` as the subject.
pub fn check_listed_name(kind: &str, name: &str) -> Result<(), DirectoryError> {
    check_name(kind, name, NAME_CHARS_MAX)
}

impl Directory {
    /// Decides on an empty node's announcement. `members` is the configuration of the directory's group.
    ///
    /// Read the directory first, then check that the node at the address is empty, and then propose the command with the
    /// [fingerprint](Self::fingerprint). In that order, a delayed announcement cannot declare the new disk lost.
    ///
    /// # Errors
    ///
    /// Fails if the node is invalid or is leaving, if its previous disk is connected, or if its address or region has changed.
    pub fn prepare_admission(
        &self,
        newcomer: &Newcomer,
        members: &Configuration,
        environment: &Environment,
    ) -> Result<Admission, DirectoryError> {
        let Newcomer { name, peer, region, .. } = newcomer;
        let (_, primary) = self.primary_namespace().ok_or_else(|| NotReady("the cluster is starting".into()))?;
        if !region.is_empty() {
            check_listed_name("region", region)?;
        }
        let Some(node) = self.nodes.get(name) else {
            // Unlike an operator, a node may name a new region.
            self.prepare(AdminRequest::AddNode(Newcomer { region: String::new(), ..newcomer.clone() }), environment)?;
            return Ok(Admission { command: Some(Command::AddNode(newcomer.clone())), last_incarnation: 0 });
        };
        if node.state == NodeState::Leaving {
            return Err(NotReady(format!("the previous {name} is still leaving the cluster; `concur node list` shows what it waits for")));
        }
        if !environment.availability.unreachable.contains(name) {
            return Err(AlreadyExists(format!("another node named {name} is running")));
        }
        for (field, known, announced) in [("address", &node.peer, peer), ("region", &node.region, region)] {
            if !known.is_empty() && !announced.is_empty() && known != announced {
                return Err(AlreadyExists(format!(
                    "{name} had the {field} {known}: start it with that, or give it another name and run `concur node remove {name} --force`"
                )));
            }
        }
        // A disk can vote before it has registered.
        let entries = [members, &primary.configuration].into_iter().filter_map(|configuration| configuration.member_by_name(name));
        let voting_disk = entries.map(|member| member.incarnation).filter(|disk| *disk != 0).max();
        let incarnation = voting_disk.unwrap_or(0).max(node.incarnation);
        let is_declared = incarnation == 0 || node.lost_incarnation == Some(incarnation);
        Ok(Admission {
            command: (!is_declared).then(|| Command::DeclareDiskLost { name: name.clone(), incarnation }),
            last_incarnation: incarnation.max(node.lost_incarnation.unwrap_or(0)),
        })
    }

    /// Whether every node holds this namespace, and its voters follow the rule for the directory's own.
    pub fn is_on_every_node(&self, id: GroupId) -> bool {
        let is_primary = |namespace: &Namespace| namespace.is_live() && !namespace.configuration.directory_founders.is_empty();
        !self.listings.is_empty() && self.namespaces.get(&id).is_some_and(is_primary)
    }

    /// Whether a node drains because it is missing from its own list.
    pub fn is_retiring(&self, name: &str) -> bool {
        self.listings.get(name).is_some_and(|listing| *listing != Listing::Listed)
    }

    /// What an unlisted node waits for, and the namespace concerned; `None` once it may be switched off. `members` is the configuration of
    /// the directory's group.
    pub fn retirement_obstacle(&self, name: &str, members: &Configuration) -> Option<(Option<GroupId>, &'static str)> {
        let is_leaver = |namespace: &Namespace| matches!(namespace.holders.get(name), Some(Holder::Leaver(_)));
        let is_erasing = self.namespaces.values().any(is_leaver) || self.awaits_scrub(name);
        self.handover_obstacle(name, members).or(is_erasing.then_some((None, "this retiring node is erasing its copies")))
    }

    /// Whether the directory's group or the primary namespace, with this configuration, needs an observer's vote.
    pub fn awaits_vote_of(&self, name: &str, configuration: &Configuration, availability: &Availability) -> bool {
        matches!(rebalance_votes(self, configuration, &[name.to_owned()].into(), &availability.absent), Some(Change::Promote { .. }))
    }

    /// The command with which a registered node reports whether it is listed, unless the directory knows that or would refuse it.
    pub(crate) fn listing_command(&self, name: &str, is_listed: bool, members: &Configuration) -> Option<Command> {
        let is_known = self.listings.contains_key(name) && self.is_retiring(name) != is_listed;
        let is_needed = members.level >= NODE_LIST_LEVEL && !is_known && self.may_set_listed(name, is_listed);
        is_needed.then(|| Command::SetListed { name: name.into(), is_listed })
    }

    /// The commands of the directory's leader.
    pub(crate) fn node_list_commands(&self, members: &Configuration, availability: &Availability) -> Vec<Command> {
        let has_retired = |name: &&String| self.has_state(name, NodeState::Draining) && self.handover_obstacle(name, members).is_none();
        let removals = availability.stopped.iter().filter(has_retired).map(|name| Command::RemoveRetired { name: name.clone() });
        removals.chain(self.spread_command()).collect()
    }

    /// The next change of the voters of the namespace that is on every node.
    pub(crate) fn next_primary_change(
        &self,
        members: &Configuration,
        reachable: &BTreeSet<String>,
        absent: &BTreeSet<String>,
    ) -> Option<Change> {
        let leaver = members.members.iter().find(|member| self.has_state(&member.name, NodeState::Leaving));
        rebalance_votes(self, members, reachable, absent).or(leaver.map(|member| Change::Remove { id: member.id }))
    }

    /// Whether a namespace replaces its unfit voters without the planner, and has enough nodes for that.
    pub(crate) fn replaces_own_voters(&self, id: GroupId) -> bool {
        self.is_on_every_node(id) && self.active_nodes().count() >= REMAINING_NODES_MIN
    }

    pub(crate) fn check_primary_update(&self, id: GroupId, name: &str, update: &NamespaceUpdate) -> Result<(), DirectoryError> {
        let restricts_regions = update.regions.as_ref().is_some_and(|rule| *rule != RegionRule::Anywhere);
        let chooses_members = update.placement.is_some() || update.members.is_some() || update.observers.is_some();
        if self.is_on_every_node(id) && (restricts_regions || chooses_members) {
            return Err(Invalid(format!(
                "in a cluster started with --nodes, every node holds `{name}`; create another namespace for data that needs a placement"
            )));
        }
        Ok(())
    }

    pub(crate) fn set_listed(&mut self, name: String, is_listed: bool) -> Result<(), DirectoryError> {
        let is_allowed = self.may_set_listed(&name, is_listed);
        let node = self.nodes.get_mut(&name).filter(|_| is_allowed).ok_or(Conflict)?;
        let listing = self.listings.entry(name.clone()).or_insert(Listing::Listed);
        let is_drained_by_operator = node.state == NodeState::Draining && *listing != Listing::Retiring;
        node.is_explicit = true;
        (node.state, *listing) = match (is_listed, is_drained_by_operator) {
            (true, false) => (NodeState::Active, Listing::Listed),
            (true, true) => (NodeState::Draining, Listing::Listed),
            (false, false) => (NodeState::Draining, Listing::Retiring),
            (false, true) => (NodeState::Draining, Listing::RetiringAndDrained),
        };
        let primary_id = self.primary_namespace().map(|(id, _)| id);
        let namespaces_to_leave = self.namespaces.iter_mut().filter(|(id, _)| !is_listed && Some(**id) != primary_id);
        for observers in namespaces_to_leave.filter_map(|(_, namespace)| namespace.spec.observers.as_mut()) {
            observers.remove(&name);
        }
        Ok(())
    }

    /// The generation stays, because generation 0 means that the namespace's settings may still be adopted.
    pub(crate) fn spread_primary(&mut self, id: GroupId, nodes: BTreeSet<String>) -> Result<(), DirectoryError> {
        let is_current =
            self.is_on_every_node(id) && nodes.iter().all(|name| self.nodes.get(name).is_some_and(|node| node.state != NodeState::Leaving));
        let primary = self.namespaces.get_mut(&id).filter(|_| is_current).ok_or(Conflict)?;
        (primary.spec.placement, primary.spec.observers, primary.target) = (Placement::Pinned, Some(nodes), None);
        primary.add_holders();
        Ok(())
    }

    /// Records that an order has replaced the state of a node, which may be retiring.
    pub(crate) fn override_retirement(&mut self, name: &str, state: NodeState) {
        if let Some(listing) = self.listings.get_mut(name).filter(|listing| **listing != Listing::Listed) {
            *listing = if state == NodeState::Active { Listing::Listed } else { Listing::RetiringAndDrained };
        }
    }

    fn may_set_listed(&self, name: &str, is_listed: bool) -> bool {
        let leaves_enough = || self.active_nodes().filter(|other| *other != name).count() >= REMAINING_NODES_MIN;
        !self.has_state(name, NodeState::Leaving) && (is_listed || leaves_enough())
    }

    fn active_nodes(&self) -> impl Iterator<Item = &String> {
        self.nodes.iter().filter(|(_, node)| node.state == NodeState::Active && node.has_disk()).map(|(name, _)| name)
    }

    fn has_state(&self, name: &str, state: NodeState) -> bool {
        self.nodes.get(name).is_some_and(|node| node.state == state)
    }

    fn handover_obstacle(&self, name: &str, members: &Configuration) -> Option<(Option<GroupId>, &'static str)> {
        if !self.is_retiring(name) {
            return Some((None, "this node is not in its list, and retires once three other nodes are active"));
        }
        let is_voter = |member: &Member| member.name == name && member.role != concur_peers::Role::Observer;
        let obstacle = |namespace: &Namespace| {
            let (id, _) = self.namespace(&namespace.name)?;
            let reason = match namespace.spec.placement {
                _ if self.is_on_every_node(id) => {
                    namespace.configuration.members.iter().any(is_voter).then_some("this retiring node still votes")?
                }
                Placement::Pinned => "it is pinned to this retiring node: move it with `concur namespace set --members` or `--replicas`",
                Placement::Planned { .. } => "it has not left this retiring node yet; `concur namespace list` shows its progress",
            };
            Some((Some(id), reason))
        };
        let directory_vote = members.members.iter().any(is_voter).then_some((None, "this retiring node still votes in the directory"));
        self.namespaces_on(name).find_map(obstacle).or(directory_vote)
    }

    fn spread_command(&self) -> Option<Command> {
        let (id, primary) =
            self.primary_namespace().filter(|(_, primary)| !self.listings.is_empty() && primary.lifecycle == Lifecycle::Ready)?;
        let members: BTreeSet<String> = primary.configuration.members.iter().map(|member| member.name.clone()).collect();
        let is_wanted = |(name, node): &(&String, &Node)| {
            let listing = self.listings.get(*name);
            // A restored namespace may have a rule.
            let may_hold = (listing.is_some() || members.contains(*name)) && self.allows_node(&primary.spec.regions, name);
            may_hold && (node.state == NodeState::Active || listing == Some(&Listing::Retiring))
        };
        let nodes: BTreeSet<String> = self.nodes.iter().filter(is_wanted).map(|(name, _)| name.clone()).collect();
        let is_ordered = primary.spec.placement == Placement::Pinned
            && primary.target.is_none()
            && *primary.spec.observers.as_ref().unwrap_or(&members) == nodes;
        (!is_ordered).then_some(Command::SpreadPrimary { id, nodes })
    }
}
