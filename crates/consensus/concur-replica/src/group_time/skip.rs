//! While all deadlines are distant, the next tick is delayed by a *skip*, and counts that time in addition to its own.
//!
//! The machine does not charge a skip to the deadlines that were set during it. Such a deadline ends the skip, and counts from that tick.
//! Every member measures the skip, so any survivor can propose it. A member that leaves or returns also ends it: the quorum may be lost,
//! and a member that was away has not measured all of it. If all members crash, their drivers return a [`MeasuredSkip`].

use super::{GroupTime, SESSION_TICKS_PER_TTL, TICK_INTERVAL};
use crate::applied_state::AppliedState;
use crate::context::{Context, to_millis};
use crate::peers::Peers;
use concur_base::{Epoch, Phase, ReplicaSet, StateMachine, Time, wire_struct};
use std::time::Duration;

/// The first feature level at which ticks may skip time.
const SPARSE_TICK_LEVEL: u32 = 6;
const SKIP_MIN: Duration = Duration::from_secs(1);
const SKIP_MAX: Duration = Duration::from_secs(60);
/// A skip is at most this fraction of the remaining time. That bounds the time that is lost if all members lose power, and the time
/// that is counted if the group cannot commit although its members respond.
const SKIPS_PER_DEADLINE: u64 = 8;
/// A member that has measured fewer election timeouts may have been away, and gives the others' ticks precedence.
const MEASURED_ELECTIONS_MIN: u32 = 3;

/// A lower bound on the time that has passed since a tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeasuredSkip {
    history: Epoch,
    tick_count: u64,
    skipped_ms: u64,
}

wire_struct!(MeasuredSkip { history, tick_count, skipped_ms });

impl GroupTime {
    /// Chooses the skip before the next tick.
    pub(crate) fn plan_skip<M: StateMachine>(&mut self, state: &AppliedState<M>, cx: &Context) {
        let mut skip = SKIP_MAX.min(Duration::from_millis(state.machine.skippable_time_ms() / SKIPS_PER_DEADLINE));
        if state.applied_table.session_count() > 0 {
            skip = skip.min(cx.settings.session_ttl / SESSION_TICKS_PER_TTL);
        }
        // Time must advance even if the tick proposer crashes repeatedly.
        if self.takeover_delay.is_zero() && cx.lifecycle.is_voter() {
            skip = skip.min(cx.now.since(self.started_at).max(cx.settings.config.election * MEASURED_ELECTIONS_MIN));
        }

        let is_possible = can_skip(state, cx) && !cx.is_stopping;
        let interval_count = if is_possible && skip >= SKIP_MIN { to_millis(skip) / to_millis(TICK_INTERVAL) } else { 0 };
        (self.skip, self.is_skip_interrupted) = (TICK_INTERVAL * interval_count, false);
    }

    /// The part of the skip that has passed.
    pub(crate) fn pending_skip_ms(&self, now: Time) -> u64 {
        to_millis(self.skip.min(now.since(self.counted_until))).into()
    }

    /// The part of the skip that passed before this replica restarted.
    pub(crate) fn recovered_skip_ms<M: StateMachine>(&self, state: &AppliedState<M>, cx: &Context) -> u64 {
        let is_current = |skip: &MeasuredSkip| {
            skip.history == cx.settings.configuration.history && Some(skip.tick_count) == state.applied_table.tick_count()
        };
        self.recovered_skip.filter(|skip| is_current(skip) && can_skip(state, cx)).map_or(0, |skip| skip.skipped_ms)
    }

    /// The time that a crash would lose, unless it is negligible.
    pub(crate) fn measured_skip<M: StateMachine>(&self, state: &AppliedState<M>, cx: &Context) -> Option<MeasuredSkip> {
        let (history, tick_count) = (cx.settings.configuration.history, state.applied_table.tick_count()?);
        // A restarted replica may not have applied its last tick again.
        if self.recovered_skip.is_some_and(|skip| skip.history == history && skip.tick_count > tick_count) {
            return self.recovered_skip;
        }

        let skipped_ms = self.recovered_skip_ms(state, cx).saturating_add(self.pending_skip_ms(cx.now));
        (Duration::from_millis(skipped_ms) >= SKIP_MIN).then_some(MeasuredSkip { history, tick_count, skipped_ms })
    }

