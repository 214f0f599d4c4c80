//! Truncation: computes the *floor*, the point up to which decisions may be dropped from the protocol's memory and from the log.
//!
//! In a total order a replica may truncate whatever it holds durably, because a member that lags further gets a snapshot. Entries after a
//! snapshot are kept during its transfer; otherwise a member of a busy group would never catch up.

use super::Storage;
use crate::context::Context;
use crate::peers::{LAG_INSTANCES_MAX, Peer, Peers, liveness_timeout};
use crate::relay::Relay;
use crate::replication::Replication;
use crate::snapshot::sender::SnapshotSender;
use concur_base::{AnyInput, Floor, Frontier, Ordering, Phase, ReplicaSet};

/// The size of the decisions that stay in memory although every member has stored them. A member that was just removed still needs the last.
const STORED_RETENTION_BYTES: usize = 256 << 10;

/// Reduces a limit on the retained decisions while all other members have stored everything that this replica has `applied`.
pub(crate) fn needed_retention(bytes_max: usize, applied: &Frontier, peers: &Peers, cx: &Context) -> usize {
    let has_stored = |peer: &Peer| peer.durable_frontier.as_ref().is_some_and(|durable| durable.covers(applied));
    let is_stored_by_all = cx.other_members().iter().all(|id| peers.get(id).is_some_and(has_stored));
    if is_stored_by_all { bytes_max.min(STORED_RETENTION_BYTES) } else { bytes_max }
}

impl Storage {
    /// Recomputes the truncation point, and passes it to the protocol if it has advanced.
    pub(crate) fn advance_floor(
        &mut self,
        peers: &Peers,
        snapshot_sender: &SnapshotSender,
        relay: &Relay,
        replication: &mut Replication,
        cx: &Context,
    ) {
        if !cx.lifecycle.is_voter() || self.durable_frontier.epoch != cx.epoch() {
            return;
        }
        let floor = match cx.settings.strategy.traits.order {
            _ if cx.settings.strategy.traits.floor == Floor::AllVoters => self.common_floor(cx.settings.config.others(), peers, cx),
            // The floor is already up to date.
            Ordering::Total if self.durable_frontier == self.floor => None,
            Ordering::Total => Some(self.durable_frontier.clone()),
            Ordering::Partial if cx.settings.absence_timeout.is_none() => self.common_floor(self.up_to_date_voters(peers, cx), peers, cx),
            Ordering::Partial => self.common_floor(cx.settings.config.others(), peers, cx),
        };
        let Some(mut floor) = floor else { return };
        // A reduced retention may be less than one batch, so the floor waits for members that keep up, within the configured limit.
        if self.is_retention_reduced && cx.inspect().retained_bytes <= cx.settings.config.retained_bytes_max as u64 {
            for peer in cx.settings.config.others().iter().filter_map(|id| peers.get(id)).filter(|peer| peer.is_presumed_up(cx)) {
                let is_keeping_up = |applied: &&Frontier| applied.epoch == cx.epoch() && applied.covers(&self.floor);
                peer.applied_frontier.iter().filter(is_keeping_up).for_each(|applied| floor.intersect_prefix(applied));
            }
        }
        snapshot_sender.limit_floor(&mut floor);
        relay.floor_limit(cx).iter().for_each(|limit| floor.intersect_prefix(limit));
        floor.join(&self.floor);
        if floor != self.floor {
            self.floor.clone_from(&floor);
            replication.push_input(AnyInput::Floor(floor));
        }
    }

    /// Limits the decisions that the protocol retains below the floor. A partial order keeps its configured limit, because a snapshot cannot
    /// always replace its decisions; it drops them once all voters have them.
    pub(crate) fn limit_retention(&mut self, bytes_max: usize, replication: &mut Replication, cx: &mut Context) {
        let is_total_order = cx.settings.strategy.traits.order == Ordering::Total;
        self.is_retention_reduced = is_total_order && bytes_max < cx.settings.config.retained_bytes_max;
        let is_lowered = is_total_order && cx.lifecycle.protocol_mut().is_some_and(|protocol| protocol.set_retained_bytes_max(bytes_max));
        if is_lowered && self.floor.epoch == cx.epoch() && self.floor.count() > 0 {
            replication.push_input(AnyInput::Floor(self.floor.clone()));
        }
    }

    /// The prefix of each lane that this replica and all `others` hold durably, if they have all reported and together form a quorum.
    ///
    /// In a partial order, two replicas may each have applied an instance that the other has not. If both truncated it, neither snapshot
    /// could replace the other's state, so an instance that a voter lacks is never truncated. An absent voter blocks truncation until the
    /// others demote it (`membership::automatic_changes`). With static membership, truncation does not wait for it. In that case, if the
    /// only replica that saw both sides of a partition is lost, each side permanently lacks the instances that the other truncated.
    fn common_floor(&self, others: ReplicaSet, peers: &Peers, cx: &Context) -> Option<Frontier> {
        let config = &cx.settings.config;
        let mut floor = self.durable_frontier.clone();
        for id in others.iter() {
            // A member that has not entered this epoch holds none of its instances.
            floor.intersect_prefix(
                peers.get(id)?.durable_frontier.as_ref().filter(|durable_frontier| durable_frontier.epoch >= config.epoch)?,
            );
        }
        config.quorums.is_quorum(Phase::Accept, others.with(config.me)).then_some(floor)
    }

    /// The voters that have been in contact recently and do not lag far.
    fn up_to_date_voters(&self, peers: &Peers, cx: &Context) -> ReplicaSet {
        let config = &cx.settings.config;
        let own_count = self.durable_frontier.count();
        let is_within_lag_limit = |durable_frontier: &Frontier| {
            let peer_count = if durable_frontier.epoch < config.epoch { 0 } else { durable_frontier.count() };
            own_count.saturating_sub(peer_count) <= LAG_INSTANCES_MAX
        };
        let is_up_to_date = |peer: &Peer| {
            cx.now.since(peer.last_contact) <= liveness_timeout(cx) && peer.durable_frontier.as_ref().is_none_or(is_within_lag_limit)
        };
        config.others().iter().filter(|id| peers.get(*id).is_some_and(is_up_to_date)).collect()
    }
}
