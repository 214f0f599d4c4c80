//! `Ledger` holds the one true history of the directory and of each namespace, and checks every replica against it as the run proceeds.

use crate::namespaces::host::DIRECTORY_ID;
use crate::namespaces::machine::WriteId;
use crate::namespaces::quorums::CountedQuorums;
use crate::namespaces::residency::Copies;
use bytes::Bytes;
use concur_base::{ApplyContext, Epoch, GroupId, ReplicaId, ReplicaSet, StateMachine, Value, Wire};
use concur_directory::{Command, Directory, HostedRecord, Placement, SeedSource, SuccessionStep};
use concur_network::Envelope;
use concur_peers::{Configuration, Member, Role};
use concur_replica::{Decision, MemberState, Output, Settings};
use concur_simulator::{ApplyRecord, ChainHistory, Decisions, MachineRecords, Node, Schedule, Violation, chain_divergence, group_index};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most characters of a command that a violation shows.
const COMMAND_CHARS_MAX: usize = 200;

#[derive(Default)]
pub(super) struct Ledger {
    /// The latest directory that any replica has.
    pub(super) directory: Directory,
    /// Its group, after a recovery.
    selected_directory: Option<GroupId>,
    /// The directories that a recovery has left behind. They may continue behind a partition.
    pub(super) other_directories: BTreeMap<GroupId, Directory>,
    /// The names that the operator has asked to recover or restore.
    pub(super) succession_names: BTreeSet<String>,
    pub(super) coverage: BTreeSet<&'static str>,
    pub(super) groups: BTreeMap<GroupId, GroupHistory>,
    pub(super) copies: Copies,
    writes: Vec<Write>,
    pub(super) acknowledged_count: u64,
}

/// What has happened in one group.
#[derive(Default)]
pub(super) struct GroupHistory {
    pub(super) name: String,
    /// Empty for a store.
    pub(super) kind: String,
    pub(super) configurations: BTreeMap<Epoch, Arc<Configuration>>,
    pub(super) decisions: Decisions,
    pub(super) chains: ChainHistory,
    /// The write that was first applied most recently.
    pub(super) last_applied: Option<WriteId>,
    /// The last acknowledged write.
    pub(super) last_acknowledged: Option<WriteId>,
    pub(super) acknowledged_count: u64,
    /// The most commands that a replica had applied when it answered a client. Only runs with two regions have this and `quorums`.
    pub(super) revealed_count: u64,
    pub(super) quorums: CountedQuorums,
    /// For each disk, the latest epoch whose start it has stored.
    pub(super) stored_epochs: BTreeMap<u64, Epoch>,
    /// Whether an operator has asked to remove it by force.
    pub(super) is_removal_forced: bool,
    /// The members to which an operator has pinned it.
    pub(super) pinned_members: Option<BTreeSet<String>>,
    /// The nodes that an operator has tried to add by hand, although they are outside its rule.
    pub(super) intruders: BTreeSet<String>,
    /// For a successor, the writes that each survivor had durably applied, and those of its first state.
    pub(super) offered_writes: BTreeMap<String, BTreeSet<WriteId>>,
    pub(super) seeded_writes: Option<BTreeSet<WriteId>>,
    /// Whether some directory has removed it, or given its name to a successor.
    pub(super) is_removed: bool,
    pub(super) successors: BTreeSet<GroupId>,
    /// Whether the operator has given up its former copies.
    is_released: bool,
    /// For a successor, the nodes that were ordered to seal its predecessor.
    sealing_nodes: BTreeSet<String>,
    has_initial_command: bool,
    /// For each disk, the lowest epoch in which it may still vote.
    promises: BTreeMap<u64, Epoch>,
    /// For each disk, the last epoch whose votes it has given up.
    erased_epochs: BTreeMap<u64, Epoch>,
    /// The targets that the directory had while it listed each epoch.
    targets: BTreeMap<Epoch, BTreeSet<BTreeSet<String>>>,
    /// The same for its lists of observers.
    observer_lists: BTreeMap<Epoch, BTreeSet<BTreeSet<String>>>,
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

    pub(super) fn directory_id(&self) -> GroupId {
        self.selected_directory.unwrap_or(DIRECTORY_ID)
    }

    pub(super) fn is_directory(&self, id: GroupId) -> bool {
        id == self.directory_id() || self.other_directories.contains_key(&id)
    }

    pub(super) fn has_recovered_directory(&self) -> bool {
        !self.other_directories.is_empty()
    }

