//! ZAB's messages, records and timers.

use crate::slots::Shortcut;
use concur_base::{Malformed, Order, PieceSink, ReadId, Reader, ReplicaId, Urgent, Value, Wire, wire_enum, wire_newtype, wire_struct};
use std::sync::Arc;

/// An epoch of ZAB: a period with at most one leader. Epoch 0 has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ZabEpoch(pub u64);

/// The highest epoch; a message of a higher one is dropped.
pub(super) const EPOCH_MAX: ZabEpoch = ZabEpoch(1 << 48);

impl ZabEpoch {
    /// The epoch after this one, unless this is the highest.
    pub(super) fn next(self) -> Option<Self> {
        (self < EPOCH_MAX).then(|| Self(self.0 + 1))
    }
}

impl Order for ZabEpoch {}

/// An entry of the history: the paper's transaction. The value is shared, so the history, the record and the messages hold one copy.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The epoch whose leader proposed it.
    pub epoch: ZabEpoch,
    /// The value.
    pub value: Arc<Value>,
}

/// Identifies an entry, and the prefix that ends with it: histories that contain the same zxid are identical up to it. The zxid of the
/// empty history is zero. Zxids are ordered by epoch, then by length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Zxid {
    /// The epoch in which the entry was proposed.
    pub epoch: ZabEpoch,
    /// The number of entries up to and including it.
    pub length: u64,
}

/// How recent a replica's history is. The highest-ranked history of a quorum contains every committed entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct HistoryRank {
    /// The last epoch whose initial history the replica adopted.
    pub current_epoch: ZabEpoch,
    /// The end of its history.
    pub last_zxid: Zxid,
}

