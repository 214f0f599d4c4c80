//! *Group time* is a group's replicated clock: the members agree on elapsed time, so leases and sessions do not depend on any wall clock.
//!
//! The group has a counter that only committed *time ticks* advance. A tick is a batch item that names its predecessor and the time elapsed
//! since, by its proposer's monotonic clock. Of several ticks with the same predecessor, only the first one applied counts. No tick counts
//! more than the *tolerance* added to every deadline, whatever happened in between, so the counter never runs ahead of real time. It stops
//! while the group cannot commit, when no client could renew a lease anyway. It needs no leader: the *tick proposer* is the leader, or else
//! the voter whose tick was applied last. If the tick proposer becomes unresponsive, the other voters take over after staggered delays.
//!
//! ```text
//!   tick 7 is applied          a lease is granted: it expires at counter + time to live + tolerance
//!        │                         │
//!   ─────┴──────── 400 ms ─────────┴──── tick 8 "400 ms since 7" ─── …        counter ≤ real time since the grant + tolerance
//! ```
//!
//! A proposer measures its next tick from the proposal of its previous one; otherwise the counter would lose the latency of every commit. A
//! lease may be granted just before a tick is applied, so it may be charged that tick's time and its latency. The tolerance must cover
//! both, and latency beyond it is not counted. The default, [`DEADLINE_TOLERANCE_MS`], covers commit latencies of up to 250 ms. At higher
//! latencies, ticks raise the tolerance for later deadlines ([`StateMachine::deadline_tolerance_ms`]).
//!
//! Each tick is a decision with a sync at every member, and in a partial order it conflicts with every command. While only sessions can
//! expire, an infrequent *session tick* therefore replaces the regular ticks. It does not advance lease time, and so needs no tolerance.
//! While all deadlines are distant, *sparse ticks* [`skip`] most of the time.
//!
//! No ticks are proposed while nothing in the state can expire. Dates are handled separately: each command carries its proposer's wall
//! clock.

mod skip;

pub use skip::MeasuredSkip;

use crate::api::{Output, Priority};
use crate::applied_state::AppliedState;
use crate::batch_item::Item;
use crate::context::Context;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::proposer::command_queue::QueuedCommand;
use crate::storage::Storage;
use concur_base::{BatchId, DEADLINE_TOLERANCE_MS, ELAPSED_MS_MAX, Epoch, ReplicaId, ReplicaSet, StateMachine, Time};
use concur_execution::{AppliedTable, ReplayEntry};
use std::time::Duration;

/// The interval between ticks in an idle group. It is below the maximum that one tick may count, so a late tick loses no time. It divides a
/// second and the tolerance, so a lease's deadline falls on a tick rather than just after one.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The part of the tolerance that is reserved for a tick's latency.
const LATENCY_MS_MIN: u64 = DEADLINE_TOLERANCE_MS - ELAPSED_MS_MAX;
/// The maximum tolerance. It covers commit latencies of about a second.
const TOLERANCE_MS_MAX: u64 = 2500;
/// The first feature level at which ticks may change the tolerance, or count only for sessions.
const ADAPTIVE_TICK_LEVEL: u32 = 4;
/// The number of session ticks per session TTL.
const SESSION_TICKS_PER_TTL: u32 = 8;

/// Determines when this replica proposes a tick or expires sessions, and how much time a tick counts.
#[derive(Debug, Default)]
pub(crate) struct GroupTime {
    /// The local time up to which the applied ticks have counted.
    counted_until: Time,
    /// This replica's last proposed tick: the number of earlier ticks, and the local time up to which it counts.
    proposed_tick: Option<(u64, Time)>,
    /// The extra delay before this replica proposes a tick, which gives other voters precedence.
    takeover_delay: Duration,
    /// The proposer of the last applied tick.
    tick_proposer: Option<ReplicaId>,
    /// How long this replica's latest ticks took from proposal to apply, newest first.
    latencies: [Duration; 5],
    /// The next time to check for idle sessions.
    session_expiry_at: Time,
    /// The time after `counted_until` that the next tick skips.
    skip: Duration,
    pub(crate) recovered_skip: Option<MeasuredSkip>,
    /// The reachable members changed during the skip, so this replica does not defer to the tick proposer.
    is_skip_interrupted: bool,
    reachable_members: (Epoch, ReplicaSet),
    started_at: Time,
}