    /// Ends the skip at the last step, if the process has been paused since. Its buffered messages would hide that a quorum was missing.
    pub(crate) fn exclude_process_pause(&mut self, since_last_step: Duration, cx: &Context) {
        // Even a sleeping replica is stepped once per election timeout.
        if since_last_step > cx.settings.config.election * 2 {
            self.end_skip(cx.now - since_last_step);
        }
    }

    /// Ends the skip if the epoch or the reachable members have changed, or if they are not a quorum.
    pub(crate) fn track_members(&mut self, peers: &Peers, cx: &Context) {
        let reachable = cx.other_members().minus(cx.disconnected_members).minus(peers.unresponsive_members(cx));
        let (previous_epoch, previously_reachable) = std::mem::replace(&mut self.reachable_members, (cx.epoch(), reachable));
        if self.skip.is_zero() || self.proposed_tick.is_some() || !cx.lifecycle.is_voter() {
            return;
        }
        let has_quorum = is_quorum_with_me(reachable, cx);
        if has_quorum && (previous_epoch, previously_reachable) == self.reachable_members {
            return;
        }

        self.is_skip_interrupted = true;
        let measured_min = cx.settings.config.election * MEASURED_ELECTIONS_MIN;
        if cx.now.since(self.counted_until) >= measured_min {
            // Silent members are noticed one by one, so the first may already mean that the quorum is lost.
            let has_silent_member = !previously_reachable.minus(reachable).minus(cx.disconnected_members).is_empty();
            return self.end_skip(if has_quorum && !has_silent_member { cx.now } else { last_quorum_contact(peers, cx) });
        }

        self.skip = self.skip.min(measured_min);
        if !has_quorum {
            self.counted_until = cx.now;
        }
    }

    /// Applies the skip of a sparse tick, which counts as a tick of its own. Returns the number of the ordinary tick that follows; `None`
    /// if another tick has counted this time.
    pub(crate) fn apply_skip<M: StateMachine>(
        &mut self,
        tick_count: u64,
        skipped_ms: u64,
        state: &mut AppliedState<M>,
        cx: &Context,
    ) -> Option<u64> {
        assert!(cx.settings.feature_level_max >= SPARSE_TICK_LEVEL, "time must not be skipped before every member's release supports it");
        if !state.applied_table.apply_session_tick(tick_count, skipped_ms) {
            return None;
        }

        state.machine.skip_time(skipped_ms);
        self.proposed_tick = self.proposed_tick.map(|(predecessor, counted_until)| (predecessor + 1, counted_until));
        Some(tick_count + 1)
    }

    /// Shortens the skip, so that the next tick is due at this time at the latest.
    pub(super) fn end_skip(&mut self, at: Time) {
        self.skip = self.skip.min(at.since(self.counted_until + TICK_INTERVAL));
    }
}

fn can_skip<M: StateMachine>(state: &AppliedState<M>, cx: &Context) -> bool {
    cx.settings.configuration.level >= SPARSE_TICK_LEVEL && !state.applied_table.is_diverged()
}

/// The latest time since which a quorum has sent messages.
fn last_quorum_contact(peers: &Peers, cx: &Context) -> Time {
    let voters = cx.settings.config.others();
    let last_contact = |id| peers.get(id).map_or(Time(0), |peer| peer.last_contact);
    let has_quorum_since = |at: &Time| is_quorum_with_me(voters.iter().filter(|&id| last_contact(id) >= *at).collect(), cx);
    voters.iter().map(last_contact).chain([cx.now]).filter(has_quorum_since).max().unwrap_or_default()
}

fn is_quorum_with_me(members: ReplicaSet, cx: &Context) -> bool {
    let config = &cx.settings.config;
    config.quorums.is_quorum(Phase::Accept, members.with(config.me).intersection(config.voters()))
}
