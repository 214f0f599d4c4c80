//! Group time: the members agree on how much time has passed, so leases and sessions do not depend on any wall clock.
//!
//! The group has a counter that only decided ticks advance. A tick names the one before it and says how much time has passed since, by its
//! proposer's monotonic clock. If several ticks name the same one, the first one applied counts. No tick counts more than
//! [`ELAPSED_MS_MAX`], whatever happened in between. So the counter never runs ahead of real time. It stands still while the group cannot
//! decide, when no client could renew a lease anyway. It needs no leader: the voters take turns, the leader first.
//!
//! ```text
//!   tick 7 is applied          a lease is granted: it expires at counter + time to live + allowance
//!        │                         │
//!   ─────┴──────── 400 ms ─────────┴──── tick 8 "400 ms since 7" ─── …        counter ≤ real time since the grant + allowance
//! ```
//!
//! A proposer measures its next tick from when it proposed its last one, unless that took too long to be applied ([`TOLD_LATE_MAX`]).
//! Otherwise the counter would lose the latency of every decision, and fall behind where members are far apart. This may count time after
//! the moment of applying; the allowance that every deadline gets covers it ([`ELAPSED_MS_AHEAD`](concur_core::ELAPSED_MS_AHEAD)).
//!
//! Nobody proposes ticks while nothing in the state can expire. Dates are a separate matter: each command carries its proposer's wall
//! clock.

use crate::api::Output;
use crate::item::Item;
use crate::replica::Replica;
use crate::state::pending::Waiting;
use concur_core::{ELAPSED_MS_MAX, ReplicaId, StateMachine, Time};
use concur_execution::Since;
use std::time::Duration;

/// The interval between two ticks in an idle group. It is shorter than the most that one tick may count, so a late tick loses no time.
/// It divides a second and the allowance, so a lease's deadline falls on a tick and not just after one.
const TICK_EVERY: Duration = Duration::from_millis(250);
/// If a proposer's own tick is applied within this time, its next tick counts from when it proposed that one.
const TOLD_LATE_MAX: Duration = Duration::from_millis(100);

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

    /// A tick is applied.
    pub(crate) fn tick(&mut self, after: u64, by_ms: u64, mine: bool) {
        assert!(self.settings.level >= 1, "a tick must not be proposed before every member's program knows ticks");
        let Some(by_ms) = self.executed.tick(after, by_ms) else { return };
        self.machine.elapse(by_ms);
        self.executed.keep_since(|| Since::Elapsed { by_ms });
        let own = self.pace.proposed.take().filter(|&(follows, _)| mine && follows == after);
        let earliest = Time(self.now.0.saturating_sub(TOLD_LATE_MAX.as_nanos() as u64));
        self.pace.told = own.map_or(self.now, |(_, until)| until.max(earliest));
    }

    /// When this replica should propose a tick, if something in the state can expire.
    pub(crate) fn tick_at(&self) -> Option<Time> {
        let ticks = self.executed.ticks().filter(|_| self.life.votes() && !self.stopping)?;
        if self.executed.sessions() == 0 && !self.machine.awaits_time() {
            return None;
        }
        let at = self.pace.told + TICK_EVERY + self.pace.turn;
        let again = |&(follows, until): &(u64, Time)| (follows == ticks).then(|| until + self.settings.config.election + TICK_EVERY);
        Some(self.pace.proposed.as_ref().and_then(again).map_or(at, |again| again.max(at)))
    }

    /// Proposes a tick if it is time.
    pub(crate) fn keep_time(&mut self, out: &mut Output) {
        let (Some(after), true) = (self.executed.ticks(), self.tick_at().is_some_and(|at| at <= self.now)) else { return };
        let by_ms = u64::try_from(self.now.since(self.pace.told).as_millis()).unwrap_or(u64::MAX).min(ELAPSED_MS_MAX);
        self.pace.proposed = Some((after, self.now));
        self.queue(Waiting::new(None, Item::Tick { after, by_ms }, Time(u64::MAX)), out);
    }

    /// Sets this replica's turn: the leader proposes ticks. If there is none, or it is silent, the voters follow one after another.
    pub(crate) fn take_turns_to_tick(&mut self, leader: Option<ReplicaId>) {
        let leads = self.settings.strategy.traits.has_leader && leader == Some(self.me());
        let turn = if leads { Duration::ZERO } else { self.my_turn() };
        let waits = if leads || !self.settings.strategy.traits.has_leader { Duration::ZERO } else { self.settings.config.election };
        self.pace.turn = turn + waits;
    }
}
