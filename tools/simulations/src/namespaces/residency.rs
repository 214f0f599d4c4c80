//! The checkers of residency: no payload reaches the link or the disk of a node outside a namespace's rule, and the audit log lists every copy.
//!
//! They judge by each node's true region, whatever an operator has listed. A disk that got its copy under an earlier rule may keep it.

use crate::namespaces::host::Host;
use crate::namespaces::machine::WriteId;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{PRIMARY_ID, World};
use concur_base::{Epoch, GroupId};
use concur_directory::{CopyState, History};
use concur_peers::Configuration;
use concur_replica::Output;
use concur_simulator::{Violation, group_index};
use easy_ext::ext;
use std::collections::{BTreeMap, BTreeSet};

/// The regions of a run that has any, each with its jurisdiction.
pub(super) const REGIONS: [(&str, &str); 3] = [("fra", "eu"), ("par", "eu"), ("nyc", "us")];

/// Where the namespaces' data is, and has been. A disk is named by its incarnation.
#[derive(Default)]
pub(super) struct Copies {
    /// For each group and disk that has had a payload, its node and what has become of the copy.
    stored: BTreeMap<(GroupId, u64), (usize, Trace)>,
    /// The disks that have had a group's state under a rule that allowed it.
    admitted: BTreeSet<(GroupId, u64)>,
}

/// What a disk has of a group's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trace {
    Live,
    /// The copy is erased, but still in the node's files.
    Deleted,
    /// A scrub that covers the copy has begun. A crash may have interrupted it.
    Scrubbing,
    Scrubbed,
}

impl Copies {
    /// Records a successor's first copy. Its node had the data before, or was checked when it received the backup.
    pub(super) fn record_seed(&mut self, group: GroupId, disk: u64, node: usize) {
        self.admitted.insert((group, disk));
        self.stored.insert((group, disk), (node, Trace::Live));
    }

    /// Moves a disk's copies of one group, or of all, from one state to the next.
    pub(super) fn advance(&mut self, disk: u64, only_group: Option<GroupId>, from: Trace, to: Trace) {
        for ((group, owner), (_, trace)) in &mut self.stored {
            if *owner == disk && *trace == from && only_group.is_none_or(|only_group| only_group == *group) {
                *trace = to;
            }
        }
    }
}

/// Whether a configuration's rule allows a region. The checkers do not rely on the product's answer.
pub(super) fn is_inside(configuration: &Configuration, region: &str) -> bool {
    configuration.allowed_regions.as_ref().is_none_or(|regions| regions.iter().any(|allowed| allowed == region))
}

