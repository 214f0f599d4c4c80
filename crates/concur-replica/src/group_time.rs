//! Group time: the members agree on elapsed time, so leases and sessions do not depend on any wall clock.
//!
//! The group has a counter that only committed ticks advance. A tick names its predecessor and the time elapsed since, by its proposer's
//! monotonic clock. Of several ticks with the same predecessor, only the first one applied counts. No tick counts more than the *allowance*
//! added to every deadline, whatever happened in between, so the counter never runs ahead of real time. It stops while the group cannot
//! commit, when no client could renew a lease anyway. It needs no leader: the *timekeeper* is the leader, or else the voter whose tick was
//! applied last. If the timekeeper goes silent, the other voters take over after staggered delays.
//!
//! ```text
//!   tick 7 is applied          a lease is granted: it expires at counter + time to live + allowance
//!        │                         │
//!   ─────┴──────── 400 ms ─────────┴──── tick 8 "400 ms since 7" ─── …        counter ≤ real time since the grant + allowance
//! ```
//!
//! A proposer measures its next tick from the proposal of its previous one; otherwise the counter would lose the latency of every commit. A
//! lease may be granted just before a tick is applied, so it may be charged that tick's time and its latency. The allowance must cover
//! both, and latency beyond it is not counted. The default, [`DEADLINE_ALLOWANCE_MS`], covers commit latencies of up to 250 ms. At higher
//! latencies, ticks raise the allowance for later deadlines ([`StateMachine::deadline_allowance_ms`]).
//!
//! In a partial order a tick conflicts with every command, which across regions would slow nearly all of them. While only sessions can
//! expire, an infrequent *session tick* therefore replaces the regular ticks. It does not advance lease time, and so needs no allowance.
//!
//! No ticks are proposed while nothing in the state can expire. Dates are handled separately: each command carries its proposer's wall
//! clock.

use crate::api::Output;
use crate::applied_state::AppliedState;
use crate::batch_item::Item;
use crate::context::Context;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::proposer::command_queue::QueuedCommand;
use crate::storage::Storage;
use concur_core::{BatchId, DEADLINE_ALLOWANCE_MS, ELAPSED_MS_MAX, Ordering, ReplicaId, StateMachine, Time};
use concur_execution::{AppliedTable, ReplayEntry};
use std::time::Duration;

/// The interval between ticks in an idle group. It is below the maximum that one tick may count, so a late tick loses no time. It divides a
/// second and the allowance, so a lease's deadline falls on a tick rather than just after one.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The part of the allowance that is reserved for a tick's latency.
const LATENCY_MS_MIN: u64 = DEADLINE_ALLOWANCE_MS - ELAPSED_MS_MAX;
/// The maximum allowance. It covers commit latencies of about a second.
const ALLOWANCE_MS_MAX: u64 = 2500;
/// The first feature level at which ticks may change the allowance, or count only for sessions.
const ADAPTIVE_TICK_LEVEL: u32 = 4;
/// The number of session ticks per session TTL.
const SESSION_TICKS_PER_TTL: u32 = 8;

/// Determines when this replica proposes a tick or expires sessions, and how much time a tick counts.
#[derive(Debug, Default)]
pub(crate) struct GroupTime {
    /// The local time up to which the applied ticks have counted.
    counted_until: Time,
    /// This replica's last proposed tick: the number of earlier ticks, and the local time up to which it counts.
    proposed: Option<(u64, Time)>,
    /// The extra delay before this replica proposes a tick, which gives other voters precedence.
    takeover_delay: Duration,
    /// The proposer of the last applied tick.
    timekeeper: Option<ReplicaId>,
    /// How long this replica's latest ticks took from proposal to apply, newest first.
    latencies: [Duration; 5],
    /// The next time to check for idle sessions.
    session_expiry_at: Time,
}

impl GroupTime {
    pub(crate) fn new(now: Time) -> Self {
        Self { counted_until: now, session_expiry_at: now, ..Self::default() }
    }

