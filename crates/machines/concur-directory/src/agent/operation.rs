//! The interface between an [`Agent`](crate::Agent) and a node's groups: what it sees of them, and the operations that it requests.

use crate::{Command, GroupReport, Seed};
use bytes::Bytes;
use concur_base::{Epoch, GroupId, ReplicaSet};
use concur_peers::{Change, Configuration};
use std::sync::Arc;
use std::time::Duration;

/// A group that runs on a node.
#[derive(Debug, Clone)]
pub struct RunningGroup {
    /// Its namespace.
    pub name: String,
    /// Whether it is ordered per key.
    pub is_per_key: bool,
    /// The configuration that its replica has applied.
    pub configuration: Arc<Configuration>,
    /// Whether the node is its leader or acting leader.
    pub is_leader: bool,
    /// Whether its replica knows that it is no longer a member.
    pub is_removed: bool,
    /// The tie that its replica reports, if any.
    pub tie: Option<TieReport>,
}

/// A voter has had no leader for longer than an election takes, or repeatedly, in an epoch that has an arbiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TieReport {
    /// The epoch.
    pub epoch: Epoch,
    /// The number of election timeouts since its last contact with a leader.
    pub election_count: u32,
    /// The number of election timeouts for which it had no leader shortly before.
    pub earlier_election_count: u32,
    /// The voters that it hears, including itself.
    pub heard_voters: ReplicaSet,
    /// Those of them that hold this epoch on the disks with which they may vote.
    pub able_voters: ReplicaSet,
}

/// One step of a job. A request to a group goes to the replica that ran when the job began.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Start a replica from the group's [record](crate::HostedRecord). A group that was sealed may instead come from the node's configuration.
    Start(GroupId),
    /// Stop the replica, if it runs.
    Stop(GroupId),
    /// Durably erase the stopped replica's log records and state.
    Erase(GroupId),
    /// Apply a sealed copy's log in memory, and [confirm the seal](crate::SuccessionStep::ConfirmSeal) with its position.
    ReportPosition {
        /// The group that will replace it.
        successor: GroupId,
        /// The sealed group.
        group: GroupId,
    },
    /// Durably install a successor's first state.
    Seed(GroupId, Box<Seed>),
    /// Let at least this much time pass on the monotonic clock.
    Wait(Duration),
    /// Rewrite the node's files without the groups that it has erased, and without the earlier epochs of the others.
    Scrub,
    /// Execute a command in a namespace.
    Write(GroupId, Bytes),
    /// Read from a namespace linearizably.
    ProbeQuorum(GroupId),
    /// Propose a change, which must fail in any other epoch.
    Change(GroupId, Epoch, Change),
    /// Execute a command in the directory.
    Execute(Box<Command>),
}

impl RunningGroup {
    pub(crate) fn report(&self, id: GroupId) -> GroupReport {
        GroupReport { id, name: self.name.clone(), is_per_key: self.is_per_key, configuration: (*self.configuration).clone() }
    }
}

impl Operation {
    pub(crate) fn execute(command: Command) -> Self {
        Self::Execute(Box::new(command))
    }
}
