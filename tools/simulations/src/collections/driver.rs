//! The state and the [`Mode`] of a run: passes what the members apply to the ledger, and restores them from a backup.

use super::application::{Application, Entry};
use super::clients::claimed_effects;
use super::ledger::Ledger;
use crate::collections::clients::ClientsExt;
use crate::script::Turns;
use crate::single_group::SingleGroupExt;
use crate::single_group::{GROUP, REBUILD_INTERVAL, SingleGroup, SingleGroupMode};
use concur_base::{DEADLINE_TOLERANCE_MS, Epoch, ReplicaId, StateMachine, Strategy};
use concur_replica::{MemberState, Output, RequestId, Settings};
use concur_simulator::{
    ActiveEpisode, ChainHistory, Cluster, Fault, InflightMessage, InstrumentedMachine, MachineRecords, Mode, ModeEvent, Node, StateEntries,
    Violation, chain_divergence,
};
use concur_typed::{Claim, Cursor, Typed};
use easy_ext::ext;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) type World<'a> = Cluster<'a, CollectionsRun>;

#[derive(Default)]
pub(super) struct CollectionsRun {
    pub(super) turns: Turns,
    pub(super) group: SingleGroup,
    pub(super) ledger: Ledger,
    pub(super) requests: BTreeMap<(usize, RequestId), Purpose>,
    pub(super) subscriptions: BTreeMap<usize, Subscription>,
    pub(super) restore_count: usize,
    chains: ChainHistory,
    /// A member's state, with its numbers of commands and of entries.
    backup: Option<(StateEntries, u64, usize)>,
}

pub(super) enum Purpose {
    Write,
    Claim,
    /// A client reads the next page, or else queries its first cursor.
    Read(usize, Option<Subscription>),
}

/// A client's cursor, and the position in the ledger that it must stand for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Subscription {
    pub(super) cursor: Cursor,
    pub(super) entry_count: usize,
    pub(super) restore_count: usize,
}

pub(super) enum Event {
    WakeClient(usize),
    FinishDelivery(Claim),
    Backup,
    Rebuild(usize),
}

impl ModeEvent for Event {
    fn node(&self) -> Option<usize> {
        None
    }
}

impl Mode<'_> for CollectionsRun {
    type Event = Event;

    fn handle_event(world: &mut World, event: Event) -> Result<(), Violation> {
        match event {
            Event::WakeClient(client) => world.wake_client(client),
            Event::FinishDelivery(claim) => world.finish_delivery(claim),
            Event::Backup => world.take_backup(),
            Event::Rebuild(node) => {
                world.rebuild_lost_vote(node);
                world.schedule_after(REBUILD_INTERVAL, event);
            }
        }
        Ok(())
    }

    fn prepare_replica(world: &mut World, group: usize, node: usize) -> Option<(Settings, InstrumentedMachine)> {
        Some((world.settings_by_name(group, node), InstrumentedMachine::wrap(Box::new(Typed::<Application>::default()), None)))
    }

    fn check_step(world: &mut World, _group: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        let (mut records, mut claimed) = (MachineRecords::default(), Vec::new());
        let (instrumented, machine) = machines_of(&world.nodes[node]);
        instrumented.take_records(&mut records);
        for record in &records.applied_commands {
            if world.run.chains.record(record).map_err(chain_divergence)? {
                claimed.extend(claimed_effects(&record.reply));
            }
        }
        let entries: Vec<Entry> = machine.state().journal.range(world.run.ledger.journal.len()..).map(|(_, entry)| entry).collect();
        world.run.ledger.has_tolerance_changed |= machine.deadline_tolerance_ms() > Some(DEADLINE_TOLERANCE_MS);
        world.coverage.extend((machine.overview().parked_timers > 0).then_some("timer parked"));

        claimed.iter().for_each(|(claim, _)| world.note(node, |_| format!("grants {claim:?}")));
        entries.iter().for_each(|entry| world.note(node, |_| format!("applies {entry:?}")));
        world.follow_membership(node, out);
        world.run.ledger.record_step(&claimed, &entries, world.now)
    }

    fn take_replies(world: &mut World, _group: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        out.replies.drain(..).try_for_each(|(id, result)| match (world.run.requests.remove(&(node, id)), result) {
            (Some(purpose), Ok(reply)) => world.handle_reply(purpose, &reply.body),
            _ => Ok(()),
        })
    }

    fn receive(world: &mut World, group: usize, node: usize, message: InflightMessage) -> Result<(), Violation> {
        let is_replaced = message.disk_report.incarnation != world.nodes[message.sender].disk_boot.incarnation;
        world.deliver(group, node, message, is_replaced.then_some("the sender's disk was replaced"))
    }

    fn begin_fault(world: &mut World, _index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        let (fault, node) = (active.episode.fault, active.episode.first_node());
        match fault {
            Fault::Change | Fault::Observer | Fault::Switch => world.request_random_change(fault),
            Fault::OldCopy if world.run.backup.is_some() => world.restore(),
            Fault::LostDisk if Self::can_damage(world, node) => Self::handle_lost_disk(world, node),
            Fault::OldCopy | Fault::LostDisk => return Ok(()),
            _ => return world.begin_machine_fault(active),
        }
        world.coverage.insert(fault.name());
        Ok(())
    }

    fn can_damage(world: &World, node: usize) -> bool {
        world.run.group.can_damage(&world.nodes, node)
    }

    fn handle_lost_disk(world: &mut World, node: usize) {
        world.rejoin_with_empty_disk(node);
        world.schedule_after(Duration::ZERO, Event::Rebuild(node));
    }

    fn handle_stop(world: &mut World, node: usize) {
        world.run.requests.retain(|(recipient, _), _| *recipient != node);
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

impl SingleGroupMode<'_> for CollectionsRun {
    fn group(&mut self) -> &mut SingleGroup {
        &mut self.group
    }

    fn is_serving(world: &World, node: usize) -> bool {
        let replica = world.nodes[node].replica(GROUP).filter(|replica| replica.has_state());
        replica.is_some_and(|replica| matches!(replica.member_state(), MemberState::Voter | MemberState::Observer))
    }
}

#[ext(DriverExt)]
impl World<'_> {
    fn take_backup(&mut self) {
        let Some(node) = self.choose_serving_node() else { return };
        let (instrumented, machine) = machines_of(&self.nodes[node]);
        let (command_count, entry_count) = (instrumented.chains().values().map(|chain| chain.count).sum(), machine.state().journal.len());
        self.run.backup = Some((self.applied_state(GROUP, node), command_count, entry_count));
    }

    fn restore(&mut self) {
        let (state, command_count, entry_count) = self.run.backup.clone().expect("there is a backup");
        self.run.chains.truncate(command_count);
        self.run.ledger.journal.truncate(entry_count);
        self.run.ledger.claims.clear();
        self.run.restore_count += 1;

        let configuration = self.install_backup(state, true);
        self.start_members(&configuration, false);
    }
}

/// The state machine of a running node, with and without its instruments.
pub(super) fn machines_of(node: &Node) -> (&InstrumentedMachine, &Typed<Application>) {
    let instrumented = node.replica(GROUP).expect("the process is running").machine();
    (instrumented, instrumented.inner().downcast_ref().expect("the machine comes from `prepare_replica`"))
}
