//! The steps that nodes take in a succession.
//!
//! A node's copy of the directory may go back after a crash. So a seal names the orders that caused it, and ends only once each of them is
//! withdrawn. A node never installs the state of a group that it has started or erased.

use super::{CopyPosition, GrowthRole, RestoreRequest, Seed, SeedSource, Succession, SuccessionStep};
use crate::commands::FINAL_EPOCH;
use crate::{Command, Directory, Holder, HostingState, JobId, LocalNode, Namespace, Node, Operation, local_reads_wait};
use concur_base::{Epoch, GroupId};
use concur_peers::{Configuration, LOCAL_READS_MS_MAX, Member, clock_epoch};
use std::time::Duration;

/// How far a successor begins above the last known revisions.
const REVISION_GAP: u64 = 1_000_000;

/// The revision at which a store continues, if it is restored or recovered at this time from a state with this revision.
pub fn restored_revision(revision: u64, wall_ms: u64) -> u64 {
    revision.saturating_add(REVISION_GAP).max(clock_epoch(wall_ms).0)
}

impl Seed {
    /// The revision at which a store continues, if its state has this one, unless it [keeps its history](Self::keeps_history).
    pub fn raised_revision(&self, revision: u64) -> u64 {
        revision.saturating_add(REVISION_GAP).max(self.revision_min)
    }
}

impl Directory {
    /// Updates a node's seal of a group, and returns the operations that follow. `None` leaves the group to the rules for hosting.
    pub(crate) fn seal_operations(
        &self,
        (id, namespace): (GroupId, &Namespace),
        node: &LocalNode,
        hosting: &mut HostingState,
    ) -> Option<Vec<Operation>> {
        let (holder, is_running) = (namespace.holders.get(&node.identity.name).copied(), node.groups.contains_key(&id));
        // Any other order to erase a sealed copy may be for an earlier membership, which only a running replica can tell.
        if matches!(holder, Some(Holder::Leaver(epoch)) if epoch == FINAL_EPOCH || !hosting.seals.contains_key(&id)) {
            return None;
        }
        let is_replaced = self.successions.replaced_ids.contains(&id);
        let pending = self.succession(&namespace.name).filter(|(_, succession)| succession.predecessor == Some(id));
        let order = pending.map(|(successor, _)| successor).or(is_replaced.then_some(id));
        if order.is_some() && (is_running || hosting.groups.contains_key(&id)) {
            hosting.seals.entry(id).or_default();
        }
        let Some(orders) = hosting.seals.get_mut(&id) else { return order.map(|_| Vec::new()) };
        orders.extend(order);
        // The job of a withdrawn order may still read the copy.
        orders
            .retain(|order| !namespace.is_live() || !self.removed_ids.contains(order) || node.running_jobs.contains(&JobId::Host(*order)));
        let orphan_report = || Command::ReportOrphan { id, node: node.identity.name.clone(), epoch: FINAL_EPOCH };
        match (orders.is_empty(), is_running) {
            (false, true) => Some(vec![Operation::Stop(id)]),
            (false, false) => Some(Vec::from_iter((is_replaced && holder.is_none()).then(orphan_report).map(Operation::execute))),
            (true, false) => Some(vec![Operation::Start(id)]),
            (true, true) => {
                hosting.seals.remove(&id);
                None
            }
        }
    }

    /// Whether a member of a group may hold a lease of local reads. The group's latest epoch may be unreported, so the intent counts
    /// too, even if it has been turned off since. A recovered directory may have missed both.
    fn may_have_read_leases(&self, id: GroupId) -> bool {
        let Some(namespace) = self.namespaces.get(&id) else { return false };
        let was_requested = namespace.spec.settings.local_reads_ms.is_some();
        was_requested || namespace.configuration.local_reads_ms.is_some() || self.recovery.history.0 > 0
    }

    /// The orders with which the directory's leader chooses the nodes that install a state.
    pub(crate) fn seed_orders(&self) -> impl Iterator<Item = Command> {
        let sealed = self.successions.pending.iter().filter(|(_, succession)| succession.awaited.is_empty() && succession.seed.is_none());
        sealed
            .filter_map(|(&id, succession)| Some(Command::Succession(id, SuccessionStep::OrderSeed(Box::new(self.plan_seed(succession)?)))))
    }

