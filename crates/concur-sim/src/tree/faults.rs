//! The faults that have a meaning of their own for a tree, and the operator's changes.

use crate::checkers::ledger::Violation;
use crate::cluster::node::node_name;
use crate::cluster::{ActiveEpisode, Mode};
use crate::fault::{Episode, Fault};
use crate::tree::frontend::REQUEST_TIMEOUT;
use crate::tree::world::{Backup, Event, GROUP, World, tree_of};
use concur_core::{Epoch, ReplicaId};
use concur_peers::{Change, Configuration, Member, Newcomer};
use concur_replica::{Event as ReplicaEvent, Request, RequestId};
use std::sync::Arc;
use std::time::Duration;

/// The faults that begin at a scheduled time.
pub(super) const EPISODE_FAULTS: [Fault; 12] = [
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
    Fault::LostDisk,
];
/// The faults that may strike at any opportunity, with their strengths.
pub(super) const CONTINUOUS_FAULTS: [(Fault, u32); 4] = [(Fault::Loss, 4), (Fault::Duplicate, 2), (Fault::Stale, 16), (Fault::SlowDisk, 1)];
const REBUILD_INTERVAL: Duration = Duration::from_millis(500);
/// The number of epochs that a real restore skips.
const RESTORE_EPOCH_GAP: u64 = 1000;
/// If one backup is restored twice, the tree's zxids rise only if the restores are in different seconds.
const RESTORE_DURATION: Duration = Duration::from_millis(1100);

impl World<'_> {
    pub(super) fn begin_fault(&mut self, active: &ActiveEpisode) -> Result<(), Violation> {
        let (Episode { fault, lasts, nodes, .. }, node) = (active.episode.clone(), active.episode.first_node());
        match fault {
            Fault::Suspend => {
                let client = self.rng.below(self.run.clients.len() as u64) as usize;
                self.note_client(client, "is paused");
                self.run.clients[client].paused_until = self.now + lasts;
            }
            Fault::Change | Fault::Observer | Fault::Switch => {
                let change = self.random_change(fault);
                self.request_change(change);
            }
            Fault::OldCopy if self.run.backup.is_some() && self.choose_serving_node().is_some() => self.restore(),
            Fault::LostDisk if Mode::can_damage(self, node) => Mode::handle_lost_disk(self, node),
            // `frontend` refuses single commands while a disk is slow.
            Fault::OldCopy | Fault::LostDisk | Fault::SlowDisk => return Ok(()),
            // Clients are not told of these.
            Fault::ClientSplit | Fault::PowerLoss | Fault::PowerLossAll => {
                self.run
                    .connections
                    .iter_mut()
                    .for_each(|connection| connection.is_cut |= nodes.contains(ReplicaId(connection.node as u8)));
                return self.begin_machine_fault(active);
            }
            _ => return self.begin_machine_fault(active),
        }
        self.coverage.insert(fault.name());
        Ok(())
    }

    fn choose_serving_node(&mut self) -> Option<usize> {
        self.choose_node(|world, node| world.run.frontends[&node].is_serving())
    }

    /// Asks for a rebuild whenever the newest configuration gives the vote to a node's lost disk.
    pub(super) fn rebuild(&mut self, node: usize) {
        let has_lost_vote = |member: &&Member| member.role.votes() && member.incarnation != self.nodes[node].disk_boot.incarnation;
        if let Some(&Member { id, .. }) = self.run.configuration.member_by_name(&node_name(node)).filter(has_lost_vote) {
            self.coverage.insert("voter rebuilt");
            self.request_change(Change::Rebuild { id });
        }
        self.schedule_after(REBUILD_INTERVAL, Event::Rebuild { node });
    }

    fn random_change(&mut self, fault: Fault) -> Change {
        let name = node_name(self.nodes.len() - 1);
        let is_spare_unused = self.nodes.last().is_some_and(|spare| !spare.is_member());
        let newcomer = Newcomer { peer: name.clone(), name, ..Newcomer::default() };
        let id = self.pick(&Vec::from_iter(self.run.configuration.voters().iter()));
        match fault {
            Fault::Switch => Change::Switch { strategy: self.pick(concur_decision::all_strategies()).traits.name.into() },
            Fault::Observer if is_spare_unused => Change::Add { newcomer, votes: false },
            Fault::Change if is_spare_unused && self.rng.chance(700_000) => Change::Replace { id, newcomer },
            _ => Change::Lead { id },
        }
    }

    /// Asks a member for a change, which it may refuse.
    fn request_change(&mut self, change: Change) {
        let Some(node) = self.choose_serving_node() else { return };
        self.note(node, |_| format!("is asked to {change}"));
        let request = Request::ChangeInEpoch { epoch: self.run.configuration.epoch, change, timeout: REQUEST_TIMEOUT };
        let request_id = RequestId(self.next_id());
        self.queue_input(GROUP, node, ReplicaEvent::Request { request_id, request });
    }

    pub(super) fn take_backup(&mut self) {
        let Some(node) = self.choose_serving_node().filter(|&node| tree_of(&self.nodes[node]).history().is_some()) else { return };
        let chains = self.nodes[node].replica(GROUP).into_iter().flat_map(|replica| replica.machine().chains().values());
        let (command_count, zxid) = (chains.map(|chain| chain.count).sum(), tree_of(&self.nodes[node]).zxid());
        self.run.backup = Some(Backup { state: self.applied_state(GROUP, node), zxid, command_count });
    }

    /// Stops all members, and starts the initial ones from the backup, as `concur snapshot restore` does.
    fn restore(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.wipe_node(node));
        let backup = self.run.backup.as_ref().expect("there is a backup");
        let next_configuration = |previous: &Configuration| {
            let (epoch, term_base) = (Epoch(previous.epoch.0 + RESTORE_EPOCH_GAP), previous.term_base + RESTORE_EPOCH_GAP);
            Configuration { epoch, asked: epoch, history: epoch, term_base, ..self.initial_configuration() }
        };
        let mut state = backup.state.clone();
        let (configuration, entries) = concur_replica::rebase_to_epoch(&Vec::from_iter(state.clone()), next_configuration)
            .expect("a member's stored state has a configuration");
        state.extend(entries);
        self.run.ledger.restore(backup.zxid, backup.command_count);
        self.coverage.extend(std::mem::replace(&mut self.run.has_restored, true).then_some("second restore"));
        let (spare, founders) = self.nodes.split_last_mut().expect("a run has machines");
        spare.groups[GROUP].leave();
        founders.iter_mut().for_each(|node| node.groups[GROUP].stored_state.clone_from(&state));
        self.schedule_after(RESTORE_DURATION, Event::EndRestore(Arc::new(configuration)));
    }
}
