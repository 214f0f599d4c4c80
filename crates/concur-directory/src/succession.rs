//! A *succession* gives a namespace's name to a new group, whose first state comes from a survivor's copy or from a backup. Online recovery
//! and online restore are successions.
//!
//! ```text
//!   Begin ──▶ holders seal their copies ──▶ ConfirmSeal ──▶ OrderSeed ──▶ one node installs the state ──▶ Complete
//! ```
//!
//! A *sealed* copy keeps its log and its state, and does not run. The *successor* has another id, so no vote or message of its
//! *predecessor* reaches it, and no other namespace is affected. It starts with one voter, and grows like any moving namespace.
//!
//! `Complete` switches the name. Until then the predecessor's data is untouched, and a withdrawal starts it again. Afterwards its *former
//! copies* stay sealed until an operator releases them, because they may have writes that the successor lacks.
//!
//! This file has the replicated state and its commands. `requests` validates orders, `duties` has the nodes' steps, and `progress` explains
//! them.

mod duties;
mod progress;
mod requests;

pub use duties::clock_epoch;
pub use progress::SuccessionView;
pub use requests::RestoreRequest;

use crate::commands::{FINAL_EPOCH, new_namespace};
use crate::{AuditEvent, Author, Directory, DirectoryError, GroupReport, Holder, Lifecycle, Namespace, NamespaceSpec};
use DirectoryError::Conflict;
use bytes::Bytes;
use concur_core::{Epoch, GroupId, wire_enum, wire_struct};
use concur_peers::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// The directory's successions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Successions {
    /// Those in progress, by the successor's id.
    pub pending: BTreeMap<GroupId, Succession>,
    /// The groups that were replaced.
    pub replaced_ids: BTreeSet<GroupId>,
}

/// A succession in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Succession {
    /// The name of the namespace.
    pub name: String,
    /// The group that has the name, if there is one.
    pub predecessor: Option<GroupId>,
    /// Where the state comes from.
    pub source: SeedSource,
    /// The holders that were reachable at the order, and have not sealed their copies yet.
    pub awaited: BTreeSet<String>,
    /// The positions that the others have reported.
    pub positions: BTreeMap<String, CopyPosition>,
    /// The voters to which the successor grows.
    pub voters: BTreeSet<String>,
    /// The order to install the state, once no node is awaited.
    pub seed: Option<Seed>,
    /// Why a node has failed at the present step.
    pub error: Option<String>,
    /// The configuration from which the successor's first is derived.
    base: Configuration,
    is_per_key: bool,
    spec: NamespaceSpec,
    initial_commands: Vec<Bytes>,
    revision_min: u64,
    /// The time and the author of the order.
    wall_ms: u64,
    operator: String,
}

/// The origin of a successor's state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum SeedSource {
    /// A sealed copy of this group: the one on this node, or else the most advanced.
    Copy { group: GroupId, node: Option<String> },
    /// A snapshot file on this node.
    Upload { node: String },
}

/// The end of a sealed copy's log. A more advanced copy compares greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyPosition {
    /// Whether it is not known to differ from the majority of its group.
    pub is_sound: bool,
    /// The epoch and the number of the entries that it knew to be committed; zero if only a leader proposes. Otherwise a member that is
    /// cut off still adds entries, so the end of its log says little.
    pub committed: (Epoch, u64),
    /// Its epoch.
    pub epoch: Epoch,
    /// The logged time of its last batch; 0 in a partial order. It ranks a deposed leader's long log below that of a later leader.
    pub logged_ms: u64,
    /// The number of its entries in that epoch.
    pub applied: u64,
    /// The term that its clients see.
    pub term: u64,
}

/// The order to install a successor's first state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    /// The name of the namespace.
    pub name: String,
    /// Whether it is ordered per key.
    pub is_per_key: bool,
    /// The group whose sealed copy has the state; `None` for an uploaded snapshot.
    pub copy: Option<GroupId>,
    /// The first configuration, whose only member installs the state.
    pub configuration: Configuration,
    /// The lowest revision at which a store may continue.
    pub revision_min: u64,
    /// The lowest auth revision at which it may continue.
    pub auth_revision_min: u64,
    /// Whether a store without authentication must be refused.
    pub requires_auth: bool,
}

/// A step of a succession. It needs feature level 5.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum SuccessionStep {
    /// Orders the predecessor's holders to seal their copies.
    Begin(Box<Succession>),
    /// A node no longer runs the predecessor. With a position, it offers its copy.
    ConfirmSeal { node: String, position: Option<CopyPosition> },
    /// Chooses the node that installs the state.
    OrderSeed(Box<Seed>),
    /// The state is durable. Switches the name.
    Complete,
    /// A node cannot read or install the state, for this reason.
    ReportError(String),
    /// Ends the succession, and lets the predecessor run again.
    Withdraw,
}

