//! The faults that last for a while, and the operator's changes. `network` and `frontend` inject those that strike one message.

use crate::fault::Fault;
use crate::tree::frontend::REQUEST_TIMEOUT;
use crate::tree::node::Backup;
use crate::tree::world::{Event, World, node_name};
use concur_core::Epoch;
use concur_peers::{Change, Configuration, Newcomer};
use concur_replica::{Event as ReplicaEvent, Request, RequestId};
use std::sync::Arc;
use std::time::Duration;

/// The faults that begin at a scheduled time.
pub(super) const EPISODE_FAULTS: [Fault; 11] = [
    Fault::Split,
    Fault::ClientSplit,
    Fault::Kill,
    Fault::PowerLoss,
    Fault::PowerLossAll,
    Fault::Pause,
    Fault::Suspend,
    Fault::Change,
    Fault::Observer,
    Fault::Switch,
    Fault::OldCopy,
];
/// The faults that may strike at any opportunity.
pub(super) const CONTINUOUS_FAULTS: [Fault; 4] = [Fault::Loss, Fault::Duplicate, Fault::Stale, Fault::SlowDisk];
/// The number of epochs that a real restore skips.
const RESTORE_EPOCH_GAP: u64 = 1000;
/// If one backup is restored twice, the tree's zxids rise only if the restores are in different seconds.
const RESTORE_DURATION: Duration = Duration::from_millis(1100);

impl World {
    pub(super) fn begin_fault(&mut self, fault: Fault) {
        let Some(node) = self.choose_serving_node().filter(|_| self.faults.contains(&fault)) else { return };
        // Many faults outlast a session.
        let duration = self.random_millis(200, 2 * self.parameters.session_timeout.as_millis() as u64);
        let until = self.now + duration;
        self.note(|_| format!("fault {}: n{node}, {duration:.3?}", fault.name()));
        match fault {
            Fault::Split if self.nodes.iter().all(|node| !node.is_cut_off) => {
                (0..self.nodes.len()).for_each(|other| self.nodes[other].is_cut_off = other == node || self.rng.chance(150_000));
                self.schedule(duration, Event::EndPartition);
                self.announce_peers();
            }
            Fault::ClientSplit => {
                self.nodes[node].unreachable_for_clients_until = until;
                self.cut_connections(node);
            }
            Fault::Kill => self.crash(node, duration / 2),
            Fault::PowerLoss => self.cut_power(node, duration),
            Fault::PowerLossAll => {
                for node in 0..self.nodes.len() {
                    let duration = self.random_millis(20, 1000);
                    self.cut_power(node, duration);
                }
            }
            Fault::Pause => self.process_mut(node).paused_until = until,
            Fault::Suspend => {
                let client = self.rng.below(self.clients.len() as u64) as usize;
                self.note(|_| format!("c{client} is paused"));
                self.clients[client].paused_until = until;
            }
            Fault::Change | Fault::Observer | Fault::Switch => self.request_change(node, fault),
            Fault::OldCopy if self.backup.is_some() => self.restore(),
            _ => return,
        }
        self.cover(fault.name());
    }

    fn choose_serving_node(&mut self) -> Option<usize> {
        let is_serving = |node: &usize| self.nodes[*node].process.as_ref().is_some_and(|process| process.frontend.is_serving());
        let candidates: Vec<usize> = (0..self.nodes.len()).filter(is_serving).collect();
        (!candidates.is_empty()).then(|| self.choose(&candidates))
    }

    fn cut_connections(&mut self, node: usize) {
        self.connections.iter_mut().filter(|connection| connection.node == node).for_each(|connection| connection.is_cut = true);
    }

    /// Like a crash, but clients are not told, and any number of the last unsynced records is lost.
    fn cut_power(&mut self, node: usize, duration: Duration) {
        let Some(process) = &mut self.nodes[node].process else { return };
        process.unsynced_records.truncate(self.rng.below(process.unsynced_records.len() as u64 + 1) as usize);
        self.cut_connections(node);
        self.crash(node, duration);
    }

    fn crash(&mut self, node: usize, duration: Duration) {
        self.stop(node);
        self.schedule(duration, Event::Start(node));
        self.announce_peers();
    }

    fn stop(&mut self, node: usize) {
        let process = self.nodes[node].process.take();
        self.nodes[node].disk.iter_mut().zip(process).for_each(|(disk, process)| disk.records.extend(process.unsynced_records));
        for connection in 0..self.connections.len() {
            if self.connections[connection].node == node {
                self.close_connection(connection);
            }
        }
    }

    /// Asks a member for a change, which it may refuse.
    fn request_change(&mut self, node: usize, fault: Fault) {
        let name = node_name(self.nodes.len() - 1);
        let is_spare_unused = self.nodes.last().is_some_and(|spare| spare.disk.is_none());
        let newcomer = Newcomer { peer: name.clone(), name, ..Newcomer::default() };
        let id = self.choose(&Vec::from_iter(self.configuration.voters().iter()));
        let change = match fault {
            Fault::Switch => Change::Switch { strategy: self.choose(concur_decision::registry()).traits.name.into() },
            Fault::Observer if is_spare_unused => Change::Add { newcomer, votes: false },
            Fault::Change if is_spare_unused && self.rng.chance(700_000) => Change::Replace { id, newcomer },
            _ => Change::Lead { id },
        };
        self.note(|_| format!("n{node} is asked for {change:?}"));
        let request_id = RequestId(self.next_id());
        self.offer(node, ReplicaEvent::Request { request_id, request: Request::Change { change, timeout: REQUEST_TIMEOUT } });
    }

    pub(super) fn take_backup(&mut self) {
        let Some(node) = self.choose_serving_node() else { return };
        self.store_changes(node);
        let (Some(disk), Some(process)) = (&self.nodes[node].disk, &self.nodes[node].process) else { return };
        if process.tree().history().is_some() {
            let command_count = process.replica.machine().chains().values().map(|chain| chain.count).sum();
            self.backup = Some(Backup { state: disk.state.clone(), zxid: process.tree().zxid(), command_count });
        }
    }

    /// Stops all members, and starts the initial ones from the backup, as `concur snapshot restore` does.
    fn restore(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.stop(node));
        let backup = self.backup.as_ref().expect("there is a backup");
        let next_configuration = |previous: &Configuration| {
            let (epoch, term_base) = (Epoch(previous.epoch.0 + RESTORE_EPOCH_GAP), previous.term_base + RESTORE_EPOCH_GAP);
            Configuration { epoch, asked: epoch, history: epoch, term_base, ..Configuration::clone(&self.initial_configuration) }
        };
        let mut state = backup.state.clone();
        let (configuration, entries) = concur_replica::rebase_to_epoch(&Vec::from_iter(state.clone()), next_configuration)
            .expect("a member's stored state has a configuration");
        state.extend(entries);
        self.ledger.restore(backup.zxid, backup.command_count);
        self.restore_count += 1;
        self.ledger.coverage.extend((self.restore_count > 1).then_some("second restore"));
        self.found_group(Arc::new(configuration), &state, RESTORE_DURATION);
    }

    pub(super) fn end_partition(&mut self) {
        self.note(|_| "the partition ends".into());
        self.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
        self.announce_peers();
    }

    /// Ends all faults but pauses, which end by themselves.
    pub(super) fn heal(&mut self) {
        self.faults.clear();
        self.end_partition();
        for node in 0..self.nodes.len() {
            self.nodes[node].unreachable_for_clients_until = self.now;
            self.schedule(Duration::ZERO, Event::Start(node));
        }
    }
}
