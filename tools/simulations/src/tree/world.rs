//! The state of a run.

use crate::script::{Script, Turns};
pub(super) use crate::single_group::GROUP;
use crate::single_group::SingleGroup;
use crate::tree::client_state::Client;
use crate::tree::connection::Connection;
use crate::tree::ledger::Ledger;
use crate::tree::machine::ObservedTree;
use concur_base::{Rng, Time};
use concur_peers::Configuration;
use concur_replica::RequestId;
use concur_simulator::{Cluster, ModeEvent, Node, StateEntries};
use concur_tree::{Tree, Zxid};
use concur_zookeeper::{ProposalId, Server, ServerConfig};
use easy_ext::ext;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(super) const CLIENTS_MAX: usize = 4;

pub(super) type World<'a> = Cluster<'a, TreeRun>;

pub(super) struct TreeRun {
    pub(super) session_timeout: Duration,
    pub(super) pending_commands_max: usize,
    pub(super) outstanding_requests_max: usize,
    pub(super) turns: Turns,
    pub(super) phase: Phase,
    /// The server of each running node.
    pub(super) frontends: BTreeMap<usize, Frontend>,
    pub(super) group: SingleGroup,
    pub(super) clients: Vec<Client>,
    /// All connections of the run, by id.
    pub(super) connections: Vec<Connection>,
    pub(super) ledger: Ledger,
    pub(super) backup: Option<Backup>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Clients pipeline requests, move and leave, under faults.
    Active,
    /// The faults have ended, and every client completes a write.
    Recovery,
    /// Clients only ping or read, and must keep their connections. Before `settled_at`, a loss only returns the run to `Recovery`.
    Idle { settled_at: Time },
    /// The clients are gone.
    Abandoned,
}

pub(super) enum Event {
    ServerTick { node: usize, boot: u64 },
    ServerReadable { node: usize, connection: usize },
    ClientReadable { connection: usize },
    WakeClient(usize),
    Backup,
    EndRestore(Arc<Configuration>),
    Rebuild { node: usize },
}

impl ModeEvent for Event {
    fn node(&self) -> Option<usize> {
        if let Self::ServerTick { node, .. } | Self::ServerReadable { node, .. } = *self { Some(node) } else { None }
    }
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
    pub(super) fn new(outstanding_requests_max: usize, tree: &Tree) -> Self {
        let config = ServerConfig { tick_ms: 500, outstanding_requests_max, ..ServerConfig::default() };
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
#[derive(Clone)]
pub(super) struct Backup {
    pub(super) state: StateEntries,
    pub(super) zxid: Zxid,
    pub(super) command_count: u64,
}

impl TreeRun {
    pub(super) fn new(script: &Script) -> Self {
        let mut rng = Rng::new(script.schedule.seed ^ 0x5eed_72ee_0000);
        let session_timeout = Duration::from_millis(rng.between(1800, 2700));
        Self {
            session_timeout,
            pending_commands_max: if rng.chance(250_000) { 5 } else { concur_replica::PENDING_COMMANDS_MAX },
            outstanding_requests_max: if rng.chance(250_000) { 3 } else { 1000 },
            turns: Turns::of(script),
            phase: Phase::Active,
            frontends: BTreeMap::new(),
            group: SingleGroup::default(),
            clients: (0..rng.between(3, CLIENTS_MAX as u64) as usize).map(Client::new).collect(),
            connections: Vec::new(),
            ledger: Ledger::new(session_timeout),
            backup: None,
        }
    }
}

#[ext(WorldExt)]
pub(super) impl World<'_> {
    /// Adds a line about a client to the trace, at the member that it has last dialled.
    fn note_client(&mut self, client: usize, text: &str) {
        let node = self.run.connections.iter().rfind(|connection| connection.client == client).map_or(0, |connection| connection.node);
        self.note(node, |_| format!("c{client} {text}"));
    }
}

/// The tree of a running node.
pub(super) fn tree_of(node: &Node) -> &Tree {
    &ObservedTree::of(node.replica(GROUP).expect("the process is running").machine()).tree
}
