//! The [`Mode`] of a run: starts and changes the stores' members, runs their leaders' tasks, and passes what they apply to the ledger.

use super::reference::{KEY_COUNT, marked};
use super::world::{Event, MACHINE_COUNT, Operation, REQUEST_TIMEOUT, Sender, TransactionRun, World, store_id, store_of};
use crate::transactions::clients::ClientsExt;
use crate::transactions::keyspace::KeyspaceExt;
use crate::transactions::network::NetworkExt;
use concur_base::{Epoch, Ordering as ApplyOrder, ReplicaId, Strategy, Wire};
use concur_kv::cross_txn::{CrossCommand, CrossReply, Resolver, ResolverAction};
use concur_kv::purge::{ErasureCommand, ErasureReply};
use concur_kv::{Command, Ordering, Reply};
use concur_peers::{Change, Configuration, Member, Newcomer};
use concur_replica::{MemberState, Output, Request, Settings};
use concur_simulator::{
    ActiveEpisode, ApplyRecord, Fault, InflightMessage, InstrumentedMachine, MachineRecords, Mode, Node, Violation, describe_epoch,
    group_index, new_store, node_index, node_name,
};
use easy_ext::ext;
use std::sync::Arc;
use std::time::Duration;

const LEADER_TICK_INTERVAL: Duration = Duration::from_millis(50);
const REBUILD_INTERVAL: Duration = Duration::from_millis(500);

impl<'a> Mode<'a> for TransactionRun {
    type Event = Event;

    fn handle_event(world: &mut World, event: Event) -> Result<(), Violation> {
        match event {
            Event::Request { group, request, sender } => {
                world.check_routing(group, &request)?;
                world.submit(group, *request, sender)
            }
            Event::WakeClient { client, round } if world.run.clients[client].round == round => world.wake_client(client)?,
            Event::AnswerTurns { group, node } => world.answer_turns(group, node)?,
            Event::LeaderTick => {
                for group in 0..world.run.groups.len() {
                    world.run_leader_tasks(group);
                    (0..MACHINE_COUNT).try_for_each(|node| world.answer_turns(group, node))?;
                }
                world.resume_watch()?;
                world.schedule_after(LEADER_TICK_INTERVAL, Event::LeaderTick);
            }
            Event::StartReplica { node, .. } if world.nodes[node].process.is_none() => world.restart_node(node)?,
            Event::StartReplica { group, node }
                if world.nodes[node].groups[group].may_start && world.nodes[node].driver(group).is_none() =>
            {
                world.start_additional_replica(group, node)?
            }
            Event::Rebuild { node } => world.rebuild(node),
            Event::WakeClient { .. } | Event::StartReplica { .. } => {}
        }
        Ok(())
    }

    fn prepare_replica(world: &mut World, group: usize, node: usize) -> Option<(Settings, InstrumentedMachine)> {
        let (settings, ordering) =
            (world.nodes[node].groups[group].may_start.then(|| world.settings_by_name(group, node))?, world.run.groups[group].ordering);
        let chain_keys = (ordering == Ordering::PerKey).then(|| (0..KEY_COUNT).map(|number| marked(group, number)).collect());
        let order = if chain_keys.is_some() { ApplyOrder::Partial } else { ApplyOrder::Total };
        Some((Settings { order, ..settings }, InstrumentedMachine::wrap(new_store(ordering), chain_keys).with_locks()))
    }

