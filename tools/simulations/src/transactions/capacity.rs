//! Measures the write throughput of a keyspace, with the real planner, routing, replicas, stores, coordinators and resolvers.

use super::turn_waiters::TurnWaiters;
use super::world::{store_id, store_of};
use crate::script::Script;
use bytes::Bytes;
use concur_base::helpers::CollectMap;
use concur_base::{Epoch, Footprint, GroupId, ReplicaId, Rng, Strategy, Time, Wire};
use concur_directory::{Directory, DirectoryError, DirectoryRequest, Environment, KeyspaceChange, NODES_MAX, NewRoute, RequestInternals};
use concur_kv::cross_txn::{
    Age, Coordinator, CrossCommand, CrossReply, Decision, Inquiry, InquiryAnswer, Resolver, ResolverAction, ResolverOptions,
    SNAPSHOT_LEVEL, Step, TxnId, TxnOutcome,
};
use concur_kv::keyspace::shard_index;
use concur_kv::{Account, Command, Op, Ordering, Put, Reply, Txn};
use concur_peers::{Configuration, Newcomer};
use concur_replica::{Consistency, Event as ReplicaEvent, Output, Request, RequestId, Settings};
use concur_simulator::load::Cost;
use concur_simulator::{
    ActiveEpisode, Cluster, InflightMessage, InstrumentedMachine, MachineRecords, Mode, ModeEvent, Options, PendingInput, Schedule,
    Violation, catch_panic, group_index, initial_incarnation, new_store, node_index, node_name,
};
use easy_ext::ext;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);
const RESOLVER_INTERVAL: Duration = Duration::from_millis(100);
const CLIENT_ROUND_TRIP: Duration = Duration::from_micros(200);

/// Closed-loop writers on one route, whose shards have three replicas each. A node has one thread and one disk.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct KeyspaceLoad {
    /// The shards' protocol.
    pub strategy: Strategy,
    /// The number of nodes, from 3 to 64.
    pub node_count: usize,
    /// The number of shards, from 1 to 256.
    pub shard_count: u32,
    /// The number of clients. Like real ones, they use any member of a shard.
    pub client_count: usize,
    /// The number of keys.
    pub key_count: usize,
    /// The Zipf exponent of the keys' popularity; 0 is uniform.
    pub skew: f64,
    /// The writes per million that are transactions on two keys in different shards. The others are puts.
    pub transactions_per_million: u32,
    /// The processing costs.
    pub cost: Cost,
    /// The duration of the warm-up, and of the measurement.
    pub duration: Duration,
}

/// The result of [`keyspace_capacity`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct KeyspaceCapacity {
    /// The acknowledged puts and committed transactions per second.
    pub writes_per_second: f64,
    /// The share of the transactions' attempts that met a lock or a reservation.
    pub conflict_rate: f64,
    /// The share of its time for which each node's thread worked or waited for its disk.
    pub utilisations: Vec<f64>,
}

impl KeyspaceLoad {
    /// 64 shards, 1,024 clients, a million keys with YCSB's skew of 0.99, and 10% of transactions, on [typical machines](Cost::machine).
    pub fn new(strategy: Strategy, node_count: usize) -> Self {
        Self {
            strategy,
            node_count,
            shard_count: 64,
            client_count: 1024,
            key_count: 1_000_000,
            skew: 0.99,
            transactions_per_million: 100_000,
            cost: Cost::machine(),
            duration: Duration::from_secs(3),
        }
    }
}

