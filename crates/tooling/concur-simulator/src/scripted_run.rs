//! `ScriptedRun` is a recorded run whose requests and faults come from the caller instead of a seed. The checkers still see every step.
//!
//! It always runs the key-value store.

use crate::checkers::ledger::Violation;
use crate::cluster::START_TIME;
use crate::cluster::recorder::Recorder;
use crate::fault::split_episode;
use crate::kind::OpId;
use crate::observation::{Observation, ReplicaDetails};
use crate::outcome::Verdict;
use crate::panic_guard::catch_panic;
use crate::schedule::{self, Operation, OperationKind, Options, Schedule};
use crate::store::{Ordering, StoreKind};
use crate::world::World;
use crate::world::client::Client;
use bytes::Bytes;
use concur_base::{Level, ReplicaId, ReplicaSet, Strategy};
use std::time::Duration;

/// A recorded run of one group that the caller drives.
///
/// # Errors
///
/// Every fallible method returns the first violation that a checker finds.
pub struct ScriptedRun<'a> {
    world: World<'a>,
}

impl Schedule {
    /// A schedule for a [`ScriptedRun`]: no clients, faults, jitter, loss or processing time, and limits that a short script never reaches.
    /// The caller may adjust the link delays and timeouts.
    pub fn for_script(strategy: Strategy, replicas: usize, seed: u64) -> Self {
        let options = Options { replicas: Some(replicas), ordering: Some(Ordering::PerKey), faults: Vec::new(), ..Options::new(strategy) };
        let mut schedule = Self::generate(&options, seed);
        let Self { network, tuning, .. } = &mut schedule;
        // The read-level checker needs every operation to end later than it began.
        (network.jitter, network.loss_per_million, network.client) = (Duration::ZERO, 0, Duration::from_nanos(1));
        (tuning.step_max, tuning.sync, tuning.engine, tuning.batch_spacing) = Default::default();
        (tuning.window_max, tuning.batches_in_flight_max, tuning.unawaited_max) = (64, 1, 0);
        (tuning.message_bytes_max, tuning.retained_bytes_max) = (1 << 20, 1 << 20);
        (tuning.volume, tuning.absence_max, tuning.lead) = (concur_network::Fanout::Broadcast, None, Vec::new());
        let faults_end_at = Duration::from_secs(24 * 3600);
        Self {
            sizes: None,
            keys: 7,
            clients: Vec::new(),
            episodes: Vec::new(),
            late: false,
            harassed: false,
            healed: faults_end_at,
            ..schedule
        }
    }
}

impl<'a> ScriptedRun<'a> {
    /// Starts the replicas of a schedule, usually one from [`Schedule::for_script`].
    ///
    /// # Errors
    ///
    /// Returns a violation that occurs during startup.
    pub fn start(schedule: &'a Schedule) -> Result<Self, Violation> {
        let mut run = Self { world: World::new(&StoreKind, schedule, false) };
        run.world.recorder = Some(Box::new(Recorder { details: Some(Vec::new()), ..Recorder::default() }));
        run.perform(World::start_run)?;
        Ok(run)
    }

    /// Virtual time since the run began.
    pub fn now(&self) -> Duration {
        self.world.now.since(START_TIME)
    }

    /// All observations so far, in order.
    pub fn observations(&self) -> &[Observation] {
        self.world.recorder.as_ref().map_or(&[], |recorder| &recorder.observations)
    }

    /// Every change so far of a replica's uncommitted entries or election timer, in order.
    pub fn replica_details(&self) -> &[ReplicaDetails] {
        self.world.recorder.as_ref().and_then(|recorder| recorder.details.as_deref()).unwrap_or_default()
    }