    fn check_step(world: &mut World, group: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        let mut records = MachineRecords::default();
        world.nodes[node].replica(group).expect("only a running replica steps").machine().take_records(&mut records);
        for record in &records.applied_commands {
            let is_first = world.run.ledger.record_applied(group, record);
            if is_first != Ok(false) {
                world.note(node, |_| format!("store {group} applies {}", describe_command(record)));
            }
            is_first?;
        }
        let (replica, ledger) = (world.nodes[node].replica(group).expect("only a running replica steps"), &world.run.ledger);
        if out.has_state_changed && ledger.chains[group].is_caught_up(replica.machine().chains()) {
            ledger.check_state(group, store_of(replica))?;
        }
        world.coverage.extend(
            out.trace_notes.iter().map(|(note, _)| *note).filter(|note| note.ends_with("a lock") || note.starts_with("reservation")),
        );
        let (has_parts, previous) = (store_of(replica).prepared_parts().next().is_some(), &world.run.groups[group].configuration);
        world.coverage.extend((has_parts && out.installed_snapshot.is_some()).then_some("snapshot with a lock"));
        if let Some(next) = out.configuration.as_ref().filter(|next| next.epoch > previous.epoch) {
            world.coverage.extend((has_parts && next.strategy != previous.strategy).then_some("switch under a lock"));
            world.coverage.extend((has_parts && next.voters() != previous.voters()).then_some("move under a lock"));
            let is_scanning = world.run.clients.iter().any(|client| matches!(client.operation, Some(Operation::Scan(_))));
            world.coverage.extend((is_scanning && next.voters() != previous.voters()).then_some("move during a range"));
            world.note(node, |_| format!("store {group} enters {}", describe_epoch(next)));
            world.enter_epoch(group, next.clone(), true);
        }
        Ok(())
    }

    fn take_replies(world: &mut World, group: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        world.answer_turns(group, node)?;
        out.replies.drain(..).try_for_each(|(request_id, reply)| world.handle_reply(group, request_id, reply.ok().map(|reply| reply.body)))
    }

    fn receive(world: &mut World, group: usize, node: usize, message: InflightMessage) -> Result<(), Violation> {
        let is_replaced = message.disk_report.incarnation != world.nodes[message.sender].disk_boot.incarnation;
        world.deliver(group, node, message, is_replaced.then_some("the sender's disk was replaced"))
    }

    fn begin_fault(world: &mut World, _index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        match active.episode.fault {
            fault @ (Fault::Change | Fault::Switch) => world.change_random_group(fault),
            // It strikes clients.
            Fault::CrashLoop => {}
            _ => world.begin_machine_fault(active)?,
        }
        Ok(())
    }

    /// A run loses at most one disk, and each group has three voters.
    fn can_damage(world: &World, node: usize) -> bool {
        !world.run.has_lost_disk && world.nodes[node].may_start() && !world.nodes.iter().any(Node::has_lost_state)
    }

    fn handle_lost_disk(world: &mut World, node: usize) {
        world.run.has_lost_disk = true;
        world.wipe_node(node);
        (0..world.run.groups.len()).for_each(|group| world.enter_epoch(group, world.run.groups[group].configuration.clone(), true));
        world.rebuild(node);
    }

    fn handle_stop(world: &mut World, node: usize) {
        world.run.requests.retain(|_, (receiver, _)| *receiver != node);
        world.run.resolvers.retain(|&(_, leader), _| leader != node);
        world.run.turn_waiters.retain(|&(_, member), _| member != node);
    }

    fn machine_of(&self, group: usize, _node: usize, id: ReplicaId) -> Option<usize> {
        self.groups[group].nodes_by_id.get(&id).copied()
    }

    fn strategy_of(world: &World, group: usize, epoch: Epoch) -> Strategy {
        world.run.groups[group].strategies.get(&epoch).copied().unwrap_or(world.schedule.strategy)
    }

    fn locate(_world: &World, group: usize, node: usize, violation: Violation) -> Violation {
        Violation::new(violation.kind, format!("in store {group} on n{node}, {}", violation.message))
    }
}

