//! The [`Mode`] of a tree's run: starts its members, and passes what they apply to the ledger.

use crate::checkers::chains::MachineRecords;
use crate::checkers::instrumented_machine::InstrumentedMachine;
use crate::checkers::ledger::Violation;
use crate::cluster::events::{InflightMessage, MachineEvent};
use crate::cluster::node::{Node, node_index, node_name};
use crate::cluster::trace::describe_epoch;
use crate::cluster::{ActiveEpisode, Mode};
use crate::tree::machine::ObservedTree;
use crate::tree::world::{Event, GROUP, TreeRun, World};
use concur_core::{Epoch, ReplicaId, Strategy};
use concur_peers::{Configuration, Member};
use concur_replica::{Output, Settings};
use std::sync::Arc;
use std::time::Duration;

impl<'a> Mode<'a> for TreeRun {
    type Event = Event;

    fn handle_event(world: &mut World, event: Event) -> Result<(), Violation> {
        match event {
            Event::ServerTick { node, boot } if world.is_running(node, boot) => world.tick_server(node)?,
            Event::ServerTick { .. } => {}
            Event::ServerReadable { connection, .. } => world.deliver_to_server(connection)?,
            Event::ClientReadable { connection } => world.deliver_to_client(connection)?,
            Event::WakeClient(client) => world.wake_client(client)?,
            Event::Backup => world.take_backup(),
            Event::EndRestore(configuration) => world.enter_epoch(&configuration, false),
            Event::Rebuild { node } => world.rebuild(node),
        }
        Ok(())
    }

    fn prepare_replica(world: &mut World, group: usize, node: usize) -> Option<(Settings, InstrumentedMachine)> {
        let settings = Settings { pending_commands_max: world.run.pending_commands_max, ..world.settings_by_name(group, node) };
        Some((settings, ObservedTree::instrumented()))
    }

    fn check_step(world: &mut World, group: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        let (machine, ledger) = (world.nodes[node].replica(group).expect("only a running replica steps").machine(), &mut world.run.ledger);
        let mut records = MachineRecords::default();
        machine.take_records(&mut records);
        records.applied_commands.iter().try_for_each(|record| ledger.record_applied(record))?;
        ObservedTree::of(machine).steps.take().into_iter().try_for_each(|step| ledger.record_step(step, world.now))?;
        std::mem::take(&mut ledger.expired_sessions).into_iter().try_for_each(|session| world.check_expiry(node, session))?;
        world.coverage.extend(out.installed_snapshot.is_some().then_some("snapshot installed"));
        if let Some(next) = out.configuration.as_ref().filter(|next| next.epoch > world.run.configuration.epoch) {
            world.coverage.extend((next.strategy != world.run.configuration.strategy).then_some("strategy switched"));
            world.coverage.extend((next.voters() != world.run.configuration.voters()).then_some("voters changed"));
            world.note(node, |_| format!("enters {}", describe_epoch(next)));
            world.enter_epoch(next, true);
        }
        Ok(())
    }

    fn take_replies(world: &mut World, _group: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        world.serve_step(node, out)
    }

    fn receive(world: &mut World, group: usize, node: usize, message: InflightMessage) -> Result<(), Violation> {
        let is_replaced = message.disk_report.incarnation != world.nodes[message.sender].disk_boot.incarnation;
        world.deliver(group, node, message, is_replaced.then_some("the sender's disk was replaced"))
    }

    fn begin_fault(world: &mut World, _index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        world.begin_fault(active)
    }

    /// A run loses at most one disk, and its group has at least three voters.
    fn can_damage(world: &World, node: usize) -> bool {
        !world.run.has_lost_disk && world.nodes[node].may_start() && !world.nodes.iter().any(Node::has_lost_state)
    }

    fn handle_lost_disk(world: &mut World, node: usize) {
        world.run.has_lost_disk = true;
        world.wipe_node(node);
        world.enter_epoch(&world.run.configuration.clone(), true);
        world.rebuild(node);
    }

    fn handle_stop(world: &mut World, node: usize) {
        world.run.frontends.remove(&node);
        for connection in 0..world.run.connections.len() {
            if world.run.connections[connection].node == node {
                world.close_connection(connection);
            }
        }
    }

    fn machine_of(&self, _group: usize, _node: usize, id: ReplicaId) -> Option<usize> {
        self.nodes_by_id.get(&id).copied()
    }

    fn strategy_of(world: &World, _group: usize, epoch: Epoch) -> Strategy {
        world.run.strategies.get(&epoch).copied().unwrap_or(world.schedule.strategy)
    }

    fn locate(_world: &World, _group: usize, node: usize, violation: Violation) -> Violation {
        Violation::new(violation.kind, format!("on n{node}, {}", violation.message))
    }
}

impl World<'_> {
    /// Makes a configuration the newest, and starts its members that have not run on their disks.
    pub(super) fn enter_epoch(&mut self, configuration: &Arc<Configuration>, is_joining: bool) {
        self.run.configuration = configuration.clone();
        self.run.strategies.insert(configuration.epoch, self.schedule.strategy_named(&configuration.strategy));
        for member in &configuration.members {
            let node = node_index(&member.name);
            self.run.nodes_by_id.insert(member.id, node);
            if !self.nodes[node].may_start() {
                self.nodes[node].groups[GROUP].host(&member.name, configuration.clone(), is_joining);
                self.schedule_after(Duration::ZERO, MachineEvent::Restart { node });
            }
        }
    }

    /// The first configuration: all machines but the last, with their present disks.
    pub(super) fn initial_configuration(&self) -> Configuration {
        let founder = |node: usize| {
            let (name, incarnation) = (node_name(node), self.nodes[node].disk_boot.incarnation);
            Member { id: ReplicaId(node as u8), peer: name.clone(), name, weight: 1, incarnation, ..Member::default() }
        };
        Configuration::initial(self.schedule.strategy.traits.name, (0..self.nodes.len() - 1).map(founder).collect())
    }
}