    /// When this replica should propose a tick, if something in the state can expire.
    pub(crate) fn next_tick_at<M: StateMachine>(&self, state: &AppliedState<M>, cx: &Context) -> Option<Time> {
        let ticks = state.executed.ticks().filter(|_| cx.lifecycle.is_voter() && !cx.stopping)?;
        if state.executed.sessions() == 0 && !state.machine.awaits_time() {
            return None;
        }
        let at = self.counted_until + session_tick_interval(state, cx).unwrap_or(TICK_INTERVAL) + self.takeover_delay;
        let retry_at =
            |&(predecessor, until): &(u64, Time)| (predecessor == ticks).then(|| until + cx.settings.config.election + TICK_INTERVAL);
        Some(self.proposed.as_ref().and_then(retry_at).map_or(at, |retry_at| retry_at.max(at)))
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
        let (Some(after), true) = (state.executed.ticks(), self.next_tick_at(state, cx).is_some_and(|at| at <= cx.now)) else { return };
        let by_ms = u64::try_from(cx.now.since(self.counted_until).as_millis()).unwrap_or(u64::MAX);
        let tick = match (session_tick_interval(state, cx), self.required_allowance_ms(state, storage, cx)) {
            (Some(interval), _) => Item::SessionTick { after, by_ms: by_ms.min(u64::try_from(interval.as_millis()).unwrap_or(u64::MAX)) },
            (None, Some(allowance_ms)) => Item::AdaptiveTick { after, by_ms: by_ms.min(ALLOWANCE_MS_MAX), allowance_ms },
            (None, None) => Item::Tick { after, by_ms: by_ms.min(ELAPSED_MS_MAX) },
        };
        self.proposed = Some((after, cx.now));
        proposer.enqueue_command(QueuedCommand::new(None, tick, Time(u64::MAX)), cx, out);
    }

    /// Sets how long this replica defers the next tick to the timekeeper and to voters with lower ids.
    pub(crate) fn update_tick_delay(&mut self, leader: Option<ReplicaId>, peers: &Peers, cx: &Context) {
        let (me, config) = (cx.me(), &cx.settings.config);
        let is_connected_voter = |id| config.voters().contains(id) && peers.get(id).is_some_and(|peer| !peer.down);
        self.takeover_delay = match (cx.settings.strategy.traits.has_leader, self.timekeeper) {
            (true, _) if leader == Some(me) => Duration::ZERO,
            (true, _) => peers.stagger_delay(cx) + config.election,
            (false, Some(timekeeper)) if timekeeper == me => Duration::ZERO,
            (false, Some(timekeeper)) if is_connected_voter(timekeeper) => peers.stagger_delay(cx).max(config.election),
            (false, _) => peers.stagger_delay(cx),
        };
    }

    /// Applies a tick. An adaptive tick also sets the next allowance.
    pub(crate) fn apply_tick<M: StateMachine>(
        &mut self,
        after: u64,
        by_ms: u64,
        next_allowance_ms: Option<u64>,
        batch: BatchId,
        state: &mut AppliedState<M>,
        cx: &Context,
    ) {
        assert!(cx.settings.level >= 1, "a tick must not be proposed before every member's release supports ticks");
        let allowance_ms = current_allowance_ms(&state.machine);
        let by_ms_max = if next_allowance_ms.is_some() { allowance_ms - LATENCY_MS_MIN } else { ELAPSED_MS_MAX };
        let Some(by_ms) = state.executed.tick_up_to(after, by_ms, by_ms_max) else { return };
        for counted_ms in (0..by_ms.max(1)).step_by(ELAPSED_MS_MAX as usize) {
            let by_ms = (by_ms - counted_ms).min(ELAPSED_MS_MAX);
            state.machine.elapse(by_ms);
            state.executed.record_for_replay(|| ReplayEntry::Elapsed { by_ms });
        }
        if let Some(next_ms) = next_allowance_ms {
            state.machine.set_deadline_allowance_ms(next_ms.clamp(DEADLINE_ALLOWANCE_MS, ALLOWANCE_MS_MAX));
        }
        self.timekeeper = Some(batch.origin);
        let own_tick = self.proposed.take().filter(|&(predecessor, _)| cx.is_local(batch) && predecessor == after);
        let covered = Duration::from_millis(allowance_ms.saturating_sub(by_ms));
        let earliest = Time(cx.now.0.saturating_sub(covered.as_nanos() as u64));
        self.counted_until = own_tick.map_or(cx.now, |(_, until)| until.max(earliest));
        // A tick that took longer than an election timeout spanned an outage, during which group time must not advance.
        if let Some(latency) = own_tick.map(|(_, until)| cx.now.since(until)).filter(|&latency| latency <= cx.settings.config.election) {
            self.record_latency(latency);
        }
    }

