//! The messages between drivers and the host. They can cross threads, and are delivered in the order in which they were sent.

use super::group::{EngineRequest, Group, GroupCondition};
use crate::node::peers::{Attributes, GroupListing, PeerInfo};
use bytes::Bytes;
use concur_core::{Frontier, GroupId, Health, Ordering, StateMachine, Ticket};
use concur_peers::Configuration;
use concur_store::engine::EngineError;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The host's description of a started group.
pub(crate) struct GroupRegistration {
    pub(super) listing: GroupListing,
    /// The thread that runs the group; 0 is the host's thread.
    pub(super) thread: usize,
    /// The size of the recovered records, and the log growth that triggers a checkpoint.
    pub(super) logged_bytes: u64,
    pub(super) checkpoint_bytes: u64,
}

impl GroupRegistration {
    pub(crate) fn new<M: StateMachine>(group: &Group<M>, thread: usize) -> Self {
        let settings = group.local.replica.settings();
        let (per_key, configuration) = (settings.order == Ordering::Partial, settings.configuration.clone());
        let is_unused_founder = group.recovered_bytes == 0 && configuration.epoch.0 == 0;
        let listing = GroupListing { id: group.local.id, namespace: group.local.name.clone(), per_key, configuration, is_unused_founder };
        Self { listing, thread, logged_bytes: group.recovered_bytes, checkpoint_bytes: group.checkpoint_bytes }
    }
}

/// A message from a driver to the host.
pub(super) enum Report {
    /// An envelope to send to a node.
    Send { to: u64, urgent: bool, bytes: Bytes },
    /// An envelope that may be delayed briefly and coalesced with the next.
    SendDeferred { to: u64, bytes: Bytes },
    /// A record for the log.
    Record(GroupId, Bytes),
    /// The ticket of the group's last record. The host responds with [`Notice::Durable`].
    LastTicket(GroupId, Ticket),
    /// Records that replace all earlier ones of the group.
    Checkpoint(GroupId, Vec<Bytes>),
    /// The group's configuration changed.
    Configuration(GroupId, Arc<Configuration>),
    /// The group's condition changed.
    Condition(GroupId, GroupCondition),
    /// A request to the engine.
    EngineRequest(GroupId, EngineRequest),
    /// This many more bytes were applied but cannot be written to disk.
    UnstoredBytes(usize),
    /// The engine rejected a command because it has failed.
    EngineFailed(EngineError),
}

/// A message from the host to a driver.
#[derive(Clone)]
pub(super) enum Notice {
    /// An envelope from a node.
    Envelope { group: GroupId, from: u64, bytes: Bytes },
    /// The group's records are durable through this ticket.
    Durable(GroupId, Ticket),
    /// The engine has durably stored the group's state up to this frontier.
    Stored(GroupId, Box<Frontier>),
    /// The log needs a checkpoint of the group.
    Checkpoint(GroupId),
    /// The engine has all changes that this view must include.
    OpenView(GroupId, u64),
    /// This view cannot be read.
    ViewUnavailable(GroupId, u64),
    /// A peer reported this configuration, which the replica may not have applied yet.
    NewerConfiguration(GroupId, Box<Configuration>),
    /// The set of reachable nodes.
    Connected(BTreeSet<u64>),
    /// A hint about the connection to a node.
    Health(u64, Health),
    /// A node identified itself in a handshake.
    PeerInfo(u64, Box<PeerInfo>),
    /// A node's name and client URLs.
    Attributes(u64, Box<Attributes>),
    /// The node's storage status changed.
    StorageStatus(StorageStatus),
    /// A peer detected that this node's disk is a stale copy.
    StaleDisk,
    /// The node is shutting down: transfer leadership and any other exclusive duties.
    Leave,
    /// Close the client streams.
    CloseStreams,
    /// Exit the event loop.
    Stop,
}

/// Whether the node rejects writes, and why.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct StorageStatus {
    /// Commands that need disk space are rejected.
    pub(super) rejects_growth: bool,
    /// The engine cannot make changes durable.
    pub(super) is_engine_stalled: bool,
    /// The errors to show in each group's status.
    pub(super) errors: Vec<String>,
}
