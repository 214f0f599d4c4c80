//! Viewstamped Replication's messages, records and timers.
//!
//! Message names follow the paper. The encoding is not derived: [`wire_enum!`] lists the tags and fields, and that list is the wire format.

use concur_core::{Malformed, Order, ReadId, Reader, Urgent, Value, Wire, wire_enum, wire_newtype, wire_struct};
use std::sync::Arc;

/// A view: a period in which one replica, determined by the view number, orders proposals. View 0, in which every group starts, has no
/// primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct View(pub u64);

impl View {
    /// The next view. Saturates, because view numbers also come from messages.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// The order of a committed slot is the view in which it was first proposed. Applying does not need it, but it is returned in the mark of a
/// peer's snapshot, where it identifies the log that the snapshot replaces.
impl Order for View {}

/// One entry of a log. The value is shared, so that the log, the record and the messages hold one copy.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The view whose primary first appended the entry.
    pub view: View,
    /// The value.
    pub value: Arc<Value>,
}

/// Identifies a log prefix by its length and the view of its last entry. Two logs that contain the same position are identical up to it,
/// because a view's primary appends one entry per position and never changes its log below that position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogPosition {
    /// The view of the last entry; 0 if there is none.
    pub view: View,
    /// The number of entries: the paper's op-number.
    pub length: u64,
}

/// The messages between replicas. The sender of a message that carries a view has promised that view, except for `StartViewChange`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// The sender suspects the primary and requests this view. The request is not binding.
    StartViewChange {
        /// The requested view.
        view: View,
    },
    /// Sent to the view's primary: the sender has left all earlier views.
    DoViewChange {
        /// The view.
        view: View,
        /// The last view whose log the sender held in full: the paper's v'.
        last_normal_view: View,
        /// The length of the sender's log.
        length: u64,
    },
    /// Requests the entries of the receiver's log that the sender lacks.
    GetState {
        /// The view.
        view: View,
        /// The end of the entries that the sender has.
        end: LogPosition,
        /// The end of the sender's committed prefix, used if the receiver's log does not contain `end`.
        commit_position: LogPosition,
    },
    /// The response to `GetState`: a chunk of the sender's log.
    NewState {
        /// The view.
        view: View,
        /// The prefix that the entries follow.
        prev: LogPosition,
        /// The entries.
        entries: Vec<Entry>,
        /// The length of the log at the start of the view.
        start_length: u64,
        /// The number of committed entries.
        commit_number: u64,
    },
    /// The view has started; a receiver that lacks its log must fetch it.
    StartView {
        /// The view.
        view: View,
    },
    /// Appends entries at a backup. Within a view no log conflicts with the primary's, so a position is enough.
    Prepare {
        /// The view.
        view: View,
        /// The position of the first entry.
        first_position: u64,
        /// The entries.
        entries: Vec<Entry>,
        /// The number of committed entries: the paper's commit-number.
        commit_number: u64,
    },
    /// The sender's log durably matches the primary's up to `length`.
    PrepareOk {
        /// The view.
        view: View,
        /// The length of the sender's log.
        length: u64,
    },
    /// The primary's heartbeat, with its commit-number.
    Commit {
        /// The view.
        view: View,
        /// The number of committed entries.
        commit_number: u64,
    },
    /// The sender has compacted the entries that the receiver lacks, so the receiver must fetch a snapshot.
    SnapshotRequired {
        /// The view.
        view: View,
        /// The snapshot covers at least this many entries.
        base: u64,
    },
    /// The receiver's view is stale.
    StaleView {
        /// The sender's current view.
        view: View,
    },
    /// Requests the length of the receiver's log. A read waits for a quorum of responses.
    ReadRequest {
        /// The requester's id for the read.
        id: ReadId,
    },
    /// The response to `ReadRequest`.
    ReadResponse {
        /// The requester's id for the read.
        id: ReadId,
        /// The length of the sender's log.
        length: u64,
    },
}

impl Message {
    /// The view that the message was sent in, if it belongs to one.
    pub fn view(&self) -> Option<View> {
        match *self {
            Self::StartViewChange { .. } | Self::ReadRequest { .. } | Self::ReadResponse { .. } => None,
            Self::DoViewChange { view, .. } | Self::GetState { view, .. } | Self::NewState { view, .. } => Some(view),
            Self::StartView { view } | Self::Prepare { view, .. } | Self::PrepareOk { view, .. } => Some(view),
            Self::Commit { view, .. } | Self::SnapshotRequired { view, .. } | Self::StaleView { view } => Some(view),
        }
    }
}

/// Control messages are urgent, so that they do not queue behind bulk data.
impl Urgent for Message {
    fn urgent(&self) -> bool {
        match self {
            Self::StartViewChange { .. } | Self::DoViewChange { .. } | Self::StartView { .. } | Self::StaleView { .. } => true,
            Self::Commit { .. } => true,
            Self::GetState { .. } | Self::NewState { .. } | Self::Prepare { .. } | Self::PrepareOk { .. } => false,
            Self::SnapshotRequired { .. } | Self::ReadRequest { .. } | Self::ReadResponse { .. } => false,
        }
    }
}

/// The records that survive a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// A promise to reject all earlier views.
    View {
        /// The view.
        view: View,
    },
    /// The replica holds this view's log in full: these entries replace those from `first_position` on.
    Start {
        /// The view.
        view: View,
        /// The position of the first entry.
        first_position: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// These entries are appended to the log.
    Append {
        /// The position of the first entry.
        first_position: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The log is reset to this position; the applied state replaces all earlier entries.
    Base {
        /// The prefix covered by the applied state.
        position: LogPosition,
    },
}

/// The timers of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The election timeout: the primary was unresponsive for too long, or a view did not start.
    Election,
    /// The heartbeat interval: the primary sends a heartbeat, and every replica retries unanswered requests.
    Heartbeat,
}

impl Wire for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        self.view.put(out);
        self.value.put(out);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self { view: Wire::get(r)?, value: Arc::new(Wire::get(r)?) })
    }
}

wire_newtype!(View);
wire_struct!(LogPosition { view, length });
wire_enum!(Message {
    0 => StartViewChange { view },
    1 => DoViewChange { view, last_normal_view, length },
    2 => GetState { view, end, commit_position },
    3 => NewState { view, prev, entries, start_length, commit_number },
    4 => StartView { view },
    5 => Prepare { view, first_position, entries, commit_number },
    6 => PrepareOk { view, length },
    7 => Commit { view, commit_number },
    8 => SnapshotRequired { view, base },
    9 => StaleView { view },
    10 => ReadRequest { id },
    11 => ReadResponse { id, length },
});
wire_enum!(Record {
    0 => View { view },
    1 => Start { view, first_position, entries },
    2 => Append { first_position, entries },
    3 => Base { position },
});