    /// Applies a session tick.
    pub(crate) fn apply_session_tick(&mut self, after: u64, by_ms: u64, batch: BatchId, executed: &mut AppliedTable, cx: &Context) {
        assert!(cx.settings.level >= ADAPTIVE_TICK_LEVEL, "a session tick must not be proposed before every member's release supports it");
        if executed.tick_sessions(after, by_ms) {
            (self.timekeeper, self.proposed, self.counted_until) = (Some(batch.origin), None, cx.now);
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
        if cx.now < self.session_expiry_at || cx.stopping || !cx.lifecycle.is_voter() {
            return;
        }
        self.session_expiry_at = cx.now + cx.settings.session_ttl / 4;
        // The session table adds only the default allowance.
        let extra_ms = current_allowance_ms(&state.machine) - DEADLINE_ALLOWANCE_MS;
        let idle_ms = u64::try_from(cx.settings.session_ttl.as_millis()).unwrap_or(u64::MAX).saturating_add(extra_ms);
        if state.executed.has_idle_session(idle_ms, cx.wall_ms) {
            proposer.enqueue_command(QueuedCommand::new(None, Item::ExpireSessions { idle_ms }, Time(u64::MAX)), cx, out);
        }
    }

    /// Resets the count after a snapshot install. The snapshot's ticks may have counted all time up to now.
    pub(crate) fn reset_after_snapshot(&mut self, now: Time) {
        (self.counted_until, self.proposed) = (now, None);
    }

    /// Whether this replica proposed the last tick, so that it is the first to see a deadline pass.
    pub(crate) fn is_timekeeper(&self, cx: &Context) -> bool {
        cx.lifecycle.is_voter() && self.timekeeper == Some(cx.me())
    }

    /// The allowance that this replica's ticks need, if the group can change the allowance and either this or the current value exceeds the
    /// default.
    fn required_allowance_ms<M: StateMachine>(&self, state: &AppliedState<M>, storage: &Storage, cx: &Context) -> Option<u64> {
        let current_ms = state.machine.deadline_allowance_ms().filter(|_| cx.settings.configuration.level >= ADAPTIVE_TICK_LEVEL)?;
        // Reconciliation replays commands and ticks, but not changes of the allowance.
        if state.executed.is_diverged() && storage.reports_full_state() {
            return None;
        }
        let latency = self.median_latency();
        // Ticks are at least one latency apart. The extra quarter covers jitter.
        let needed = TICK_INTERVAL.max(latency) + latency + latency / 4;
        let required_ms = (needed.as_millis() as u64).next_multiple_of(50).clamp(DEADLINE_ALLOWANCE_MS, ALLOWANCE_MS_MAX);
        (required_ms.max(current_ms) > DEADLINE_ALLOWANCE_MS).then_some(required_ms)
    }

    fn record_latency(&mut self, latency: Duration) {
        self.latencies.rotate_right(1);
        self.latencies[0] = latency;
    }

    /// The median latency, which is robust against one or two stalls.
    fn median_latency(&self) -> Duration {
        let mut sorted = self.latencies;
        sorted.sort_unstable();
        sorted[sorted.len() / 2]
    }
}

/// Enables group time, in the first epoch whose feature level supports it. Returns false if it is already enabled or not yet supported.
pub(crate) fn enable_group_time<M: StateMachine>(state: &mut AppliedState<M>, cx: &Context) -> bool {
    let is_new = cx.settings.configuration.level >= 1 && state.executed.enable_group_time();
    if is_new {
        state.machine.elapse(0);
    }
    is_new
}

/// The interval of session ticks, if they currently replace regular ticks.
fn session_tick_interval<M: StateMachine>(state: &AppliedState<M>, cx: &Context) -> Option<Duration> {
    let is_possible =
        cx.settings.configuration.level >= ADAPTIVE_TICK_LEVEL && !state.executed.is_diverged() && !state.machine.awaits_time();
    let interval = cx.settings.session_ttl / SESSION_TICKS_PER_TTL;
    (cx.settings.order == Ordering::Partial && is_possible && interval > TICK_INTERVAL).then_some(interval)
}

/// The allowance currently added to new deadlines.
fn current_allowance_ms<M: StateMachine>(machine: &M) -> u64 {
    machine.deadline_allowance_ms().unwrap_or(0).clamp(DEADLINE_ALLOWANCE_MS, ALLOWANCE_MS_MAX)
}