impl Succession {
    /// The node that has, or is about to have, the successor's data.
    pub(crate) fn seed_node(&self) -> Option<&String> {
        match &self.source {
            SeedSource::Upload { node } => Some(node),
            SeedSource::Copy { .. } => Some(&self.seed.as_ref()?.configuration.members.first()?.name),
        }
    }

    fn copied_group(&self) -> Option<GroupId> {
        if let SeedSource::Copy { group, .. } = self.source { Some(group) } else { None }
    }
}

impl Directory {
    /// The pending succession for a name, with the successor's id.
    pub fn succession(&self, name: &str) -> Option<(GroupId, &Succession)> {
        self.successions.pending.iter().find(|(_, succession)| succession.name == name).map(|(&id, succession)| (id, succession))
    }

    /// The replaced groups of a name that some node still has.
    pub(crate) fn former_groups<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (GroupId, &'a Namespace)> {
        let replaced = self.successions.replaced_ids.iter().filter_map(|id| Some((*id, self.namespaces.get(id)?)));
        replaced.filter(move |(_, former)| former.name == name)
    }

    /// Whether a node's files may contain a replaced group of this name.
    pub(crate) fn has_former_data(&self, node: &str, name: &str) -> bool {
        let mut deleted = self.nodes.get(node).into_iter().flat_map(|node| &node.unscrubbed_copies);
        self.former_groups(name).any(|(_, former)| former.holders.contains_key(node))
            || deleted.any(|(id, copy)| copy.namespace == name && self.successions.replaced_ids.contains(id))
    }

    /// Takes the name from a group that has a successor. Its members keep their copies.
    pub(crate) fn retire(&mut self, id: GroupId) {
        let Some(namespace) = self.namespaces.get_mut(&id) else { return };
        (namespace.lifecycle, namespace.target) = (Lifecycle::Abandoned, None);
        for holder in namespace.holders.values_mut() {
            *holder = if matches!(holder, Holder::Leaver(_)) { Holder::Leaver(FINAL_EPOCH) } else { Holder::Diverged };
        }
        self.removed_ids.insert(id);
        self.successions.replaced_ids.insert(id);
    }

    pub(crate) fn advance_succession(&mut self, id: GroupId, step: SuccessionStep, author: &Author) -> Result<(), DirectoryError> {
        match (step, self.successions.pending.get_mut(&id)) {
            (SuccessionStep::Begin(succession), _) => self.begin_succession(id, *succession, author)?,
            // A node repeats its steps until its own copy of the directory shows them.
            (SuccessionStep::ConfirmSeal { .. }, None) => {}
            (_, None) => return Err(Conflict),
            (SuccessionStep::ConfirmSeal { node, position }, Some(succession)) => {
                if succession.awaited.remove(&node) {
                    succession.positions.extend(position.map(|position| (node, position)));
                    succession.error = None;
                }
            }
            (SuccessionStep::OrderSeed(seed), Some(succession)) => _ = succession.seed.get_or_insert(*seed),
            (SuccessionStep::ReportError(reason), Some(succession)) => succession.error = Some(reason),
            (SuccessionStep::Complete, Some(_)) => self.complete_succession(id, author)?,
            (SuccessionStep::Withdraw, Some(_)) => self.withdraw_succession(id, author),
        }
        Ok(())
    }

    pub(crate) fn release_former_copies(&mut self, name: &str, author: &Author) -> Result<(), DirectoryError> {
        let (id, _) = self.namespace(name).filter(|_| self.succession(name).is_none()).ok_or(Conflict)?;
        self.record(author, id, name, AuditEvent::FormerCopiesReleased);
        self.erase_other_groups(id, author);
        Ok(())
    }

    /// Orders the erasure of a namespace's former copies, and of its unfinished successor.
    pub(crate) fn erase_other_groups(&mut self, id: GroupId, author: &Author) {
        let Some(name) = self.namespaces.get(&id).filter(|namespace| namespace.is_live()).map(|namespace| namespace.name.clone()) else {
            return;
        };
        if let Some((successor, _)) = self.succession(&name) {
            self.withdraw_succession(successor, author);
        }
        for former_id in &self.successions.replaced_ids {
            if let Some(former) = self.namespaces.get_mut(former_id).filter(|former| former.name == name) {
                former.holders.values_mut().for_each(|holder| *holder = Holder::Leaver(FINAL_EPOCH));
            }
        }
    }

    /// Lists a member of a replaced group that its leader never reported.
    pub(crate) fn add_former_holder(&mut self, id: GroupId, node: String) -> Result<(), DirectoryError> {
        let former = self.namespaces.get(&id).filter(|_| self.nodes.contains_key(&node)).ok_or(Conflict)?;
        let is_kept = former.holders.values().any(|holder| *holder == Holder::Diverged);
        let holder = if is_kept { Holder::Diverged } else { Holder::Leaver(FINAL_EPOCH) };
        self.namespaces.entry(id).and_modify(|former| _ = former.holders.entry(node).or_insert(holder));
        Ok(())
    }