    pub(super) fn select_directory(&mut self, id: GroupId) {
        let Some(directory) = self.other_directories.remove(&id) else { return };
        let previous = std::mem::replace(&mut self.directory, directory);
        self.other_directories.insert(self.directory_id(), previous);
        self.selected_directory = Some(id);
    }

    /// Begins another cluster, which uses the same ids.
    pub(super) fn forget_groups(&mut self) {
        (self.directory, self.groups, self.copies) = Default::default();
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
        let (history, pending) = (&self.groups[&group], &self.directory.successions.pending);
        self.coverage.extend((!history.successors.is_empty()).then_some("replaced namespace written"));
        self.coverage.extend(pending.values().any(|order| order.name != history.name).then_some("bystander written during a succession"));
        self.group_mut(group).last_acknowledged = Some(write);
        self.group_mut(group).acknowledged_count += 1;
        is_applied
            .then_some(())
            .ok_or_else(|| Violation::new("durability", format!("write {} was acknowledged but never applied", write.0)))
    }

    /// Checks a replica's votes, decisions and state after its start or a step. Returns the number of commands that it has applied.
    pub(super) fn record_step(&mut self, id: GroupId, node: &Node, out: &Output, is_start: bool) -> Result<u64, Violation> {
        let (replica, local) = (node.replica(group_index(id)).expect("only a running replica steps"), &node.groups[group_index(id)]);
        let (Settings { config, configuration, incarnation, .. }, mut records) = (replica.settings(), MachineRecords::default());
        out.decisions.iter().try_for_each(|decision| self.record_decision(id, config.me, decision))?;
        replica.machine().take_records(&mut records);
        for record in &records.applied_commands {
            if self.group_mut(id).chains.record(record).map_err(chain_divergence)? {
                if self.is_directory(id) { self.record_directory_command(id, record)? } else { self.record_write(id, record)? }
            }
        }
        self.coverage.extend(out.installed_snapshot.is_some().then_some("snapshot installed"));
        let history = self.group_mut(id);
        if is_start || out.installed_snapshot.is_some() {
            history.chains.find_divergence(replica.machine().chains()).map_or(Ok(()), |position| Err(chain_divergence(position)))?;
        }
        if !local.stored_state.is_empty() {
            history.stored_epochs.insert(*incarnation, local.stored_epoch);
        }
        if replica.role() == MemberState::Voter {
            history.record_vote(*incarnation, config.epoch)?;
            // A recovered directory gives up a successor that has never started.
            let successors = self.groups[&id].successors.iter().map(|successor| &self.groups[successor]);
            let mut successors = successors.filter(|successor| !self.has_recovered_directory() || !successor.stored_epochs.is_empty());
            if successors.any(|successor| configuration.member(config.me).is_some_and(|own| successor.sealing_nodes.contains(&own.name))) {
                return Err(Violation::new("seal", "it votes, although it has confirmed its seal and a successor has the name"));
            }
        }
        Ok(records.applied_commands.len() as u64)
    }

    /// Checks a write that no replica has applied before.
    fn record_write(&mut self, id: GroupId, applied: &ApplyRecord) -> Result<(), Violation> {
        let (write, history) =
            (WriteId::find_all(&applied.body).next().expect("a namespace gets only writes"), self.groups.entry(id).or_default());
        let violation = |kind, problem: &str| Err(Violation::new(kind, format!("write {} {problem}", write.0)));
        let is_too_early = history.awaits_initial_command();
        history.last_applied = Some(write);
        let Some(record) = self.writes.get_mut(write.0 as usize) else { return Ok(()) };
        self.coverage.insert(if history.kind.is_empty() { "store written" } else { "tree written" });
        match std::mem::replace(&mut record.is_applied, true) {
            _ if record.group != id => violation("not empty", "was sent to another namespace"),
            true => violation("duplicate", "was applied before"),
            false if is_too_early => violation("not empty", "precedes the namespace's initial command"),
            false => Ok(()),
        }
    }

