//! Group time: the members agree on how much time has passed, so leases and sessions do not depend on any wall clock.
//!
//! The group has a counter that only decided ticks advance. A tick names the one before it and says how much time has passed since, by its
//! proposer's monotonic clock. If several ticks name the same one, the first one applied counts. No tick counts more than the *allowance*
//! that every deadline gets, whatever happened in between. So the counter never runs ahead of real time. It stands still while the group
//! cannot decide, when no client could renew a lease anyway. It needs no leader: the *timekeeper* is the leader, or else the voter whose
//! tick was applied last. If it falls silent, the other voters take over in turn.
//!
//! ```text
//!   tick 7 is applied          a lease is granted: it expires at counter + time to live + allowance
//!        │                         │
//!   ─────┴──────── 400 ms ─────────┴──── tick 8 "400 ms since 7" ─── …        counter ≤ real time since the grant + allowance
//! ```
//!
//! A proposer measures its next tick from when it proposed its last one. Otherwise the counter would lose the latency of every decision. A
//! lease may be granted just before a tick is applied, so it may be charged that tick's time and its latency. The allowance must cover
//! both, and latency beyond it is not counted. The default, [`ELAPSED_MS_AHEAD`], covers decisions of up to 250 ms. Where they take longer,
//! ticks raise the allowance for the deadlines after them ([`StateMachine::deadline_allowance_ms`]).
//!
//! In a partial order a tick conflicts with every command, and between regions that would slow nearly all of them. So while only sessions
//! can expire, a rare *session tick* replaces the usual ones. It counts nothing for leases, and so needs no allowance.
//!
//! Nobody proposes ticks while nothing in the state can expire. Dates are a separate matter: each command carries its proposer's wall
//! clock.

use crate::api::Output;
use crate::item::Item;
use crate::replica::Replica;
use crate::state::pending::Waiting;
use crate::state::suspended::BatchContext;
use concur_core::{ELAPSED_MS_AHEAD, ELAPSED_MS_MAX, Ordering, ReplicaId, StateMachine, Time};
use concur_execution::Since;
use std::time::Duration;

/// The interval between two ticks in an idle group. It is shorter than the most that one tick may count, so a late tick loses no time.
/// It divides a second and the allowance, so a lease's deadline falls on a tick and not just after one.
const TICK_EVERY: Duration = Duration::from_millis(250);
/// The part of the allowance that a tick's own time leaves for its latency.
const LATENCY_MS_MIN: u64 = ELAPSED_MS_AHEAD - ELAPSED_MS_MAX;
/// The largest allowance. It covers decisions of about a second.
const ALLOWANCE_MS_MAX: u64 = 2500;
/// The feature level from which ticks may change the allowance, or count for sessions alone.
const ADAPTIVE_TICK_LEVEL: u32 = 4;

/// How many session ticks a session's time to live has.
const SESSION_TICKS: u32 = 8;

impl<M: StateMachine> Replica<M> {
    /// Begins to agree on time, in the first epoch of a group or the first one whose feature level allows it. False if the group already
    /// did, or cannot yet.
    pub(crate) fn agree_on_time(&mut self) -> bool {
        let begins = self.settings.configuration.level >= 1 && self.executed.agree_on_time();
        if begins {
            self.machine.elapse(0);
        }
        begins
    }

    /// Applies a tick. An adaptive one sets the next allowance.
    pub(crate) fn tick(&mut self, after: u64, by_ms: u64, next_allowance_ms: Option<u64>, batch: &BatchContext) {
        assert!(self.settings.level >= 1, "a tick must not be proposed before every member's program knows ticks");
        let allowance_ms = self.allowance_ms();
        let by_ms_max = if next_allowance_ms.is_some() { allowance_ms - LATENCY_MS_MIN } else { ELAPSED_MS_MAX };
        let Some(by_ms) = self.executed.tick_up_to(after, by_ms, by_ms_max) else { return };
        for counted_ms in (0..by_ms.max(1)).step_by(ELAPSED_MS_MAX as usize) {
            let by_ms = (by_ms - counted_ms).min(ELAPSED_MS_MAX);
            self.machine.elapse(by_ms);
            self.executed.keep_since(|| Since::Elapsed { by_ms });
        }
        if let Some(next_ms) = next_allowance_ms {
            self.machine.set_deadline_allowance_ms(next_ms.clamp(ELAPSED_MS_AHEAD, ALLOWANCE_MS_MAX));
        }
        self.pace.timekeeper = Some(batch.id.origin);
        let own = self.pace.proposed.take().filter(|&(follows, _)| batch.mine && follows == after);
        let covered = Duration::from_millis(allowance_ms.saturating_sub(by_ms));
        let earliest = Time(self.now.0.saturating_sub(covered.as_nanos() as u64));
        self.pace.told = own.map_or(self.now, |(_, until)| until.max(earliest));
        // A tick that took longer than an election timeout met an outage, during which time must not pass.
        if let Some(latency) = own.map(|(_, until)| self.now.since(until)).filter(|&latency| latency <= self.settings.config.election) {
            self.pace.record_latency(latency);
        }
    }

