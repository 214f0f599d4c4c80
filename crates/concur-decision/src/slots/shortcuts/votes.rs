//! Direct votes: every voter also sends its vote to the origin of a batch, which counts the votes as the leader does. A follower's write
//! then takes three message delays instead of four, or two if the follower and the leader are a quorum. It costs a message per voter.
//!
//! **Why this is safe.** A prefix is chosen once an accept quorum has durably accepted it at one ballot. Elections preserve it from then on,
//! whether or not the leader ever hears of it, so any replica may count (Lamport, "Paxos Made Simple", §2.3). The count relies on these rules:
//!
//! - A vote waits for its sender's records. That includes the origin's, and the leader's: a proposal leaves before the leader's sync, so it
//!   is not a vote.
//! - A vote covers a whole prefix, by the leader's own rule for counting ([`LeaderLog::accepted_prefix`]).
//! - The origin counts only votes of one ballot, and decides only the values that it has itself accepted at that ballot.
//!
//! **The origin may decide before the leader**, and reply first. Only the read index must allow for that:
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
use concur_core::{Context, Instance, Phase, ReplicaId, ReplicaSet, Value};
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
}

impl DirectVotes {
    pub(super) fn record(&mut self, from: ReplicaId, vote: AcceptedPrefix) {
        let highest = self.received.entry(from).or_default();
        *highest = vote.max(*highest);
    }
}

/// Votes to the followers whose batches this replica has newly accepted, which may include itself.
pub(super) fn send_to_origins<P: LeaderLog>(protocol: &mut P, accepted: AcceptedPrefix, cx: &mut Context<P>) {
    let sent = std::mem::replace(&mut protocol.shortcut_state().votes.sent, accepted);
    let sent_length = if sent.ballot == accepted.ballot { sent.length } else { 0 };
    let new_slots = sent_length.max(protocol.decided_length())..accepted.length;

    // A reconfiguration is complete only once the other voters know of it, so its origin would gain nothing.
    let batches = new_slots.filter_map(|slot| protocol.accepted_value(slot)).filter(|value| !value.is_reconfig());
    let origins: ReplicaSet = batches.filter_map(Value::id).map(|id| id.origin).collect();
    let followers = cx.config.voters().without(protocol.remote_leader().unwrap_or(cx.config.me));

    let vote = Shortcut::Vote { ballot: accepted.ballot, length: accepted.length };
    cx.send(origins.intersection(followers), P::shortcut_message(vote));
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