impl GroupTime {
    pub(crate) fn new(now: Time) -> Self {
        Self { counted_until: now, session_expiry_at: now, started_at: now, ..Self::default() }
    }

    /// When this replica should propose a tick, if something in the state can expire.
    pub(crate) fn next_tick_at<M: StateMachine>(&self, state: &AppliedState<M>, cx: &Context) -> Option<Time> {
        // A sole voter proposes its skip before it stops, because no other member can.
        let may_propose = !cx.is_stopping || (!self.skip.is_zero() && cx.settings.config.others().is_empty());
        let tick_count = state.applied_table.tick_count().filter(|_| cx.lifecycle.is_voter() && may_propose)?;
        if state.applied_table.session_count() == 0 && !state.machine.awaits_time() {
            return None;
        }
        let takeover_delay = if self.is_skip_interrupted { Duration::ZERO } else { self.takeover_delay };
        let due_at = self.counted_until + session_tick_interval(state, cx).unwrap_or(self.skip + TICK_INTERVAL) + takeover_delay;
        let retry_at = |&(predecessor, counted_until): &(u64, Time)| {
            (predecessor == tick_count).then(|| counted_until + tick_latency_max(cx) + TICK_INTERVAL)
        };
        Some(self.proposed_tick.as_ref().and_then(retry_at).map_or(due_at, |retry_at| retry_at.max(due_at)))
    }

    /// Proposes a tick if one is due.
    pub(crate) fn propose_tick_if_due<M: StateMachine>(
        &mut self,
        state: &AppliedState<M>,
        storage: &Storage,
        proposer: &mut Proposer,
        cx: &Context,
        out: &mut Output,
    ) {
        if !self.skip.is_zero() && (cx.is_stopping || Duration::from_millis(state.machine.skippable_time_ms()) < self.skip) {
            self.end_skip(cx.now);
        }

        let (Some(tick_count), true) =
            (state.applied_table.tick_count(), self.next_tick_at(state, cx).is_some_and(|due_at| due_at <= cx.now))
        else {
            return;
        };
        let elapsed_ms = u64::try_from(cx.now.since(self.counted_until).as_millis()).unwrap_or(u64::MAX);
        let recovered_ms = self.recovered_skip_ms(state, cx);
        let tick = match (session_tick_interval(state, cx), self.required_tolerance_ms(state, storage, cx)) {
            (Some(interval), _) => {
                Item::SessionTick { tick_count, elapsed_ms: elapsed_ms.min(u64::try_from(interval.as_millis()).unwrap_or(u64::MAX)) }
            }
            (None, tolerance_ms) if !self.skip.is_zero() || recovered_ms > 0 => {
                let skipped_ms = self.pending_skip_ms(cx.now);
                let elapsed_ms = elapsed_ms.saturating_sub(skipped_ms);
                Item::SparseTick { tick_count, skipped_ms: skipped_ms.saturating_add(recovered_ms), elapsed_ms, tolerance_ms }
            }
            (None, Some(tolerance_ms)) => Item::AdaptiveTick { tick_count, elapsed_ms: elapsed_ms.min(TOLERANCE_MS_MAX), tolerance_ms },
            (None, None) => Item::TimeTick { tick_count, elapsed_ms: elapsed_ms.min(ELAPSED_MS_MAX) },
        };
        self.proposed_tick = Some((tick_count, cx.now));
        proposer.enqueue_command(QueuedCommand { priority: Priority::High, ..QueuedCommand::new(None, tick, Time(u64::MAX)) }, cx, out);
    }

