//! The state of a simulated member: its disk, its process and a backup of it.

use crate::checkers::instrumented_machine::InstrumentedMachine;
use crate::tree::machine::ObservedTree;
use crate::tree::world::Parameters;
use bytes::Bytes;
use concur_core::{ReplicaSet, Ticket, Time};
use concur_peers::Configuration;
use concur_replica::{Replica, RequestId, SnapshotCollector, WriteBatch};
use concur_tree::{Tree, Zxid};
use concur_zookeeper::{ProposalId, Server, ServerConfig};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Node {
    /// `None` until it is a member.
    pub(super) disk: Option<Disk>,
    pub(super) process: Option<Process>,
    /// Its side of the partition between members.
    pub(super) is_cut_off: bool,
    pub(super) unreachable_for_clients_until: Time,
}

pub(super) struct Disk {
    /// The configuration with which it was initialised.
    pub(super) configuration: Arc<Configuration>,
    pub(super) has_joined: bool,
    /// The time at which it is complete.
    pub(super) ready_at: Time,
    pub(super) records: Vec<Bytes>,
    pub(super) state: StateEntries,
}

pub(super) struct Process {
    /// Distinguishes it from the node's other processes.
    pub(super) run: u64,
    pub(super) replica: Replica<InstrumentedMachine>,
    pub(super) frontend: Frontend,
    pub(super) engine: Engine,
    pub(super) paused_until: Time,
    /// The peers that it believes it reaches.
    pub(super) connected_peers: ReplicaSet,
    pub(super) unsynced_records: Vec<Bytes>,
    pub(super) last_ticket: Ticket,
    /// The number of records in the running sync, and the ticket of the last.
    pub(super) running_sync: Option<(usize, Ticket)>,
    pub(super) step_at: Time,
    /// The times of its queued `Wake` events, latest first.
    pub(super) wake_times: Vec<Time>,
}

impl Process {
    pub(super) fn tree(&self) -> &Tree {
        &ObservedTree::of(self.replica.machine()).tree
    }
}

pub(super) type StateEntries = BTreeMap<Bytes, Bytes>;

/// The part of an engine that a crash loses.
#[derive(Default)]
pub(super) struct Engine {
    pub(super) unstored_batches: Vec<WriteBatch>,
    pub(super) store_at: Option<Time>,
    pub(super) snapshot_chunks: SnapshotCollector,
    pub(super) views: BTreeMap<u64, VecDeque<(Bytes, Bytes)>>,
}

pub(super) struct Frontend {
    pub(super) server: Server,
    /// What the server was last told: whether the member serves, and its epoch.
    pub(super) member: Option<(bool, u64)>,
    pub(super) proposals: BTreeMap<RequestId, ProposalId>,
    /// The proposals that the next step refuses, as a node does whose disk is slow.
    pub(super) refused_proposals: Vec<ProposalId>,
    pub(super) is_ticking: bool,
}

impl Frontend {
    pub(super) fn new(parameters: &Parameters, tree: &Tree) -> Self {
        let config =
            ServerConfig { tick_ms: 500, outstanding_requests_max: parameters.outstanding_requests_max, ..ServerConfig::default() };
        Self {
            server: Server::new(config, tree),
            member: None,
            proposals: BTreeMap::new(),
            refused_proposals: Vec::new(),
            is_ticking: false,
        }
    }

    pub(super) fn is_serving(&self) -> bool {
        self.member.is_some_and(|(is_serving, _)| is_serving)
    }
}

/// One member's applied state.
pub(super) struct Backup {
    pub(super) state: StateEntries,
    pub(super) zxid: Zxid,
    pub(super) command_count: u64,
}
