//! [`History`] keeps the recent past of a value in a bounded number of intervals.

use std::collections::VecDeque;
use std::time::Duration;

/// The longest window.
pub const WINDOW_MAX: Duration = Duration::from_secs(900);
/// The most intervals of a history.
pub const INTERVALS_MAX: usize = 48;

/// Each resolution in seconds, with the longest window that has it. A resolution divides the next one.
const RESOLUTIONS: [(u64, u64); 4] = [(1, 10), (5, 30), (15, 120), (60, WINDOW_MAX.as_secs())];

/// A value that can be summed over intervals.
pub trait Merge: Default {
    /// Adds `other` to this value.
    fn merge(&mut self, other: &Self);
}

/// A period that ends now, and begins at the start of an interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    start_s: u64,
    now: Duration,
}

impl Window {
    /// The longest window that does not exceed `length`. Times count from the start of the measurements.
    pub fn ending_at(now: Duration, length: Duration) -> Self {
        let length = length.min(WINDOW_MAX);
        let resolution_s = RESOLUTIONS.iter().find(|(_, window_s)| length.as_secs_f64() <= *window_s as f64).map_or(1, |tier| tier.0);
        let start = now.saturating_sub(length);
        Self { start_s: (start.as_secs() + u64::from(start.subsec_nanos() > 0)).next_multiple_of(resolution_s), now }
    }

    /// Its length.
    pub fn length(self) -> Duration {
        self.now.saturating_sub(Duration::from_secs(self.start_s))
    }
}

/// The values of the last fifteen minutes. Only intervals in which something was recorded take memory.
#[derive(Debug, Clone, Default)]
pub struct History<T> {
    /// Each interval's start in seconds and its value, oldest first.
    intervals: VecDeque<(u64, T)>,
}

impl<T: Merge> History<T> {
    /// The value of the current second.
    pub fn current(&mut self, now: Duration) -> &mut T {
        if self.intervals.back().is_none_or(|(start_s, _)| *start_s < now.as_secs()) {
            self.compact(now);
            self.intervals.push_back((now.as_secs(), T::default()));
        }
        let last = self.intervals.len() - 1;
        &mut self.intervals[last].1
    }

    /// The sum over a window.
    pub fn total(&self, window: Window) -> T {
        let mut total = T::default();
        self.intervals.iter().filter(|(start_s, _)| *start_s >= window.start_s).for_each(|(_, value)| total.merge(value));
        total
    }

    /// Drops the intervals that no window covers, and merges those that no window separates.
    pub fn compact(&mut self, now: Duration) {
        let now_s = now.as_secs();
        let mut compacted: VecDeque<(u64, T)> = VecDeque::new();
        for (start_s, value) in std::mem::take(&mut self.intervals) {
            let coarser_start = |tiers: &[(u64, u64)]| {
                let ((_, finer_window_s), (resolution_s, _)) = (tiers[0], tiers[1]);
                let block_start_s = start_s - start_s % resolution_s;
                (block_start_s + resolution_s + finer_window_s <= now_s).then_some(block_start_s)
            };
            let start_s = RESOLUTIONS.windows(2).rev().find_map(coarser_start).unwrap_or(start_s);
            match compacted.back_mut() {
                _ if start_s + WINDOW_MAX.as_secs() < now_s => {}
                Some((last_start_s, last)) if *last_start_s == start_s => last.merge(&value),
                _ => compacted.push_back((start_s, value)),
            }
        }
        self.intervals = compacted;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Merge for u64 {
        fn merge(&mut self, other: &Self) {
            *self += other;
        }
    }

    #[test]
    fn every_window_counts_exactly_its_seconds() {
        let mut history = History::<u64>::default();
        for second in 0..2_000 {
            let now = Duration::from_millis(second * 1_000 + 500);
            *history.current(now) += 1;
            assert!(history.intervals.len() <= INTERVALS_MAX, "{} intervals after {second} s", history.intervals.len());
            for length_s in [1, 7, 10, 11, 30, 31, 120, 121, 300, 900, 5_000] {
                let (window, length) = (Window::ending_at(now, Duration::from_secs(length_s)), Duration::from_secs(length_s));
                assert_eq!(history.total(window), window.length().as_secs() + 1, "{length_s} s after {second} s");
                assert!(window.length() <= length && window.length() >= length.min(WINDOW_MAX).min(now) / 2);
            }
        }
    }

    #[test]
    fn idle_history_frees_its_memory() {
        let mut history = History::<u64>::default();
        *history.current(Duration::from_secs(5)) += 1;
        history.compact(Duration::from_secs(910));
        assert_eq!(history.intervals.capacity(), 0);
    }
}
