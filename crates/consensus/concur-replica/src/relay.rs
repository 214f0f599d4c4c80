//! `Relay` keeps a voter serving while it cannot reach the leader, but another voter can.
//!
//! ```text
//!   n3 ──╳── n1 (leader)      n3 sends its batches and barrier requests to n2, which passes them on,
//!     ╲     ╱                 and learns the decisions from n2's feed
//!       n2
//! ```
//!
//! The coordinator of Fast Paxos counts as a leader while its rounds are classic.
//!
//! Protocol messages are never relayed. The leader checks a voter's disk when their link opens, and must not count votes without that check.
//!
//! The voter's protocol keeps running, and does not see the decisions from the feed. For the protocol they are a snapshot: it is notified
//! once they are durable, and until then its truncation point stays behind them.

use crate::api::{Output, RelayRoute};
use crate::context::Context;
use crate::replication::Replication;
use bytes::Bytes;
use concur_base::{AnyInput, Frontier, Instance, Mark, Ordering, ReplicaId, ReplicaSet, Time, Value};
use concur_execution::Sequencer;
use concur_network::{Body, FeedEntry};

/// The number of election timeouts without a leader after which a voter looks for a relay. An election takes fewer.
const LEADERLESS_ELECTIONS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Relay {
    leaderless_since: Option<Time>,
    query_at: Time,
    /// When the route is dropped, unless its voter confirms it.
    route_expires_at: Time,
    /// One past the last slot that came from a feed, while the protocol may not know it.
    relayed_below: Option<u64>,
    /// The position of which the protocol is notified once it is durable.
    pending_mark: Option<Mark<Bytes>>,
    /// The last position of which the protocol was notified.
    notified_below: u64,
}

impl Relay {
    /// Asks the other voters for the leader while this voter has none, and drops a route that is obsolete.
    pub(crate) fn maintain_route(&mut self, cx: &mut Context, out: &mut Output) {
        if cx.lifecycle.is_changing_epoch() {
            return;
        }
        let traits = cx.settings.strategy.traits;
        // A coordinator leads only at times, so having none is normal while all links are up.
        let needs_leader = traits.has_leader || (traits.one_ballot && !cx.disconnected_members.is_empty());
        let can_relay = cx.lifecycle.is_voter() && needs_leader && traits.order == Ordering::Total && cx.handles_gray_failures();
        if !can_relay || cx.reachable_leader().is_some() {
            return (self.leaderless_since, cx.relay) = (None, None);
        }
        let config = &cx.settings.config;
        cx.relay = cx.relay.filter(|route| cx.now < self.route_expires_at && !cx.disconnected_members.contains(route.via));
        let leaderless_for = cx.now.since(*self.leaderless_since.get_or_insert(cx.now));
        if leaderless_for >= config.election * LEADERLESS_ELECTIONS && cx.now >= self.query_at {
            self.query_at = cx.now + config.election / 2;
            cx.send_body(config.others(), true, Body::LeaderQuery {}, out);
        }
    }

    /// Adopts or confirms a route. Returns whether it is new.
    pub(crate) fn handle_leader_report(&mut self, from: ReplicaId, leader: ReplicaId, cx: &mut Context) -> bool {
        let others = cx.settings.config.others();
        let is_usable = others.contains(from) && others.contains(leader) && !cx.disconnected_members.contains(from);
        if !is_usable || self.leaderless_since.is_none() || cx.relay.is_some_and(|route| route.via != from) {
            return false;
        }
        self.route_expires_at = cx.now + cx.settings.config.election * LEADERLESS_ELECTIONS;
        cx.relay.replace(RelayRoute { via: from, leader }).is_none()
    }

    /// Whether an entry from the feed is the next slot of this epoch. If so, it counts as decided.
    pub(crate) fn accept_entry(&mut self, entry: &FeedEntry, sequencer: &Sequencer, cx: &Context) -> bool {
        let next_slot = sequencer.applied_count().max(self.relayed_below.unwrap_or(0));
        let is_valid = !matches!(&entry.value, Value::Seal(reconfig) if !cx.is_valid_reconfig(reconfig));
        let is_next = entry.epoch == cx.epoch() && entry.instances.first == Instance::slot(next_slot) && is_valid;
        if is_next {
            self.relayed_below = Some(next_slot + 1);
        }
        is_next
    }

    /// Whether the protocol waits until the engine holds the relayed entries.
    pub(crate) fn is_awaiting_engine(&self) -> bool {
        self.pending_mark.is_some()
    }

    /// Notifies the protocol of the relayed decisions that are durable, and selects the position for the next notification.
    pub(crate) fn notify_protocol(&mut self, durable_frontier: &Frontier, sequencer: &Sequencer, replication: &mut Replication) {
        if let Some(mark) = self.pending_mark.take_if(|mark| durable_frontier.covers(&mark.frontier)) {
            self.notified_below = mark.frontier.count();
            self.relayed_below = self.relayed_below.filter(|relayed_below| *relayed_below > self.notified_below);
            replication.push_input(AnyInput::Installed(mark));
        }
        if self.relayed_below.is_some() && self.pending_mark.is_none() && sequencer.applied_count() > self.notified_below {
            self.pending_mark = Some(sequencer.mark());
        }
    }

    /// The highest truncation point that the protocol may be given, if it has not seen all decisions.
    pub(crate) fn floor_limit(&self, cx: &Context) -> Option<Frontier> {
        self.relayed_below.map(|_| Frontier::slots(cx.epoch(), self.notified_below))
    }

    /// Forgets the old epoch's positions.
    pub(crate) fn leave_epoch(&mut self) {
        (self.relayed_below, self.pending_mark, self.notified_below) = (None, None, 0);
    }
}

/// Tells a voter that has no leader about this replica's.
pub(crate) fn handle_leader_query(from: ReplicaId, cx: &Context, out: &mut Output) {
    if let Some(leader) = cx.reachable_leader() {
        cx.send_body(ReplicaSet::one(from), true, Body::LeaderReport { leader }, out);
    }
}
