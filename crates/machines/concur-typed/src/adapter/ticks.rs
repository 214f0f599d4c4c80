//! Advances a machine's clock, and fires its timers.

use super::transaction::{for_each_collection, with_collection};
use super::{CLOCK_KEY, Typed};
use crate::collections::Collection;
use crate::encoding::{Rejection, decode_request, encode};
use crate::machine::{Context, Machine};
use crate::timers::TimerQueue;

/// The most timers that one tick fires. Logged ticks depend on it, so it cannot change.
const FIRINGS_PER_TICK_MAX: usize = 1000;

impl<M: Machine> Typed<M> {
    pub(super) fn machine_awaits_time(&self) -> bool {
        // The replica asks in every step. After a panic, only a tick asks the machine again.
        if self.callback_report().is_awaits_time_failing {
            return true;
        }
        let result = self.monitor.run("awaits_time", || Ok(self.state().awaits_time()));

        let mut report = self.monitor.report.borrow_mut();
        report.is_awaits_time_failing = result.is_err();
        // Only another tick can show that `elapse` works again.
        result.unwrap_or(true) || report.is_elapse_failing
    }

    /// Postpones the deadlines that were set since the last tick. They are then no longer recent.
    pub(super) fn settle_recent_deadlines(&mut self, delay_ms: u64) -> Result<(), Rejection> {
        if !self.overview.has_recent_deadline {
            return Ok(());
        }
        self.write_atomically("maps", 0, |state| {
            for_each_collection(state, |_, collection| match collection {
                Collection::Timers(timers, _) => timers.settle_recent(delay_ms),
                Collection::Outbox(outbox) => outbox.settle_recent(delay_ms),
                Collection::Map(_) | Collection::Events(_) => {}
            });
            Ok(())
        })
    }

    pub(super) fn advance_clock(&mut self, elapsed_ms: u64) {
        if self.overview.next_deadline_ms.is_some() {
            self.environment.clock.now_ms = self.environment.clock.now_ms.saturating_add(elapsed_ms);
            self.store_clock();
        }
    }

    pub(super) fn tick(&mut self, elapsed_ms: u64) {
        // After a failure the deadlines stay recent, which only keeps the ticks frequent.
        _ = self.settle_recent_deadlines(0);
        self.advance_clock(elapsed_ms);

        let result = self.write_atomically("elapse", 0, |state| {
            state.elapse(elapsed_ms);
            Ok(())
        });
        let report = self.monitor.report.get_mut();
        report.is_elapse_failing = result.is_err();
        if std::mem::take(&mut report.is_awaits_time_failing) {
            self.machine_awaits_time();
        }

        // A rebuild decodes the whole state, so it ends the tick.
        let rebuild_count = self.monitor.rebuild_count;
        for _ in 0..FIRINGS_PER_TICK_MAX {
            let due_timers = self.overview.next_timer.filter(|(deadline_ms, _)| *deadline_ms <= self.environment.clock.now_ms);
            if due_timers.is_none_or(|(_, name)| self.fire_first_timer(name).is_err()) || self.monitor.rebuild_count > rebuild_count {
                break;
            }
        }
    }

    pub(super) fn store_clock(&mut self) {
        self.stored.write(CLOCK_KEY.into(), Some(encode(&self.environment.clock).expect("a clock is serialisable")));
    }

    /// Applies a timer's command, or sets the timer aside. It fails only if `Machine::maps` does.
    fn fire_first_timer(&mut self, name: &str) -> Result<(), Rejection> {
        let version = self.versions.active;
        let first = self.monitor.run("maps", || with_timers(self.state.get_mut().get_mut(), name, |timers| timers.first(version)))?;
        let (key, timer) = first.ok_or(Rejection::Malformed)?;
        let context = Context::new(timer.time_offset_ms.wrapping_add(self.environment.clock.now_ms), version, b"");

        let result = self.apply_atomically(&context, |state| {
            with_timers(state, name, |timers| timers.remove(&key))?;
            let command = Some(decode_request(&timer.command.0)?).filter(|command| M::introduced_in(command) <= version);
            state.apply(command.ok_or(Rejection::Malformed)?, &context);
            Ok(())
        });
        if result.is_ok() && !context.is_rejected() {
            return Ok(());
        }

        // The rollback has brought the timer back.
        self.write_atomically("maps", 0, |state| {
            with_timers(state, name, |timers| match result {
                Ok(()) => _ = timers.remove(&key),
                Err(Rejection::OutboxFull { .. }) => timers.postpone(key.clone(), timer.clone()),
                Err(_) => timers.park(key.clone(), timer.clone(), version),
            })
        })
    }
}

fn with_timers<M: Machine, T>(state: &mut M, name: &str, mut visit: impl FnMut(&mut TimerQueue) -> T) -> Result<T, Rejection> {
    with_collection(state, name, |collection| match collection {
        Collection::Timers(timers, _) => Some(visit(timers)),
        _ => None,
    })
}
