//! `Ledger` holds the one true history of the directory and of each namespace, and checks every replica against it as the run proceeds.

use crate::checkers::decisions::Decisions;
use crate::checkers::ledger::Violation;
use crate::namespaces::machine::{KEY_COUNT, WriteId};
use crate::namespaces::residency::Copies;
use bytes::Bytes;
use concur_core::{ApplyContext, Epoch, GroupId, ReplicaId, ReplicaSet, StateMachine, Strategy, Value, Wire};
use concur_directory::{Command, Directory, Placement};
use concur_network::Envelope;
use concur_peers::{Configuration, Member, Role};
use concur_replica::Decision;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Ledger {
    /// The latest directory that any replica has.
    pub(super) directory: Directory,
    /// The command that led to each of its versions.
    directory_commands: Vec<Bytes>,
    pub(super) groups: BTreeMap<GroupId, GroupHistory>,
    pub(super) copies: Copies,
    writes: Vec<Write>,
    pub(super) acknowledged_count: u64,
}

/// What has happened in one group.
#[derive(Default)]
pub(super) struct GroupHistory {
    pub(super) name: String,
    pub(super) configurations: BTreeMap<Epoch, Arc<Configuration>>,
    pub(super) decisions: Decisions,
    pub(super) lists: [Vec<WriteId>; KEY_COUNT],
    /// The last acknowledged write.
    pub(super) last_acknowledged: Option<WriteId>,
    /// For each disk, the latest epoch whose start it has stored.
    pub(super) stored_epochs: BTreeMap<u64, Epoch>,
    /// Whether an operator has asked to remove it by force.
    pub(super) is_removal_forced: bool,
    /// The members to which an operator has pinned it.
    pub(super) pinned_members: Option<BTreeSet<String>>,
    /// The nodes that an operator has tried to add by hand, although they are outside its rule.
    pub(super) intruders: BTreeSet<String>,
    is_removed: bool,
    has_initial_command: bool,
    /// For each disk, the lowest epoch and ballot at which it may still vote.
    promises: BTreeMap<u64, (Epoch, u64)>,
    /// For each disk, the last epoch whose votes it has given up.
    erased_epochs: BTreeMap<u64, Epoch>,
    /// The targets that the directory had while it listed each epoch.
    targets: BTreeMap<Epoch, BTreeSet<BTreeSet<String>>>,
}

struct Write {
    group: GroupId,
    /// The first epoch that decided it. A batch that is skipped or discarded is decided again, possibly in a later one.
    decided_in: Option<Epoch>,
    is_applied: bool,
}

impl Ledger {
    pub(super) fn group_mut(&mut self, id: GroupId) -> &mut GroupHistory {
        self.groups.entry(id).or_default()
    }

    /// The id of the next write.
    pub(super) fn next_write(&self) -> WriteId {
        WriteId(self.writes.len() as u32)
    }

    pub(super) fn group_of(&self, write: WriteId) -> GroupId {
        self.writes[write.0 as usize].group
    }

    pub(super) fn begin_write(&mut self, group: GroupId) -> WriteId {
        let write = self.next_write();
        self.writes.push(Write { group, decided_in: None, is_applied: false });
        write
    }

    /// An acknowledged write must be part of the history. Every replica is checked against that, so the write cannot be lost unnoticed.
    pub(super) fn record_acknowledgement(&mut self, write: WriteId) -> Result<(), Violation> {
        let Write { group, is_applied, .. } = self.writes[write.0 as usize];
        self.acknowledged_count += 1;
        self.group_mut(group).last_acknowledged = Some(write);
        is_applied
            .then_some(())
            .ok_or_else(|| Violation::new("durability", format!("write {} was acknowledged but never applied", write.0)))
    }

