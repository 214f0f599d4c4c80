//! The faults that have a meaning of their own in a run with namespaces.

use crate::namespaces::operator::OperatorExt;
use crate::namespaces::operator::update;
use crate::namespaces::world::{Event, PRIMARY_ID, World};
use concur_base::GroupId;
use concur_directory::{AdminRequest, NodeState};
use concur_simulator::{ActiveEpisode, Episode, Fault, Mode, Violation, group_index, node_name};
use easy_ext::ext;
use std::time::Duration;

/// The faults that begin at a scheduled time.
pub(super) const EPISODE_FAULTS: [Fault; 7] =
    [Fault::Split, Fault::PowerLoss, Fault::PowerLossAll, Fault::Kill, Fault::Delay, Fault::SlowEngine, Fault::LostDisk];
/// The faults that may strike at any opportunity, with their strengths.
pub(super) const CONTINUOUS_FAULTS: [(Fault, u32); 5] =
    [(Fault::Loss, 5), (Fault::Duplicate, 2), (Fault::Stale, 16), (Fault::Pause, 1), (Fault::Chase, 1)];

#[ext(FaultsExt)]
pub(super) impl World<'_> {
    fn begin_fault(&mut self, active: &ActiveEpisode) -> Result<(), Violation> {
        let (Episode { fault, lasts, strength, .. }, node) = (active.episode.clone(), active.episode.first_node());
        match fault {
            Fault::Kill if !self.run.apply.is_enabled => {
                self.plan_requests_during_absence(node);
                self.begin_machine_fault(active)?;
            }
            Fault::Delay => self.note(node, |_| "gets no messages of the directory".into()),
            Fault::SlowEngine if strength.is_multiple_of(2) => {
                // Its copy of the directory goes back by this much at the crash.
                self.note(node, |_| format!("does not store the directory for {:.3?}", 2 * lasts));
                self.nodes[node].groups[group_index(self.run.hosts[node].directory_id())].unflushed_until = self.now + 2 * lasts;
                self.schedule_after(2 * lasts, Event::Crash { node, boot: self.nodes[node].boot_count });
            }
            Fault::LostDisk if Mode::can_damage(self, node) => {
                self.cut_power(node, self.now + lasts);
                self.note(node, |_| "loses its disk".into());
                Mode::handle_lost_disk(self, node);
            }
            // `agent` pauses and crashes between two operations.
            Fault::LostDisk | Fault::Pause | Fault::Chase => return Ok(()),
            _ => return self.begin_machine_fault(active),
        }
        self.coverage.insert(fault.name());
        Ok(())
    }

    /// While a node is down, one of its namespaces is removed and created again, or changes all its other members.
    fn plan_requests_during_absence(&mut self, node: usize) {
        let (name, directory) = (node_name(node), &self.run.ledger.directory);
        let namespaces = directory.live_namespaces().filter(|(_, namespace)| namespace.voters().contains(&name));
        let namespaces: Vec<_> = namespaces.map(|(group, namespace)| (group, namespace.name.clone(), namespace.voters())).collect();
        let active_nodes = directory.nodes.iter().filter(|(_, node)| node.state == NodeState::Active).map(|(name, _)| name.clone());
        let active_nodes: Vec<String> = active_nodes.collect();
        let Some((group, namespace, voters)) = self.choose(&namespaces) else { return };
        let (outsiders, insiders): (Vec<_>, Vec<_>) =
            active_nodes.into_iter().filter(|other| *other != name).partition(|other| !voters.contains(other));
        let requests = if group == PRIMARY_ID || outsiders.len() >= 2 {
            let members = [name].into_iter().chain(outsiders).chain(insiders).take(3).collect();
            vec![update(namespace, |update| update.members = Some(members)); 3]
        } else {
            vec![
                AdminRequest::RemoveNamespace { name: namespace.clone(), force: true },
                self.creation(&namespace, 3),
                self.creation(&namespace, 2),
            ]
        };
        for (seconds, request) in (1..).zip(requests) {
            self.schedule_after(Duration::from_secs(seconds), Event::Request(Box::new(request)));
        }
    }

    /// Whether the directory and every namespace can continue without a disk.
    fn can_survive_without(&self, lost_disk: u64) -> bool {
        let can_survive = |group: GroupId| self.run.ledger.groups[&group].can_survive_with(self.schedule, |disk| disk != lost_disk);
        self.run.ledger.directory.live_namespaces().map(|(group, _)| group).chain([self.run.ledger.directory_id()]).all(can_survive)
    }
}