    /// Sets how long this replica defers the next tick to the tick proposer and to voters with lower ids.
    pub(crate) fn update_tick_delay(&mut self, leader: Option<ReplicaId>, peers: &Peers, cx: &Context) {
        let (me, config) = (cx.me(), &cx.settings.config);
        let is_connected_voter = |id| config.voters().contains(id) && peers.get(id).is_some_and(|peer| !peer.is_down);
        self.takeover_delay = match (cx.settings.strategy.traits.has_leader, self.tick_proposer) {
            (true, _) if leader == Some(me) => Duration::ZERO,
            (true, _) => peers.stagger_delay(cx) + tick_latency_max(cx),
            (false, Some(tick_proposer)) if tick_proposer == me => Duration::ZERO,
            (false, Some(tick_proposer)) if is_connected_voter(tick_proposer) => peers.stagger_delay(cx).max(tick_latency_max(cx)),
            (false, _) => peers.stagger_delay(cx),
        };
    }

    /// Applies a tick. An adaptive tick also sets the next tolerance.
    pub(crate) fn apply_tick<M: StateMachine>(
        &mut self,
        tick_count: u64,
        elapsed_ms: u64,
        next_tolerance_ms: Option<u64>,
        batch: BatchId,
        state: &mut AppliedState<M>,
        cx: &Context,
    ) {
        assert!(cx.settings.feature_level_max >= 1, "a tick must not be proposed before every member's release supports ticks");
        let tolerance_ms = current_tolerance_ms(&state.machine);
        let elapsed_ms_max = if next_tolerance_ms.is_some() { tolerance_ms - LATENCY_MS_MIN } else { ELAPSED_MS_MAX };
        let Some(elapsed_ms) = state.applied_table.apply_tick_up_to(tick_count, elapsed_ms, elapsed_ms_max) else { return };
        for counted_ms in (0..elapsed_ms.max(1)).step_by(ELAPSED_MS_MAX as usize) {
            let elapsed_ms = (elapsed_ms - counted_ms).min(ELAPSED_MS_MAX);
            state.machine.elapse(elapsed_ms);
            state.applied_table.record_for_replay(|| ReplayEntry::TimeElapsed { elapsed_ms });
        }
        if let Some(next_ms) = next_tolerance_ms {
            state.machine.set_deadline_tolerance_ms(next_ms.clamp(DEADLINE_TOLERANCE_MS, TOLERANCE_MS_MAX));
        }
        self.tick_proposer = Some(batch.origin);
        self.plan_skip(state, cx);
        let own_tick = self.proposed_tick.take().filter(|&(predecessor, _)| cx.is_local(batch) && predecessor == tick_count);
        let covered_latency = Duration::from_millis(tolerance_ms.saturating_sub(elapsed_ms));
        let earliest_time = Time(cx.now.0.saturating_sub(covered_latency.as_nanos() as u64));
        self.counted_until = own_tick.map_or(cx.now, |(_, counted_until)| counted_until.max(earliest_time));
        // A slower tick spanned an outage, during which group time must not advance.
        if let Some(latency) =
            own_tick.map(|(_, counted_until)| cx.now.since(counted_until)).filter(|&latency| latency <= tick_latency_max(cx))
        {
            self.record_latency(latency);
        }
    }

    /// Applies a session tick.
    pub(crate) fn apply_session_tick(
        &mut self,
        tick_count: u64,
        elapsed_ms: u64,
        batch: BatchId,
        applied_table: &mut AppliedTable,
        cx: &Context,
    ) {
        assert!(
            cx.settings.feature_level_max >= ADAPTIVE_TICK_LEVEL,
            "a session tick must not be proposed before every member's release supports it"
        );
        if applied_table.apply_session_tick(tick_count, elapsed_ms) {
            (self.tick_proposer, self.proposed_tick, self.counted_until) = (Some(batch.origin), None, cx.now);
            (self.skip, self.is_skip_interrupted) = (Duration::ZERO, false);
        }
    }

