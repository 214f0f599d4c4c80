//! Preferred leaders: the current leader transfers leadership to a voter that the configuration ranks higher.
//!
//! A voter chosen by an operator leads until it loses leadership. Otherwise the preferred voter is the one whose name or region comes first
//! in [`Settings::preferred_leaders`](crate::Settings::preferred_leaders); voters in one region rank equally. The elected leader serves
//! until the transfer, so preferences never make a group unavailable.
//!
//! ```text
//!  n1 is preferred   n1 leads ──╳ fails       n1 is back and has caught up
//!                                └ n2 is elected ────────┬─── hold-down period ───┐ n2 transfers leadership
//!                                                        └ all voters are healthy ┴─▶ n1 leads
//! ```
//!
//! The transfer is the same change that an operator can request, [`Change::Lead`]: one entry, after which the next leader needs no
//! election. The leader proposes it once every voter has been reachable and caught up for the whole hold-down period, and no other change
//! is in progress. A transfer therefore never costs the group its ability to survive a failure.
//!
//! Each transfer causes a short pause, and each leader failure a longer one. The hold-down period therefore doubles, up to a limit,
//! whenever a preferred leader fails soon after a transfer, and a long tenure resets it. Every voter measures tenures from its own
//! observations.
//!
//! The configuration records whether an operator chose the first leader. Releases below [`OPERATOR_CHANGE_LEVEL`] do not write that field,
//! so no transfer happens until the group reaches that feature level.
//!
//! A preferred voter never campaigns because of its rank: elections ignore preferences.

use super::{ChangeComponents, Membership};
use crate::api::Output;
use crate::context::Context;
use crate::peers::group_view::GroupView;
use crate::proposer::Proposer;
use concur_base::{ReplicaId, ReplicaSet};
use concur_peers::{Change, OPERATOR_CHANGE_LEVEL, Role};

impl Membership {
    /// Proposes a leadership transfer to a preferred voter once the hold-down period has passed.
    pub(crate) fn transfer_to_preferred_leader(&mut self, components: &mut ChangeComponents<'_>, out: &mut Output) {
        let cx = components.group.cx;
        if cx.settings.preferred_leaders.is_empty() || !cx.settings.strategy.traits.has_leader {
            return;
        }
        self.observe_leader(cx);
        let target = self.transfer_target(components.group, components.proposer).unwrap_or_default();
        let Some((id, ready_since)) = self.tenure.ready_successor(target, cx.now) else { return };
        let hold_down = self.tenure.hold_down(cx.settings.hold_down, cx.settings.config.election);
        if cx.now.since(ready_since) >= hold_down && self.propose_change(Change::Lead { id }, None, components, out).is_ok() {
            out.trace_notes.push(("transfer to preferred leader proposed", None));
        }
    }

    /// Describes the target of a pending leadership transfer and what delays it, if there is one.
    pub(crate) fn pending_leader_transfer(&self, group: GroupView<'_>, proposer: &Proposer) -> Option<String> {
        let cx = group.cx;
        if cx.settings.preferred_leaders.is_empty() || !cx.settings.strategy.traits.has_leader {
            return None;
        }
        let blocker = match self.transfer_target(group, proposer) {
            Ok(None) => return None,
            Ok(Some(_)) => {
                format!("a hold-down period of {:?}", self.tenure.hold_down(cx.settings.hold_down, cx.settings.config.election))
            }
            Err(blocker) => blocker,
        };
        let configuration = &cx.settings.configuration;
        let target = most_preferred(configuration.voters().minus(self.slow_voters), cx).and_then(|id| configuration.member(id))?;

        // An absent target may be only one of several voters in the preferred region, and the blocker names it anyway.
        let target_name = if group.caught_up_members().contains(target.id) { target.name.as_str() } else { "a preferred voter" };
        Some(format!("the transfer to {target_name} waits for {blocker}"))
    }

    /// Whether this replica leads by an operator's choice.
    pub(crate) fn is_chosen_leader(&self, cx: &Context) -> bool {
        self.tenure.is_chosen_by_operator && cx.inspect().leader == Some(cx.me())
    }

