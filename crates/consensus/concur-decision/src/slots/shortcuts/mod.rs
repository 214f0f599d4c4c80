//! Shortcuts around a leader: quorum reads (`reads`) and direct votes (`votes`), for every protocol that implements [`LeaderLog`].
//!
//! Each shortcut races the ordinary path through the leader, which still runs. A shortcut therefore needs no record, timer or
//! retransmission: a lost message only costs the time that it would have saved.

mod reads;
mod votes;

use super::ReadIndex;
use concur_base::{Context, ReadId, ReplicaId, Shortcuts, Value, wire_enum};
pub(crate) use reads::{READ_SERVED_BY_QUORUM, read};
pub(crate) use votes::{AcceptedPrefix, DECIDED_AT_ORIGIN};

/// The messages of the shortcuts. A voter sends only those that [`Context::shortcuts`] allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Shortcut {
    /// Requests the end of the receiver's votes.
    ReadRequest {
        /// The sender's id for the reads.
        id: ReadId,
    },
    /// The response to `ReadRequest`. It announces no decision.
    ReadResponse {
        /// The id of the request.
        id: ReadId,
        /// The sender has no vote or decision from this slot on.
        vote_end: u64,
    },
    /// The sender has durably accepted a prefix of a leader's log, which includes a batch that the receiver waits for.
    Vote {
        /// The leader's ballot, term or epoch.
        ballot: u64,
        /// The length of the prefix.
        length: u64,
    },
}

wire_enum!(Shortcut { 0 => ReadRequest { id }, 1 => ReadResponse { id, vote_end }, 2 => Vote { ballot, length } });

/// A voter's quorum reads and direct votes. A restart may lose all of them.
#[derive(Debug, Clone, Hash, Default)]
pub(crate) struct ShortcutState {
    reads: reads::RacingReads,
    votes: votes::DirectVotes,
}

/// A protocol whose voters accept the log of one leader at a time.
pub(crate) trait LeaderLog: ReadIndex {
    fn shortcut_state(&mut self) -> &mut ShortcutState;
    fn shortcut_message(message: Shortcut) -> Self::Message;
    /// The longest prefix for which the leader of the promised ballot may count this replica's vote, once its records are durable.
    fn accepted_prefix(&self) -> Option<AcceptedPrefix>;
    /// The value that this replica has accepted in an undecided slot.
    fn accepted_value(&self, slot: u64) -> Option<&Value>;
    /// Decides the first `length` slots of the accepted prefix.
    fn decide_prefix(&mut self, length: u64, cx: &mut Context<Self>);
}

/// Handles a voter's message. [`advance`] acts on what it reveals.
pub(crate) fn receive<P: LeaderLog>(protocol: &mut P, from: ReplicaId, message: Shortcut, cx: &mut Context<P>) {
    match message {
        Shortcut::ReadRequest { id } => reads::handle_request(protocol, from, id, cx),
        Shortcut::ReadResponse { id, vote_end } => protocol.shortcut_state().reads.record_response(from, id, vote_end, &cx.config),
        Shortcut::Vote { ballot, length } => protocol.shortcut_state().votes.record(from, AcceptedPrefix { ballot, length }),
    }
}

/// Acts on the votes and decisions of a step. The protocol calls it at the end of every step.
pub(crate) fn advance<P: LeaderLog>(protocol: &mut P, cx: &mut Context<P>) {
    if cx.shortcuts >= Shortcuts::DirectVotes {
        if let Some(accepted) = protocol.accepted_prefix() {
            votes::send(protocol, accepted, cx);
            votes::count(protocol, accepted, cx);
        }
        protocol.confirm_reads(cx);
    }
    reads::grant_decided(protocol, cx);
}
