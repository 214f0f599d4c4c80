//! Reconfiguration: the replica validates a client's change and proposes a reconfiguration entry.
//!
//! A change is proposed only if the reachable, caught-up voters of the next configuration form a quorum. This keeps the pause short, and
//! the group never enters an epoch in which it cannot commit. Each replica proposes one change at a time. If several replicas propose
//! changes concurrently, the first one applied wins, and the others are rejected.

use super::preferred_leader::most_preferred;
use super::tie_break::check_keeps_tie_break;
use super::{ChangeComponents, Membership};
use crate::api::{Output, Reply, RequestId};
use crate::applied_state::current_stamp;
use crate::context::Context;
use crate::peers::group_view::GroupView;
use concur_base::{ReplicaId, ReplicaSet, Time, Wire};
use concur_execution::Level;
use concur_peers::{Change, ChangeError, Configuration, Outcome};
use std::time::Duration;

impl Membership {
    /// Handles a client's request for a change.
    pub(crate) fn handle_change_request(
        &self,
        request_id: RequestId,
        change: Change,
        timeout: Duration,
        components: &mut ChangeComponents<'_>,
        out: &mut Output,
    ) {
        let cx = components.group.cx;
        let deadline = cx.now + timeout;
        if let Err(error) = self.propose_change(change, Some((request_id, deadline)), components, out) {
            out.trace_notes.push(("change rejected", None));
            let (body, stamp) = (Outcome::Refused(error).to_bytes(), current_stamp(Level::Eventual, components.group.sequencer, cx));
            out.replies.push((request_id, Ok(Reply { body, stamp })));
        }
    }

    /// Proposes a change, either for a waiting client or automatically.
    pub(super) fn propose_change(
        &self,
        change: Change,
        waiting_client: Option<(RequestId, Time)>,
        components: &mut ChangeComponents<'_>,
        out: &mut Output,
    ) -> Result<(), ChangeError> {
        // Another change could begin an epoch that needs the absent voters again.
        if self.tie_break.granted_pair.is_some() {
            return Err(ChangeError::UnderWay { what: "the leader is ending an epoch whose tie was broken".into() });
        }
        self.propose_permitted_change(change, waiting_client, components, out)
    }

    /// Like [`propose_change`](Self::propose_change), but also in an epoch whose tie was broken.
    pub(super) fn propose_permitted_change(
        &self,
        mut change: Change,
        waiting_client: Option<(RequestId, Time)>,
        components: &mut ChangeComponents<'_>,
        out: &mut Output,
    ) -> Result<(), ChangeError> {
        let cx = components.group.cx;
        if cx.lifecycle.is_changing_epoch() {
            return Err(ChangeError::UnderWay { what: format!("epoch {} is starting", cx.epoch().0) });
        }
        if components.storage.is_engine_out_of_space() {
            return Err(ChangeError::UnderWay { what: "this member is waiting for free disk space".into() });
        }
        if components.storage.is_engine_verifying() {
            return Err(ChangeError::UnderWay { what: "this member is verifying its state".into() });
        }
        // Only a voter knows the other members' progress and the current leader.
        if !cx.lifecycle.is_voter() {
            return Err(ChangeError::NotIn);
        }
        if let Some(what) = components.proposer.pending_change() {
            return Err(ChangeError::UnderWay { what });
        }
        if let Change::Promote { id, incarnation } | Change::Swap { id, incarnation, .. } = &mut change {
            *incarnation = check_promotable(*id, components.group)?;
        }
        if let Change::Raise { level } = change {
            check_level_supported(level, components.group)?;
        }
        let next = self.next_configuration(&change, components.group)?;
        let next = if waiting_client.is_some() { next } else { next.into_automatic(&cx.settings.configuration) };
        components.proposer.propose_reconfig(&next, change.to_string(), waiting_client, components.replication, cx);
        out.trace_notes.push(("reconfiguration proposed", None));
        Ok(())
    }

