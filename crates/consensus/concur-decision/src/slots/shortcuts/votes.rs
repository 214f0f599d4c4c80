//! Direct votes: every voter also sends its vote to the origin of a batch, which counts the votes as the leader does. A follower's write
//! then takes three message delays instead of four, or two if the follower and the leader are a quorum. It costs a message per voter.
//!
//! A *reader* is a follower that has recently asked for a quorum read. It gets the votes for all batches, because its read waits for other
//! members' writes. The read's bound covers no later proposal than a write of its own would, so it takes no longer than that write.
//! An earlier release counts such votes too, and one that sends none only slows the read, so readers need no feature level of their own.
//!
//! **Why this is safe.** A prefix is chosen once an accept quorum has durably accepted it at one ballot. Elections preserve it from then on,
//! whether or not the leader ever hears of it, so any replica may count (Lamport, "Paxos Made Simple", §2.3). The count relies on these rules:
//!
//! - A vote waits for its sender's records. That includes the origin's, and the leader's: a proposal leaves before the leader's sync, so it
//!   is not a vote.
//! - A vote covers a whole prefix, by the leader's own rule for counting ([`LeaderLog::accepted_prefix`]).
//! - The origin counts only votes of one ballot, and decides only the values that it has itself accepted at that ballot.
//!
//! No rule depends on who proposed a batch, so they hold for a reader as for an origin. A response to a read is not a vote: it waits for no
//! record, and names no ballot.
//!
//! **The origin may decide before the leader**, and reply first, and so may a reader. Only the read index must allow for that:
//!
//! | mechanism | why it holds |
//! | --- | --- |
//! | read index | it waits for all earlier proposals (`slots/read_index`). Every leader of the epoch knows this rule from the configuration |
//! | quorum reads | they ask for votes, not for decisions |
//! | weaker reads, confirmations | `bounded` reuses those barriers. Tokens and confirmations name positions, which any replica waits to apply |
//! | leases and sessions | renewals, ticks and expiries are commands, and an expiry that has missed a renewal has no effect |
//! | leadership transfer | the successor needs a prepare quorum, like any candidate |
//! | the end of an epoch | the origin applies in slot order, so it discards a batch that follows the reconfiguration entry |
//! | snapshots | a follower's may be ahead of the leader's decisions, as it may after an election |
//! | forced recovery | it ranks survivors by their replayed logs, including the undecided entries |

use super::{LeaderLog, Shortcut};
use concur_base::{Context, Instance, Phase, ReplicaId, ReplicaSet, Shortcuts, Time, Value};
use std::collections::BTreeMap;

pub(crate) const DECIDED_AT_ORIGIN: &str = "decided by direct votes";

/// A prefix of the log of one ballot's leader. Prefixes are ordered by ballot, then by length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct AcceptedPrefix {
    pub(crate) ballot: u64,
    pub(crate) length: u64,
}

#[derive(Debug, Clone, Hash, Default)]
pub(super) struct DirectVotes {
    /// The prefix whose origins have been sent this replica's vote.
    sent: AcceptedPrefix,
    /// The highest vote of each voter.
    received: BTreeMap<ReplicaId, AcceptedPrefix>,
    /// The time until which each voter counts as a reader.
    readers_until: BTreeMap<ReplicaId, Time>,
}

impl DirectVotes {
    pub(super) fn record(&mut self, from: ReplicaId, vote: AcceptedPrefix) {
        let highest = self.received.entry(from).or_default();
        *highest = vote.max(*highest);
    }

    fn readers(&self, now: Time) -> ReplicaSet {
        self.readers_until.iter().filter(|(_, until)| now < **until).map(|(&reader, _)| reader).collect()
    }
}

/// Records that a voter, which may be this replica, has begun a quorum read.
pub(super) fn record_reader<P: LeaderLog>(protocol: &mut P, reader: ReplicaId, cx: &Context<P>) {
    if cx.shortcuts < Shortcuts::DirectVotes {
        return;
    }

    let votes = &mut protocol.shortcut_state().votes;
    if !votes.readers(cx.now).contains(reader) {
        // It has missed the votes for the undecided batches, so they are sent again.
        votes.sent = AcceptedPrefix::default();
    }
    // The batches below the read's bound arrive within a round trip to the leader, which is a fraction of the election timeout.
    votes.readers_until.insert(reader, cx.now + cx.config.election / 2);
}

/// Votes for the newly accepted batches, to the followers among their origins and the readers, which may include this replica.
pub(super) fn send<P: LeaderLog>(protocol: &mut P, accepted: AcceptedPrefix, cx: &mut Context<P>) {
    let sent = std::mem::replace(&mut protocol.shortcut_state().votes.sent, accepted);
    let sent_length = if sent.ballot == accepted.ballot { sent.length } else { 0 };
    let new_slots = sent_length.max(protocol.decided_length())..accepted.length;

    // A reconfiguration is complete only once the other voters know of it, so its origin would gain nothing.
    let batches = new_slots.filter_map(|slot| protocol.accepted_value(slot)).filter(|value| !value.is_reconfig());
    let origins: ReplicaSet = batches.filter_map(Value::id).map(|id| id.origin).collect();
    if origins.is_empty() {
        return;
    }

    let receivers = origins.union(protocol.shortcut_state().votes.readers(cx.now));
    let followers = cx.config.voters().without(protocol.remote_leader().unwrap_or(cx.config.me));

    let vote = Shortcut::Vote { ballot: accepted.ballot, length: accepted.length };
    cx.send(receivers.intersection(followers), P::shortcut_message(vote));
}

/// Decides as much of a follower's accepted prefix as an accept quorum has voted for. Votes may arrive before the values.
pub(super) fn count<P: LeaderLog>(protocol: &mut P, accepted: AcceptedPrefix, cx: &mut Context<P>) {
    let decided_length = protocol.decided_length();
    if accepted.length <= decided_length || protocol.remote_leader().is_none() {
        return;
    }

    let votes = protocol.shortcut_state().votes.received.iter().filter(|(_, vote)| vote.ballot == accepted.ballot);
    let voters_for = |length: u64| votes.clone().filter(|(_, vote)| vote.length >= length).map(|(&voter, _)| voter).collect();
    let is_chosen = |length: u64| cx.config.quorums.is_quorum(Phase::Accept, voters_for(length));
    let lengths = votes.clone().map(|(_, vote)| vote.length.min(accepted.length));

    if let Some(length) = lengths.filter(|&length| length > decided_length && is_chosen(length)).max() {
        cx.note(DECIDED_AT_ORIGIN, Some(Instance::slot(length - 1)));
        protocol.decide_prefix(length, cx);
    }
}