    /// Records the command that took a replica of the directory to this version.
    pub(super) fn record_directory_command(&mut self, version: u64, time_ms: u64, command: &Bytes) -> Result<(), Violation> {
        match self.directory_commands.get(version as usize - 1) {
            Some(first) if first == command => return Ok(()),
            Some(_) => return Err(Violation::new("agreement", format!("two commands lead to version {version} of the directory"))),
            None => self.directory_commands.push(command.clone()),
        }
        self.directory.apply(command, &ApplyContext { time_ms });
        if self.directory.version != version {
            return Err(Violation::new("agreement", format!("version {version} of the directory does not follow from its history")));
        }
        if let (_, _, Command::Update { id, target, .. }) = <(Option<u64>, String, Command)>::from_bytes(command).expect("it was applied") {
            self.group_mut(id).pinned_members = target;
        }
        for (&id, namespace) in &self.directory.namespaces {
            let history = self.groups.entry(id).or_default();
            history.pinned_members.take_if(|_| namespace.spec.placement != Placement::Pinned);
            if let Some(first) = namespace.first_configuration.as_ref().filter(|_| history.configurations.is_empty()) {
                history.configurations.insert(first.epoch, Arc::new(first.clone()));
            }
            if history.is_removed && namespace.is_live() {
                return Err(Violation::new("revived", format!("{} was removed, and exists again with its old id", namespace.name)));
            }
            history.name.clone_from(&namespace.name);
            (history.is_removed, history.has_initial_command) = (!namespace.is_live(), namespace.first_configuration.is_some());
            history.targets.entry(namespace.configuration.epoch).or_default().extend(namespace.target.clone());
        }
        Ok(())
    }

    /// Checks a replica's decision against those of the others.
    pub(super) fn record_decision(&mut self, id: GroupId, replica: ReplicaId, decision: &Decision) -> Result<(), Violation> {
        if let Value::Batch(batch) = &decision.value {
            for write in WriteId::find_all(&batch.commands) {
                self.writes.get_mut(write.0 as usize).into_iter().for_each(|write| _ = write.decided_in.get_or_insert(decision.epoch));
            }
        }
        self.group_mut(id).decisions.record(replica, decision)
    }

    /// Checks a replica's writes of one key from position `start` on.
    pub(super) fn record_writes(&mut self, id: GroupId, key: usize, list: &[WriteId], start: usize) -> Result<(), Violation> {
        let history = self.groups.entry(id).or_default();
        for (position, &write) in list.iter().enumerate().skip(start) {
            let violation =
                |kind, problem: &str| Err(Violation::new(kind, format!("write {} at {position} of key {key} {problem}", write.0)));
            match history.lists[key].get(position) {
                Some(first) if *first == write => continue,
                Some(first) => return violation("agreement", &format!("is write {} on another replica", first.0)),
                None => history.lists[key].push(write),
            }
            let Some(record) = self.writes.get_mut(write.0 as usize) else { continue };
            if record.group != id {
                return violation("not empty", "was sent to another namespace");
            }
            if std::mem::replace(&mut record.is_applied, true) {
                return violation("duplicate", "was applied before");
            }
            if position == 0 && history.has_initial_command {
                return violation("not empty", "precedes the namespace's initial command");
            }
        }
        Ok(())
    }

    /// Checks a message from a replica in `epoch`. A node that has left gets no write of a later epoch.
    pub(super) fn check_recipient(&self, id: GroupId, epoch: Epoch, node: &str, message: &Bytes) -> Result<(), Violation> {
        let mut configurations = self.groups[&id].configurations.values();
        let last_epoch = configurations.rfind(|configuration| configuration.member_by_name(node).is_some()).map(|last| last.epoch);
        if last_epoch >= Some(epoch) {
            return Ok(());
        }
        let is_later = |write: &WriteId| {
            self.writes.get(write.0 as usize).is_some_and(|write| write.decided_in.is_none() || write.decided_in > last_epoch)
        };
        match WriteId::find_all(message).find(is_later) {
            Some(write) => {
                let envelope = Envelope::decode(message);
                Err(Violation::new(
                    "leak",
                    format!("write {} is sent to {node}, whose last epoch is {last_epoch:?}, in {envelope:?}", write.0),
                ))
            }
            None => Ok(()),
        }
    }
}

impl GroupHistory {
    /// The configuration of the latest epoch.
    pub(super) fn latest(&self) -> Option<&Arc<Configuration>> {
        self.configurations.values().next_back()
    }

    /// Records a configuration that a replica has. Returns whether it is new.
    pub(super) fn record_configuration(&mut self, configuration: &Arc<Configuration>) -> Result<bool, Violation> {
        match self.configurations.get(&configuration.epoch) {
            Some(first) if first == configuration => Ok(false),
            Some(first) => Err(Violation::new("agreement", format!("one epoch has two configurations: {first:?} and {configuration:?}"))),
            None => Ok(self.configurations.insert(configuration.epoch, configuration.clone()).is_none()),
        }
    }

