//! The rules by which a node starts and erases its copy of a namespace.
//!
//! A node's copy of the directory may be old, or may go back after a crash. So a node erases only on an explicit order, never because an
//! entry is missing, and keeps a *tombstone* with the epoch of the order. It never takes part in an earlier epoch again, because it has
//! forgotten its votes there. A new disk has no tombstones, so it joins no namespace until its copy of the directory has registered it.
//!
//! A node can also start a replica without the directory: from its configuration file, or from a lagging member's reply to its join. If
//! that membership has ended, the replica is an *orphan*, and the node asks for an order to erase it.

use crate::{Command, GroupReport, Holder, Namespace, NamespaceSettings};
use concur_base::{Epoch, GroupId, Malformed, Reader, Wire, wire_struct};
use concur_peers::{Configuration, Member, Role};
use std::collections::{BTreeMap, BTreeSet};

/// A node's durable record of what the directory has told it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostingState {
    /// The groups that start with the node, besides those of its configuration and its join record.
    pub groups: BTreeMap<GroupId, HostedRecord>,
    /// For each group that this node was ordered to erase, the epoch of the last order. Such a group runs only if `groups` lists it.
    pub tombstones: BTreeMap<GroupId, Epoch>,
    /// The settings of the groups, each with the generation of its specification. Generation 0 marks the settings that a restore or a
    /// forced recovery has kept for the next directory.
    pub settings: BTreeMap<GroupId, (u64, NamespaceSettings)>,
    /// The groups that are still being created, and are hidden from clients. It also lists data that has no record: a successor
    /// before its start, and an orphan until it is erased.
    pub hidden: BTreeSet<GroupId>,
    /// For each sealed group, the successors for which it was sealed, and its own id once it is replaced. With an empty set, the group is
    /// about to run again. The encoding omits this field, because earlier releases decode it.
    pub seals: BTreeMap<GroupId, BTreeSet<GroupId>>,
}

/// How a group first started on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostedRecord {
    /// Its namespace.
    pub name: String,
    /// Whether it is ordered per key.
    pub is_per_key: bool,
    /// Its configuration at that time.
    pub configuration: Configuration,
    /// Whether the node joined the group, instead of founding it.
    pub has_joined: bool,
}

/// What a node has of a namespace.
#[derive(Debug, Clone, Copy, Default)]
pub struct LocalCopy<'a> {
    /// The configuration of its replica, if it runs one.
    pub configuration: Option<&'a Configuration>,
    /// Whether that replica knows that it is no longer a member.
    pub is_removed: bool,
    /// The epoch of the last erase order that it has begun to carry out.
    pub tombstone: Option<Epoch>,
}

