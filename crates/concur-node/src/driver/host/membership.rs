//! Node-level membership: the configurations of the node's groups determine which peers it dials and accepts.
//!
//! Peers keep dialling a removed node for a while, so that it learns of its removal and can forward its pending requests. A node that all
//! its groups have removed shuts down once the remaining voters have stored that decision.

use super::state::Host;
use crate::driver::group::GroupNotice;
use crate::driver::reports::GroupCondition;
use crate::ids::member_id;
use crate::peers::{MembershipReport, Peer};
use concur_core::GroupId;
use concur_peers::{Configuration, OPERATOR_CHANGE_LEVEL};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a removed node waits for the remaining voters, and how long it then has to respond to in-flight requests.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const RELEASE_GRACE: Duration = Duration::from_secs(1);
/// How long the other nodes stay connected to a removed node.
const REMOVED_PEER_RETENTION: Duration = Duration::from_secs(30);

/// The minimum interval between membership queries to unknown peers.
const MEMBERSHIP_QUERY_INTERVAL: Duration = Duration::from_secs(2);

impl Host {
    /// Records the configuration that a group has applied.
    pub(super) fn reconfigure(&mut self, group: GroupId, configuration: Arc<Configuration>) {
        if let Some(listing) =
            self.membership.listings.iter_mut().find(|listing| listing.id == group && listing.configuration != configuration)
        {
            listing.configuration = configuration;
            self.update_peers();
        }
    }

    /// Records a group's condition. A group that starts on a ready node has participated once it has a leader.
    pub(super) fn handle_condition(&mut self, id: GroupId, condition: GroupCondition) {
        let had_leader = std::mem::replace(&mut self.group(id).condition, condition).has_leader;
        if condition.has_leader
            && !had_leader
            && *self.resources.ready.borrow()
            && let Some(listing) = self.membership.listings.iter_mut().find(|listing| listing.id == id && listing.is_unused_founder)
        {
            listing.is_unused_founder = false;
            self.update_peers();
        }
    }

    /// Records that this node has participated in its groups, so its data belongs to its current member ids.
    pub(super) fn record_participation(&mut self) {
        self.membership.listings.iter_mut().for_each(|listing| listing.is_unused_founder = false);
        self.update_peers();
    }

    /// Queries an unknown peer that connected. If it joined while this node was down, it knows the current membership.
    pub(super) fn handle_unknown_peer(&mut self, address: String) {
        let membership = &mut self.membership;
        if membership.queried_at.is_none_or(|at| at.elapsed() >= MEMBERSHIP_QUERY_INTERVAL) {
            membership.queried_at = Some(Instant::now());
            self.resources.peers.query_membership(address);
        }
    }

    /// Handles the configurations reported by a member. Newer ones are used only to connect to their members, from which the replica then
    /// fetches the committed entries.
    pub(super) fn handle_membership_report(&mut self, reported: MembershipReport) {
        // Another cluster may now use the same address and the same namespace name.
        if reported.cluster != self.resources.peers.cluster() {
            return;
        }
        let mut members = BTreeMap::new();
        for (id, configuration) in reported.configurations {
            if !self.membership.listings.iter().any(|listing| listing.id == id && listing.configuration.epoch < configuration.epoch) {
                continue;
            }
            for member in &configuration.members {
                let node = member_id(reported.cluster, &member.name);
                let peer =
                    Peer { votes: member.role.votes(), incarnation: member.incarnation, ..Peer::new(node, &member.name, &member.peer) };
                members.insert(node, peer);
            }
            self.notify(id, GroupNotice::NewerConfiguration(Box::new(configuration)));
        }
        if !members.is_empty() {
            self.membership.reported_peers = members;
            tracing::info!("the membership changed while this node was down: connecting to the new members");
            self.update_peers();
        }
    }

    /// Updates the set of peers to dial and accept from the members of all groups.
    pub(super) fn update_peers(&mut self) {
        let mut members: BTreeMap<u64, Peer> = BTreeMap::new();
        for configuration in self.membership.listings.iter().map(|listing| &listing.configuration) {
            // Founders may reach one member at different addresses. Automatic reconfigurations must not replace these with the proposer's.
            let is_founding = configuration.level >= OPERATOR_CHANGE_LEVEL && configuration.asked == configuration.history;
            for member in &configuration.members {
                let node = member_id(self.resources.peers.cluster(), &member.name);
                let address = self.membership.initial_addresses.get(&member.name).filter(|_| is_founding).unwrap_or(&member.peer);
                let entry = members.entry(node).or_insert_with(|| Peer::new(node, &member.name, address));
                entry.add_fallback(address);
                entry.votes |= member.role.votes();
                entry.incarnation = entry.incarnation.max(if member.role.votes() { member.incarnation } else { 0 });
            }
        }
        let now = Instant::now();
        let membership = &mut self.membership;
        membership.reported_peers.retain(|node, _| !members.contains_key(node));
        for (node, peer) in std::mem::replace(&mut membership.current_peers, members.clone()) {
            if !members.contains_key(&node) {
                membership.removed_peers.entry(node).or_insert((peer, now));
            }
        }
        membership
            .removed_peers
            .retain(|node, (_, since)| !members.contains_key(node) && now.duration_since(*since) < REMOVED_PEER_RETENTION);
        let leaving = membership.removed_peers.values().map(|(peer, _)| peer.clone());
        let reported = membership.reported_peers.values().cloned();
        let peers = members.into_values().chain(leaving).chain(reported).collect();
        self.resources.peers.set_peers(peers, membership.listings.clone());
    }

    /// Drops peers whose retention has elapsed, and checks whether this node has been removed.
    pub(super) fn check_membership(&mut self, now: Instant) {
        if self.membership.removed_peers.values().any(|(_, since)| now.duration_since(*since) >= REMOVED_PEER_RETENTION) {
            self.update_peers();
        }
        let is_rejected = self.resources.peers.is_removed();
        let all = |predicate: fn(&GroupCondition) -> bool| {
            is_rejected || !self.groups.is_empty() && self.groups.values().all(|group| predicate(&group.condition))
        };
        let (removed, released) = (all(|condition| condition.is_removed), all(|condition| condition.is_released));
        self.membership.released_at = released.then(|| self.membership.released_at.unwrap_or(now));
        match self.membership.removed_at {
            None if removed => {
                tracing::warn!("this node was removed from the cluster and is stopping. To add it again, delete its data directory first");
                self.membership.removed_at = Some(now);
                self.resources.ready.send_replace(false);
            }
            Some(_) if !removed => self.membership.removed_at = None,
            _ => {}
        }
    }

    /// Whether this node was removed and its grace period has elapsed.
    pub(super) fn is_removal_complete(&self) -> bool {
        let has_passed = |since: Option<Instant>, wait| since.is_some_and(|since| since.elapsed() >= wait);
        has_passed(self.membership.released_at, RELEASE_GRACE) || has_passed(self.membership.removed_at, REMOVAL_TIMEOUT)
    }
}
