//! The clients of a load, and the operations that they send.

use crate::load::model::{Keys, Load};
use crate::load::node::ResourceState;
use bytes::Bytes;
use concur_base::{Consistency, Footprint, Rng, Time, Wire};
use concur_kv::{Command, Put, Query, RangeQuery};
use concur_replica::Request;
use std::time::Duration;

/// How many private keys each client has.
const PRIVATE_KEYS: u64 = 16;
/// Long enough that no request times out during a run.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1 << 30);

/// All clients and their operations.
#[derive(Debug)]
pub(super) struct ClientPool {
    /// For each client, its *client group*: its index in [`Load::clients`].
    pub(super) group_of_client: Vec<usize>,
    pub(super) operations: Vec<Operation>,
    /// For each client, how often it has failed over from an unresponsive replica.
    pub(super) failover_counts: Vec<usize>,
    /// For each client group, how many operations await a reply.
    pub(super) outstanding_counts: Vec<usize>,
    keys: Keys,
    conflicting_client_share: f64,
    /// By popularity, the share of the operations that goes to that shared key or a more popular one.
    cumulative_shares: Vec<f64>,
    value: Bytes,
    rng: Rng,
}

/// The process that runs all clients, if it shares the CPUs of the replicas' machine.
#[derive(Debug, Default)]
pub(super) struct LoadGenerator {
    /// Replies that have arrived: the operation, the replica that replied, and whether it succeeded.
    pub(super) queued_replies: Vec<(usize, usize, bool)>,
    /// The replies that the generator is processing.
    pub(super) current_replies: Vec<(usize, usize, bool)>,
    pub(super) cpu_state: ResourceState,
    /// Its CPU time during the measurement.
    pub(super) busy_time: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Operation {
    pub(super) client: usize,
    /// When it was first sent.
    pub(super) started_at: Time,
    /// The number of attempts, and the replica of the last one.
    pub(super) attempt_count: u32,
    pub(super) replica: usize,
    pub(super) is_completed: bool,
    pub(super) is_read: bool,
    key: u64,
}

impl ClientPool {
    pub(super) fn new(load: &Load, rng: Rng) -> Self {
        let group_of_client: Vec<usize> = load.clients.iter().enumerate().flat_map(|(group, clients)| vec![group; clients.count]).collect();
        let mut sum = 0.0;
        let mut cumulative_shares: Vec<f64> = (1..=load.keys.shared).map(|rank| (rank as f64).powf(-load.keys.skew)).collect();
        for share in &mut cumulative_shares {
            sum += *share;
            *share = sum;
        }
        cumulative_shares.iter_mut().for_each(|share| *share /= sum);
        let failover_counts = vec![0; group_of_client.len()];
        Self {
            group_of_client,
            operations: Vec::new(),
            failover_counts,
            outstanding_counts: vec![0; load.clients.len()],
            conflicting_client_share: load.conflicting_clients,
            keys: load.keys,
            cumulative_shares,
            value: vec![b'.'; load.value_bytes].into(),
            rng,
        }
    }

    /// Begins an operation of a client, and returns its number.
    pub(super) fn begin_operation(&mut self, client: usize, now: Time, read_share: f64) -> usize {
        let is_read = read_share > 0.0 && self.random_fraction() < read_share;
        let key = self.choose_key(client);
        self.outstanding_counts[self.group_of_client[client]] += 1;
        self.operations.push(Operation { client, started_at: now, attempt_count: 0, replica: 0, is_completed: false, is_read, key });
        self.operations.len() - 1
    }

    /// The next client of the same group, in round-robin order.
    pub(super) fn next_in_group(&self, client: usize) -> usize {
        let group = self.group_of_client[client];
        let next = client + 1;
        if self.group_of_client.get(next) == Some(&group) { next } else { self.group_of_client.partition_point(|&other| other < group) }
    }

    /// The time until the next arrival of a Poisson process with `rate` operations per second.
    pub(super) fn arrival_interval(&mut self, rate: f64) -> Duration {
        Duration::from_secs_f64((-(1.0 - self.random_fraction()).ln() / rate).min(1e9))
    }

    /// The request for an operation, and its size in bytes.
    pub(super) fn build_request(&self, operation: usize, load: &Load) -> (Request, usize) {
        let Operation { client, is_read, key, .. } = self.operations[operation];
        let key = Bytes::copy_from_slice(&key.to_be_bytes());
        if !is_read {
            let body = Command::Put(Put { key, value: self.value.clone(), ..Put::default() }).to_bytes();
            let size_bytes = body.len();
            return (Request::Command { session: None, body, timeout: REQUEST_TIMEOUT }, size_bytes);
        }
        let query = Query::Range(RangeQuery { key: key.clone(), ..RangeQuery::default() }).to_bytes();
        let consistency = match (load.clients[self.group_of_client[client]].level.into(), load.staleness_bound) {
            (Consistency::Eventual, Some(bound)) => Consistency::Bounded(bound),
            (consistency, _) => consistency,
        };
        let size_bytes = query.len();
        (Request::Read { consistency, footprint: Footprint::read(key), query: Some(query), timeout: REQUEST_TIMEOUT }, size_bytes)
    }

    /// A uniform random number in `[0, 1)`.
    fn random_fraction(&mut self) -> f64 {
        (self.rng.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Chooses a key. The hot key is 0, the shared keys follow, and the clients' private keys are far above them.
    fn choose_key(&mut self, client: usize) -> u64 {
        // The conflicting clients are spread evenly among all clients.
        let conflicting_among = |clients: usize| (clients as f64 * self.conflicting_client_share).round();
        let is_conflicting = conflicting_among(client + 1) > conflicting_among(client);
        if is_conflicting || (self.keys.hot_per_million > 0 && self.rng.chance(self.keys.hot_per_million)) {
            return 0;
        }
        if self.cumulative_shares.is_empty() {
            return (client as u64 + 1) << 32 | (self.operations.len() as u64 % PRIVATE_KEYS);
        }
        let share = self.random_fraction();
        1 + self.cumulative_shares.partition_point(|&cumulative_share| cumulative_share <= share).min(self.cumulative_shares.len() - 1)
            as u64
    }
}