    pub(super) fn plan_seed(&self, succession: &Succession) -> Option<Seed> {
        let Succession { base, positions, source, .. } = succession;
        let is_complete = |copy: &CopyPosition| !positions.values().any(|other| copy.lacks_commits_of(other));
        // Some strategies report no commit index. After a switch to one of them, a copy of the later epoch must still rank higher.
        let committed = |copy: &CopyPosition| if copy.committed == Default::default() { (copy.epoch, 0) } else { copy.committed };
        let rank = |copy: &CopyPosition| (copy.is_sound, is_complete(copy), committed(copy), copy.clone());
        let name = match source {
            SeedSource::Upload { node } | SeedSource::Parent { node } => node,
            SeedSource::Copy { .. } => {
                positions.iter().max_by_key(|(node, position)| (rank(position), succession.voters.contains(*node)))?.0
            }
        };
        let Node { peer, client, region, incarnation, .. } = self.nodes.get(name)?.clone();
        let member_id = base.member_by_name(name).map_or(0, |member| member.member_id);
        let member = Member { name: name.clone(), weight: 1, incarnation, peer, client, region, member_id, ..Member::default() };
        let predecessor = succession.predecessor.and_then(|id| self.namespaces.get(&id));
        let (reported, clock) = (predecessor.map_or(base, |predecessor| &predecessor.configuration), clock_epoch(succession.wall_ms));
        let last_epoch = positions.values().map(|position| position.epoch).fold(base.epoch.max(reported.epoch), Epoch::max);
        // The term that clients see includes the epoch.
        let last_term = positions.values().map(|position| position.term.saturating_sub(position.epoch.0)).fold(base.term_base, u64::max);
        let configuration = Configuration {
            level: base.level,
            cluster_id: base.cluster_id,
            directory_founders: reported.directory_founders.clone(),
            allowed_regions: self.allowed_regions(&succession.spec.regions).map(Vec::from_iter),
            kind: base.kind.clone(),
            ..Configuration::initial(&reported.strategy, vec![member])
        };
        // The directory ignores operators from a lower auth revision than the last one mirrored.
        let mirrored = (!reported.directory_founders.is_empty()).then_some(self.operators.primary);
        let is_protected = mirrored.map_or(predecessor.is_some_and(|predecessor| predecessor.is_protected), |version| version.is_enabled);
        let revision_min = match succession.revision_min {
            RestoreRequest::KEPT_REVISIONS => RestoreRequest::KEPT_REVISIONS,
            revision => restored_revision(revision, succession.wall_ms),
        };
        Some(Seed {
            name: succession.name.clone(),
            is_per_key: succession.is_per_key,
            copy: succession.copied_group(),
            configuration: configuration.into_new_history(last_epoch, last_term, clock),
            revision_min,
            auth_revision_min: mirrored.filter(|version| version.revision > 0).map_or(0, |version| version.revision + REVISION_GAP),
            requires_auth: is_protected && matches!(source, SeedSource::Copy { accepts_open: false, .. }),
            growth: None,
        })
    }
}

impl Succession {
    /// A registered node's next operations for the successor `id`.
    pub(crate) fn operations(
        &self,
        id: GroupId,
        directory: &Directory,
        node: &LocalNode,
        hosting: &HostingState,
    ) -> Option<Vec<Operation>> {
        let (name, execute) = (&node.identity.name, |step| Operation::execute(Command::Succession(id, step)));
        let is_active = |group| node.groups.contains_key(&group) || node.running_jobs.contains(&JobId::Host(group));
        let has_hosted = hosting.groups.contains_key(&id) || hosting.tombstones.contains_key(&id);
        if has_hosted || self.predecessor.into_iter().chain(self.copied_group()).chain([id]).any(is_active) {
            return None;
        }
        if self.awaited.contains(name) {
            return Some(vec![match &self.source {
                SeedSource::Copy { group, node, .. } if hosting.is_sealed(*group) && node.as_ref().is_none_or(|node| node == name) => {
                    Operation::ReportPosition { successor: id, group: *group }
                }
                _ => execute(SuccessionStep::ConfirmSeal { node: name.clone(), position: None }),
            }]);
        }
        let names_this_disk = |seed: &&Seed| seed.configuration.member_by_name(name).is_some_and(|own| own.incarnation == node.incarnation);
        let seed = self.seed.as_ref().filter(names_this_disk)?;
        Some(match seed.copy.is_none_or(|group| hosting.is_sealed(group)) {
            true => {
                let is_lost = matches!(self.source, SeedSource::Parent { .. });
                let growth = if is_lost { Some(GrowthRole::LostChild) } else { directory.growth_role(&self.name) };
                let mut operations = vec![Operation::Seed(id, Box::new(Seed { growth, ..seed.clone() }))];
                // A member that is cut off may have renewed its lease until the last seal, which precedes the order to seed. The
                // successor must not acknowledge a write while that member still serves strong reads.
                if self.predecessor.is_some_and(|predecessor| directory.may_have_read_leases(predecessor)) {
                    operations.push(Operation::Wait(local_reads_wait(Duration::from_millis(LOCAL_READS_MS_MAX))));
                }
                operations.push(execute(SuccessionStep::Complete));
                operations
            }
            false if self.error.is_none() => vec![execute(SuccessionStep::ReportError(format!("{name} has lost its copy")))],
            false => return None,
        })
    }
}