/// Simulates a load without faults.
///
/// # Errors
///
/// A violation of the kind `placement` if the shards do not fit on the nodes, or of any invariant.
pub fn keyspace_capacity(load: &KeyspaceLoad) -> Result<KeyspaceCapacity, Violation> {
    let options = Options::new(load.strategy);
    let shards = place_shards(load, &options).map_err(|error| Violation::new("placement", error.to_string()))?;
    let mut schedule = Script::new(&options, 0, load.node_count, &mut Rng::new(0)).schedule;
    let Schedule { tuning, network, .. } = &mut schedule;
    (network.jitter, tuning.heartbeat, tuning.election) = (Duration::ZERO, Duration::from_millis(100), Duration::from_secs(1));
    (tuning.retained_bytes_max, tuning.segment_bytes, tuning.checkpoint_bytes) = (1 << 20, 1 << 20, u64::MAX);
    let add_weight = |sum: &mut f64, rank: usize| {
        *sum += (rank as f64).powf(-load.skew);
        Some(*sum)
    };
    let run = CapacityRun {
        load: load.clone(),
        resolvers: shards.iter().map(|_| Resolver::new(ResolverOptions::new(tuning.election))).collect(),
        shards,
        cumulative_weights: (1..=load.key_count.max(1)).scan(0.0, add_weight).collect(),
        transactions: BTreeMap::new(),
        requests: BTreeMap::new(),
        inputs: BTreeMap::new(),
        turn_waiters: BTreeMap::new(),
        counters: Counters::default(),
    };
    catch_panic(|| Cluster::with_mode(run, &schedule).measure())?
}

/// The first configuration that a directory gives each shard, with its preferred leader in office.
fn place_shards(load: &KeyspaceLoad, options: &Options) -> Result<Vec<Arc<Configuration>>, DirectoryError> {
    if load.node_count > NODES_MAX {
        return Err(DirectoryError::Impossible(format!("a cluster has at most {NODES_MAX} nodes").into()));
    }
    let mut directory = Directory::default();
    for index in 0..load.node_count {
        let (node, incarnation) =
            (Newcomer { name: node_name(index), peer: node_name(index), ..Newcomer::default() }, initial_incarnation(index));
        directory.execute(concur_directory::Command::AddNode(node.clone()))?;
        directory.execute(concur_directory::Command::Register { node, incarnation, groups: Vec::new(), regions: BTreeMap::new() })?;
    }
    let environment = Environment {
        find_strategy: options.strategies,
        availability: Default::default(),
        cluster_id: 0,
        feature_level: concur_peers::FEATURE_LEVEL,
        primary_group: GroupId(0),
        initial_commands: Vec::new(),
        has_stores: true,
    };
    let mut route = NewRoute::new("", load.shard_count);
    route.strategy = load.strategy.traits.name.into();
    for change in [KeyspaceChange::Create, KeyspaceChange::AddRoute(route)] {
        let (request, _) = DirectoryRequest::change_keyspace("load", change).into_parts(1);
        directory.prepare(request, &environment)?.map_or(Ok(()), |command| directory.execute(command))?;
    }
    for (id, leader) in directory.shard_leaders().into_iter().filter(|_| load.strategy.traits.has_leader) {
        directory
            .namespaces
            .entry(id)
            .and_modify(|shard| shard.configuration.first = shard.configuration.member_by_name(&leader).map(|member| member.id));
    }
    let by_name = directory.namespaces.into_values().map(|shard| (shard.name, Arc::new(shard.configuration))).collect_map();
    Ok(by_name.into_values().collect())
}

type World<'a> = Cluster<'a, CapacityRun>;

struct CapacityRun {
    load: KeyspaceLoad,
    shards: Vec<Arc<Configuration>>,
    resolvers: Vec<Resolver>,
    cumulative_weights: Vec<f64>,
    /// The transactions in progress, by client.
    transactions: BTreeMap<usize, Transaction>,
    requests: BTreeMap<RequestId, Sender>,
    /// The input of each shard and node since its last step.
    inputs: BTreeMap<(usize, usize), PendingInput>,
    turn_waiters: BTreeMap<(usize, usize), TurnWaiters>,
    counters: Counters,
}

#[derive(Default)]
struct Counters {
    writes: u64,
    prepares: u64,
    conflicts: u64,
    busy_ns: BTreeMap<usize, u64>,
}

struct Transaction {
    coordinator: Coordinator,
    shards: [usize; 2],
    started_at: Time,
    replies: Vec<Option<CrossReply>>,
    awaited_count: usize,
    is_awaiting_turn: bool,
}

enum Sender {
    Nobody,
    Client { client: usize, slot: usize },
    Resolver { shard: usize, inquiry: Inquiry },
}