#[ext(DriverExt)]
pub(super) impl World<'_> {
    /// Makes a configuration a group's newest, and starts its members that have not run on their disks.
    fn enter_epoch(&mut self, group: usize, configuration: Arc<Configuration>, is_joining: bool) {
        self.run.groups[group].strategies.insert(configuration.epoch, self.schedule.strategy_named(&configuration.strategy));
        for member in &configuration.members {
            let node = node_index(&member.name);
            self.run.groups[group].nodes_by_id.insert(member.id, node);
            if !self.nodes[node].groups[group].may_start {
                self.nodes[node].groups[group].host(&member.name, configuration.clone(), is_joining);
                self.schedule_after(Duration::ZERO, Event::StartReplica { group, node });
            }
        }
        self.run.groups[group].configuration = configuration;
    }

    /// A random protocol that exploits an ordering. A store may switch to any protocol.
    fn choose_strategy(&mut self, ordering: Ordering) -> Strategy {
        let mut strategies = concur_decision::registry().to_vec();
        strategies.retain(|strategy| ordering == Ordering::Total || strategy.traits.order == ApplyOrder::Partial);
        self.choose(&strategies).expect("a registered protocol supports each ordering")
    }

    /// Runs the resolver and expires leases at each voter that believes that it leads. Without a leader, the first voter does.
    fn run_leader_tasks(&mut self, group: usize) {
        let mut is_first = true;
        for node in 0..MACHINE_COUNT {
            let resolver = self.run.resolvers.remove(&(group, node));
            let is_member = self.run.groups[group].configuration.member_by_name(&node_name(node)).is_some();
            let Some(replica) = self.nodes[node].replica(group).filter(|replica| is_member && replica.role() == MemberState::Voter) else {
                continue;
            };
            if !replica.inspect().leader.map_or(std::mem::take(&mut is_first), |leader| leader == replica.settings().config.me) {
                continue;
            }
            let (mut resolver, kv) = (resolver.unwrap_or_else(|| Resolver::new(self.run.resolver_options)), store_of(replica));
            let leases = kv.expired(self.wall_ms(node), usize::MAX);
            self.run.ledger.record_due_leases(group, kv, &leases);
            for action in resolver.poll(kv, store_id(group), self.now) {
                match action {
                    ResolverAction::Propose(command) => self.send_as_node(group, &command, Sender::Nobody),
                    ResolverAction::Ask(inquiry) => {
                        self.send_as_node(group_index(inquiry.target()), &inquiry.command(), Sender::Resolver { group, inquiry })
                    }
                }
            }
            if !leases.is_empty() {
                let body = Command::LeaseExpire { leases }.to_bytes();
                self.send(group, Request::Command { session: None, body, timeout: REQUEST_TIMEOUT }, Sender::Nobody);
            }
            self.run.resolvers.insert((group, node), resolver);
        }
    }

    fn change_random_group(&mut self, fault: Fault) {
        let group = self.rng.below(self.run.groups.len() as u64) as usize;
        let id = self.choose(&Vec::from_iter(self.run.groups[group].configuration.voters().iter())).expect("a group has voters");
        let change = match self.nodes.iter().position(|node| node.groups[group].id.is_none()).map(node_name) {
            Some(name) if fault == Fault::Change => {
                Change::Replace { id, newcomer: Newcomer { peer: name.clone(), name, ..Newcomer::default() } }
            }
            _ => Change::Switch { strategy: self.choose_strategy(Ordering::Total).traits.name.into() },
        };
        self.coverage.insert(fault.name());
        self.request_change(group, change);
    }

    /// Asks for a rebuild whenever a group's newest configuration gives the vote to a node's lost disk.
    fn rebuild(&mut self, node: usize) {
        for group in 0..self.run.groups.len() {
            let has_lost_vote = |member: &&Member| member.role.votes() && member.incarnation != self.nodes[node].disk_boot.incarnation;
            if let Some(&Member { id, .. }) = self.run.groups[group].configuration.member_by_name(&node_name(node)).filter(has_lost_vote) {
                self.request_change(group, Change::Rebuild { id });
            }
        }
        self.schedule_after(REBUILD_INTERVAL, Event::Rebuild { node });
    }

    fn request_change(&mut self, group: usize, change: Change) {
        let epoch = self.run.groups[group].configuration.epoch;
        self.submit(group, Request::ChangeInEpoch { epoch, change, timeout: REQUEST_TIMEOUT }, Sender::Nobody);
    }
}

fn describe_command(record: &ApplyRecord) -> String {
    if let Some(command) = ErasureCommand::decode(&record.body) {
        return format!("{command:?} → {:?}", ErasureReply::from_bytes(&record.reply));
    }
    match CrossCommand::decode(&record.body) {
        Some((.., command)) => format!("{command:?} → {:?}", CrossReply::decode(&record.reply)),
        None => format!("{:?} → {:?}", Command::from_bytes(&record.body), Reply::from_bytes(&record.reply)),
    }
}
