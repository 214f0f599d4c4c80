//! What drivers and the host tell each other. All of it may cross threads, and arrives in the order in which it was said.

use super::group::{Condition, Group, Wanted};
use crate::node::peers::{Attributes, Listed, Met};
use bytes::Bytes;
use concur_core::{Frontier, GroupId, Health, Ordering, StateMachine, Ticket};
use concur_peers::Configuration;
use concur_store::engine::EngineError;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A group that has started, as the host has to know it.
pub(crate) struct Hosted {
    pub(super) listed: Listed,
    /// The thread that runs it; 0 is the host's own.
    pub(super) thread: usize,
    /// Bytes of the records that it recovered, and how many are enough for a checkpoint.
    pub(super) logged_bytes: u64,
    pub(super) checkpoint_bytes: u64,
}

impl Hosted {
    pub(crate) fn new<M: StateMachine>(group: &Group<M>, thread: usize) -> Self {
        let settings = group.local.replica.settings();
        let (per_key, configuration) = (settings.order == Ordering::Partial, settings.configuration.clone());
        let is_blank = group.recovered_bytes == 0 && configuration.epoch.0 == 0;
        let listed = Listed { id: group.local.id, namespace: group.local.name.clone(), per_key, configuration, is_blank };
        Self { listed, thread, logged_bytes: group.recovered_bytes, checkpoint_bytes: group.checkpoint_bytes }
    }
}

/// From a driver to the host.
pub(super) enum Report {
    /// An envelope for a node.
    Send { to: u64, urgent: bool, bytes: Bytes },
    /// The same for one that may wait a moment for the next.
    SendUnhurried { to: u64, bytes: Bytes },
    /// A record for the log.
    Record(GroupId, Bytes),
    /// The ticket of the group's last record. [`Notice::Durable`] is the answer.
    Through(GroupId, Ticket),
    /// Records that replace all earlier ones of the group.
    Checkpoint(GroupId, Vec<Bytes>),
    /// The group's configuration changed.
    Configuration(GroupId, Arc<Configuration>),
    /// The group's condition changed.
    Condition(GroupId, Condition),
    /// A request to the engine.
    Wanted(GroupId, Wanted),
    /// So many more bytes were applied that cannot go to the disk.
    Held(usize),
    /// The engine refused a command because it has failed.
    EngineGone(EngineError),
}

/// From the host to a driver.
#[derive(Clone)]
pub(super) enum Notice {
    /// An envelope from a node.
    Envelope { group: GroupId, from: u64, bytes: Bytes },
    /// The group's records are durable through this ticket.
    Durable(GroupId, Ticket),
    /// The engine holds the group's state durably up to here.
    Stored(GroupId, Box<Frontier>),
    /// The log waits for a checkpoint of the group.
    Checkpoint(GroupId),
    /// The engine has everything that this view must show.
    OpenView(GroupId, u64),
    /// This view cannot be read.
    ViewGone(GroupId, u64),
    /// A peer knows this configuration, which the replica may not have applied yet.
    Later(GroupId, Box<Configuration>),
    /// These nodes can be reached.
    Connected(BTreeSet<u64>),
    /// A hint about the connection to a node.
    Health(u64, Health),
    /// A node said who it is.
    Met(u64, Box<Met>),
    /// A node's name and client URLs.
    Attributes(u64, Box<Attributes>),
    /// What the node refuses changed.
    Fullness(Fullness),
    /// A peer recognised this node's disk as an old copy.
    OldCopy,
    /// The node stops: hand over what only it can do.
    Leave,
    /// End the clients' streams.
    Close,
    /// Take no further turn.
    End,
}

/// Whether a node refuses anything, and why.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Fullness {
    /// Commands that take space are refused.
    pub(super) refuses: bool,
    /// Nothing becomes durable in the engine.
    pub(super) engine_waits: bool,
    /// What the status of each group shows.
    pub(super) errors: Vec<String>,
}
