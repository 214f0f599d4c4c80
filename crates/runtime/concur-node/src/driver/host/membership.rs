//! Node-level membership: the configurations of the node's groups determine which peers it dials and accepts.
//!
//! Peers keep dialling a removed node for a while, so that it learns of its removal and can forward its pending requests. A node that all
//! its groups have removed shuts down once the remaining voters have stored that decision.

use super::state::Host;
use crate::driver::group::GroupNotice;
use crate::driver::reports::GroupCondition;
use crate::error::NodeError;
use crate::ids::{is_directory_id, member_id};
use crate::peers::{MembershipReport, Peer};
use bytes::Bytes;
use concur_base::GroupId;
use concur_network::Envelope;
use concur_peers::{Configuration, OPERATOR_CHANGE_LEVEL};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a removed node waits for the remaining voters, and how long it then has to respond to in-flight requests.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const RELEASE_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long the other nodes stay connected to a removed node.
const REMOVED_PEER_RETENTION: Duration = Duration::from_secs(30);

/// The minimum interval between membership queries to unknown peers.
const MEMBERSHIP_QUERY_INTERVAL: Duration = Duration::from_secs(2);

impl Host {
    /// Records the configuration that a group has applied.
    pub(super) fn handle_configuration(&mut self, group: GroupId, configuration: Arc<Configuration>) {
        if let Some(listing) =
            self.membership.listings.iter_mut().find(|listing| listing.id == group && listing.configuration != configuration)
        {
            listing.configuration = configuration;
            self.resources.group_changes.notify_one();
            self.update_peers();
        }
    }

    /// Records a group's condition. A group that starts on a ready node has participated once it has a leader.
    pub(super) fn handle_condition(&mut self, id: GroupId, condition: GroupCondition) {
        let GroupCondition { has_leader: had_leader, is_leader: was_leader, tie: previous_tie, .. } =
            std::mem::replace(&mut self.hosted_group_mut(id).condition, condition);
        if condition.has_leader && !had_leader {
            self.resources.lineage.record_quorum();
        }
        if (condition.is_leader && !was_leader) || condition.tie != previous_tie {
            self.resources.group_changes.notify_one();
        }
        if condition.has_leader
            && !had_leader
            && *self.resources.ready_sender.borrow()
            && let Some(listing) = self.membership.listings.iter_mut().find(|listing| listing.id == id && listing.is_bootstrapping)
        {
            listing.is_bootstrapping = false;
            self.update_peers();
        }
    }

    /// Records that this node has participated in its groups, so its data belongs to its current member ids.
    pub(super) fn record_participation(&mut self) {
        self.membership.listings.iter_mut().for_each(|listing| listing.is_bootstrapping = false);
        self.update_peers();
    }

    /// Whether an envelope belongs to an epoch that lets this member vote with any disk, such as the first. A member that has lost its
    /// votes drops such envelopes, because several empty disks could otherwise form a quorum. It still follows later epochs to be rebuilt.
    pub(super) fn could_vote_twice(&self, bytes: &Bytes) -> bool {
        let Ok(Envelope { group, epoch, .. }) = Envelope::decode(bytes) else { return false };
        let listing = self.membership.listings.iter().find(|listing| listing.id == group && listing.configuration.epoch == epoch);
        listing.is_some_and(|listing| self.accepts_any_disk(&listing.configuration))
    }

    /// Runs when a configuration changes, and after each handshake, in which the node may have adopted a history.
    pub(super) fn check_lost_votes(&mut self) {
        let mut listings = self.membership.listings.iter();
        self.membership.has_lost_votes =
            listings.any(|listing| self.resources.lineage.has_lost_votes(listing.id) && self.accepts_any_disk(&listing.configuration));
    }

    fn accepts_any_disk(&self, configuration: &Configuration) -> bool {
        let own_entry = configuration.member_by_name(&self.resources.peers.local_identity().name);
        own_entry.is_some_and(|member| member.role.votes() && member.incarnation == 0)
    }

    /// Queries an unknown peer that connected. If it joined while this node was down, it knows the current membership.
    pub(super) fn handle_unknown_peer(&mut self, address: String) {
        let membership = &mut self.membership;
        if membership.last_query_at.is_none_or(|queried_at| queried_at.elapsed() >= MEMBERSHIP_QUERY_INTERVAL) {
            membership.last_query_at = Some(Instant::now());
            self.resources.peers.query_membership(address);
        }
    }

    /// Handles a message of a group that does not run here. If that is a directory, and this node has none, asks for its configuration.
    pub(super) fn discover_directory(&mut self, node: u64, group: GroupId) {
        let Some(history) = crate::ids::directory_history_of(group) else { return };
        if let Some(peer) = self.peer_info.get_mut(&node).filter(|peer| peer.directory_history < history) {
            peer.directory_history = history;
            self.resources.group_changes.notify_one();
        }
        if let Some(peer) = self.membership.current_peers.get(&node).filter(|_| !self.groups.keys().copied().any(is_directory_id)) {
            self.handle_unknown_peer(peer.address.clone());
        }
    }