/// A node's next step for a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostingAction<'a> {
    /// Start as a voter of the first configuration.
    Bootstrap(&'a Configuration),
    /// Start without state, and vote only once a configuration names this disk.
    Join(&'a Configuration),
    /// Record a tombstone, stop the replica, erase its data, and confirm the order of this epoch.
    Erase(Epoch),
    /// Confirm the order of this epoch without erasing, because the replica belongs to a later membership.
    ConfirmOnly(Epoch),
    /// Request an order to erase the replica, because its membership had ended by this epoch.
    ReportOrphan(Epoch),
}

/// The next step of the node `name`, whose disk has this incarnation.
pub fn hosting_action<'a>(namespace: &'a Namespace, name: &str, incarnation: u64, copy: LocalCopy<'_>) -> Option<HostingAction<'a>> {
    let holder = namespace.holders.get(name).copied();
    // A removed replica may have installed a later configuration, which lists its node as a new learner.
    let own_entry = copy.configuration.and_then(|local| local.member_by_name(name)).filter(|own| !copy.is_removed || own.role.votes());
    let is_orphan = copy.configuration.is_some_and(|local| has_membership_ended(own_entry, local, &namespace.configuration));
    if is_orphan && namespace.is_live() && holder.is_none_or(Holder::is_member) {
        return Some(HostingAction::ReportOrphan(namespace.configuration.epoch));
    }
    let holder = holder?;
    if let Holder::Leaver(epoch) = holder {
        // A replica that has left a later epoch must wait for that epoch's order.
        let is_later = |current: &Configuration| current.epoch > epoch || (current.epoch == epoch && own_entry.is_some());
        let is_later_member = copy.configuration.is_some_and(is_later);
        let is_old_order = copy.tombstone.is_some_and(|tombstone| tombstone > epoch);
        return Some(if is_later_member || is_old_order { HostingAction::ConfirmOnly(epoch) } else { HostingAction::Erase(epoch) });
    }
    if copy.configuration.is_some() || holder == Holder::Diverged {
        return None;
    }
    let names_this_disk = |first: &&Configuration| first.member_by_name(name).is_some_and(|member| member.incarnation == incarnation);
    if let Some(first) = namespace.first_configuration.as_ref().filter(names_this_disk)
        && holder == Holder::Founder
        && copy.tombstone.is_none()
    {
        return Some(HostingAction::Bootstrap(first));
    }
    let configuration = &namespace.configuration;
    // A voter without data has lost its votes, and must be demoted first.
    let is_learner = configuration.member_by_name(name).is_some_and(|member| !member.role.votes());
    (is_learner && copy.tombstone.is_none_or(|tombstone| configuration.epoch >= tombstone)).then_some(HostingAction::Join(configuration))
}

/// Whether the reported configuration lacks the member that the local replica is. A copy of another history may have writes that the
/// namespace lacks, so it is kept.
fn has_membership_ended(own_entry: Option<&Member>, local: &Configuration, reported: &Configuration) -> bool {
    let is_reported = |own: &Member| reported.member_by_name(&own.name).is_some_and(|member| member.member_id == own.member_id);
    local.history == reported.history && local.epoch <= reported.epoch && !own_entry.is_some_and(is_reported)
}

/// Whether a node may join with an empty disk, given its role in each group that lists it and whether that group can start later.
///
/// A voter needs its old disk. During a rebuild, a group that the directory starts once it has demoted the node need not delay the others.
pub fn may_join_with_empty_disk(mut memberships: impl Iterator<Item = (Role, bool)> + Clone) -> bool {
    let is_rebuilding = memberships.clone().any(|(role, _)| matches!(role, Role::Promised { .. }));
    memberships.all(|(role, can_start_later)| !role.votes() || (is_rebuilding && can_start_later))
}

impl HostingState {
    /// Records a tombstone, after which the group does not start with the node.
    pub(crate) fn begin_erase(&mut self, id: GroupId, epoch: Epoch) {
        self.tombstones.insert(id, epoch);
        self.groups.remove(&id);
        self.settings.remove(&id);
        self.hidden.remove(&id);
        self.seals.remove(&id);
    }

    /// Whether a group must not run, and must keep its data.
    pub fn is_sealed(&self, id: GroupId) -> bool {
        self.seals.get(&id).is_some_and(|orders| !orders.is_empty())
    }

    /// Whether a running group may be shown to clients. One that is removed during its creation must stay hidden until it has stopped.
    pub fn may_reveal(&self, id: GroupId) -> bool {
        let is_being_erased = self.tombstones.contains_key(&id) && !self.groups.contains_key(&id);
        !self.hidden.contains(&id) && !is_being_erased
    }

    /// The commands that give a new directory the settings that were kept for these groups.
    pub fn adoption_commands(&self, groups: &[GroupReport]) -> Vec<Command> {
        let command = |group: &GroupReport| match self.settings.get(&group.id)? {
            (0, settings) => Some(Command::Adopt { group: group.clone(), settings: settings.clone() }),
            _ => None,
        };
        groups.iter().filter_map(command).collect()
    }
}

impl Wire for HostingState {
    fn put(&self, out: &mut Vec<u8>) {
        self.groups.put(out);
        self.tombstones.put(out);
        self.settings.put(out);
        self.hidden.put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let ((groups, tombstones), (settings, hidden)) = Wire::get(r)?;
        Ok(Self { groups, tombstones, settings, hidden, ..Self::default() })
    }
}

wire_struct!(HostedRecord { name, is_per_key, configuration, has_joined });
