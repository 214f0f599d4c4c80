//! The [`Mode`] of a tree's run: starts its members, and passes what they apply to the ledger.

use crate::single_group::SingleGroupExt;
use crate::single_group::{SingleGroup, SingleGroupMode};
use crate::tree::client::ClientExt;
use crate::tree::faults::FaultsExt;
use crate::tree::frontend::FrontendExt;
use crate::tree::machine::ObservedTree;
use crate::tree::network::NetworkExt;
use crate::tree::world::{Event, TreeRun, World};
use concur_base::{Epoch, ReplicaId, Strategy};
use concur_replica::{Output, Settings};
use concur_simulator::{ActiveEpisode, InflightMessage, InstrumentedMachine, MachineRecords, Mode, Violation};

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
            Event::EndRestore(configuration) => world.start_members(&configuration, false),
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
        world.follow_membership(node, out);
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

    fn can_damage(world: &World, node: usize) -> bool {
        world.run.group.can_damage(&world.nodes, node)
    }

    fn handle_lost_disk(world: &mut World, node: usize) {
        world.rejoin_with_empty_disk(node);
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
        self.group.nodes_by_id.get(&id).copied()
    }

    fn strategy_of(world: &World, _group: usize, epoch: Epoch) -> Strategy {
        world.run.group.strategies.get(&epoch).copied().unwrap_or(world.schedule.strategy)
    }

    fn locate(_world: &World, _group: usize, node: usize, violation: Violation) -> Violation {
        Violation::new(violation.kind, format!("on n{node}, {}", violation.message))
    }
}

impl SingleGroupMode<'_> for TreeRun {
    fn group(&mut self) -> &mut SingleGroup {
        &mut self.group
    }

    fn is_serving(world: &World, node: usize) -> bool {
        world.run.frontends[&node].is_serving()
    }
}