enum Event {
    WakeClient(usize),
    PollResolvers,
    /// A resolver's command. If a step submitted it, its node's next step could begin before that one has ended.
    Propose(usize, Box<CrossCommand>),
}

impl ModeEvent for Event {
    fn node(&self) -> Option<usize> {
        None
    }
}

#[ext(CapacityExt)]
impl World<'_> {
    fn measure(&mut self) -> Result<KeyspaceCapacity, Violation> {
        for configuration in self.run.shards.clone() {
            let shard = self.add_group();
            for member in &configuration.members {
                self.nodes[node_index(&member.name)].groups[shard].host(&member.name, configuration.clone(), false);
            }
        }
        (0..self.nodes.len()).try_for_each(|node| self.restart_node(node))?;
        (0..self.run.shards.len())
            .for_each(|shard| self.send_cross(shard, &CrossCommand::SetScope { scope: Some("load".into()) }, Sender::Nobody));
        self.run_until(TIMEOUT, |world| if world.run.requests.is_empty() { Ok(()) } else { Err("a shard has not started".into()) })?;
        (0..self.run.load.client_count).for_each(|client| self.start_write(client));
        self.poll_resolvers();
        self.run_for(self.run.load.duration)?;
        self.run.counters = Counters::default();
        self.run_for(self.run.load.duration)?;
        let (Counters { writes, prepares, conflicts, busy_ns }, seconds) = (&self.run.counters, self.run.load.duration.as_secs_f64());
        Ok(KeyspaceCapacity {
            writes_per_second: *writes as f64 / seconds,
            conflict_rate: *conflicts as f64 / (*prepares).max(1) as f64,
            utilisations: (0..self.nodes.len())
                .map(|node| busy_ns.get(&node).map_or(0.0, |ns| (*ns as f64 / 1e9 / seconds).min(1.0)))
                .collect(),
        })
    }

    fn start_write(&mut self, client: usize) {
        let ((home, put), is_transaction) = (self.random_put(), self.rng.chance(self.run.load.transactions_per_million));
        let attempts = if is_transaction { 0..100 } else { 0..0 };
        let Some((participant, other)) = attempts.map(|_| self.random_put()).find(|(shard, _)| *shard != home) else {
            return self.submit(home, Command::Put(put).to_bytes(), Sender::Client { client, slot: 0 });
        };
        let ticket = store_of(self.nodes[self.leader_of(home)].replica(home).expect("no node fails")).cross_status().ticket;
        let id = TxnId { ticket, home: store_id(home), nonce: u128::from(self.next_id()) << 64 | u128::from(self.rng.next_u64()) };
        let parts = [put, other].map(|put| Txn { success: vec![Op::Put(put)], ..Txn::default() });
        let age = Age { started_ms: self.wall_ms(0), nonce: id.nonce };
        let coordinator = Coordinator::new(parts.into(), 0, id, age.started_ms, TIMEOUT).expect("the parts are valid");
        let transaction = Transaction {
            coordinator: coordinator.with_guards(age, Vec::new()),
            shards: [home, participant],
            started_at: self.now,
            replies: Vec::new(),
            awaited_count: 0,
            is_awaiting_turn: false,
        };
        self.advance_transaction(client, transaction);
    }

    fn advance_transaction(&mut self, client: usize, mut transaction: Transaction) {
        match transaction.coordinator.advance(std::mem::take(&mut transaction.replies), self.now.since(transaction.started_at)) {
            Step::Send(commands) => {
                (transaction.replies, transaction.awaited_count) = (vec![None; commands.len()], commands.len());
                for (slot, (part, command)) in commands.into_iter().enumerate() {
                    self.run.counters.prepares += u64::from(matches!(command, CrossCommand::PrepareGuarded { .. }));
                    transaction.is_awaiting_turn = matches!(command, CrossCommand::AwaitTurn { .. });
                    self.send_cross(transaction.shards[part], &command, Sender::Client { client, slot });
                }
            }
            Step::Sleep(delay) => self.schedule_after(delay, Event::WakeClient(client)),
            Step::Done(outcome) => {
                self.run.counters.writes += u64::from(matches!(outcome, TxnOutcome::Committed { .. }));
                return self.start_write(client);
            }
        }
        self.run.transactions.insert(client, transaction);
    }

    fn handle_client_reply(&mut self, client: usize, slot: usize, reply: Option<Bytes>) {
        if let Some(transaction) = self.run.transactions.get_mut(&client) {
            let reply = reply.as_ref().map(CrossReply::decode);
            let is_conflict = matches!(reply, Some(CrossReply::Conflict | CrossReply::Decided { decision: Decision::Conflict, .. }));
            self.run.counters.conflicts += u64::from(is_conflict && !transaction.is_awaiting_turn);
            (transaction.replies[slot], transaction.awaited_count) = (reply, transaction.awaited_count - 1);
            if transaction.awaited_count > 0 {
                return;
            }
        } else {
            self.run.counters.writes += u64::from(reply.is_some_and(|reply| matches!(Reply::from_bytes(&reply), Ok(Reply::Put(_)))));
        }
        self.schedule_after(CLIENT_ROUND_TRIP, Event::WakeClient(client));
    }

    fn poll_resolvers(&mut self) {
        for shard in 0..self.run.shards.len() {
            let kv = store_of(self.nodes[self.leader_of(shard)].replica(shard).expect("no node fails"));
            for action in self.run.resolvers[shard].poll(kv, store_id(shard), self.now) {
                match action {
                    ResolverAction::Propose(command) => self.send_cross(shard, &command, Sender::Nobody),
                    ResolverAction::Ask(inquiry) => {
                        self.send_cross(group_index(inquiry.target()), &inquiry.command(), Sender::Resolver { shard, inquiry })
                    }
                }
            }
        }
        self.schedule_after(RESOLVER_INTERVAL, Event::PollResolvers);
    }

    fn random_put(&mut self) -> (usize, Put) {
        let weights = &self.run.cumulative_weights;
        let point = self.rng.next_u64() as f64 / u64::MAX as f64 * weights[weights.len() - 1];
        let key = Bytes::from(format!("key/{}", weights.partition_point(|weight| *weight < point)));
        (shard_index(&key, self.run.load.shard_count) as usize, Put { key, value: Bytes::from_static(&[b'.'; 100]), ..Put::default() })
    }

    fn leader_of(&self, shard: usize) -> usize {
        let Configuration { members, first, .. } = &*self.run.shards[shard];
        node_index(&members[first.map_or(shard % members.len(), |id| id.0.into())].name)
    }

    fn send_cross(&mut self, shard: usize, command: &CrossCommand, sender: Sender) {
        self.submit(shard, command.encode_at_level(&Account::Node, store_id(shard), SNAPSHOT_LEVEL), sender);
    }

    fn submit(&mut self, shard: usize, body: Bytes, sender: Sender) {
        let (request_id, members) = (RequestId(self.next_id()), &self.run.shards[shard].members);
        let node = if let Sender::Client { client, .. } = sender {
            node_index(&members[client % members.len()].name)
        } else {
            self.leader_of(shard)
        };
        let input = self.run.inputs.entry((shard, node)).or_default();
        (input.request_count, input.bytes) = (input.request_count + 1, input.bytes + body.len() as u64);
        self.run.requests.insert(request_id, sender);

        let request = Request::Command { session: None, body, timeout: TIMEOUT };
        let kv = store_of(self.nodes[node].replica(shard).expect("no node fails"));
        let event = if self.run.turn_waiters.entry((shard, node)).or_default().hold(request_id, &request, kv, self.now) {
            // As on a server, the wait begins with a local read on the node's thread.
            let request =
                Request::Read { consistency: Consistency::Eventual, footprint: Footprint::NOTHING, query: None, timeout: TIMEOUT };
            ReplicaEvent::Request { request_id: RequestId(self.next_id()), request }
        } else {
            ReplicaEvent::Request { request_id, request }
        };
        self.queue_input(shard, node, event);
    }

    /// Adds to the duration of a node's step, and returns that.
    fn charge(&mut self, node: usize, cost_ns: u64) -> Duration {
        *self.run.counters.busy_ns.entry(node).or_default() += cost_ns;
        let process = self.nodes[node].process.as_mut().expect("no node fails");
        process.step_cost += Duration::from_nanos(cost_ns);
        process.step_cost
    }
}