    /// Applies a session tick.
    pub(crate) fn tick_sessions(&mut self, after: u64, by_ms: u64, batch: &BatchContext) {
        assert!(self.settings.level >= ADAPTIVE_TICK_LEVEL, "a session tick must not be proposed before every member's program knows it");
        if self.executed.tick_sessions(after, by_ms) {
            (self.pace.timekeeper, self.pace.proposed, self.pace.told) = (Some(batch.id.origin), None, self.now);
        }
    }

    /// The interval of session ticks, if they replace the usual ones now.
    fn session_tick_interval(&self) -> Option<Duration> {
        let is_possible =
            self.settings.configuration.level >= ADAPTIVE_TICK_LEVEL && !self.executed.is_parted() && !self.machine.awaits_time();
        let interval = self.settings.session_ttl / SESSION_TICKS;
        (self.settings.order == Ordering::Partial && is_possible && interval > TICK_EVERY).then_some(interval)
    }

    /// What the deadlines that are set now get on top.
    pub(crate) fn allowance_ms(&self) -> u64 {
        self.machine.deadline_allowance_ms().unwrap_or(0).clamp(ELAPSED_MS_AHEAD, ALLOWANCE_MS_MAX)
    }

    /// The allowance that this replica's ticks need, if it or the present one is not the default and the group can change it.
    fn wanted_allowance_ms(&self) -> Option<u64> {
        let present_ms = self.machine.deadline_allowance_ms().filter(|_| self.settings.configuration.level >= ADAPTIVE_TICK_LEVEL)?;
        // Reconciling states replays commands and ticks, but not changes of the allowance.
        if self.executed.is_parted() && self.keeping.is_of_everything() {
            return None;
        }
        let latency = self.pace.median_latency();
        // Ticks follow each other at least one latency apart. A quarter more is for jitter.
        let needed = TICK_EVERY.max(latency) + latency + latency / 4;
        let wanted_ms = (needed.as_millis() as u64).next_multiple_of(50).clamp(ELAPSED_MS_AHEAD, ALLOWANCE_MS_MAX);
        (wanted_ms.max(present_ms) > ELAPSED_MS_AHEAD).then_some(wanted_ms)
    }

    /// Whether this replica proposed the last tick, so that it is the first to see a deadline pass.
    pub fn is_timekeeper(&self) -> bool {
        self.life.votes() && self.pace.timekeeper == Some(self.me())
    }

    /// When this replica should propose a tick, if something in the state can expire.
    pub(crate) fn tick_at(&self) -> Option<Time> {
        let ticks = self.executed.ticks().filter(|_| self.life.votes() && !self.stopping)?;
        if self.executed.sessions() == 0 && !self.machine.awaits_time() {
            return None;
        }
        let at = self.pace.told + self.session_tick_interval().unwrap_or(TICK_EVERY) + self.pace.turn;
        let again = |&(follows, until): &(u64, Time)| (follows == ticks).then(|| until + self.settings.config.election + TICK_EVERY);
        Some(self.pace.proposed.as_ref().and_then(again).map_or(at, |again| again.max(at)))
    }

    /// Proposes a tick if it is time.
    pub(crate) fn keep_time(&mut self, out: &mut Output) {
        let (Some(after), true) = (self.executed.ticks(), self.tick_at().is_some_and(|at| at <= self.now)) else { return };
        let by_ms = u64::try_from(self.now.since(self.pace.told).as_millis()).unwrap_or(u64::MAX);
        let tick = match (self.session_tick_interval(), self.wanted_allowance_ms()) {
            (Some(interval), _) => Item::SessionTick { after, by_ms: by_ms.min(u64::try_from(interval.as_millis()).unwrap_or(u64::MAX)) },
            (None, Some(allowance_ms)) => Item::AdaptiveTick { after, by_ms: by_ms.min(ALLOWANCE_MS_MAX), allowance_ms },
            (None, None) => Item::Tick { after, by_ms: by_ms.min(ELAPSED_MS_MAX) },
        };
        self.pace.proposed = Some((after, self.now));
        self.queue(Waiting::new(None, tick, Time(u64::MAX)), out);
    }

    /// Sets how long this replica leaves the next tick to the timekeeper, and to the voters before it.
    pub(crate) fn take_turns_to_tick(&mut self, leader: Option<ReplicaId>) {
        let (me, config) = (self.me(), &self.settings.config);
        let is_connected_voter = |id| config.voters().contains(id) && self.peers.get(&id).is_some_and(|peer| !peer.down);
        self.pace.turn = match (self.settings.strategy.traits.has_leader, self.pace.timekeeper) {
            (true, _) if leader == Some(me) => Duration::ZERO,
            (true, _) => self.my_turn() + config.election,
            (false, Some(timekeeper)) if timekeeper == me => Duration::ZERO,
            (false, Some(timekeeper)) if is_connected_voter(timekeeper) => self.my_turn().max(config.election),
            (false, _) => self.my_turn(),
        };
    }
}
