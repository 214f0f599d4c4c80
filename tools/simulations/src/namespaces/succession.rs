//! A node's steps in the recovery or the restore of a namespace, and their checks.

use crate::namespaces::driver::DriverExt;
use crate::namespaces::machine::WriteId;
use crate::namespaces::world::World;
use crate::namespaces::world::WorldExt;
use concur_base::{GroupId, Ordering};
use concur_directory::{Command, CopyPosition, HostingState, Seed, SuccessionStep};
use concur_peers::Configuration;
use concur_replica::{RecoveredState, epoch_start_entries, machine_key, replay_log};
use concur_simulator::{StateEntries, Violation, group_index, is_chain_key, node_name};
use easy_ext::ext;
use std::collections::BTreeSet;

#[ext(SuccessionExt)]
pub(super) impl World<'_> {
    /// Checks that a node seals only namespaces that the operator has asked to recover or restore.
    fn check_seals(&self, node: usize, hosting: &HostingState) -> Result<(), Violation> {
        let ledger = &self.run.ledger;
        match hosting.seals.keys().find(|group| !ledger.succession_names.contains(&ledger.groups[*group].name)) {
            Some(&group) => Err(self.locate(node, group, Violation::new("bystander", "it is sealed, although no order names it"))),
            None => Ok(()),
        }
    }

    /// The command with which a node offers its sealed copy.
    fn report_position(&mut self, node: usize, successor: GroupId, group: GroupId) -> Result<Command, Violation> {
        let position = self.replay_copy(node, group)?.map(|(position, _)| position);
        self.note(node, |_| format!("has {position:?}"));
        let committed = writes_in(&self.nodes[node].groups[group_index(group)].stored_state);
        self.run.ledger.group_mut(successor).offered_writes.insert(node_name(node), committed);
        Ok(Command::Succession(successor, SuccessionStep::ConfirmSeal { node: node_name(node), position }))
    }

    /// Installs a successor's first state. Returns whether the node has that state.
    fn install_seed(&mut self, node: usize, group: GroupId, seed: &Seed) -> Result<bool, Violation> {
        let disk = self.incarnation(node);
        let source = match seed.copy {
            Some(copied) => self.replay_copy(node, copied)?.map(|(position, state)| (position.epoch, state)),
            None => self.run.hosts[node].uploads.get(&(disk, group)).map(|backup| (backup.configuration.epoch, backup.state.clone())),
        };
        let Some((epoch, mut state)) = source else { return Ok(false) };
        let (is_total_order, history) = (self.schedule.strategy.traits.order == Ordering::Total, self.run.ledger.group_mut(group));
        // A store that is ordered per key keeps only its latest values.
        history.seeded_writes = Some(if seed.is_per_key { BTreeSet::new() } else { writes_in(&state) });
        if seed.configuration.epoch <= epoch {
            return Err(Violation::new("fencing", format!("{} continues below epoch {}", seed.name, epoch.0)));
        }
        for (survivor, committed) in history.offered_writes.iter().filter(|_| is_total_order) {
            if let Some(write) = history.seeded_writes.iter().find_map(|seeded| committed.difference(seeded).next()) {
                return Err(Violation::new("recovery", format!("{} loses write {}, which {survivor} has applied", seed.name, write.0)));
            }
        }
        self.run.ledger.copies.record_seed(group, disk, node);
        // The successor's chains start empty.
        state.retain(|key, _| !machine_key(key).is_some_and(|key| is_chain_key(&key)));
        self.install_state(node, group, state, &seed.configuration);
        Ok(true)
    }

    /// Atomically stores a new group's state, at the start of its first epoch.
    fn install_state(&mut self, node: usize, group: GroupId, mut state: StateEntries, configuration: &Configuration) {
        state.extend(epoch_start_entries(configuration));
        let local = &mut self.nodes[node].groups[group_index(group)];
        local.replace_state(state);
        local.stored_epoch = configuration.epoch;
    }

    /// The position and the state of a stopped replica at the end of its log, if it has a state.
    fn replay_copy(&mut self, node: usize, group: GroupId) -> Result<Option<(CopyPosition, StateEntries)>, Violation> {
        if self.replica(node, group).is_some() {
            return Err(self.locate(node, group, Violation::new("seal", "it offers its copy, and still runs")));
        }
        let Some((settings, machine)) = self.replica_parts(node, group) else { return Ok(None) };
        let records = self.nodes[node].process.iter().filter_map(|process| process.idle_records.get(&group)).flatten().cloned().collect();
        let mut state = self.nodes[node].groups[group_index(group)].stored_state.clone();
        let log = replay_log(settings, RecoveredState { records, state_entries: Vec::from_iter(state.clone()) }, None, machine)
            .map_err(|error| self.locate(node, group, Violation::new("damage", format!("its log cannot be replayed: {error}"))))?;
        let frontier = log.replica.mark().frontier;
        let position = CopyPosition {
            is_sound: !log.replica.is_diverged(),
            committed: log.committed(),
            epoch: frontier.epoch,
            logged_ms: log.logged_ms(),
            applied: log.applied_count,
            term: log.replica.term(),
            batch_counts: log.batch_counts(),
        };
        state.retain(|key, _| !log.is_full_state && !log.changes.contains_key(key));
        state.extend(log.changes.into_iter().filter_map(|(key, value)| Some((key, value?))));
        Ok(log.replica.has_state().then_some((position, state)))
    }
}

fn writes_in(state: &StateEntries) -> BTreeSet<WriteId> {
    state.values().flat_map(|value| WriteId::find_all(value)).collect()
}
