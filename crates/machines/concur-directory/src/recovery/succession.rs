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
//! This file applies the commands to the `state`. `requests` validates orders, `duties` has the nodes' steps, and `progress` explains
//! them.

mod dropped_voters;
mod duties;
mod progress;
mod requests;
mod state;

pub use duties::restored_revision;
pub use progress::SuccessionView;
pub use state::{CopyPosition, GrowthRole, RestoreRequest, Seed, SeedSource, Succession, SuccessionStep, Successions};

use crate::commands::{FINAL_EPOCH, new_namespace};
use crate::{AuditEvent, Author, Directory, DirectoryError, GroupReport, Holder, Lifecycle, Namespace};
use DirectoryError::Conflict;
use concur_base::{Epoch, GroupId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most predecessors that a directory names for one group. A client that has missed more replacements cannot follow them.
const PREDECESSORS_MAX: usize = 64;

impl Succession {
    /// The node that has, or is about to have, the successor's data.
    pub(crate) fn seed_node(&self) -> Option<&String> {
        match &self.source {
            SeedSource::Upload { node } | SeedSource::Parent { node } => Some(node),
            SeedSource::Copy { .. } => Some(&self.seed.as_ref()?.configuration.members.first()?.name),
        }
    }

    fn is_recovery(&self) -> bool {
        !matches!(self.source, SeedSource::Upload { .. })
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

    /// The groups from which this one descends through recoveries and online restores, the latest first.
    pub fn predecessors(&self, id: GroupId) -> Vec<GroupId> {
        let mut ids = Vec::from_iter(self.recorded_predecessors(id));

        // A recovered directory adopts a successor that it has missed, and retires the listed group without an entry that links them.
        if self.recovery.history.0 > 0 {
            let is_unlinked = |other: &GroupId| other.is_related_to(id) && *other != id && !ids.contains(other);
            let mut unlinked = Vec::from_iter(self.successions.replaced_ids.iter().copied().filter(is_unlinked));
            unlinked.sort_by_cached_key(|other| Reverse(self.recorded_predecessors(*other).count()));
            ids.extend(unlinked);
            ids.truncate(PREDECESSORS_MAX);
        }
        ids
    }

    fn recorded_predecessors(&self, id: GroupId) -> impl Iterator<Item = GroupId> {
        std::iter::successors(self.audit.predecessor_of(id), |later| self.audit.predecessor_of(*later)).take(PREDECESSORS_MAX)
    }

    /// The replaced groups of a name that some node still has.
    pub(crate) fn former_groups<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (GroupId, &'a Namespace)> {
        let replaced = self.successions.replaced_ids.iter().filter_map(|id| Some((*id, self.namespaces.get(id)?)));
        replaced.filter(move |(_, former)| former.name == name)
    }

    /// The holders of a name's unreleased copies. A member that has lost its disk counts only while an erasure waits for its release.
    pub(crate) fn kept_copies<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a String, &'a Holder)> {
        self.former_groups(name).flat_map(move |(_, former)| {
            former.holders.iter().filter(move |(node, holder)| {
                let is_lost = former.configuration.member_by_name(node).is_some_and(|member| self.has_lost_disk(member));
                let is_awaited = || self.erasures.values().any(|erasure| erasure.namespace == name && erasure.awaited.contains_key(*node));
                **holder == Holder::Diverged && (!is_lost || is_awaited())
            })
        })
    }

    /// Whether a node's files may contain a replaced group of this name.
    pub(crate) fn has_former_data(&self, node: &str, name: &str) -> bool {
        self.former_groups(name).any(|(_, former)| former.holders.contains_key(node)) || self.has_unscrubbed_former_copy(node, name)
    }

    /// The same, but a copy on a lost disk counts only if it is [kept](Self::kept_copies).
    pub(crate) fn keeps_former_data(&self, node: &str, name: &str) -> bool {
        let is_deleting = self.former_groups(name).any(|(_, former)| former.holders.get(node).is_some_and(|it| *it != Holder::Diverged));
        is_deleting || self.kept_copies(name).any(|(holder, _)| holder == node) || self.has_unscrubbed_former_copy(node, name)
    }

    fn has_unscrubbed_former_copy(&self, node: &str, name: &str) -> bool {
        let mut deleted = self.nodes.get(node).into_iter().flat_map(|node| &node.unscrubbed_copies);
        deleted.any(|(id, copy)| copy.namespace == name && self.successions.replaced_ids.contains(id))
    }

    /// Takes the name from a group that has a successor. Its members keep their copies. `copied_epoch` is the epoch of the
    /// successor's state, if that is known.
    pub(crate) fn retire(&mut self, id: GroupId, copied_epoch: Option<Epoch>) {
        let Some(namespace) = self.namespaces.get_mut(&id) else { return };
        (namespace.lifecycle, namespace.target) = (Lifecycle::Abandoned, None);
        for holder in namespace.holders.values_mut() {
            // A recovered directory may have missed a leaver's return.
            *holder = if self.recovery.history.0 == 0 && matches!(holder, Holder::Leaver(_)) {
                Holder::Leaver(FINAL_EPOCH)
            } else {
                Holder::Diverged
            };
        }
        self.removed_ids.insert(id);
        self.successions.replaced_ids.insert(id);
        self.successions.unreleased_ids.insert(id);
        let undone = self.erasures.iter().filter(|(_, erasure)| erasure.namespace == namespace.name && copied_epoch <= Some(erasure.epoch));
        self.successions.undone_erasures.extend(undone.map(|(erasure, _)| erasure));
    }

    /// Forgets the removed and the released groups that no node holds.
    pub(crate) fn drop_erased_groups(&mut self) {
        self.namespaces.retain(|id, group| group.is_live() || !group.holders.is_empty() || self.successions.unreleased_ids.contains(id));
    }

    pub(crate) fn advance_succession(&mut self, id: GroupId, step: SuccessionStep, author: &Author) -> Result<(), DirectoryError> {
        match (step, self.successions.pending.get_mut(&id)) {
            (SuccessionStep::Begin(succession), _) => self.begin_succession(id, *succession, author)?,
            (SuccessionStep::BeginWithDroppedVoters { succession, dropped_voters }, _) => {
                if !self.is_id_used(id) {
                    self.begin_succession(id, *succession, author)?;
                    self.dropped_voters.insert(id, dropped_voters);
                }
            }
            (SuccessionStep::BeginWithUndoneErasures { succession, dropped_voters, erasures }, _) => {
                if !self.is_id_used(id) {
                    let name = succession.name.clone();
                    self.begin_succession(id, *succession, author)?;
                    self.dropped_voters.extend(dropped_voters.map(|voters| (id, voters)));
                    self.add_undone_erasures(&name, erasures, author);
                }
            }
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
                self.successions.unreleased_ids.remove(former_id);
            }
        }
        self.drop_erased_groups();
    }

    /// Lists a member of a replaced group that its leader never reported.
    pub(crate) fn add_former_holder(&mut self, id: GroupId, node: String) -> Result<(), DirectoryError> {
        let former = self.namespaces.get_mut(&id).filter(|_| self.nodes.contains_key(&node)).ok_or(Conflict)?;
        let holder = if self.successions.unreleased_ids.contains(&id) { Holder::Diverged } else { Holder::Leaver(FINAL_EPOCH) };
        former.holders.entry(node).or_insert(holder);
        Ok(())
    }

    fn begin_succession(&mut self, id: GroupId, succession: Succession, author: &Author) -> Result<(), DirectoryError> {
        if self.is_id_used(id) {
            return Ok(());
        }
        if self.succession(&succession.name).is_some() || !self.has_predecessor(&succession) {
            return Err(Conflict);
        }
        self.decide_growth(&succession.name);
        self.successions.pending.insert(id, Succession { operator: author.operator.clone(), ..succession });
        Ok(())
    }

    fn complete_succession(&mut self, id: GroupId, author: &Author) -> Result<(), DirectoryError> {
        let succession = self.successions.pending.get(&id).filter(|succession| self.has_predecessor(succession)).ok_or(Conflict)?;
        let seed = succession.seed.clone().filter(|seed| self.has_seed_disk(seed)).ok_or(Conflict)?;
        let copied_epoch = succession.seed_node().and_then(|node| succession.positions.get(node)).map(|position| position.epoch);
        let is_recovery = succession.is_recovery();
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
        if predecessor.is_none() {
            self.end_exemptions_of(&name);
        }
        predecessor.into_iter().for_each(|predecessor| self.retire(predecessor, copied_epoch));
        self.record_changes(before, author);
        if let Some(GroupId(predecessor)) = predecessor {
            self.record(author, id, &name, AuditEvent::NamespaceReplaced { predecessor });
        }
        if is_recovery {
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