    /// Applies a command of the directory that no replica has applied before.
    fn record_directory_command(
        &mut self,
        id: GroupId,
        ApplyRecord { body: command, reply, time_ms, .. }: &ApplyRecord,
    ) -> Result<(), Violation> {
        self.coverage.extend((id != self.directory_id()).then_some("former directory continued"));
        let is_recovered = self.has_recovered_directory();
        let directory = self.other_directories.get_mut(&id).unwrap_or(&mut self.directory);
        let (version, pending) = (directory.version, directory.successions.pending.clone());
        if directory.apply(command, &ApplyContext { time_ms: *time_ms }) != reply {
            return Err(Violation::new("agreement", format!("a reply at version {version} does not follow from the directory's history")));
        }
        directory.check_invariants().map_err(|broken| {
            let (.., command) = <(Option<u64>, String, Command)>::from_bytes(command).expect("nodes propose valid commands");
            // A command may carry whole configurations, and its beginning names it.
            let description: String = format!("{command:?}").chars().take(COMMAND_CHARS_MAX).collect();
            Violation::new("directory", format!("{broken}, after this command at version {version}: {description}"))
        })?;
        if directory.version == version {
            return Ok(());
        }
        let mut released_name = None;
        match <(Option<u64>, String, Command)>::from_bytes(command).expect("it was applied").2 {
            Command::Update { id, target, .. } | Command::ChangePlacement { id, target, .. } | Command::Replan { id, target, .. } => {
                self.groups.entry(id).or_default().pinned_members = target;
            }
            Command::Remove { id, .. } => released_name = self.groups.get(&id).map(|history| history.name.clone()),
            Command::ReleaseFormerCopies { name } => released_name = Some(name),
            Command::Succession(
                id,
                SuccessionStep::Begin(order)
                | SuccessionStep::BeginWithDroppedVoters { succession: order, .. }
                | SuccessionStep::BeginWithUndoneErasures { succession: order, .. },
            ) => {
                let history = self.groups.entry(id).or_default();
                (history.name, history.sealing_nodes) = (order.name, order.awaited);
            }
            Command::Succession(id, SuccessionStep::Complete) => {
                let order = &pending[&id];
                self.coverage.insert(match (&order.source, order.predecessor) {
                    (SeedSource::Copy { .. } | SeedSource::Parent { .. }, _) => "namespace recovered",
                    (SeedSource::Upload { .. }, Some(_)) => "namespace restored",
                    (SeedSource::Upload { .. }, None) => "namespace restored under a free name",
                });
                if let Some(history) = order.predecessor.and_then(|predecessor| self.groups.get_mut(&predecessor)) {
                    history.successors.insert(id);
                }
            }
            _ => {}
        }
        for (id, history) in &mut self.groups {
            history.is_released |= released_name.as_ref() == Some(&history.name) && directory.removed_ids.contains(id);
        }
        for (&id, namespace) in &directory.namespaces {
            let history = self.groups.entry(id).or_default();
            history.pinned_members.take_if(|_| namespace.spec.placement != Placement::Pinned);
            if let Some(first) = namespace.first_configuration.as_ref().filter(|_| history.configurations.is_empty()) {
                history.configurations.insert(first.epoch, Arc::new(first.clone()));
            }
            if history.is_removed && namespace.is_live() && !is_recovered {
                return Err(Violation::new("revived", format!("{} was removed, and exists again with its old id", namespace.name)));
            }
            history.name.clone_from(&namespace.name);
            history.is_removed |= !namespace.is_live();
            history.has_initial_command = namespace.first_configuration.is_some() && history.seeded_writes.is_none();
            history.observer_lists.entry(namespace.configuration.epoch).or_default().extend(namespace.spec.observers.clone());
            let targets = history.targets.entry(namespace.configuration.epoch).or_default();
            targets.extend(namespace.target.clone());
            self.coverage.extend((targets.len() > 1).then_some("target replaced during a move"));
            let is_reverted = targets.len() > 1 && namespace.target == Some(namespace.voters());
            let is_unlisted = |member: &Member| namespace.configuration.member_by_name(&member.name).is_none();
            let has_unlisted_member = history.latest().is_some_and(|latest| latest.members.iter().any(is_unlisted));
            self.coverage.extend((is_reverted && has_unlisted_member).then_some("move reverted behind a change"));
        }
        Ok(())
    }

    /// Checks a replica's decision against those of the others.
    fn record_decision(&mut self, id: GroupId, replica: ReplicaId, decision: &Decision) -> Result<(), Violation> {
        if let Value::Batch(batch) = &decision.value {
            for write in WriteId::find_all(&batch.commands) {
                self.writes.get_mut(write.0 as usize).into_iter().for_each(|write| _ = write.decided_in.get_or_insert(decision.epoch));
            }
        }
        self.group_mut(id).decisions.record(replica, decision)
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
        let changes_only_observers = joiners().chain(leavers.clone()).all(|member| member.role == Role::Observer);
        let (mut joiners, mut leavers): (Vec<_>, Vec<_>) =
            (joiners().map(|member| &member.name).collect(), leavers.map(|member| &member.name).collect());
        [&mut joiners, &mut leavers].into_iter().for_each(|names| names.retain(|name| !self.intruders.contains(*name)));
        let leads_to = |target: &BTreeSet<String>| {
            joiners.iter().all(|name| target.contains(*name)) && !leavers.iter().any(|name| target.contains(*name))
        };
        let targets = self.targets.get(epoch);
        let observer_lists = self.observer_lists.get(epoch).filter(|_| changes_only_observers);
        if joiners.len() + leavers.len() == 0 || targets.into_iter().chain(observer_lists).flatten().any(leads_to) {
            return Ok(());
        }
        Err(Violation::new("move", format!("{joiners:?} join and {leavers:?} leave in epoch {}, whose targets are {targets:?}", epoch.0)))
    }

