//! `ProgressHistory` remembers how far the group was a moment ago, so that a member's lag can be judged in time.
//!
//! A count of decisions cannot tell that: fifty large writes on a slow link are ten seconds, and five thousand small ones on a fast link
//! are a moment.

use concur_base::Time;
use std::collections::VecDeque;
use std::time::Duration;

const SAMPLES_PER_WINDOW: u32 = 8;

/// The applied counts of one epoch, each with its time, oldest first.
#[derive(Debug, Default)]
pub(super) struct ProgressHistory {
    samples: VecDeque<(Time, u64)>,
}

impl ProgressHistory {
    /// The history of an epoch that begins now.
    pub(super) fn of_new_epoch(now: Time) -> Self {
        Self { samples: VecDeque::from([(now, 0)]) }
    }

    /// Records the present count, and forgets the samples that a window of this length no longer needs.
    pub(super) fn record(&mut self, applied_count: u64, window: Duration, now: Time) {
        if self.samples.back().is_none_or(|&(at, _)| now.since(at) >= window / SAMPLES_PER_WINDOW) {
            self.samples.push_back((now, applied_count));
        }
        while self.samples.get(1).is_some_and(|&(at, _)| now.since(at) >= window) {
            self.samples.pop_front();
        }
    }

    /// The count at the start of the window, or the earliest known one.
    pub(super) fn due_count(&self) -> u64 {
        self.samples.front().map_or(0, |&(_, applied_count)| applied_count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn due_count_is_that_of_one_window_ago() {
        let mut history = ProgressHistory::of_new_epoch(Time(0));
        for elapsed_ms in 1..=2000 {
            history.record(elapsed_ms, Duration::from_millis(800), Time(0) + Duration::from_millis(elapsed_ms));
            assert_eq!(history.due_count(), elapsed_ms.saturating_sub(800) / 100 * 100);
            assert!(history.samples.len() <= 9);
        }
    }
}
