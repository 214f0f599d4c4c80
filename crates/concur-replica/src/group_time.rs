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
use crate::batch_item::Item;
use crate::replica::Replica;
use crate::state::command_queue::QueuedCommand;
use crate::state::suspended_batch::BatchContext;
use concur_core::{DEADLINE_ALLOWANCE_MS, ELAPSED_MS_MAX, Ordering, ReplicaId, StateMachine, Time};
use concur_execution::ReplayEntry;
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

impl<M: StateMachine> Replica<M> {
    /// Enables group time, in the first epoch whose feature level supports it. Returns false if it is already enabled or not yet supported.
    pub(crate) fn enable_group_time(&mut self) -> bool {
        let is_new = self.settings.configuration.level >= 1 && self.executed.enable_group_time();
        if is_new {
            self.machine.elapse(0);
        }
        is_new
    }

    /// Applies a tick. An adaptive tick also sets the next allowance.
    pub(crate) fn apply_tick(&mut self, after: u64, by_ms: u64, next_allowance_ms: Option<u64>, batch: &BatchContext) {
        assert!(self.settings.level >= 1, "a tick must not be proposed before every member's release supports ticks");
        let allowance_ms = self.allowance_ms();
        let by_ms_max = if next_allowance_ms.is_some() { allowance_ms - LATENCY_MS_MIN } else { ELAPSED_MS_MAX };
        let Some(by_ms) = self.executed.tick_up_to(after, by_ms, by_ms_max) else { return };
        for counted_ms in (0..by_ms.max(1)).step_by(ELAPSED_MS_MAX as usize) {
            let by_ms = (by_ms - counted_ms).min(ELAPSED_MS_MAX);
            self.machine.elapse(by_ms);
            self.executed.record_for_replay(|| ReplayEntry::Elapsed { by_ms });
        }
        if let Some(next_ms) = next_allowance_ms {
            self.machine.set_deadline_allowance_ms(next_ms.clamp(DEADLINE_ALLOWANCE_MS, ALLOWANCE_MS_MAX));
        }
        self.tick_state.timekeeper = Some(batch.id.origin);
        let own_tick = self.tick_state.proposed.take().filter(|&(predecessor, _)| batch.is_local && predecessor == after);
        let covered = Duration::from_millis(allowance_ms.saturating_sub(by_ms));
        let earliest = Time(self.now.0.saturating_sub(covered.as_nanos() as u64));
        self.tick_state.counted_until = own_tick.map_or(self.now, |(_, until)| until.max(earliest));
        // A tick that took longer than an election timeout spanned an outage, during which group time must not advance.
        if let Some(latency) = own_tick.map(|(_, until)| self.now.since(until)).filter(|&latency| latency <= self.settings.config.election)
        {
            self.tick_state.record_latency(latency);
        }
    }

    /// Applies a session tick.
    pub(crate) fn apply_session_tick(&mut self, after: u64, by_ms: u64, batch: &BatchContext) {
        assert!(
            self.settings.level >= ADAPTIVE_TICK_LEVEL,
            "a session tick must not be proposed before every member's release supports it"
        );
        if self.executed.tick_sessions(after, by_ms) {
            (self.tick_state.timekeeper, self.tick_state.proposed, self.tick_state.counted_until) = (Some(batch.id.origin), None, self.now);
        }
    }

    /// The interval of session ticks, if they currently replace regular ticks.
    fn session_tick_interval(&self) -> Option<Duration> {
        let is_possible =
            self.settings.configuration.level >= ADAPTIVE_TICK_LEVEL && !self.executed.is_diverged() && !self.machine.awaits_time();
        let interval = self.settings.session_ttl / SESSION_TICKS_PER_TTL;
        (self.settings.order == Ordering::Partial && is_possible && interval > TICK_INTERVAL).then_some(interval)
    }

    /// The allowance currently added to new deadlines.
    pub(crate) fn allowance_ms(&self) -> u64 {
        self.machine.deadline_allowance_ms().unwrap_or(0).clamp(DEADLINE_ALLOWANCE_MS, ALLOWANCE_MS_MAX)
    }