    /// Records that a replica starts. It must not vote in an epoch whose votes its disk has given up.
    pub(super) fn record_start(&mut self, disk: u64, record: &HostedRecord) {
        self.promises.extend(self.erased_epochs.remove(&disk).map(|epoch| (disk, Epoch(epoch.0 + 1))));
        // A founder needs nothing but its record to start the first epoch.
        if !record.has_joined {
            self.stored_epochs.entry(disk).or_insert(record.configuration.epoch);
        }
    }

    /// Records that a disk votes in this epoch. The cluster checks its ballots.
    fn record_vote(&mut self, disk: u64, epoch: Epoch) -> Result<(), Violation> {
        match self.promises.insert(disk, epoch).filter(|promise| epoch < *promise) {
            Some(promise) => Err(Violation::new("persistence", format!("it had promised {promise:?}, but votes in {epoch:?}"))),
            None => Ok(()),
        }
    }

    /// Whether it is a new store that no replica has initialised.
    pub(super) fn awaits_initial_command(&self) -> bool {
        self.has_initial_command && self.kind.is_empty() && self.last_applied.is_none()
    }

    /// Records that a disk gives up its copy. Unless the operator has removed or released the group, a quorum must have stored an
    /// epoch after its last as a voter.
    pub(super) fn record_erasure(&mut self, disk: u64, schedule: &Schedule) -> Result<(), Violation> {
        let votes_in = |configuration: &&Arc<Configuration>| {
            configuration.members.iter().any(|member| member.role.votes() && member.incarnation == disk)
        };
        let Some(last_epoch) = self.configurations.values().rfind(votes_in).map(|configuration| configuration.epoch) else { return Ok(()) };
        let next_epoch = Epoch(last_epoch.0 + 1);
        self.erased_epochs.insert(disk, last_epoch);
        let has_started = |later: &Configuration| self.has_started(later, schedule, |_| true) || self.has_granted_pair_started(later);
        if self.is_released || self.configurations.range(next_epoch..).any(|(_, later)| has_started(later)) {
            return Ok(());
        }
        Err(Violation::new("erased", format!("it erases its votes of epoch {}, and no quorum has stored a later epoch", last_epoch.0)))
    }

    /// Whether the group can continue with these disks.
    pub(super) fn can_survive_with(&self, schedule: &Schedule, has_disk: impl Fn(u64) -> bool + Copy) -> bool {
        for configuration in self.configurations.values().rev() {
            if !has_quorum(configuration, schedule, has_disk) {
                return false;
            }
            if self.has_started(configuration, schedule, has_disk) {
                break;
            }
        }
        true
    }

    /// Whether a configuration's epoch was granted to a pair that has stored its start.
    fn has_granted_pair_started(&self, configuration: &Configuration) -> bool {
        let has_stored = |member: &&Member| self.stored_epochs.get(&member.incarnation) >= Some(&configuration.epoch);
        let members: ReplicaSet = configuration.members.iter().filter(has_stored).map(|member| member.id).collect();
        self.quorums.granted_pair(configuration.epoch).is_some_and(|pair| pair.is_subset(members))
    }

    /// Whether a quorum of these disks has stored the start of a configuration's epoch.
    pub(super) fn has_started(&self, configuration: &Configuration, schedule: &Schedule, has_disk: impl Fn(u64) -> bool) -> bool {
        has_quorum(configuration, schedule, |disk| has_disk(disk) && self.stored_epochs.get(&disk) >= Some(&configuration.epoch))
    }
}

fn has_quorum(configuration: &Configuration, schedule: &Schedule, is_counted: impl Fn(u64) -> bool) -> bool {
    let members: ReplicaSet =
        configuration.members.iter().filter(|member| is_counted(member.incarnation)).map(|member| member.id).collect();
    configuration.quorum_error(&schedule.strategy_named(&configuration.strategy), members).is_none()
}
