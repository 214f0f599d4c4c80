//! The lifecycle of a replica: its states, and what each allows.
//!
//! ```text
//!  Empty ── installs a snapshot ────────┐            ┌──▶ Voter ────┐
//!                                       ▼            │              │ applies the reconfiguration entry that
//!                                 ChangingEpoch ─────┼──▶ Learner ──┤ ends the epoch, or installs a snapshot
//!                                       ▲            │              │ of a later epoch
//!                                       │            └──▶ Removed ──┤
//!                                       └───────────────────────────┘
//!  any ── the group needs a newer release ──▶ Outdated
//! ```

use bytes::Bytes;
use concur_base::{AnyProtocol, Mark, Pieces, Time};

/// The lifecycle state of a replica.
pub(crate) enum Lifecycle {
    /// Has no state, not even an initial one. It requests a snapshot from a member, and serves and proposes nothing.
    Empty,
    /// Applies another member's feed and does not vote: an observer, or a member whose disk may not vote yet.
    Learner,
    /// Votes through its protocol.
    Voter(Box<dyn AnyProtocol>),
    /// Has left one epoch, and starts the next as soon as the engine holds its start. It applies, proposes and reads nothing.
    ChangingEpoch(EpochChange),
    /// Is not in the configuration. It keeps applying a feed while it runs, because its clients' commands may still commit.
    Removed,
    /// The group has moved to a feature level that this release does not support. The replica stays inert; a newer release resumes from
    /// here.
    Outdated(Option<Box<dyn AnyProtocol>>),
}

/// A change from one epoch to the next.
pub(crate) struct EpochChange {
    /// The start of the next epoch.
    pub(crate) mark: Mark<Bytes>,
    /// The protocol of the old epoch. It accepts no more input, but its records stay in the log until the engine holds the start of the
    /// next epoch. If the replica restarts before that, it votes in the old epoch again.
    old_protocol: Option<Box<dyn AnyProtocol>>,
    /// Whether this run applied the reconfiguration entry, and so starts the epoch together with the other members.
    pub(crate) is_fresh_start: bool,
    pub(crate) started_at: Time,
    /// Whether the replica had no state before. Other members must not rely on it until the engine holds the state.
    was_empty: bool,
}

impl Lifecycle {
    /// The protocol, if the replica is a voter.
    pub(crate) fn protocol(&self) -> Option<&dyn AnyProtocol> {
        if let Self::Voter(protocol) = self { Some(protocol.as_ref()) } else { None }
    }

    /// The protocol, mutably, if the replica is a voter.
    pub(crate) fn protocol_mut(&mut self) -> Option<&mut dyn AnyProtocol> {
        if let Self::Voter(protocol) = self { Some(protocol.as_mut()) } else { None }
    }

    pub(crate) fn is_voter(&self) -> bool {
        matches!(self, Self::Voter(_))
    }

    pub(crate) fn is_changing_epoch(&self) -> bool {
        matches!(self, Self::ChangingEpoch(_))
    }

    /// Whether the replica has no state.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    /// Whether a crash would leave the replica without any state.
    pub(crate) fn has_no_durable_state(&self) -> bool {
        matches!(self, Self::Empty | Self::ChangingEpoch(EpochChange { was_empty: true, .. }))
    }

    /// Whether this release is too old for the group.
    pub(crate) fn is_outdated(&self) -> bool {
        matches!(self, Self::Outdated(_))
    }

    /// The protocol records that the log must retain.
    pub(crate) fn records(&self) -> Box<dyn Iterator<Item = Pieces>> {
        let protocol = match self {
            Self::Voter(protocol) => Some(protocol),
            Self::ChangingEpoch(change) => change.old_protocol.as_ref(),
            Self::Outdated(protocol) => protocol.as_ref(),
            Self::Empty | Self::Learner | Self::Removed => None,
        };
        match protocol {
            Some(protocol) => protocol.checkpoint_in_pieces(),
            None => Box::new(std::iter::empty()),
        }
    }

    /// The state of a replica that has data but does not vote.
    pub(crate) fn non_voter(is_member: bool) -> Self {
        if is_member { Self::Learner } else { Self::Removed }
    }

    /// Leaves its epoch for the one that starts at `mark`.
    pub(crate) fn leave_epoch(&mut self, mark: Mark<Bytes>, is_fresh_start: bool, started_at: Time) {
        let (old_protocol, was_empty) = match std::mem::replace(self, Self::Removed) {
            Self::Voter(protocol) => (Some(protocol), false),
            Self::Learner | Self::Removed => (None, false),
            Self::Empty => (None, true),
            Self::ChangingEpoch(_) | Self::Outdated(_) => {
                panic!("a replica must apply nothing between two epochs, or if its release is too old")
            }
        };
        *self = Self::ChangingEpoch(EpochChange { mark, old_protocol, is_fresh_start, started_at, was_empty });
    }

    /// Marks the replica as too old for the group's feature level.
    pub(crate) fn mark_outdated(&mut self) {
        let protocol = match std::mem::replace(self, Self::Removed) {
            Self::Voter(protocol) => Some(protocol),
            _ => None,
        };
        *self = Self::Outdated(protocol);
    }
}
