//! Changes that voters propose without a client: they promote members that keep up, raise the feature level, confirm the initial
//! configuration, record the allowed regions of their configuration file, and demote absent voters.
//!
//! A member that replaces another is promoted by the same entry that removes the other. An absent voter is demoted to an observer only in a
//! leaderless group, and only if the others form a quorum without it. In a group with an arbiter, [`failback`](super::failback) has
//! further conditions for a promotion.

use super::failback::has_failback;
use super::reconfiguration::{check_promotable, level_of};
use super::{ChangeComponents, Membership};
use crate::api::Output;
use crate::peers::LAG_INSTANCES_MAX;
use crate::peers::group_view::GroupView;
use concur_base::ReplicaId;
use concur_peers::{Change, DIRECTORY_LEVEL, Role};

/// A live voter that lags by more decisions than this is demoted until it has caught up.
const LIVE_VOTER_LAG_MAX: u64 = 2 * LAG_INSTANCES_MAX;

impl Membership {
    /// Proposes the first change that is due. The voters stagger their proposals, so that they do not all propose at once.
    pub(crate) fn propose_automatic_change(&mut self, components: &mut ChangeComponents<'_>, out: &mut Output) {
        let cx = components.group.cx;
        self.failback.observe(components.group);
        if !cx.lifecycle.is_voter() || cx.is_stopping || components.proposer.pending_change().is_some() {
            return;
        }
        if let Some(pair) = self.tie_break.granted_pair {
            return self.end_granted_epoch(pair, components, out);
        }
        let pending_voters = cx.settings.configuration.members.iter().filter(|member| matches!(member.role, Role::Promised { .. }));
        let is_allowed = |id: &ReplicaId| !has_failback(cx) || self.failback.allows_promotion(*id, components.group);
        let is_promotable = |id: &ReplicaId| check_promotable(*id, components.group).is_ok();
        let Some(id) = pending_voters.map(|member| member.id).filter(is_allowed).find(is_promotable) else {
            self.promotable_since = None;
            if let Some(level) = next_level(components.group) {
                return self.propose_staggered(Change::Raise { level }, "feature level raised", components, out);
            }
            // Only the first epoch of a history is derived independently by each member.
            let is_first_epoch = cx.epoch() == cx.settings.configuration.history;
            if cx.settings.configuration.is_provisional || (self.needs_confirmation && is_first_epoch) {
                return self.propose_staggered(Change::Confirm, "configuration confirmed", components, out);
            }
            if let Some(regions) = unrecorded_regions(components.group) {
                return self.propose_staggered(
                    Change::AllowRegions { regions: Some(regions) },
                    "allowed regions recorded",
                    components,
                    out,
                );
            }
            self.auto_change_due_since = None;
            return self.demote_absent_voter(components, out);
        };
        let noticed_at = *self.promotable_since.get_or_insert(cx.now);
        if !has_failback(cx) && cx.now.since(noticed_at) < components.group.peers.stagger_delay(cx) {
            return;
        }
        self.promotable_since = Some(cx.now);
        if self.propose_change(Change::Promote { id, incarnation: 0 }, None, components, out).is_ok() {
            out.trace_notes.push(("promotion proposed", None));
        }
    }

    /// Proposes a change that every voter would propose, after this replica's stagger delay.
    fn propose_staggered(&mut self, change: Change, trace_note: &'static str, components: &mut ChangeComponents<'_>, out: &mut Output) {
        let cx = components.group.cx;
        let noticed_at = *self.auto_change_due_since.get_or_insert(cx.now);
        if cx.now.since(noticed_at) < components.group.peers.stagger_delay(cx) {
            return;
        }
        self.auto_change_due_since = Some(cx.now);
        if self.propose_change(change, None, components, out).is_ok() {
            out.trace_notes.push((trace_note, None));
        }
    }

    /// Demotes a voter that has long been absent, or lags far, to an observer. Otherwise all decisions that it lacks would have to be
    /// retained. It is promoted again once it has returned and caught up.
    fn demote_absent_voter(&self, components: &mut ChangeComponents<'_>, out: &mut Output) {
        let cx = components.group.cx;
        let Some(absence_timeout) = cx.settings.absence_timeout.filter(|_| !cx.settings.strategy.traits.has_leader) else { return };
        let stagger_delay = components.group.peers.stagger_delay(cx);
        let is_absent = |id: &ReplicaId| {
            components.group.peers.get(*id).is_some_and(|peer| {
                // A replacement disk has no state, and its member cannot vote until it is rebuilt.
                let has_lost_disk = peer.incarnation != 0 && !cx.settings.configuration.may_vote(*id, peer.incarnation);
                let lag = components.group.lag(peer).unwrap_or(if has_lost_disk { components.group.highest_applied_count() } else { 0 });
                let time_since_contact = cx.now.since(peer.last_contact);
                let is_unreachable = peer.is_down || time_since_contact > cx.settings.config.election;
                time_since_contact > absence_timeout.saturating_add(stagger_delay)
                    || lag > if is_unreachable { LAG_INSTANCES_MAX } else { LIVE_VOTER_LAG_MAX }
            })
        };
        // A proposal that needs the absent voter's own vote would commit when it returns, and could leave one voter with the only copy.
        let is_dispensable = |id: &ReplicaId| {
            cx.settings.configuration.quorum_error(&cx.settings.strategy, components.group.caught_up_members().without(*id)).is_none()
        };
        let Some(id) = cx.settings.config.others().iter().filter(is_absent).find(is_dispensable) else { return };
        if self.propose_change(Change::Rebuild { id }, None, components, out).is_ok() {
            out.trace_notes.push(("absent voter demoted", None));
        }
    }
}

/// The rule of this node's file, if the group can record it and has none. Snapshots, and members without the file, know only a recorded rule.
fn unrecorded_regions(group: GroupView<'_>) -> Option<Vec<String>> {
    let settings = &group.cx.settings;
    let is_unrecorded = settings.configuration.level >= DIRECTORY_LEVEL && settings.configuration.allowed_regions.is_none();
    settings.allowed_regions().filter(|_| is_unrecorded).map(<[String]>::to_vec)
}

/// The next feature level, if every member's release supports a higher one.
fn next_level(group: GroupView<'_>) -> Option<u32> {
    let cx = group.cx;
    let level = cx.settings.configuration.replica_ids().iter().map(|id| level_of(id, group)).min()?;
    // A new history begins on one node, which would otherwise lock out its future voters during an upgrade.
    let limit = cx.settings.cluster_level.filter(|_| cx.settings.configuration.history.0 > 0);
    let level = limit.map_or(level, |limit| level.min(limit));
    (level > cx.settings.configuration.level).then_some(level)
}