    /// The configuration that results from a change, if it would have an available quorum.
    fn next_configuration(&self, change: &Change, group: GroupView<'_>) -> Result<Configuration, ChangeError> {
        let cx = group.cx;
        let find_strategy = |name: &str| cx.settings.find_strategy(name);
        let mut current = (*cx.settings.configuration).clone();
        // The rule of this node's file applies too. From feature level 4 on, the next configuration records it.
        current.allowed_regions = cx.settings.allowed_regions().map(<[String]>::to_vec);
        if *change == Change::FoundDirectory {
            bind_voters_to_disks(&mut current, group);
        }
        if current.is_provisional {
            current.epoch = current.epoch.max(concur_peers::clock_epoch(cx.wall_ms));
        }
        let mut next = current.next(change, find_strategy)?;
        let strategy = find_strategy(&next.strategy).ok_or_else(|| ChangeError::NoStrategy { strategy: next.strategy.clone() })?;
        check_keeps_tie_break(&next, &strategy, cx)?;
        if let Some(id) = next.voters().iter().next().filter(|_| next.voters().is_subset(cx.divergence.diverged_members)) {
            return Err(diverged_error(id, cx));
        }
        if let Change::Lead { id } = change
            && cx.divergence.diverged_members.contains(*id)
        {
            return Err(diverged_error(*id, cx));
        }
        let caught_up_members = group.caught_up_members();
        if let Some(error) = next.quorum_error(&strategy, caught_up_members) {
            return Err(error);
        }
        if let Change::Lead { id } = change
            && !caught_up_members.contains(*id)
        {
            return Err(lag_error(*id, group));
        }
        bind_voters_to_disks(&mut next, group);
        if strategy.traits.has_leader && next.first.is_none() {
            next.first = next_leader(caught_up_members.intersection(next.voters()), group);
        }
        next.term_base = self.terms.next_base(cx);
        Ok(next)
    }
}

/// Checks that a member keeps up with the writes, and returns the disk incarnation with which it would vote.
pub(super) fn check_promotable(id: ReplicaId, group: GroupView<'_>) -> Result<u64, ChangeError> {
    let cx = group.cx;
    if cx.settings.configuration.member(id).is_none() {
        return Err(ChangeError::NoMember { who: id.to_string() });
    }
    let peer =
        group.peers.get(id).filter(|peer| peer.incarnation != 0).ok_or_else(|| ChangeError::NotSeen { name: member_name(id, cx) })?;
    if cx.divergence.diverged_members.contains(id) {
        return Err(diverged_error(id, cx));
    }
    if group.keeps_up(peer) { Ok(peer.incarnation) } else { Err(lag_error(id, group)) }
}

fn diverged_error(id: ReplicaId, cx: &Context) -> ChangeError {
    ChangeError::UnderWay { what: format!("{} has diverged, and must be rebuilt first (see `concur status`)", member_name(id, cx)) }
}

fn lag_error(id: ReplicaId, group: GroupView<'_>) -> ChangeError {
    let name = member_name(id, group.cx);
    let applied_count = group.sequencer.applied_count();
    ChangeError::Behind { name, lag: group.peers.get(id).and_then(|peer| group.lag(peer)).unwrap_or(applied_count) }
}

/// Checks that every member's release supports a feature level. The error names a member whose release does not.
fn check_level_supported(level: u32, group: GroupView<'_>) -> Result<(), ChangeError> {
    let cx = group.cx;
    let lacks_support = |id: &ReplicaId| level_of(*id, group) < level;
    let Some(id) = cx.settings.configuration.replica_ids().iter().find(lacks_support) else { return Ok(()) };
    let name = member_name(id, cx);
    let what = format!("{name} is only known to support feature level {}; upgrade it first", level_of(id, group));
    Err(ChangeError::Same { what })
}

/// The highest feature level that a member's release is known to support.
pub(super) fn level_of(id: ReplicaId, group: GroupView<'_>) -> u32 {
    let cx = group.cx;
    if id == cx.me() { cx.settings.feature_level_max } else { group.peers.get(id).map_or(0, |peer| peer.feature_level_max) }
}

/// The first leader of the next epoch: the current leader if it stays, otherwise a preferred voter, this replica, or the member that
/// lags least.
fn next_leader(caught_up_members: ReplicaSet, group: GroupView<'_>) -> Option<ReplicaId> {
    let cx = group.cx;
    let current_leader =
        cx.lifecycle.protocol().and_then(|protocol| protocol.inspect().leader).filter(|&id| caught_up_members.contains(id));
    let me = Some(cx.me()).filter(|&id| caught_up_members.contains(id));
    let lag = |id: &ReplicaId| group.peers.get(*id).and_then(|peer| group.lag(peer)).unwrap_or(u64::MAX);
    current_leader.or_else(|| most_preferred(caught_up_members, cx)).or(me).or_else(|| caught_up_members.iter().min_by_key(|id| lag(id)))
}

/// Binds each voter to the disk incarnation that it last reported.
fn bind_voters_to_disks(configuration: &mut Configuration, group: GroupView<'_>) {
    for member in configuration.members.iter_mut().filter(|member| member.role.votes() && member.incarnation == 0) {
        member.incarnation = incarnation_of(member.id, group);
    }
}

fn incarnation_of(id: ReplicaId, group: GroupView<'_>) -> u64 {
    let cx = group.cx;
    if id == cx.me() { cx.settings.incarnation } else { group.peers.get(id).map_or(0, |peer| peer.incarnation) }
}

fn member_name(id: ReplicaId, cx: &Context) -> String {
    cx.settings.configuration.member(id).map_or_else(|| id.to_string(), |member| member.name.clone())
}