impl<'a> Mode<'a> for CapacityRun {
    type Event = Event;

    fn handle_event(world: &mut World, event: Event) -> Result<(), Violation> {
        match event {
            Event::WakeClient(client) => match world.run.transactions.remove(&client) {
                Some(transaction) => world.advance_transaction(client, transaction),
                None => world.start_write(client),
            },
            Event::Propose(shard, command) => world.send_cross(shard, &command, Sender::Nobody),
            Event::PollResolvers => world.poll_resolvers(),
        }
        Ok(())
    }

    fn prepare_replica(world: &mut World, shard: usize, node: usize) -> Option<(Settings, InstrumentedMachine)> {
        let settings = world.nodes[node].groups[shard].may_start.then(|| world.settings_by_name(shard, node))?;
        let settings = Settings { is_bootstrap: true, is_recording_decisions: false, order: concur_base::Ordering::Total, ..settings };
        Some((settings, InstrumentedMachine::wrap(new_store(Ordering::Total), None).with_locks()))
    }

    fn check_step(world: &mut World, shard: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        let (mut records, input) = (MachineRecords::default(), world.run.inputs.remove(&(shard, node)).unwrap_or_default());
        world.nodes[node].replica(shard).expect("only a running replica steps").machine().take_records(&mut records);
        world.charge(node, input.step_cost_ns(&world.run.load.cost, records.applied_commands.len() as u64, out));
        Ok(())
    }

