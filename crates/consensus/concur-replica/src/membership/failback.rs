//! *Failback* returns the vote that a [tie-break](super::tie_break) has taken, without stopping the region that serves.
//!
//! With three voters, the granted pair is a quorum. With four, every write needs the other region again, so a promotion that comes too
//! early costs another tie. The leader therefore promotes a learner only on a report that shows it keeping up with the current writes.
//! After a *relapse*, which is another tie soon after a failback, the learner must have kept up for a whole hold-down period:
//!
//! ```text
//!   link     ─────╳     ────╳     ────╳     ────╳     ─────────────────────────
//!   voters   4       3    4    3                      ├── hold-down ──┤ 4
//!                  first     relapse
//! ```
//!
//! Each further relapse doubles the period, and a stable time with four voters ends the hold-down. A region that has announced its stop
//! has not failed.
//!
//! The state is volatile. Only the leader promotes, because the voter in the unsteady region may have restarted or missed the ties.

use super::backoff::Backoff;
use crate::context::Context;
use crate::peers::group_view::GroupView;
use concur_base::{ReplicaId, Time};
use concur_peers::{Configuration, Role};
use std::time::Duration;

/// A report older than this many heartbeats does not show that the link still works.
const REPORT_AGE_HEARTBEATS_MAX: u32 = 2;

/// What a replica has seen of the ties that its own pair has won.
#[derive(Debug, Default)]
pub(super) struct Failback {
    /// The start of the first epoch with four voters after the last tie.
    restored_at: Option<Time>,
    has_had_tie: bool,
    /// Present from a relapse until a stable period.
    backoff: Option<Backoff>,
    /// The learner that waits for the hold-down period, and since when it has kept up without a break.
    held_member: Option<(ReplicaId, Option<Time>)>,
    /// Whether the present epoch has had a relapse.
    is_relapsing: bool,
}

impl Failback {
    /// Records that this replica's pair has won a tie against a region that has failed. Returns whether that is a relapse.
    pub(super) fn record_tie(&mut self, cx: &Context) -> bool {
        let uptime = self.restored_at.take().map(|at| cx.now.since(at));
        let backoff = self.backoff.as_ref();
        self.is_relapsing = uptime.is_some_and(|uptime| backoff.unwrap_or(&Backoff::default()).is_early(uptime, cx.settings.hold_down));
        self.has_had_tie = true;

        match &mut self.backoff {
            Some(backoff) if self.is_relapsing => backoff.record_failure(true),
            backoff => *backoff = self.is_relapsing.then(Backoff::default),
        }
        self.is_relapsing
    }

    /// Follows a change of the configuration. `can_tie` is whether the new epoch needs both regions.
    pub(super) fn record_epoch(&mut self, previous: &Configuration, can_tie: bool, cx: &Context) {
        let configuration = &cx.settings.configuration;
        if std::mem::take(&mut self.is_relapsing) {
            self.held_member = previous.voters().minus(configuration.voters()).iter().next().map(|id| (id, None));
        }
        let is_learner = |id: ReplicaId| configuration.member(id).is_some_and(|member| matches!(member.role, Role::Promised { .. }));
        self.held_member.take_if(|(id, _)| !is_learner(*id) || configuration.arbiter.is_none());

        if self.has_had_tie && can_tie {
            self.has_had_tie = false;
            self.restored_at = Some(cx.now);
        }
    }

    /// Measures how long the held learner has kept up. Call it with every housekeeping.
    pub(super) fn observe(&mut self, group: GroupView<'_>) {
        let hold_down = self.hold_down(group.cx);
        if let Some((id, steady_since)) = &mut self.held_member {
            let is_steady = is_leader(group.cx) && is_reporting(*id, group) && !has_unsteady_voter(hold_down, group);
            *steady_since = is_steady.then(|| steady_since.unwrap_or(group.cx.now));
        }
    }

    /// Whether this replica may now promote a learner that has caught up.
    pub(super) fn allows_promotion(&self, id: ReplicaId, group: GroupView<'_>) -> bool {
        let cx = group.cx;
        let report_age_max = cx.settings.config.heartbeat * REPORT_AGE_HEARTBEATS_MAX;
        let has_fresh_report = group.peers.get(id).is_some_and(|peer| cx.now.since(peer.reported_at) <= report_age_max);
        let is_held = self.held_member.is_some_and(|(held_id, steady_since)| {
            held_id == id && steady_since.is_none_or(|since| cx.now.since(since) < self.hold_down(cx))
        });
        is_leader(cx) && has_fresh_report && !is_held
    }

    fn hold_down(&self, cx: &Context) -> Duration {
        self.backoff.as_ref().map_or(Duration::ZERO, |backoff| backoff.period(cx.settings.hold_down))
    }
}

/// Whether a group's promotions are those of a failback.
pub(super) fn has_failback(cx: &Context) -> bool {
    cx.settings.configuration.arbiter.is_some() && cx.settings.strategy.traits.has_leader
}

fn is_leader(cx: &Context) -> bool {
    cx.inspect().leader == Some(cx.me())
}

/// Whether a learner's reports arrive, and show that it keeps up.
fn is_reporting(id: ReplicaId, group: GroupView<'_>) -> bool {
    let is_heard = !group.peers.unresponsive_members(group.cx).contains(id);
    is_heard && group.peers.get(id).is_some_and(|peer| group.keeps_up(peer))
}

/// Whether a voter has just fallen silent. Voters answer every heartbeat, so they show the short gaps that fit between two reports of a
/// learner. A voter that stays silent is down, which says nothing about the learner's link.
fn has_unsteady_voter(hold_down: Duration, group: GroupView<'_>) -> bool {
    let cx = group.cx;
    cx.settings.config.others().iter().any(|id| {
        group.peers.get(id).is_some_and(|peer| {
            let silence = cx.now.since(peer.last_contact);
            cx.settings.configuration.may_vote(id, peer.incarnation) && silence > cx.settings.config.election && silence < hold_down
        })
    })
}