    /// Advances virtual time.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn run_for(&mut self, duration: Duration) -> Result<(), Violation> {
        self.run_until(duration, |_| false).map(drop)
    }

    /// Advances time until a new observation satisfies `is_awaited`, and returns it; `None` once `timeout` has passed.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn run_until(
        &mut self,
        timeout: Duration,
        mut is_awaited: impl FnMut(&Observation) -> bool,
    ) -> Result<Option<Observation>, Violation> {
        let deadline = self.world.now + timeout;
        while self.world.queue.next_at().is_some_and(|at| at <= deadline) {
            let seen_count = self.observations().len();
            self.perform(|world| world.process_next_event().map(drop))?;
            if let Some(found) = self.observations()[seen_count..].iter().find(|observation| is_awaited(observation)) {
                return Ok(Some(found.clone()));
            }
        }
        self.world.now = deadline;
        Ok(None)
    }

    /// Adds a client without a session, and returns its number.
    pub fn add_client(&mut self) -> usize {
        let (election_timeout, group) = (self.world.schedule.tuning.election, &mut self.world.run.groups[0]);
        let idle_client = schedule::Client { home: ReplicaId(0), moves: false, session: false, operations: Vec::new() };
        let mut client = Client::new(
            group.clients.len(),
            &idle_client,
            self.world.run.kind.workload(&group.spec),
            group.spec.keys,
            election_timeout,
            Level::Eventual,
        );
        client.operations.clear();
        group.clients.push(client);
        group.clients.len() - 1
    }

    /// Has a client write a key at a replica. Returns the operation's name, which is also the value that it writes.
    ///
    /// # Errors
    ///
    /// Fails on a violation, or if the client's previous operation is still pending.
    pub fn put(&mut self, client: usize, node: usize, key: u8) -> Result<String, Violation> {
        self.put_at_level(client, node, key, Level::Eventual)
    }

    /// Like [`put`](Self::put), for a client that reads at `level`. If that level uses a read token, the write carries it.
    ///
    /// # Errors
    ///
    /// Fails on a violation, or if the client's previous operation is still pending.
    pub fn put_at_level(&mut self, client: usize, node: usize, key: u8, level: Level) -> Result<String, Violation> {
        self.request(client, node, key, OperationKind::Put, level)
    }

    /// Has a client read a key at a replica, and returns the operation's name. The client retries a failed read at any replica.
    ///
    /// # Errors
    ///
    /// Fails on a violation, or if the client's previous operation is still pending.
    pub fn get(&mut self, client: usize, node: usize, key: u8, level: Level) -> Result<String, Violation> {
        self.request(client, node, key, if level == Level::Strong { OperationKind::Get } else { OperationKind::Peek }, level)
    }

    /// Has a client perform any operation, waits for its outcome, and returns the store's encoded reply.
    ///
    /// # Errors
    ///
    /// Fails on a violation, or if there is no reply within 100 election timeouts.
    pub fn execute(&mut self, client: usize, node: usize, key: u8, kind: OperationKind, level: Level) -> Result<Bytes, Violation> {
        let name = self.request(client, node, key, kind, level)?;
        let deadline = self.now() + self.world.schedule.tuning.election * 100;
        while self.now() < deadline {
            self.run_for(Duration::from_millis(10))?;
            if let Some(entry) = self.world.run.groups[0].clients[client].history.last().filter(|entry| entry.returned_at.is_some()) {
                return Ok(entry.reply.clone());
            }
        }
        Err(Violation::new("script", format!("{name} got no reply")))
    }

    /// Cuts a machine's power. Its peers get no hint and have to detect the failure by timeout.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn crash(&mut self, node: usize) -> Result<(), Violation> {
        self.perform(|world| {
            world.lose_power(node);
            Ok(())
        })
    }

    /// Restarts a crashed machine from its disk.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn restart(&mut self, node: usize) -> Result<(), Violation> {
        self.perform(|world| world.restart_node(node))
    }

    /// Cuts the links between a machine and all others, or restores them. Clients still reach it.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn set_isolated(&mut self, node: usize, is_isolated: bool) -> Result<(), Violation> {
        self.set_partitioned(&[node], is_isolated)
    }

    /// Like [`set_isolated`](Self::set_isolated), for several machines that still reach each other.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn set_partitioned(&mut self, nodes: &[usize], is_isolated: bool) -> Result<(), Violation> {
        let side: ReplicaSet = nodes.iter().map(|&node| ReplicaId(node as u8)).collect();
        self.perform(|world| {
            let positions: Vec<usize> = (0..world.nodes.len()).collect();
            world.links.set_partition(&split_episode(side), &positions, is_isolated);
            world.update_leader_reachability();
            Ok(())
        })
    }

    /// Cuts the link between two machines in both directions, or restores it. Cuts nest: each needs its own restoration.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn set_link_cut(&mut self, a: usize, b: usize, is_cut: bool) -> Result<(), Violation> {
        self.perform(|world| {
            world.links.set_link_cut(a, b, is_cut);
            world.update_leader_reachability();
            Ok(())
        })
    }

    /// Checks the clients' histories, and returns the observations.
    ///
    /// # Errors
    ///
    /// Fails if a history violates an invariant, or if a checker runs out of budget.
    pub fn finish(mut self) -> Result<Vec<Observation>, Violation> {
        match self.world.finish_with(|_| Ok(())).verdict {
            Verdict::Valid => Ok(self.world.recorder.map(|recorder| recorder.observations).unwrap_or_default()),
            Verdict::Violated(violation) => Err(violation),
            Verdict::Unknown(message) => Err(Violation::new("unknown", message)),
        }
    }

    fn request(&mut self, client_index: usize, node: usize, key: u8, kind: OperationKind, level: Level) -> Result<String, Violation> {
        // A reply that a replica has just sent may still be in the queue.
        self.run_for(self.world.schedule.network.client)?;
        let client = &mut self.world.run.groups[0].clients[client_index];
        if !client.is_done() {
            return Err(Violation::new("script", format!("client c{client_index} still waits for its previous operation")));
        }
        let number = client.operations.len() as u32;
        client.operations.push(Operation { number, act: kind, key, think: Duration::ZERO, padding: 0 });
        (client.home_node, client.weak_read_level) = (ReplicaId(node as u8), level);
        self.perform(|world| world.advance_client(0, client_index))?;
        Ok(OpId { client: client_index as u16, number }.to_string())
    }

    fn perform(&mut self, action: impl FnOnce(&mut World<'a>) -> Result<(), Violation>) -> Result<(), Violation> {
        let result = catch_panic(|| action(&mut self.world));
        self.world.record_environment();
        result?
    }
}