    fn take_replies(world: &mut World, shard: usize, node: usize, out: &mut Output) -> Result<(), Violation> {
        let kv = store_of(world.nodes[node].replica(shard).expect("no node fails"));
        let turns = world.run.turn_waiters.entry((shard, node)).or_default().take_replies(kv, world.now);
        let mut replies = Vec::from_iter(turns.into_iter().map(|(request_id, reply)| (request_id, Some(reply.to_bytes()))));
        replies.extend(out.replies.drain(..).map(|(request_id, reply)| (request_id, reply.ok().map(|reply| reply.body))));

        for (request_id, reply) in replies {
            match (world.run.requests.remove(&request_id), reply) {
                (Some(Sender::Client { client, slot }), reply) => world.handle_client_reply(client, slot, reply),
                (Some(Sender::Resolver { shard, inquiry }), Some(reply)) => {
                    let follow_up = inquiry.follow_up(InquiryAnswer::Reply(CrossReply::decode(&reply)));
                    follow_up
                        .into_iter()
                        .for_each(|command| world.schedule_after(CLIENT_ROUND_TRIP, Event::Propose(shard, Box::new(command))));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn receive(world: &mut World, shard: usize, node: usize, message: InflightMessage) -> Result<(), Violation> {
        let input = world.run.inputs.entry((shard, node)).or_default();
        (input.message_count, input.bytes) = (input.message_count + 1, input.bytes + message.bytes.len() as u64);
        world.deliver(shard, node, message, None)
    }

    fn sync_duration(world: &mut World, node: usize, bytes: usize, _latency: Duration) -> Duration {
        world.charge(node, world.run.load.cost.sync + bytes as u64 * world.run.load.cost.sync_kib / 1024)
    }

    fn begin_fault(world: &mut World, _index: usize, active: &ActiveEpisode) -> Result<(), Violation> {
        world.begin_machine_fault(active)
    }

    fn can_damage(_world: &World, _node: usize) -> bool {
        false
    }

    fn handle_lost_disk(_world: &mut World, _node: usize) {}

    fn handle_stop(_world: &mut World, _node: usize) {}

    fn machine_of(&self, shard: usize, _node: usize, id: ReplicaId) -> Option<usize> {
        self.shards[shard].member(id).map(|member| node_index(&member.name))
    }

    fn strategy_of(world: &World, _shard: usize, _epoch: Epoch) -> Strategy {
        world.schedule.strategy
    }

    fn locate(_world: &World, shard: usize, node: usize, violation: Violation) -> Violation {
        Violation::new(violation.kind, format!("in shard {shard} on n{node}, {}", violation.message))
    }
}