    /// Checks that a namespace's change of members leads to a target that the directory had for the epoch in which it was made.
    pub(super) fn check_move(&self, next: &Configuration) -> Result<(), Violation> {
        let Some((epoch, previous)) = self.configurations.range(..next.epoch).next_back() else { return Ok(()) };
        let is_replaced_by = |member: &Member, other: &Member| other.role == Role::Promised { replaces: Some(member.id) };
        let joiners = || next.members.iter().filter(|member| previous.member(member.id).is_none());
        // A promotion is automatic, and completes a replacement that was checked when it began.
        let promoted = || previous.members.iter().filter(|member| !member.role.votes() && next.voters().contains(member.id));
        let leavers = previous.members.iter().filter(|member| match next.member(member.id) {
            Some(_) => joiners().any(|joiner| is_replaced_by(member, joiner)),
            None => !promoted().any(|successor| is_replaced_by(member, successor)),
        });
        let (mut joiners, mut leavers): (Vec<_>, Vec<_>) =
            (joiners().map(|member| &member.name).collect(), leavers.map(|member| &member.name).collect());
        [&mut joiners, &mut leavers].into_iter().for_each(|names| names.retain(|name| !self.intruders.contains(*name)));
        let leads_to = |target: &BTreeSet<String>| {
            joiners.iter().all(|name| target.contains(*name)) && !leavers.iter().any(|name| target.contains(*name))
        };
        let targets = self.targets.get(epoch);
        if joiners.len() + leavers.len() == 0 || targets.into_iter().flatten().any(leads_to) {
            return Ok(());
        }
        Err(Violation::new("move", format!("{joiners:?} join and {leavers:?} leave in epoch {}, whose targets are {targets:?}", epoch.0)))
    }

    /// Records that a replica starts. It must not vote in an epoch whose votes its disk has given up.
    pub(super) fn record_start(&mut self, disk: u64) {
        self.promises.extend(self.erased_epochs.remove(&disk).map(|epoch| (disk, (Epoch(epoch.0 + 1), 0))));
    }

    /// Records that a disk votes in this epoch. `ballot` is its durable ballot, if it is known.
    pub(super) fn record_vote(&mut self, disk: u64, epoch: Epoch, ballot: Option<u64>) -> Result<(), Violation> {
        let promise = self.promises.entry(disk).or_default();
        if (epoch, ballot.unwrap_or(u64::MAX)) < *promise {
            return Err(Violation::new("persistence", format!("it had promised {promise:?}, but votes at {:?}", (epoch, ballot))));
        }
        *promise = (*promise).max((epoch, ballot.unwrap_or(0)));
        Ok(())
    }

    /// Records that a disk gives up its copy. Unless the namespace is removed, a quorum must have stored an epoch after its last as a voter.
    pub(super) fn record_erasure(&mut self, disk: u64, strategy: &Strategy) -> Result<(), Violation> {
        let votes_in = |configuration: &&Arc<Configuration>| {
            configuration.members.iter().any(|member| member.role.votes() && member.incarnation == disk)
        };
        let Some(last_epoch) = self.configurations.values().rfind(votes_in).map(|configuration| configuration.epoch) else { return Ok(()) };
        let next_epoch = Epoch(last_epoch.0 + 1);
        self.erased_epochs.insert(disk, last_epoch);
        if self.is_removed || self.configurations.range(next_epoch..).any(|(_, later)| self.has_started(later, strategy, |_| true)) {
            return Ok(());
        }
        Err(Violation::new("erased", format!("it erases its votes of epoch {}, and no quorum has stored a later epoch", last_epoch.0)))
    }

    /// Whether the group can continue with these disks.
    pub(super) fn can_survive_with(&self, strategy: &Strategy, has_disk: impl Fn(u64) -> bool + Copy) -> bool {
        for configuration in self.configurations.values().rev() {
            if !has_quorum(configuration, strategy, has_disk) {
                return false;
            }
            if self.has_started(configuration, strategy, has_disk) {
                break;
            }
        }
        true
    }

    /// Whether a quorum of these disks has stored the start of a configuration's epoch.
    fn has_started(&self, configuration: &Configuration, strategy: &Strategy, has_disk: impl Fn(u64) -> bool) -> bool {
        has_quorum(configuration, strategy, |disk| has_disk(disk) && self.stored_epochs.get(&disk) >= Some(&configuration.epoch))
    }
}

fn has_quorum(configuration: &Configuration, strategy: &Strategy, is_counted: impl Fn(u64) -> bool) -> bool {
    let members: ReplicaSet =
        configuration.members.iter().filter(|member| is_counted(member.incarnation)).map(|member| member.id).collect();
    configuration.quorum_error(strategy, members).is_none()
}
