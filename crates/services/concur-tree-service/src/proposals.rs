//! `Proposals` passes the server's commands to the replica, and bounds those in flight.
//!
//! A refused command closes its connection, and ZooKeeper's clients expect backpressure instead. So no requests are handled while the
//! limit is reached, and commands wait here while the disk is merely slow.

use bytes::Bytes;
use concur_node::handle::ClientId;
use concur_node::{LocalReplica, Urgency};
use concur_tree::{Command, Tree};
use concur_zookeeper::{ConnectionId, ProposalId};
use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

/// The limits of the commands in flight, unless the replica's queue is smaller.
const COMMANDS_MAX: usize = 2048;
const BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Proposals {
    /// The size of each command that has no response yet, and whether a client sent it.
    sizes: HashMap<u64, (usize, bool)>,
    bytes: usize,
    commands_max: usize,
    bytes_max: usize,
    timeout: Duration,
    /// The commands that wait for the disk, in order.
    held: VecDeque<Proposal>,
}

#[derive(Debug)]
struct Proposal {
    id: ProposalId,
    command: Bytes,
    client: Option<ClientId>,
    deadline: Instant,
}

impl Proposals {
    pub(crate) fn new(local: &LocalReplica<Tree>, timeout: Duration) -> Self {
        // Native clients share the replica's queue.
        let settings = local.replica().settings();
        let commands_max = (settings.pending_commands_max / 2).clamp(1, COMMANDS_MAX);
        let bytes_max = (settings.pending_bytes_max / 2).clamp(1, BYTES_MAX);
        Self { sizes: HashMap::new(), bytes: 0, commands_max, bytes_max, timeout, held: VecDeque::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.sizes.len()
    }

    pub(crate) fn has_room(&self) -> bool {
        self.sizes.len() < self.commands_max && self.bytes < self.bytes_max
    }

    /// Accepts a command. [`submit_held`](Self::submit_held) must follow.
    pub(crate) fn push(&mut self, id: ProposalId, command: Bytes, connection: Option<ConnectionId>, local: &mut LocalReplica<Tree>) {
        self.bytes += command.len();
        self.sizes.insert(id.0, (command.len(), connection.is_some()));
        let client = connection.map(|connection| ClientId(connection.0));
        if Command::is_critical(&command) {
            return local.submit_for_tasks(id.0, command, Urgency::Critical, client, self.timeout);
        }
        self.held.push_back(Proposal { id, command, client, deadline: local.now() + self.timeout });
    }

    /// Submits the accepted commands in order, up to the first that must wait for a slow disk.
    pub(crate) fn submit_held(&mut self, is_disk_full: bool, local: &mut LocalReplica<Tree>) {
        while let Some(proposal) = self.held.pop_front() {
            let time_left = proposal.deadline.saturating_duration_since(local.now());
            if !(local.rejects_growth() && Command::needs_space(&proposal.command)) {
                local.submit_for_tasks(proposal.id.0, proposal.command, Urgency::Paced, proposal.client, time_left);
            } else if is_disk_full || time_left.is_zero() {
                local.reject_for_disk(proposal.id.0);
            } else {
                return self.held.push_front(proposal);
            }
        }
    }

    pub(crate) fn is_from_client(&self, id: ProposalId) -> bool {
        matches!(self.sizes.get(&id.0), Some((_, true)))
    }

    /// Releases a command that has its response.
    pub(crate) fn finish(&mut self, id: ProposalId) {
        self.bytes -= self.sizes.remove(&id.0).map_or(0, |(bytes, _)| bytes);
    }
}
