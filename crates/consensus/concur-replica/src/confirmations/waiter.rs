//! `Waiter` holds the replies to this replica's clients until the other members have confirmed.

use crate::api::{Output, Reply, RequestId};
use crate::context::Context;
use crate::peers::Peers;
use concur_base::{Frontier, ReadId, ReplicaId, ReplicaSet, Time};
use concur_execution::Sequencer;
use concur_network::Body;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The first feature level at which members confirm. Below it, a reply leaves immediately and names all other members.
const CONFIRMATION_LEVEL: u32 = 4;

/// The held replies and the members' confirmations. A round is identified by the time at which it began.
#[derive(Debug, Default)]
pub(crate) struct Waiter {
    /// The commands that need confirmation and are not applied yet, with their clients' deadlines.
    deadlines: BTreeMap<RequestId, Time>,
    /// The held replies, oldest first.
    held_replies: VecDeque<HeldReply>,
    /// The earliest `release_at` of those replies.
    next_release_at: Option<Time>,
    /// The latest round and its frontier.
    latest_round: Option<(Time, Frontier)>,
    /// The rounds that began within the last election timeout, oldest first.
    recent_rounds: VecDeque<Time>,
    /// The latest round that began before those. A member that has not confirmed it is not waited for.
    expired_round: Time,
    /// The latest round that each member has confirmed.
    confirmed_rounds: BTreeMap<ReplicaId, Time>,
}

#[derive(Debug)]
struct HeldReply {
    request_id: RequestId,
    reply: Reply,
    round: Time,
    /// When the reply leaves even if confirmations are missing.
    release_at: Time,
}

impl Waiter {
    /// Marks a request whose successful reply must be held.
    pub(crate) fn register(&mut self, request_id: RequestId, timeout: Duration, cx: &Context) {
        self.deadlines.insert(request_id, cx.now + timeout);
    }

    /// Takes the replies to registered requests out of `out.replies[first_reply..]`, and starts a round for them.
    pub(crate) fn hold_replies(&mut self, first_reply: usize, sequencer: &Sequencer, cx: &Context, out: &mut Output) {
        if self.deadlines.is_empty() {
            return;
        }
        let latest_round = self.latest_round.as_ref().map_or(Time(0), |(round, _)| *round);
        let (round, held_count) = (cx.now.max(Time(latest_round.0 + 1)), self.held_replies.len());
        for (request_id, result) in out.replies.split_off(first_reply) {
            match (self.deadlines.remove(&request_id), result) {
                (Some(deadline), Ok(reply)) => {
                    // The write has succeeded, so the reply must reach the client before it times out.
                    let release_at = cx.now + cx.settings.config.election.min(deadline.since(cx.now) * 3 / 4);
                    self.next_release_at = Some(self.next_release_at.map_or(release_at, |at| at.min(release_at)));
                    self.held_replies.push_back(HeldReply { request_id, reply, round, release_at });
                }
                (_, result) => out.replies.push((request_id, result)),
            }
        }
        if self.held_replies.len() > held_count {
            self.latest_round = Some((round, sequencer.frontier()));
            self.recent_rounds.push_back(round);
            self.send_latest_round(cx, out);
        }
    }

    /// Sends the latest round to the members that have not confirmed it. A member that returns or joins thereby catches up with the rounds,
    /// and is waited for again.
    pub(crate) fn send_latest_round(&self, cx: &Context, out: &mut Output) {
        let Some((round, frontier)) = self.latest_round.as_ref().filter(|_| can_confirm(cx)) else { return };
        let id = ReadId { boot: cx.settings.boot_count, number: round.0 };
        cx.send_body(self.unconfirmed_members(*round, cx), false, Body::ConfirmationRequest { id, frontier: frontier.clone() }, out);
    }

    pub(crate) fn handle_confirmation(&mut self, from: ReplicaId, id: ReadId, cx: &Context) {
        let round = Time(id.number);
        let was_sent = id.boot == cx.settings.boot_count && self.latest_round.as_ref().is_some_and(|(latest, _)| round <= *latest);
        if was_sent && cx.other_members().contains(from) {
            let confirmed_round = self.confirmed_rounds.entry(from).or_default();
            *confirmed_round = round.max(*confirmed_round);
        }
    }

    /// Releases the replies that wait for no member, or that have waited long enough.
    pub(crate) fn release_replies(&mut self, peers: &Peers, cx: &Context, out: &mut Output) {
        while let Some(&round) = self.recent_rounds.front().filter(|&&round| round + cx.settings.config.election <= cx.now) {
            self.expired_round = round;
            self.recent_rounds.pop_front();
        }
        if self.held_replies.is_empty() {
            return;
        }
        let is_connected = |id: &ReplicaId| can_confirm(cx) && peers.get(*id).is_some_and(|peer| !peer.is_down);
        let connected_rounds = cx.other_members().iter().filter(is_connected).map(|id| self.confirmed_round(id));
        let slowest_round = connected_rounds.filter(|&round| round >= self.expired_round).min();
        let excess_count = self.held_replies.len().saturating_sub(cx.settings.pending_commands_max);
        let confirmed_count = self.held_replies.partition_point(|held| slowest_round.is_none_or(|round| held.round <= round));
        let mut released: Vec<HeldReply> = self.held_replies.drain(..confirmed_count.max(excess_count)).collect();
        if self.held_replies.is_empty() || self.next_release_at.is_some_and(|at| at <= cx.now) {
            let (due, waiting): (VecDeque<_>, _) = self.held_replies.drain(..).partition(|held| held.release_at <= cx.now);
            released.extend(due);
            self.next_release_at = waiting.iter().map(|held| held.release_at).min();
            self.held_replies = waiting;
        }
        for HeldReply { request_id, reply, round, .. } in released {
            let unconfirmed = self.unconfirmed_members(round, cx);
            out.trace_notes
                .push((if unconfirmed.is_empty() { "confirmed by all members" } else { "reply names unconfirmed members" }, None));
            out.unconfirmed_members.push((request_id, unconfirmed));
            out.replies.push((request_id, Ok(reply)));
        }
    }

    /// Forgets the confirmations of members that have left, because their ids may be reused.
    pub(crate) fn forget_removed_members(&mut self, cx: &Context) {
        self.confirmed_rounds.retain(|&id, _| cx.other_members().contains(id));
    }

    /// When a reply is due, or a member that holds one back stops being waited for.
    pub(crate) fn wake_at(&self, cx: &Context) -> Option<Time> {
        let oldest_round_expiry = self.recent_rounds.front().map(|&round| round + cx.settings.config.election);
        self.next_release_at.map(|at| oldest_round_expiry.map_or(at, |expiry| expiry.min(at)))
    }

    fn confirmed_round(&self, member: ReplicaId) -> Time {
        self.confirmed_rounds.get(&member).copied().unwrap_or_default()
    }

    fn unconfirmed_members(&self, round: Time, cx: &Context) -> ReplicaSet {
        cx.other_members().iter().filter(|&id| self.confirmed_round(id) < round).collect()
    }
}

/// Whether the other members can respond to this replica's requests.
fn can_confirm(cx: &Context) -> bool {
    cx.settings.configuration.level >= CONFIRMATION_LEVEL && !cx.lifecycle.is_outdated()
}
