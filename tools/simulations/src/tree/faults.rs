//! The faults that have a meaning of their own for a tree, and the operator's changes.

use crate::single_group::REBUILD_INTERVAL;
use crate::single_group::SingleGroupExt;
use crate::tree::world::WorldExt;
use crate::tree::world::{Backup, Event, GROUP, World, tree_of};
use concur_base::ReplicaId;
use concur_simulator::{ActiveEpisode, Episode, Fault, Mode, Violation};
use easy_ext::ext;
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
/// If one backup is restored twice, the tree's zxids rise only if the restores are in different seconds.
const RESTORE_DURATION: Duration = Duration::from_millis(1100);

#[ext(FaultsExt)]
pub(super) impl World<'_> {
    fn begin_fault(&mut self, active: &ActiveEpisode) -> Result<(), Violation> {
        let (Episode { fault, lasts, nodes, .. }, node) = (active.episode.clone(), active.episode.first_node());
        match fault {
            Fault::Suspend => {
                let client = self.rng.below(self.run.clients.len() as u64) as usize;
                self.note_client(client, "is paused");
                self.run.clients[client].paused_until = self.now + lasts;
            }
            Fault::Change | Fault::Observer | Fault::Switch => self.request_random_change(fault),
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

    fn rebuild(&mut self, node: usize) {
        self.rebuild_lost_vote(node);
        self.schedule_after(REBUILD_INTERVAL, Event::Rebuild { node });
    }

    fn take_backup(&mut self) {
        let Some(node) = self.choose_serving_node().filter(|&node| tree_of(&self.nodes[node]).history().is_some()) else { return };
        let chains = self.nodes[node].replica(GROUP).into_iter().flat_map(|replica| replica.machine().chains().values());
        let (command_count, zxid) = (chains.map(|chain| chain.count).sum(), tree_of(&self.nodes[node]).zxid());
        self.run.backup = Some(Backup { state: self.applied_state(GROUP, node), zxid, command_count });
    }

    fn restore(&mut self) {
        let Backup { state, zxid, command_count } = self.run.backup.clone().expect("there is a backup");
        let configuration = self.install_backup(state, false);
        self.run.ledger.restore(zxid, command_count);
        self.schedule_after(RESTORE_DURATION, Event::EndRestore(configuration));
    }
}
