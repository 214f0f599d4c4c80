//! Computes a group's status, and determines its leader or acting leader.

use super::clock::ConnectedNodes;
use super::local_replica::LocalReplica;
use super::reports::GroupCondition;
use crate::handle::{GroupStatus, MemberStatus};
use concur_core::{ReplicaId, StateMachine};
use concur_replica::MemberState;

impl<M: StateMachine> LocalReplica<M> {
    /// The group's status, without the fields that its background tasks add.
    pub(super) fn status(&mut self, nodes: &ConnectedNodes) -> GroupStatus {
        self.refresh_status(nodes);
        let replica = self.replica.status();
        GroupStatus {
            group: self.id,
            configuration: replica.configuration.clone(),
            state: replica.role,
            seat: replica.role.as_str(),
            change: replica.change.clone(),
            lead_waits: replica.pending_leader_transfer.clone(),
            passage: replica.epoch_change_duration,
            follows: replica.follows.map_or(0, |id| self.member_ids.public_id(id)),
            members: self.member_status(&replica, nodes),
            namespace: self.name.clone(),
            strategy: self.replica.settings().strategy.traits.name,
            role: self.cached_status.role,
            epoch: self.epoch().0,
            leader: self.cached_status.leader.map_or(0, |id| self.member_ids.public_id(id)),
            term: self.cached_status.term,
            executed: self.cached_status.executed,
            applied: self.replica.mark().frontier,
            stored: self.cached_status.stored,
            behind: self.cached_status.unapplied,
            pending: self.cached_status.pending,
            voters: self.voters().iter().map(|id| self.member_ids.public_id(id)).collect(),
            errors: self.cached_status.errors.clone(),
            node: self.member_ids.public_id(self.me()),
            failed: self.cached_status.failed,
            ..GroupStatus::default()
        }
    }

    /// All members, as this node sees them.
    fn member_status(&self, replica: &concur_replica::Status, nodes: &ConnectedNodes) -> Vec<MemberStatus> {
        let is_unused_name = |name: &&String| replica.configuration.member_by_name(name).is_none();
        let status = |member: &concur_peers::Member| {
            let node = self.member_ids.node(member.id);
            let peer = replica.peers.iter().find(|(id, _)| *id == member.id).map(|(_, peer)| peer);
            let is_self = member.id == self.me();
            let attributes = self.attributes.get(&node).filter(|attributes| attributes.belongs_to(member));
            MemberStatus {
                member: member.clone(),
                node: self.member_ids.public_id(member.id),
                heard: is_self || nodes.connected.contains(&node),
                epoch: if is_self { self.epoch().0 } else { peer.map_or(0, |peer| peer.executed.epoch.0) },
                lag: if is_self { Some(0) } else { peer.and_then(|peer| peer.lag) },
                client_urls: attributes.map(|attributes| attributes.client_urls.clone()).unwrap_or_default(),
                started_as: attributes.map(|attributes| &attributes.name).filter(is_unused_name).cloned().unwrap_or_default(),
            }
        };
        replica.configuration.members.iter().map(status).collect()
    }

    /// The state of the group that the host uses for node-wide decisions.
    pub(super) fn condition(&self) -> GroupCondition {
        GroupCondition {
            has_leader: self.cached_status.leader.is_some(),
            is_removed: self.is_removed(),
            is_released: self.replica.is_released(),
            is_drained: self.stopping && self.is_drained(),
            stored_at: self.cached_status.stored_at,
        }
    }

    /// Whether no requests are pending and no leadership remains to be transferred.
    fn is_drained(&self) -> bool {
        let is_leader = self.replica.settings().strategy.traits.has_leader && self.is_leader();
        self.waiter_count() == 0 && (!is_leader || self.voters().len() == 1)
    }

    /// Updates the cached status, and logs changes of leadership.
    pub(super) fn refresh_status(&mut self, nodes: &ConnectedNodes) {
        let status = self.replica.status();
        let settings = self.replica.settings();
        // If the protocol is leaderless, or this replica does not track the leader, a voter acts as the leader.
        let knows_leader = settings.strategy.traits.has_leader && status.role == MemberState::Voter;
        let leader = if knows_leader { status.protocol.leader } else { acting_leader(self, nodes, status.role) };
        self.cached_status.role = status.protocol.role;
        self.cached_status.leader = leader;
        self.cached_status.term = self.replica.term();
        self.cached_status.executed = status.executed.count();
        self.cached_status.stored = status.stored.count();
        self.cached_status.stored_at = (status.stored.epoch.0, status.stored.count());
        self.cached_status.unapplied = status.unexecuted as u64 + status.protocol.undecided;
        self.cached_status.pending = (status.pending_commands + status.batches_in_flight) as u64;
        if status.role == MemberState::Voter && self.cached_status.logged_leader != leader {
            log_leader(self, nodes);
            self.cached_status.logged_leader = leader;
        }
        if self.cached_status.logged_transfer_delay != status.pending_leader_transfer {
            status.pending_leader_transfer.iter().for_each(|reason| tracing::info!(namespace = self.name, "{reason}"));
            self.cached_status.logged_transfer_delay = status.pending_leader_transfer;
        }
    }
}

/// Logs the new leader, or that writes are blocked.
fn log_leader<M: StateMachine>(local: &LocalReplica<M>, nodes: &ConnectedNodes) {
    let settings = local.replica.settings();
    let (namespace, term) = (&local.name, local.cached_status.term);
    let name =
        |id: ReplicaId| settings.configuration.members.iter().find(|member| member.id == id).map_or("?", |member| member.name.as_str());
    match (local.cached_status.leader, local.cached_status.logged_leader) {
        (Some(leader), _) if settings.strategy.traits.has_leader => {
            tracing::info!(namespace, term, leader = name(leader), "elected a leader")
        }
        (Some(_), None) => tracing::info!(namespace, "connected to a quorum: commands are committed"),
        (Some(acting), Some(_)) => tracing::debug!(namespace, first = name(acting), "the acting leader changed"),
        (None, _) => {
            let voters = settings.config.voters();
            let reachable = local.member_ids.connected_replicas(nodes).with(settings.config.me).intersection(voters);
            let unreachable = voters.minus(reachable).iter().map(name).collect::<Vec<_>>().join(" ");
            if settings.config.quorums.is_quorum(concur_core::Phase::Accept, reachable) {
                tracing::warn!(namespace, unreachable, "lost the leader: writes wait for an election");
            } else {
                tracing::warn!(namespace, unreachable, "lost the quorum: writes wait until enough voters are reachable");
            }
        }
    }
}

/// Returns the acting leader of a leaderless group: the first reachable voter, provided that a quorum is reachable.
fn acting_leader<M: StateMachine>(local: &LocalReplica<M>, nodes: &ConnectedNodes, role: MemberState) -> Option<ReplicaId> {
    let config = &local.replica.settings().config;
    let reachable = local.member_ids.connected_replicas(nodes).with(config.me).intersection(config.voters());
    // A hung member keeps its connections open, so prefer responsive ones.
    let responsive = Some(reachable.minus(local.replica.unresponsive())).filter(|responsive| !responsive.is_empty()).unwrap_or(reachable);
    let first = local.replica.settings().configuration.first.filter(|&first| responsive.contains(first));
    let has_quorum = config.quorums.is_quorum(concur_core::Phase::Accept, reachable) && role != MemberState::Joining;
    // A learner reaches the voters through any one of them.
    let is_available = has_quorum || (role == MemberState::Observer && !reachable.is_empty());
    is_available.then(|| first.or_else(|| responsive.iter().next()))?
}
