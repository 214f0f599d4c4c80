//! The state of a run.

use super::function::FunctionPart;
use super::ledger::Ledger;
use super::turn_waiters::TurnWaiters;
use crate::script::Turns;
use bytes::Bytes;
use concur_base::{Epoch, ReplicaId, Strategy, Time};
use concur_kv::cross_txn::{Age, Coordinator, Cut, Inquiry, PartResult, Resolver, ResolverOptions, StoreId, TxnId};
use concur_kv::keyspace::{KeyspaceMap, RangeMerge, ShardAssignment};
use concur_kv::{KeyValue, Kv, Ordering, RangeQuery, Txn};
use concur_peers::Configuration;
use concur_replica::{Replica, Request, RequestId};
use concur_simulator::{Cluster, InstrumentedMachine, ModeEvent, group_id};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub(super) const CLIENT_COUNT: usize = 4;
pub(super) const MACHINE_COUNT: usize = 5;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(800);

pub(super) type World<'a> = Cluster<'a, TransactionRun>;

pub(super) struct TransactionRun {
    pub(super) turns: Turns,
    pub(super) phase: Phase,
    pub(super) groups: Vec<Group>,
    pub(super) clients: [Client; CLIENT_COUNT],
    /// The requests that replicas have not answered, each with its node.
    pub(super) requests: BTreeMap<RequestId, (usize, Sender)>,
    /// The resolver of each group and node that leads.
    pub(super) resolvers: BTreeMap<(usize, usize), Resolver>,
    pub(super) resolver_options: ResolverOptions,
    pub(super) turn_waiters: BTreeMap<(usize, usize), TurnWaiters>,
    /// Whether the first store is the home of every transaction.
    pub(super) has_fixed_home: bool,
    pub(super) has_leases: bool,
    pub(super) has_ttls: bool,
    pub(super) has_lost_disk: bool,
    pub(super) ledger: Ledger,
    pub(super) completed_count: u64,
    pub(super) keyspace: Keyspace,
}

/// The keyspace of the stores, if they are shards, and the watcher of all its keys. A shard's name is the index of its group.
#[derive(Default)]
pub(super) struct Keyspace {
    pub(super) map: KeyspaceMap,
    pub(super) shards: Vec<ShardAssignment>,
    /// The text of the watcher's cursor.
    pub(super) cursor: String,
    /// The values that it has seen each key take.
    pub(super) events: BTreeMap<Bytes, Vec<Option<Bytes>>>,
}

/// A range across shards.
pub(super) struct Scan {
    pub(super) query: RangeQuery,
    pub(super) merge: RangeMerge,
    pub(super) kvs: Vec<KeyValue>,
    /// Each store's position at the start.
    pub(super) since: Vec<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Clients start no operation.
    Quiet,
    /// Random operations under faults, since this time.
    Active(Time),
    /// Slow transactions keep some key locked at all times, while the first client uses all keys.
    Contention,
    /// All clients run functions on the same keys, and the first is distant.
    HotKeys,
    /// The first client writes, while a user without write permission keeps abandoning locks and reservations.
    AbandonedReads,
}

pub(super) struct Group {
    pub(super) ordering: Ordering,
    /// The newest configuration of any replica, and the protocol of each epoch.
    pub(super) configuration: Arc<Configuration>,
    pub(super) strategies: BTreeMap<Epoch, Strategy>,
    pub(super) nodes_by_id: BTreeMap<ReplicaId, usize>,
}

#[derive(Default)]
pub(super) struct Client {
    pub(super) operation: Option<Operation>,
    pub(super) started_at: Time,
    /// If set, every request of the operation is repeated this much later.
    pub(super) replay_delay: Option<Duration>,
    /// The group to which the operation cannot connect, and until when.
    pub(super) outage: Option<(usize, Time)>,
    /// The successful operations of this phase.
    pub(super) success_count: usize,
    /// Numbers the client's rounds and pauses, so that it ignores late replies and timers.
    pub(super) round: u64,
    /// The replies of this round, and how many are outstanding.
    pub(super) replies: Vec<Option<Bytes>>,
    pub(super) awaited_count: usize,
}

pub(super) enum Operation {
    Transaction(Box<Transaction>),
    /// A view is the length of its store's first chain.
    Cut {
        cut: Cut,
        views: Vec<u64>,
    },
    Read {
        group: usize,
        txn: Txn,
        since: usize,
    },
    Scan(Box<Scan>),
    /// Plain commands with their numbers in the session. Each is retried until it is answered.
    Writes {
        group: usize,
        commands: VecDeque<(u64, Bytes)>,
    },
}

pub(super) struct Transaction {
    pub(super) style: Style,
    pub(super) stage: Stage,
    pub(super) groups: Vec<usize>,
    /// The parts as the reference store applies them. A function's reads and writes are in any order.
    pub(super) parts: Vec<Txn>,
    pub(super) ticket: u64,
    pub(super) age: Age,
    pub(super) timeout: Duration,
    pub(super) has_turn: bool,
    /// The groups to which the coordinator owes a release.
    pub(super) locked_groups: BTreeSet<usize>,
    pub(super) reserved_groups: BTreeSet<usize>,
    pub(super) may_have_written: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// Without snapshots and turns, as below feature level 6.
    Legacy,
    Conditional,
    Function,
}

pub(super) enum Stage {
    Running(Vec<FunctionPart>),
    Committing(Box<Coordinator>),
    ReadingHistory { id: TxnId, results: Vec<PartResult>, queried_parts: Vec<usize> },
}

/// The party that waits for a reply.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sender {
    Nobody,
    Client { client: usize, round: u64, slot: usize, pins_view: bool },
    Resolver { group: usize, inquiry: Inquiry },
}

pub(super) enum Event {
    Request { group: usize, request: Box<Request>, sender: Sender },
    WakeClient { client: usize, round: u64 },
    AnswerTurns { group: usize, node: usize },
    LeaderTick,
    StartReplica { group: usize, node: usize },
    Rebuild { node: usize },
}

impl ModeEvent for Event {
    fn node(&self) -> Option<usize> {
        if let Self::StartReplica { node, .. } = *self { Some(node) } else { None }
    }
}

pub(super) fn store_id(group: usize) -> StoreId {
    StoreId { group: group_id(group), history: Epoch(0) }
}

pub(super) fn store_of(replica: &Replica<InstrumentedMachine>) -> &Kv {
    replica.machine().inner().downcast_ref().expect("every group is a store")
}
