//! `GroupView` compares the members' progress with this replica's: who lags, by how much, and who is caught up.

use super::{Peer, Peers};
use crate::api::PeerStatus;
use crate::context::Context;
use concur_base::{Frontier, ReplicaId, ReplicaSet};
use concur_execution::Sequencer;

/// The progress of all members, as this replica knows it.
#[derive(Clone, Copy)]
pub(crate) struct GroupView<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) peers: &'a Peers,
    pub(crate) sequencer: &'a Sequencer,
}

impl Peers {
    /// Combines the other members' progress with this replica's.
    pub(crate) fn view<'a>(&'a self, sequencer: &'a Sequencer, cx: &'a Context) -> GroupView<'a> {
        GroupView { cx, peers: self, sequencer }
    }
}

impl GroupView<'_> {
    /// The number of decisions by which a member is known to lag the most advanced member. `None` if it is in another epoch or has not
    /// reported.
    pub(crate) fn lag(&self, peer: &Peer) -> Option<u64> {
        Some(self.highest_applied_count().saturating_sub(self.applied_in_epoch(peer)?))
    }

    /// The number of decisions by which this replica lags the most advanced member.
    pub(crate) fn own_lag(&self) -> u64 {
        self.highest_applied_count() - self.sequencer.applied_count()
    }

    /// The highest number of this epoch's decisions that any member is known to have applied.
    pub(crate) fn highest_applied_count(&self) -> u64 {
        let highest_peer_count = self.peers.by_id.values().filter_map(|peer| self.applied_in_epoch(peer)).max();
        self.sequencer.applied_count().max(highest_peer_count.unwrap_or(0))
    }

    /// The members that are reachable and caught up, possibly including this replica.
    pub(crate) fn caught_up_members(&self) -> ReplicaSet {
        let is_caught_up = |(_, peer): &(&ReplicaId, &Peer)| self.is_caught_up(peer);
        let caught_up_peers: ReplicaSet = self.peers.by_id.iter().filter(is_caught_up).map(|(&id, _)| id).collect();
        if self.own_lag() <= self.allowed_lag() { caught_up_peers.with(self.cx.me()) } else { caught_up_peers }
    }

    /// Whether a member is reachable and caught up. Its durable state must be in this epoch, so that it recovers into this epoch after a
    /// crash.
    pub(crate) fn is_caught_up(&self, peer: &Peer) -> bool {
        let is_in_epoch = !peer.has_no_durable_state
            && peer.durable_frontier.as_ref().is_some_and(|durable_frontier| durable_frontier.epoch == self.cx.epoch());
        is_in_epoch && peer.is_presumed_up(self.cx) && self.lag(peer).is_some_and(|lag| lag <= self.allowed_lag())
    }

    /// Whether a member is caught up, and was less than an election timeout behind at its last report. A new quorum or a new leader may
    /// depend only on such a member, because the writes wait for as long as it is behind.
    pub(crate) fn keeps_up(&self, peer: &Peer) -> bool {
        self.is_caught_up(peer) && !peer.is_late
    }

    /// Whether a live member has applied an instance that this replica has not.
    pub(crate) fn is_ahead(&self, id: ReplicaId) -> bool {
        let is_peer_ahead =
            |peer: &Peer| peer.applied_frontier.as_ref().is_some_and(|applied_frontier| !self.sequencer.covers(applied_frontier));
        self.peers.get(id).is_some_and(|peer| peer.is_presumed_up(self.cx) && is_peer_ahead(peer))
    }

    /// The known status of the other members.
    pub(crate) fn peer_status(&self) -> Vec<(ReplicaId, PeerStatus)> {
        let status = |(&id, peer): (&ReplicaId, &Peer)| {
            let (applied_frontier, durable_frontier) = (peer.applied_frontier.clone()?, peer.durable_frontier.clone()?);
            let (time_since_contact, incarnation, lag) = (self.cx.now.since(peer.last_contact), peer.incarnation, self.lag(peer));
            Some((id, PeerStatus { applied_frontier, durable_frontier, time_since_contact, incarnation, lag }))
        };
        self.peers.by_id.iter().filter_map(status).collect()
    }

    /// The number of decisions by which a caught-up member may lag: the configured limit, or the number of recent decisions if that is
    /// higher. Under sustained load no follower gets any closer.
    pub(crate) fn allowed_lag(&self) -> u64 {
        self.cx.settings.caught_up_lag_max.max(self.highest_applied_count().saturating_sub(self.peers.recent_progress.previous_count))
    }

    /// The number of this epoch's decisions that a member has applied, if it is in this epoch.
    fn applied_in_epoch(&self, peer: &Peer) -> Option<u64> {
        peer.applied_frontier.as_ref().filter(|applied_frontier| applied_frontier.epoch == self.cx.epoch()).map(Frontier::count)
    }
}