    /// The allowance that this replica's ticks need, if the group can change the allowance and either this or the current value exceeds the
    /// default.
    fn required_allowance_ms(&self) -> Option<u64> {
        let current_ms = self.machine.deadline_allowance_ms().filter(|_| self.settings.configuration.level >= ADAPTIVE_TICK_LEVEL)?;
        // Reconciliation replays commands and ticks, but not changes of the allowance.
        if self.executed.is_diverged() && self.flush_state.reports_full_state() {
            return None;
        }
        let latency = self.tick_state.median_latency();
        // Ticks are at least one latency apart. The extra quarter covers jitter.
        let needed = TICK_INTERVAL.max(latency) + latency + latency / 4;
        let required_ms = (needed.as_millis() as u64).next_multiple_of(50).clamp(DEADLINE_ALLOWANCE_MS, ALLOWANCE_MS_MAX);
        (required_ms.max(current_ms) > DEADLINE_ALLOWANCE_MS).then_some(required_ms)
    }

    /// Whether this replica proposed the last tick, so that it is the first to see a deadline pass.
    pub fn is_timekeeper(&self) -> bool {
        self.lifecycle.is_voter() && self.tick_state.timekeeper == Some(self.me())
    }

    /// When this replica should propose a tick, if something in the state can expire.
    pub(crate) fn next_tick_at(&self) -> Option<Time> {
        let ticks = self.executed.ticks().filter(|_| self.lifecycle.is_voter() && !self.stopping)?;
        if self.executed.sessions() == 0 && !self.machine.awaits_time() {
            return None;
        }
        let at = self.tick_state.counted_until + self.session_tick_interval().unwrap_or(TICK_INTERVAL) + self.tick_state.takeover_delay;
        let retry_at =
            |&(predecessor, until): &(u64, Time)| (predecessor == ticks).then(|| until + self.settings.config.election + TICK_INTERVAL);
        Some(self.tick_state.proposed.as_ref().and_then(retry_at).map_or(at, |retry_at| retry_at.max(at)))
    }

    /// Proposes a tick if one is due.
    pub(crate) fn propose_tick_if_due(&mut self, out: &mut Output) {
        let (Some(after), true) = (self.executed.ticks(), self.next_tick_at().is_some_and(|at| at <= self.now)) else { return };
        let by_ms = u64::try_from(self.now.since(self.tick_state.counted_until).as_millis()).unwrap_or(u64::MAX);
        let tick = match (self.session_tick_interval(), self.required_allowance_ms()) {
            (Some(interval), _) => Item::SessionTick { after, by_ms: by_ms.min(u64::try_from(interval.as_millis()).unwrap_or(u64::MAX)) },
            (None, Some(allowance_ms)) => Item::AdaptiveTick { after, by_ms: by_ms.min(ALLOWANCE_MS_MAX), allowance_ms },
            (None, None) => Item::Tick { after, by_ms: by_ms.min(ELAPSED_MS_MAX) },
        };
        self.tick_state.proposed = Some((after, self.now));
        self.enqueue_command(QueuedCommand::new(None, tick, Time(u64::MAX)), out);
    }

    /// Sets how long this replica defers the next tick to the timekeeper and to voters with lower ids.
    pub(crate) fn update_tick_delay(&mut self, leader: Option<ReplicaId>) {
        let (me, config) = (self.me(), &self.settings.config);
        let is_connected_voter = |id| config.voters().contains(id) && self.peers.get(&id).is_some_and(|peer| !peer.down);
        self.tick_state.takeover_delay = match (self.settings.strategy.traits.has_leader, self.tick_state.timekeeper) {
            (true, _) if leader == Some(me) => Duration::ZERO,
            (true, _) => self.stagger_delay() + config.election,
            (false, Some(timekeeper)) if timekeeper == me => Duration::ZERO,
            (false, Some(timekeeper)) if is_connected_voter(timekeeper) => self.stagger_delay().max(config.election),
            (false, _) => self.stagger_delay(),
        };
    }
}