    /// Handles the configurations reported by a member. Newer ones are used only to connect to their members, from which the replica then
    /// fetches the committed entries.
    pub(super) fn handle_membership_report(&mut self, report: MembershipReport) {
        let mut members = BTreeMap::new();
        for (id, configuration) in report.configurations {
            if is_directory_id(id) && !self.groups.contains_key(&id) {
                self.membership.discovered_directory = Some((id, configuration));
                self.resources.group_changes.notify_one();
                continue;
            }
            if !self.membership.listings.iter().any(|listing| listing.id == id && listing.configuration.epoch < configuration.epoch) {
                continue;
            }
            for member in &configuration.members {
                let node = member_id(report.link_cluster_id, &member.name);
                let peer =
                    Peer { is_voter: member.role.votes(), incarnation: member.incarnation, ..Peer::new(node, &member.name, &member.peer) };
                members.insert(node, peer);
            }
            self.notify_group(id, GroupNotice::NewerConfiguration(Box::new(configuration)));
        }
        if !members.is_empty() {
            self.membership.reported_peers = members;
            tracing::info!("the membership changed while this node was down: connecting to the new members");
            self.update_peers();
        }
    }

    /// Updates the set of peers to dial and accept from the members of all groups.
    pub(super) fn update_peers(&mut self) {
        self.resources.lineage.set_groups(self.membership.listings.iter().map(|listing| (listing.id, &*listing.configuration)));
        self.check_lost_votes();
        let mut members: BTreeMap<u64, Peer> = BTreeMap::new();
        for configuration in self.membership.listings.iter().map(|listing| &listing.configuration) {
            // The initial members may reach one member at different addresses. Automatic reconfigurations must not replace these with the
            // proposer's.
            let has_initial_members = configuration.level >= OPERATOR_CHANGE_LEVEL && configuration.asked == configuration.history;
            for member in &configuration.members {
                let node = member_id(self.resources.peers.link_cluster_id(), &member.name);
                let address = self.membership.initial_addresses.get(&member.name).filter(|_| has_initial_members).unwrap_or(&member.peer);
                let entry = members.entry(node).or_insert_with(|| Peer::new(node, &member.name, address));
                entry.add_fallback(address);
                entry.is_voter |= member.role.votes();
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
        let removed_peers = membership.removed_peers.values().map(|(peer, _)| peer.clone());
        let reported_peers = membership.reported_peers.values().cloned();
        let peers = members.into_values().chain(removed_peers).chain(reported_peers).collect();
        self.resources.peers.set_peers(peers, membership.listings.clone());
    }

    /// Drops peers whose retention has elapsed, and checks whether this node has been removed.
    pub(super) fn check_membership(&mut self, now: Instant) -> Result<(), NodeError> {
        if self.membership.removed_peers.values().any(|(_, since)| now.duration_since(*since) >= REMOVED_PEER_RETENTION) {
            self.update_peers();
        }
        let is_rejected = self.resources.peers.is_removed();
        let holds_for_all_groups = |predicate: fn(&GroupCondition) -> bool| {
            is_rejected || !self.groups.is_empty() && self.groups.values().all(|group| predicate(&group.condition))
        };
        let (is_removed, is_released) =
            (holds_for_all_groups(|condition| condition.is_removed), holds_for_all_groups(|condition| condition.is_released));
        self.membership.released_at = is_released.then(|| self.membership.released_at.unwrap_or(now));
        match self.membership.removed_at {
            None if is_removed => {
                // An operator who removes a running node wants it to stop.
                let was_absent = is_rejected || self.resources.gate.has_lease_expired();
                if was_absent && self.resources.is_listed {
                    tracing::warn!("this node was removed from the cluster in its absence, but is still in its list of nodes");
                    #[cfg(feature = "serve")]
                    crate::data_dir::set_aside::request(self.resources.data_dir.root())?;
                } else {
                    tracing::warn!(
                        "this node was removed from the cluster and is stopping. To add it again, move its data directory away, and start it \
                        with `--initial-cluster-state existing`, or with `--join` for `concur zookeeper`"
                    );
                }
                self.membership.removed_at = Some(now);
                self.resources.ready_sender.send_replace(false);
            }
            Some(_) if !is_removed => {
                self.membership.removed_at = None;
                #[cfg(feature = "serve")]
                crate::data_dir::set_aside::withdraw(self.resources.data_dir.root());
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether this node was removed and its grace period has elapsed.
    pub(super) fn is_removal_complete(&self) -> bool {
        let has_passed = |since: Option<Instant>, duration| since.is_some_and(|since| since.elapsed() >= duration);
        has_passed(self.membership.released_at, RELEASE_GRACE_PERIOD) || has_passed(self.membership.removed_at, REMOVAL_TIMEOUT)
    }
}