#[ext(ResidencyExt)]
pub(super) impl World<'_> {
    /// Checks that a new configuration adds no member that it lists outside the previous one's rule.
    fn check_newcomers(&self, group: GroupId, next: &Configuration) -> Result<(), Violation> {
        let Some(previous) = next.epoch.0.checked_sub(1).and_then(|epoch| self.run.ledger.groups[&group].configurations.get(&Epoch(epoch)))
        else {
            return Ok(());
        };
        match next.members.iter().find(|member| previous.member(member.id).is_none() && !is_inside(previous, &member.region)) {
            Some(member) => Err(Violation::new(
                "added outside",
                format!("{} in {:?} joins in epoch {}, outside {:?}", member.name, member.region, next.epoch.0, previous.allowed_regions),
            )),
            None => Ok(()),
        }
    }

    /// Checks what a step gives its disk. A new copy needs an epoch, since the node joined, whose rule allows the node.
    fn check_stored_payloads(&mut self, node: usize, group: GroupId, out: &Output) -> Result<(), Violation> {
        let Host { identity, hosting: Some(hosting), .. } = &self.run.hosts[node] else { return Ok(()) };
        let (key, copies) = ((group, self.incarnation(node)), &mut self.run.ledger.copies);
        // A replica that is being erased has no record.
        let (Some(replica), Some(record)) = (self.nodes[node].replica(group_index(group)), hosting.groups.get(&group)) else {
            return Ok(());
        };
        if copies.admitted.contains(&key) && copies.stored.get(&key).is_some_and(|(_, trace)| *trace == Trace::Live) {
            return Ok(());
        }
        let allows_node = |configuration: &Configuration| {
            configuration.member_by_name(&identity.name).is_some() && is_inside(configuration, &identity.region)
        };
        let is_allowed =
            self.run.ledger.groups[&group].configurations.range(record.configuration.epoch..).any(|(_, later)| allows_node(later));
        copies.admitted.extend((is_allowed && replica.has_state()).then_some(key));
        let has_writes = !replica.machine().chains().is_empty();
        let staged_values = out.snapshot_chunks.iter().flat_map(|chunk| chunk.entries.iter()).map(|(_, value)| value);
        let mut written = out.records.iter().map(|record| &record[..]).chain(staged_values);
        if !has_writes && !written.any(has_payload) {
            return Ok(());
        }
        copies.stored.insert(key, (node, Trace::Live));
        let message =
            || format!("it stores a payload in {}, which no rule since epoch {} allows", identity.region, record.configuration.epoch.0);
        is_allowed.then_some(()).ok_or_else(|| Violation::new("stored outside", message()))
    }

    /// Checks the messages of a step that began in `first_epoch`. A node that has never had the state needs a rule of the sender that allows it.
    fn check_sent_payloads(&self, node: usize, group: GroupId, first_epoch: Epoch, out: &Output) -> Result<(), Violation> {
        let own = self.replica(node, group).map(|replica| &replica.settings().configuration);
        let Some(own) = own.filter(|own| own.allowed_regions.is_some()) else { return Ok(()) };
        let local = &self.run.hosts[node].replicas[&group];
        let configurations = self.run.ledger.groups[&group].configurations.range(first_epoch..=own.epoch);
        for message in &out.sends {
            let Some(&to) = local.nodes_by_id.get(&message.to).filter(|to| self.are_connected(node, **to)) else { continue };
            let (identity, disk) = (&self.run.hosts[to].identity, self.incarnation(to));
            let is_allowed = self.run.ledger.copies.admitted.contains(&(group, disk))
                || configurations.clone().any(|(_, configuration)| is_inside(configuration, &identity.region));
            // A founder may get messages before it has started.
            let is_founder = |first: &Configuration| first.member_by_name(&identity.name).is_some_and(|member| member.incarnation == disk);
            let first = self.run.ledger.groups[&group].configurations.get(&Epoch(0)).filter(|first| is_inside(first, &identity.region));
            if !is_allowed && !first.is_some_and(|first| is_founder(first)) && has_payload(&message.bytes) {
                return Err(Violation::new("sent outside", format!("it sends a payload to {} in {}", identity.name, identity.region)));
            }
        }
        Ok(())
    }

    /// Checks that the audit log lists every copy in its true region, and calls none scrubbed that a disk still has.
    fn check_audit_log(&self) -> Result<(), Violation> {
        // The log of a recovered directory declares a gap.
        if self.run.ledger.has_recovered_directory() {
            return Ok(());
        }
        let history = History::replay(self.run.ledger.directory.audit.entries_from(0));
        for (&(group, disk), &(node, trace)) in &self.run.ledger.copies.stored {
            let (identity, namespace) = (&self.run.hosts[node].identity, history.namespaces.get(&group.0));
            // The primary namespace precedes the log.
            if group == PRIMARY_ID && namespace.is_none() {
                continue;
            }
            let stays =
                Vec::from_iter(namespace.into_iter().flat_map(|namespace| &namespace.stays).filter(|stay| stay.node == identity.name));
            if !stays.iter().any(|stay| stay.region == identity.region && (trace == Trace::Scrubbed || stay.state != CopyState::Scrubbed)) {
                let message = format!("the copy on disk {disk} in {:?} is {trace:?}, but the audit log has {stays:?}", identity.region);
                return Err(self.locate(node, group, Violation::new("audit", message)));
            }
        }
        Ok(())
    }
}

fn has_payload(bytes: &[u8]) -> bool {
    WriteId::find_all(bytes).next().is_some()
}