/// The messages between replicas.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// The sender stands for election.
    Notification {
        /// The sender's accepted epoch when the election began.
        round: ZabEpoch,
        /// The rank of its history.
        rank: HistoryRank,
    },
    /// The sender supports the receiver's candidacy. This makes no promise.
    FollowerInfo {
        /// The round of the `Notification`.
        round: ZabEpoch,
        /// The sender's accepted epoch, which the new epoch must exceed.
        accepted_epoch: ZabEpoch,
    },
    /// A prospective leader requests a promise.
    NewEpoch {
        /// The proposed epoch.
        epoch: ZabEpoch,
        /// Whether the previous leader handed over, in which case voters do not protect it.
        is_handover: bool,
    },
    /// The sender has durably promised the epoch to the receiver.
    AckEpoch {
        /// The promised epoch.
        epoch: ZabEpoch,
        /// The rank of the sender's history, which no earlier leader can change any more.
        rank: HistoryRank,
    },
    /// The receiver's epoch is stale.
    StaleEpoch {
        /// The sender's accepted epoch.
        epoch: ZabEpoch,
    },
    /// The leader instructs the receiver to begin discovery without an election, or a prospective leader concedes to it.
    Handover {
        /// The sender's epoch.
        epoch: ZabEpoch,
    },
    /// The receiver's history ends with entries that the leader lacks.
    Trunc {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The end of the history to truncate, as the receiver reported it.
        last_zxid: Zxid,
        /// The entries of a later epoch or at a later position than this zxid are not the leader's.
        limit: Zxid,
    },
    /// Entries of the leader's initial history that the receiver lacks.
    Diff {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The zxid immediately before the entries.
        prev: Zxid,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The leader has compacted the entries that the receiver needs, so the receiver must fetch a snapshot.
    Snap {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The snapshot covers at least this prefix.
        base: Zxid,
    },
    /// A follower that is not yet synchronized reports the durable end of its history. This counts towards no commit.
    SyncAck {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The end of the follower's history.
        last_zxid: Zxid,
    },
    /// A history that ends at `prev` includes the leader's whole initial history, so its replica may adopt the epoch.
    NewLeader {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The last zxid that the leader has sent to the receiver, or knows it to hold.
        prev: Zxid,
    },
    /// Entries that the leader proposed in its own epoch.
    Proposal {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The zxid immediately before the entries.
        prev: Zxid,
        /// The number of committed entries.
        commit_length: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The sender has durably adopted the epoch, and the leader's history up to `last_zxid`. It acknowledges `NewLeader` and all proposals
    /// up to that zxid.
    Ack {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The end of the sender's history.
        last_zxid: Zxid,
    },
    /// A `Diff`, `NewLeader` or `Proposal` continued a zxid beyond the end of the sender's history.
    Nack {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The length of that zxid.
        prev_length: u64,
        /// The length of the sender's history.
        length: u64,
    },
    /// Announces the committed prefix. The leader sends it immediately to replicas with waiting clients; it has no response.
    Commit {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The committed prefix.
        committed: Zxid,
    },
    /// The leader is alive.
    Heartbeat {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The last round of reads that began before this heartbeat.
        round: u64,
        /// The committed prefix.
        committed: Zxid,
    },
    /// The response to `Heartbeat`: the follower has promised no later epoch.
    HeartbeatResponse {
        /// The leader's epoch.
        epoch: ZabEpoch,
        /// The round of the heartbeat.
        round: u64,
    },
    /// A follower requests the frontier at which it may serve reads.
    ReadIndexRequest {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// The follower may serve these reads once it has applied `committed`.
    ReadIndexResponse {
        /// The follower's id for the reads.
        id: ReadId,
        /// The committed prefix when the leader began the round.
        committed: Zxid,
    },
    /// The receiver of a `ReadIndexRequest` is not, or no longer, the leader; the read must be retried.
    ReadIndexRejected {
        /// The follower's id for the reads.
        id: ReadId,
    },
    /// A quorum read or a direct vote.
    Shortcut(Shortcut),
}

impl Message {
    /// The highest epoch that a receiver could adopt from this message.
    pub(super) fn epoch(&self) -> ZabEpoch {
        match *self {
            Self::FollowerInfo { accepted_epoch: epoch, .. }
            | Self::NewEpoch { epoch, .. }
            | Self::AckEpoch { epoch, .. }
            | Self::StaleEpoch { epoch }
            | Self::Handover { epoch }
            | Self::Trunc { epoch, .. }
            | Self::Diff { epoch, .. }
            | Self::Snap { epoch, .. }
            | Self::SyncAck { epoch, .. }
            | Self::NewLeader { epoch, .. }
            | Self::Proposal { epoch, .. }
            | Self::Ack { epoch, .. }
            | Self::Nack { epoch, .. }
            | Self::Commit { epoch, .. }
            | Self::Heartbeat { epoch, .. }
            | Self::HeartbeatResponse { epoch, .. } => epoch,
            Self::Notification { .. }
            | Self::ReadIndexRequest { .. }
            | Self::ReadIndexResponse { .. }
            | Self::ReadIndexRejected { .. }
            | Self::Shortcut(_) => ZabEpoch(0),
        }
    }
}

impl Urgent for Message {
    fn is_notice(&self) -> bool {
        matches!(self, Self::Commit { .. })
    }

    fn urgent(&self) -> bool {
        match self {
            Self::Notification { .. } | Self::FollowerInfo { .. } | Self::NewEpoch { .. } | Self::AckEpoch { .. } => true,
            Self::StaleEpoch { .. } | Self::Handover { .. } | Self::Heartbeat { .. } | Self::HeartbeatResponse { .. } => true,
            Self::Trunc { .. } | Self::Diff { .. } | Self::Snap { .. } | Self::SyncAck { .. } => false,
            Self::Proposal { .. } | Self::Ack { .. } | Self::Nack { .. } => false,
            // These must not overtake the entries that they cover.
            Self::NewLeader { .. } | Self::Commit { .. } => false,
            Self::ReadIndexRequest { .. } | Self::ReadIndexResponse { .. } | Self::ReadIndexRejected { .. } => false,
            Self::Shortcut(_) => false,
        }
    }
}

/// The records that survive a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// This replica ignores the leaders of earlier epochs.
    AcceptedEpoch {
        /// The epoch.
        epoch: ZabEpoch,
        /// The prospective leader that may count this promise, if any.
        promised_to: Option<ReplicaId>,
    },
    /// The earlier records hold the whole initial history of this epoch.
    CurrentEpoch {
        /// The epoch.
        epoch: ZabEpoch,
    },
    /// These entries extend the history.
    Append {
        /// The position of the first entry, which is the length of the history.
        first_position: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// The history is truncated.
    Truncate {
        /// The number of remaining entries.
        length: u64,
    },
    /// The history is reset to this zxid; the applied state replaces all earlier entries.
    Base {
        /// The prefix covered by the applied state.
        zxid: Zxid,
    },
}

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The election timeout, for an unresponsive leader or an inconclusive election or discovery.
    Election,
    /// The interval at which a leader sends heartbeats, and a candidate or prospective leader repeats its requests.
    Heartbeat,
    /// The interval at which forwarded reads are resent to the leader.
    ReadRetry,
}

impl Wire for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        self.epoch.put(out);
        self.value.put(out);
    }
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        self.epoch.put_pieces(sink);
        self.value.put_pieces(sink);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self { epoch: Wire::get(r)?, value: Arc::new(Wire::get(r)?) })
    }
}

wire_newtype!(ZabEpoch);
wire_struct!(Zxid { epoch, length });
wire_struct!(HistoryRank { current_epoch, last_zxid });
wire_enum!(Message {
    0 => Notification { round, rank },
    1 => FollowerInfo { round, accepted_epoch },
    2 => NewEpoch { epoch, is_handover },
    3 => AckEpoch { epoch, rank },
    4 => StaleEpoch { epoch },
    5 => Handover { epoch },
    6 => Trunc { epoch, last_zxid, limit },
    7 => Diff { epoch, prev, entries },
    8 => Snap { epoch, base },
    9 => SyncAck { epoch, last_zxid },
    10 => NewLeader { epoch, prev },
    11 => Proposal { epoch, prev, commit_length, entries },
    12 => Ack { epoch, last_zxid },
    13 => Nack { epoch, prev_length, length },
    14 => Commit { epoch, committed },
    15 => Heartbeat { epoch, round, committed },
    16 => HeartbeatResponse { epoch, round },
    17 => ReadIndexRequest { id },
    18 => ReadIndexResponse { id, committed },
    19 => ReadIndexRejected { id },
    20 => Shortcut(message),
});
wire_enum!(Record {
    0 => AcceptedEpoch { epoch, promised_to },
    1 => CurrentEpoch { epoch },
    2 => Append { first_position, entries },
    3 => Truncate { length },
    4 => Base { zxid },
});
