//! Changes that voters propose without a client: they promote members that have caught up, raise the feature level, confirm the first
//! configuration, and demote absent voters.
//!
//! A member that replaces another is promoted by the same entry that removes the other. An absent voter is demoted to an observer only in a
//! leaderless group, and only if the others form a quorum without it.

use super::reconfiguration::{check_promotable, level_of};
use super::{ChangeParts, Membership};
use crate::api::Output;
use crate::peers::LAG_INSTANCES_MAX;
use crate::peers::group_view::GroupView;
use concur_core::ReplicaId;
use concur_peers::{Change, Role};

/// A live voter that lags by more decisions than this is demoted until it has caught up.
const LIVE_VOTER_LAG_MAX: u64 = 2 * LAG_INSTANCES_MAX;

impl Membership {
    /// Proposes the first change that is due. The voters stagger their proposals, so that they do not all propose at once.
    pub(crate) fn propose_automatic_change(&mut self, parts: &mut ChangeParts<'_>, out: &mut Output) {
        let cx = parts.group.cx;
        if !cx.lifecycle.is_voter() || cx.stopping || parts.proposer.pending_change().is_some() {
            return;
        }
        let pending_voters = cx.settings.configuration.members.iter().filter(|member| matches!(member.role, Role::Promised { .. }));
        let Some(id) = pending_voters.map(|member| member.id).find(|id| check_promotable(*id, parts.group).is_ok()) else {
            self.promotable_since = None;
            if let Some(level) = next_level(parts.group) {
                return self.propose_staggered(Change::Raise { level }, "feature level raised", parts, out);
            }
            // Only the first epoch of a history is derived independently by each member.
            if self.needs_confirmation && cx.epoch() == cx.settings.configuration.history {
                return self.propose_staggered(Change::Confirm, "configuration confirmed", parts, out);
            }
            self.auto_change_due_since = None;
            return self.demote_absent_voter(parts, out);
        };
        let noticed_at = *self.promotable_since.get_or_insert(cx.now);
        if cx.now.since(noticed_at) < parts.group.peers.stagger_delay(cx) {
            return;
        }
        self.promotable_since = Some(cx.now);
        if self.propose_change(Change::Promote { id, incarnation: 0 }, None, parts, out).is_ok() {
            out.notes.push(("promotion proposed", None));
        }
    }

    /// Proposes a change that every voter would propose, after this replica's stagger delay.
    fn propose_staggered(&mut self, change: Change, note: &'static str, parts: &mut ChangeParts<'_>, out: &mut Output) {
        let cx = parts.group.cx;
        let noticed_at = *self.auto_change_due_since.get_or_insert(cx.now);
        if cx.now.since(noticed_at) < parts.group.peers.stagger_delay(cx) {
            return;
        }
        self.auto_change_due_since = Some(cx.now);
        if self.propose_change(change, None, parts, out).is_ok() {
            out.notes.push((note, None));
        }
    }

    /// Demotes a voter that has long been absent, or lags far, to an observer. Otherwise all decisions that it lacks would have to be
    /// retained. It is promoted again once it has returned and caught up.
    fn demote_absent_voter(&self, parts: &mut ChangeParts<'_>, out: &mut Output) {
        let cx = parts.group.cx;
        let Some(absence) = cx.settings.absence_max.filter(|_| !cx.settings.strategy.traits.has_leader) else { return };
        let stagger = parts.group.peers.stagger_delay(cx);
        let absent = |id: &ReplicaId| {
            parts.group.peers.get(*id).is_some_and(|peer| {
                // A replacement disk has no state, and its member cannot vote until it is rebuilt.
                let lost = peer.incarnation != 0 && !cx.settings.configuration.may_vote(*id, peer.incarnation);
                let lag = parts.group.lag(peer).unwrap_or(if lost { parts.group.highest_applied_count() } else { 0 });
                let silent = cx.now.since(peer.last_contact);
                let is_unreachable = peer.down || silent > cx.settings.config.election;
                silent > absence.saturating_add(stagger) || lag > if is_unreachable { LAG_INSTANCES_MAX } else { LIVE_VOTER_LAG_MAX }
            })
        };
        // A proposal that needs the absent voter's own vote would commit when it returns, and could leave one voter with the only copy.
        let is_dispensable = |id: &ReplicaId| {
            cx.settings.configuration.quorum_error(&cx.settings.strategy, parts.group.caught_up_members().without(*id)).is_none()
        };
        let Some(id) = cx.settings.config.others().iter().filter(absent).find(is_dispensable) else { return };
        if self.propose_change(Change::Rebuild { id }, None, parts, out).is_ok() {
            out.notes.push(("absent voter demoted", None));
        }
    }
}

/// The next feature level, if every member's release supports a higher one.
fn next_level(group: GroupView<'_>) -> Option<u32> {
    let cx = group.cx;
    let level = cx.settings.configuration.member_ids().iter().map(|id| level_of(id, group)).min()?;
    (level > cx.settings.configuration.level).then_some(level)
}