    fn begin_succession(&mut self, id: GroupId, succession: Succession, author: &Author) -> Result<(), DirectoryError> {
        if self.is_id_used(id) {
            return Ok(());
        }
        if self.succession(&succession.name).is_some() || !self.has_predecessor(&succession) {
            return Err(Conflict);
        }
        self.successions.pending.insert(id, Succession { operator: author.operator.clone(), ..succession });
        Ok(())
    }

    fn complete_succession(&mut self, id: GroupId, author: &Author) -> Result<(), DirectoryError> {
        let succession = self.successions.pending.get(&id).filter(|succession| self.has_predecessor(succession)).ok_or(Conflict)?;
        let seed = succession.seed.clone().filter(|seed| self.has_seed_disk(seed)).ok_or(Conflict)?;
        let Succession { name, predecessor, mut voters, is_per_key, mut spec, initial_commands, operator, .. } = succession.clone();
        let (before, author) = (self.audited_state(None), &Author { time_ms: author.time_ms, operator });
        for names in spec.observers.iter_mut().chain([&mut voters]) {
            names.retain(|node| self.nodes.contains_key(node));
        }
        let group = GroupReport { id, name: name.clone(), is_per_key, configuration: seed.configuration.clone() };
        let mut successor = Namespace {
            generation: 1,
            lifecycle: Lifecycle::Creating(initial_commands),
            first_configuration: Some(seed.configuration),
            has_adopted_placement: true,
            is_protected: predecessor.is_some_and(|predecessor| self.namespaces[&predecessor].is_protected),
            ..new_namespace(group, spec, Holder::Founder)
        };
        successor.target = Some(voters).filter(|voters| !voters.is_empty() && *voters != successor.voters());
        successor.add_holders();
        self.successions.pending.remove(&id);
        self.namespaces.insert(id, successor);
        predecessor.into_iter().for_each(|predecessor| self.retire(predecessor));
        self.record_changes(before, author);
        if let Some(GroupId(predecessor)) = predecessor {
            self.record(author, id, &name, AuditEvent::NamespaceReplaced { predecessor });
        }
        if seed.copy.is_some() {
            self.record(author, id, &name, AuditEvent::NamespaceRecovered);
        }
        Ok(())
    }

    /// The unfinished successor becomes a removed namespace, which its node erases and scrubs.
    fn withdraw_succession(&mut self, id: GroupId, author: &Author) {
        let Some(succession) = self.successions.pending.remove(&id) else { return };
        self.removed_ids.insert(id);
        let Some(node) = succession.seed_node().filter(|node| self.nodes.contains_key(*node)).cloned() else { return };
        let (before, Succession { name, is_per_key, base, spec, .. }) = (self.audited_state(Some(id)), succession);
        let (group, leaver) = (GroupReport { id, name, is_per_key, configuration: base }, Holder::Leaver(FINAL_EPOCH));
        let (lifecycle, holders) = (Lifecycle::Abandoned, BTreeMap::from([(node, leaver)]));
        self.namespaces.insert(id, Namespace { lifecycle, holders, ..new_namespace(group, spec, leaver) });
        self.successions.replaced_ids.insert(id);
        self.record_changes(before, author);
    }

    pub(crate) fn is_id_used(&self, id: GroupId) -> bool {
        self.namespaces.contains_key(&id) || self.removed_ids.contains(&id) || self.successions.pending.contains_key(&id)
    }

    /// Whether the name is still where the order found it.
    fn has_predecessor(&self, succession: &Succession) -> bool {
        self.namespace(&succession.name).map(|(id, namespace)| (id, namespace.is_live())) == succession.predecessor.map(|id| (id, true))
    }

    fn has_seed_disk(&self, seed: &Seed) -> bool {
        seed.configuration.members.iter().all(|member| self.nodes.contains_key(&member.name) && !self.has_lost_disk(member))
    }
}

wire_struct!(Successions { pending, replaced_ids });
wire_struct!(Succession {
    name,
    predecessor,
    source,
    awaited,
    positions,
    voters,
    seed,
    error,
    base,
    is_per_key,
    spec,
    initial_commands,
    revision_min,
    wall_ms,
    operator
});
wire_enum!(SeedSource { 0 => Copy { group, node }, 1 => Upload { node } });
wire_struct!(CopyPosition { is_sound, committed, epoch, logged_ms, applied, term });
wire_struct!(Seed { name, is_per_key, copy, configuration, revision_min, auth_revision_min, requires_auth });
wire_enum!(SuccessionStep {
    0 => Begin(succession),
    1 => ConfirmSeal { node, position },
    2 => OrderSeed(seed),
    3 => Complete,
    4 => ReportError(reason),
    5 => Withdraw,
});