    /// Records the first leader of a new epoch. `is_fresh_start` is whether this replica applied the entry that started the epoch.
    pub(super) fn begin_epoch_tenure(&mut self, is_fresh_start: bool, cx: &Context) {
        let (first_leader, is_chosen_by_operator) = (cx.settings.configuration.first, cx.settings.configuration.chosen);
        // Members with conflicting preferences would transfer leadership back and forth for ever, so such a transfer also counts as a
        // failure.
        self.record_leader_change(first_leader, !is_chosen_by_operator, cx);
        self.tenure.is_chosen_by_operator |= is_fresh_start && is_chosen_by_operator && first_leader == Some(cx.me());
        self.tenure.ready_successor(None, cx.now);
    }

    /// Records the currently elected leader.
    fn observe_leader(&mut self, cx: &Context) {
        if let Some(leader) = cx.inspect().leader {
            self.record_leader_change(Some(leader), true, cx);
        }
    }

    /// Records a leader change. It counts as a failure if it is unplanned and the new leader is less preferred.
    fn record_leader_change(&mut self, leader: Option<ReplicaId>, is_unplanned: bool, cx: &Context) {
        let previous_leader = self.tenure.leader();
        if previous_leader != leader {
            let is_less_preferred = previous_leader
                .zip(leader)
                .is_some_and(|(previous_leader, leader)| preference_rank(previous_leader, cx) < preference_rank(leader, cx));
            self.tenure.record_change(leader, is_less_preferred && is_unplanned, cx.settings.hold_down, cx.now);
        }
    }

    /// The voter to which this replica should transfer leadership, if it leads and another voter is preferred. The error describes what
    /// blocks the transfer.
    fn transfer_target(&self, group: GroupView<'_>, proposer: &Proposer) -> Result<Option<ReplicaId>, String> {
        let cx = group.cx;
        let configuration = &cx.settings.configuration;
        let is_more_preferred = |id: &ReplicaId| preference_rank(*id, cx) < preference_rank(cx.me(), cx);
        let Some(id) = most_preferred(configuration.voters().minus(self.slow_voters), cx).filter(is_more_preferred) else {
            return Ok(None);
        };
        if cx.inspect().leader != Some(cx.me()) {
            return Ok(None);
        }
        if configuration.level < OPERATOR_CHANGE_LEVEL {
            return Err(format!("feature level {OPERATOR_CHANGE_LEVEL}"));
        }
        if self.tenure.is_chosen_by_operator {
            return Err("an operator, who chose the current leader".into());
        }
        let has_pending_promotion = configuration.members.iter().any(|member| matches!(member.role, Role::Promised { .. }));
        if has_pending_promotion || cx.is_stopping || proposer.pending_change().is_some() {
            return Err("the change in progress".into());
        }
        let unavailable_voter = configuration.voters().minus(group.caught_up_members()).iter().next();
        let late_target = Some(id).filter(|&id| group.peers.get(id).is_some_and(|peer| peer.is_late));
        match unavailable_voter.or(late_target).and_then(|id| configuration.member(id)) {
            Some(member) => Err(format!("all voters to be healthy, and {} is unreachable or has not caught up", member.name)),
            None => Ok(Some(id)),
        }
    }
}

/// The most preferred of these members; `None` if none is preferred.
pub(super) fn most_preferred(members: ReplicaSet, cx: &Context) -> Option<ReplicaId> {
    members.iter().filter(|&id| preference_rank(id, cx) < cx.settings.preferred_leaders.len()).min_by_key(|&id| preference_rank(id, cx))
}

/// The index of a member, or of its region, in the preference list; the list's length if neither is listed.
pub(super) fn preference_rank(id: ReplicaId, cx: &Context) -> usize {
    let preferences = &cx.settings.preferred_leaders;
    let member = cx.settings.configuration.member(id);
    let rank = member.and_then(|member| preferences.iter().position(|name| *name == member.name || *name == member.region));
    rank.unwrap_or(preferences.len())
}