    /// Proposes to expire idle sessions. Every replica re-evaluates idleness when it applies the proposal, so a duplicate has no effect.
    pub(crate) fn expire_sessions<M: StateMachine>(
        &mut self,
        state: &AppliedState<M>,
        proposer: &mut Proposer,
        cx: &Context,
        out: &mut Output,
    ) {
        if cx.now < self.session_expiry_at || cx.is_stopping || !cx.lifecycle.is_voter() {
            return;
        }
        self.session_expiry_at = cx.now + cx.settings.session_ttl / 4;
        // The session table adds only the default tolerance.
        let extra_ms = current_tolerance_ms(&state.machine) - DEADLINE_TOLERANCE_MS;
        let idle_ms = u64::try_from(cx.settings.session_ttl.as_millis()).unwrap_or(u64::MAX).saturating_add(extra_ms);
        if state.applied_table.has_idle_session(idle_ms, cx.wall_ms) {
            proposer.enqueue_command(QueuedCommand::new(None, Item::ExpireSessions { idle_ms }, Time(u64::MAX)), cx, out);
        }
    }

    /// Resets the count after a snapshot install. The snapshot's ticks may have counted all time up to now.
    pub(crate) fn reset_after_snapshot(&mut self, now: Time) {
        (self.counted_until, self.proposed_tick) = (now, None);
    }

    /// Whether this replica proposed the last tick, so that it is the first to see a deadline pass.
    pub(crate) fn is_tick_proposer(&self, cx: &Context) -> bool {
        cx.lifecycle.is_voter() && self.tick_proposer == Some(cx.me())
    }

    /// The tolerance that this replica's ticks need, if the group can change the tolerance and either this or the current value exceeds the
    /// default.
    fn required_tolerance_ms<M: StateMachine>(&self, state: &AppliedState<M>, storage: &Storage, cx: &Context) -> Option<u64> {
        let current_ms = state.machine.deadline_tolerance_ms().filter(|_| cx.settings.configuration.level >= ADAPTIVE_TICK_LEVEL)?;
        // Reconciliation replays commands and ticks, but not changes of the tolerance.
        if state.applied_table.is_diverged() && storage.reports_full_state() {
            return None;
        }
        let latency = self.median_latency();
        // Ticks are at least one latency apart. The extra quarter covers jitter.
        let required_tolerance = TICK_INTERVAL.max(latency) + latency + latency / 4;
        let required_ms = (required_tolerance.as_millis() as u64).next_multiple_of(50).clamp(DEADLINE_TOLERANCE_MS, TOLERANCE_MS_MAX);
        (required_ms.max(current_ms) > DEADLINE_TOLERANCE_MS).then_some(required_ms)
    }

    fn record_latency(&mut self, latency: Duration) {
        self.latencies.rotate_right(1);
        self.latencies[0] = latency;
    }

    /// The median latency, which is robust against one or two stalls.
    fn median_latency(&self) -> Duration {
        let mut sorted_latencies = self.latencies;
        sorted_latencies.sort_unstable();
        sorted_latencies[sorted_latencies.len() / 2]
    }
}

/// Enables group time, in the first epoch whose feature level supports it. Returns false if it is already enabled or not yet supported.
pub(crate) fn enable_group_time<M: StateMachine>(state: &mut AppliedState<M>, cx: &Context) -> bool {
    let is_new = cx.settings.configuration.level >= 1 && state.applied_table.enable_group_time();
    if is_new {
        state.machine.elapse(0);
    }
    is_new
}

/// The longest time from a tick's proposal until it is applied, unless there is an outage.
fn tick_latency_max(cx: &Context) -> Duration {
    cx.settings.config.election + cx.decision_delay()
}

/// The interval of session ticks, if they currently replace regular ticks.
fn session_tick_interval<M: StateMachine>(state: &AppliedState<M>, cx: &Context) -> Option<Duration> {
    let is_possible =
        cx.settings.configuration.level >= ADAPTIVE_TICK_LEVEL && !state.applied_table.is_diverged() && !state.machine.awaits_time();
    let interval = cx.settings.session_ttl / SESSION_TICKS_PER_TTL;
    (is_possible && interval > TICK_INTERVAL).then_some(interval)
}

/// The tolerance currently added to new deadlines.
fn current_tolerance_ms<M: StateMachine>(machine: &M) -> u64 {
    machine.deadline_tolerance_ms().unwrap_or(0).clamp(DEADLINE_TOLERANCE_MS, TOLERANCE_MS_MAX)
}
