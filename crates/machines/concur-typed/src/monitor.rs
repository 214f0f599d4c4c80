//! `Monitor` contains the panics of the application's callbacks, and counts their faults. The counts are local to one member.

use crate::encoding::Rejection;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// The time from which a callback counts as slow.
pub const SLOW_CALLBACK_TIME: Duration = Duration::from_millis(100);

/// The faults of a machine's callbacks since the member started. It has no panic messages, because they may quote data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CallbackReport {
    /// The number of panics.
    pub panic_count: u64,
    /// The last callback that panicked.
    pub last_panicked: &'static str,
    /// The number of slow calls.
    pub slow_count: u64,
    /// The last slow callback, and its duration.
    pub last_slow: (&'static str, Duration),
    /// The number of replies and answers that have lost a `Some`.
    pub lossy_reply_count: u64,
    /// Whether the last call of `elapse` failed.
    pub is_elapse_failing: bool,
    /// Whether the last call of `awaits_time` panicked.
    pub is_awaits_time_failing: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Monitor {
    pub(crate) stopwatch: Option<fn() -> Duration>,
    pub(crate) report: RefCell<CallbackReport>,
    /// How often the maps were reloaded to undo a callback.
    pub(crate) rebuild_count: u64,
}

impl Monitor {
    pub(crate) fn run<T>(&self, callback: &'static str, run: impl FnOnce() -> Result<T, Rejection>) -> Result<T, Rejection> {
        let now = || self.stopwatch.map_or(Duration::ZERO, |stopwatch| stopwatch());
        let started_at = now();
        let result = reject_panic(run);
        let duration = now().saturating_sub(started_at);

        let mut report = self.report.borrow_mut();
        if duration >= SLOW_CALLBACK_TIME {
            report.slow_count += 1;
            report.last_slow = (callback, duration);
        }
        if matches!(result, Err(Rejection::Panicked)) {
            report.panic_count += 1;
            report.last_panicked = callback;
        }
        result
    }
}

pub(crate) fn reject_panic<T>(run: impl FnOnce() -> Result<T, Rejection>) -> Result<T, Rejection> {
    catch_panic(run).unwrap_or(Err(Rejection::Panicked))
}

/// Returns the message of a panic as an error.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|payload| {
        let message = payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied());
        message.unwrap_or("a panic").to_owned()
    })
}

/// A value whose destructor may panic.
#[derive(Debug)]
pub(crate) struct GuardedDrop<T>(Option<T>);

impl<T> GuardedDrop<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Some(value))
    }

    pub(crate) fn get(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the value")
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only `drop` takes the value")
    }
}

impl<T> Drop for GuardedDrop<T> {
    fn drop(&mut self) {
        // The panic hook has reported it, and nothing depends on the value.
        let _ = catch_panic(|| drop(self.0.take()));
    }
}
