//! Membership at the node: the configurations of its groups decide which peers it dials and accepts.
//!
//! Peers keep dialling a removed node for a while, so that it learns of its removal and hands over waiting requests. A node that all its
//! groups have removed stops by itself once the remaining voters have stored that decision.

use super::state::Host;
use crate::node::driver::exchange::Notice;
use crate::node::driver::group::Condition;
use crate::node::ids::member_id;
use crate::node::peers::{Peer, Told};
use concur_core::GroupId;
use concur_peers::{ASKED_LEVEL, Configuration};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a removed node waits for the remaining voters, and how long it then has to answer the requests in flight.
const LEAVING: Duration = Duration::from_secs(20);
const RELEASE_GRACE: Duration = Duration::from_secs(1);
/// How long the others keep talking to it.
const TALKED_TO: Duration = Duration::from_secs(30);

/// How often the node asks an unknown peer for the membership.
const ASK_AGAIN: Duration = Duration::from_secs(2);

impl Host {
    /// Takes in the configuration that a group has applied.
    pub(super) fn reconfigure(&mut self, group: GroupId, configuration: Arc<Configuration>) {
        if let Some(listed) = self.membership.listed.iter_mut().find(|listed| listed.id == group && listed.configuration != configuration) {
            listed.configuration = configuration;
            self.keep_peers();
        }
    }

    /// This node has taken part in its groups, so its data belongs to its present member ids.
    pub(super) fn note_participation(&mut self) {
        self.membership.listed.iter_mut().for_each(|listed| listed.is_blank = false);
        self.keep_peers();
    }

    /// An unknown peer called. If it joined while this node was away, it knows the current membership.
    pub(super) fn stranger(&mut self, address: String) {
        let membership = &mut self.membership;
        if membership.asked_at.is_none_or(|at| at.elapsed() >= ASK_AGAIN) {
            membership.asked_at = Some(Instant::now());
            self.parts.peers.ask(address);
        }
    }

    /// A member of the cluster sent its configurations. The node uses those that are later than its own only to connect to their members;
    /// the replica gets the decisions from them.
    pub(super) fn told(&mut self, told: Told) {
        // Another cluster may share the address by now, and the name of a namespace.
        if told.cluster != self.parts.peers.cluster() {
            return;
        }
        let mut members = BTreeMap::new();
        for (id, configuration) in told.configurations {
            if !self.membership.listed.iter().any(|listed| listed.id == id && listed.configuration.epoch < configuration.epoch) {
                continue;
            }
            for member in &configuration.members {
                let node = member_id(told.cluster, &member.name);
                let peer =
                    Peer { votes: member.role.votes(), incarnation: member.incarnation, ..Peer::new(node, &member.name, &member.peer) };
                members.insert(node, peer);
            }
            self.notify(id, Notice::Later(id, Box::new(configuration)));
        }
        if !members.is_empty() {
            self.membership.told = members;
            tracing::info!("the membership changed while this node was down: connecting to the new members");
            self.keep_peers();
        }
    }

    /// Dials and accepts the members of all groups.
    pub(super) fn keep_peers(&mut self) {
        let mut wanted: BTreeMap<u64, Peer> = BTreeMap::new();
        for configuration in self.membership.listed.iter().map(|listed| &listed.configuration) {
            // Founders may reach one member at different addresses. Automatic reconfigurations must not replace them by the proposer's.
            let is_founding = configuration.level >= ASKED_LEVEL && configuration.asked == configuration.history;
            for member in &configuration.members {
                let node = member_id(self.parts.peers.cluster(), &member.name);
                let address = self.membership.initial_addresses.get(&member.name).filter(|_| is_founding).unwrap_or(&member.peer);
                let entry = wanted.entry(node).or_insert_with(|| Peer::new(node, &member.name, address));
                entry.add_fallback(address);
                entry.votes |= member.role.votes();
                entry.incarnation = entry.incarnation.max(if member.role.votes() { member.incarnation } else { 0 });
            }
        }
        let now = Instant::now();
        let membership = &mut self.membership;
        membership.told.retain(|node, _| !wanted.contains_key(node));
        for (node, peer) in std::mem::replace(&mut membership.known, wanted.clone()) {
            if !wanted.contains_key(&node) {
                membership.left.entry(node).or_insert((peer, now));
            }
        }
        membership.left.retain(|node, (_, since)| !wanted.contains_key(node) && now.duration_since(*since) < TALKED_TO);
        let leaving = membership.left.values().map(|(peer, _)| peer.clone());
        let told = membership.told.values().cloned();
        let peers = wanted.into_values().chain(leaving).chain(told).collect();
        self.parts.peers.keep(peers, membership.listed.clone());
    }

    /// Drops peers that were removed long ago, and checks whether this node is one of them.
    pub(super) fn look_at_membership(&mut self, now: Instant) {
        if self.membership.left.values().any(|(_, since)| now.duration_since(*since) >= TALKED_TO) {
            self.keep_peers();
        }
        let is_rejected = self.parts.peers.is_removed();
        let all = |holds: fn(&Condition) -> bool| {
            is_rejected || !self.groups.is_empty() && self.groups.values().all(|group| holds(&group.condition))
        };
        let (removed, released) = (all(|condition| condition.removed), all(|condition| condition.released));
        self.membership.released_at = released.then(|| self.membership.released_at.unwrap_or(now));
        match self.membership.removed_at {
            None if removed => {
                tracing::warn!("this node was removed from the cluster and stops. To add it again, delete its data directory first");
                self.membership.removed_at = Some(now);
                self.parts.ready.send_replace(false);
            }
            Some(_) if !removed => self.membership.removed_at = None,
            _ => {}
        }
    }

    /// Whether this node was removed and has answered for long enough.
    pub(super) fn is_gone(&self) -> bool {
        let has_passed = |since: Option<Instant>, wait| since.is_some_and(|since| since.elapsed() >= wait);
        has_passed(self.membership.released_at, RELEASE_GRACE) || has_passed(self.membership.removed_at, LEAVING)
    }
}
