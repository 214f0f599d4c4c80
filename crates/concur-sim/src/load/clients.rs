//! The clients of a load, and the operations that they send.

use crate::load::model::{Keys, Load};
use crate::load::node::Turn;
use bytes::Bytes;
use concur_core::{Consistency, Footprint, Rng, Time, Wire};
use concur_kv::{Command, Put, Query, RangeQuery};
use concur_replica::Request;
use std::time::Duration;

/// How many private keys each client has.
const OWN_KEYS: u64 = 16;
/// So long that no request times out in a run.
const TIMEOUT: Duration = Duration::from_secs(1 << 30);

/// All clients and what they asked for.
#[derive(Debug)]
pub(super) struct Crowd {
    /// By client, its place in [`Load::clients`].
    pub(super) groups: Vec<usize>,
    pub(super) operations: Vec<Operation>,
    /// By client, how many replicas it has turned away from, because they did not answer.
    pub(super) turned: Vec<usize>,
    /// By group, how many operations are unanswered.
    pub(super) outstanding: Vec<usize>,
    keys: Keys,
    conflicting_clients: f64,
    /// By popularity, the share of the operations that goes to that shared key or a more popular one.
    shares: Vec<f64>,
    value: Bytes,
    rng: Rng,
}

/// The one program that runs all clients, where it needs a processor of the replicas' machine.
#[derive(Debug, Default)]
pub(super) struct Program {
    /// Answers that came: the operation, who answered, and whether it was done.
    pub(super) came: Vec<(usize, usize, bool)>,
    /// Those that it handles.
    pub(super) handled: Vec<(usize, usize, bool)>,
    pub(super) turn: Turn,
    /// How long it worked in the measured time.
    pub(super) worked: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Operation {
    pub(super) client: usize,
    /// When it was asked first.
    pub(super) asked: Time,
    /// How often it was asked, and which replica last.
    pub(super) attempts: u32,
    pub(super) at: usize,
    pub(super) answered: bool,
    pub(super) read: bool,
    key: u64,
}

impl Crowd {
    pub(super) fn new(load: &Load, rng: Rng) -> Self {
        let groups: Vec<usize> = load.clients.iter().enumerate().flat_map(|(group, clients)| vec![group; clients.count]).collect();
        let mut sum = 0.0;
        let mut shares: Vec<f64> = (1..=load.keys.shared).map(|rank| (rank as f64).powf(-load.keys.skew)).collect();
        for share in &mut shares {
            sum += *share;
            *share = sum;
        }
        shares.iter_mut().for_each(|share| *share /= sum);
        let turned = vec![0; groups.len()];
        Self {
            groups,
            operations: Vec::new(),
            turned,
            outstanding: vec![0; load.clients.len()],
            conflicting_clients: load.conflicting_clients,
            keys: load.keys,
            shares,
            value: vec![b'.'; load.value_bytes].into(),
            rng,
        }
    }

    /// A client begins an operation. Returns its number.
    pub(super) fn begin(&mut self, client: usize, now: Time, reads: f64) -> usize {
        let read = reads > 0.0 && self.share() < reads;
        let key = self.key(client);
        self.outstanding[self.groups[client]] += 1;
        self.operations.push(Operation { client, asked: now, attempts: 0, at: 0, answered: false, read, key });
        self.operations.len() - 1
    }

    /// The next client of the same group, all in turn.
    pub(super) fn next(&self, client: usize) -> usize {
        let group = self.groups[client];
        let next = client + 1;
        if self.groups.get(next) == Some(&group) { next } else { self.groups.partition_point(|&other| other < group) }
    }

    /// How long it is until the next operation of clients that begin so many in a second at random moments.
    pub(super) fn pause(&mut self, rate: f64) -> Duration {
        Duration::from_secs_f64((-(1.0 - self.share()).ln() / rate).min(1e9))
    }

    /// The request for an operation, and its size in bytes.
    pub(super) fn request(&self, operation: usize, load: &Load) -> (Request, usize) {
        let Operation { client, read, key, .. } = self.operations[operation];
        let key = Bytes::copy_from_slice(&key.to_be_bytes());
        if !read {
            let body = Command::Put(Put { key, value: self.value.clone(), ..Put::default() }).to_bytes();
            let bytes = body.len();
            return (Request::Command { session: None, body, timeout: TIMEOUT }, bytes);
        }
        let query = Query::Range(RangeQuery { key: key.clone(), ..RangeQuery::default() }).to_bytes();
        let consistency = match (load.clients[self.groups[client]].level.into(), load.staleness_bound) {
            (Consistency::Eventual, Some(bound)) => Consistency::Bounded(bound),
            (consistency, _) => consistency,
        };
        let bytes = query.len();
        (Request::Read { consistency, footprint: Footprint::read(key), query: Some(query), timeout: TIMEOUT }, bytes)
    }

    /// A number from 0 up to but not including 1.
    fn share(&mut self) -> f64 {
        (self.rng.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// The hot key is 0, those that are shared follow, and those of clients are far above.
    fn key(&mut self, client: usize) -> u64 {
        // The conflicting clients are spread evenly over all.
        let conflicting_among = |clients: usize| (clients as f64 * self.conflicting_clients).round();
        let is_conflicting = conflicting_among(client + 1) > conflicting_among(client);
        if is_conflicting || (self.keys.hot_per_million > 0 && self.rng.chance(self.keys.hot_per_million)) {
            return 0;
        }
        if self.shares.is_empty() {
            return (client as u64 + 1) << 32 | (self.operations.len() as u64 % OWN_KEYS);
        }
        let share = self.share();
        1 + self.shares.partition_point(|&up_to| up_to <= share).min(self.shares.len() - 1) as u64
    }
}
