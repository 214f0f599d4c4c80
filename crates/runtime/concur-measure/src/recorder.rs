//! [`Recorder`] counts the requests of one namespace on one member, and samples a few of them.
//!
//! Conflicts between members are found without exchanging keys or hashes, because every member applies every write. After a sampled write,
//! the member reads the key's version, waits for as long as the write took, and reads the version again. The versions that its own clients
//! did not write came through other members. A sampled read is remembered for a few seconds, to see whether it is repeated with the same
//! result. The recorder holds one key for each of the two samples, and only while they last.

use crate::history::{History, Window};
use crate::latencies::to_us;
use crate::traffic::Traffic;
use concur_base::Level;
use std::time::Duration;

/// A value of this size is *large*.
pub const LARGE_VALUE_BYTES: usize = 128 << 10;
/// Requests with longer keys are not sampled.
const SAMPLED_KEY_BYTES_MAX: usize = 1 << 10;
/// The shortest time between two samples of one kind in one namespace.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// A sample that has no result after this time is dropped. For a read, this means that it was not repeated.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A successful write.
#[derive(Debug, Clone, Copy, Default)]
pub struct Write<'a> {
    /// The key, if it is known.
    pub key: &'a [u8],
    /// The size of the value.
    pub value_bytes: usize,
    /// Whether it deletes.
    pub is_deletion: bool,
}

/// A successful read.
#[derive(Debug, Clone, Copy, Default)]
pub struct Read<'a> {
    /// The level served.
    pub level: Level,
    /// The key or the start of the range, if it is known.
    pub key: &'a [u8],
    /// Whether it reads only the first key of a range.
    pub is_head_read: bool,
}

/// What happened to the key of a sampled write.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct WriteSample {
    /// The writes through all members.
    pub writes: u64,
    /// The writes through this member.
    pub local_writes: u64,
    /// The duration of the observation, as a multiple of the sampled write's latency.
    pub latencies: f64,
}

/// Limits the sampled writes of all namespaces of a node, because each costs two reads.
#[derive(Debug, Default)]
pub struct SampleBudget {
    /// When the samples so far will have been paid for.
    paid_until: Duration,
}

impl SampleBudget {
    /// Takes one of the twenty samples per second. Namespaces without a recent sample may run up more debt, so busy ones cannot starve them.
    pub fn try_take(&mut self, now: Duration, has_recent_sample: bool) -> bool {
        let is_allowed = self.paid_until <= now + Duration::from_secs(if has_recent_sample { 1 } else { 3 });
        if is_allowed {
            self.paid_until = self.paid_until.max(now) + SAMPLE_INTERVAL;
        }
        is_allowed
    }
}

/// The requests of one namespace on one member.
#[derive(Debug, Default)]
pub struct Recorder {
    history: History<Traffic>,
    /// The key of the sampled write, and this member's writes to it since.
    sampled_write: Option<(Box<[u8]>, u64)>,
    last_write_sample_at: Option<Duration>,
    next_write_sample_at: Duration,
    /// The key of the sampled read, and the fingerprint of its result.
    sampled_read: Option<(Box<[u8]>, u64)>,
    last_read_sample_at: Duration,
}

impl Recorder {
    /// Counts a write. Returns whether it is sampled; the caller must then [report](Self::finish_write_sample) what happens to its key.
    /// `take_budget` is [`SampleBudget::try_take`].
    #[inline]
    pub fn record_write(
        &mut self,
        now: Duration,
        region: &[u8],
        write: Write<'_>,
        latency: Duration,
        take_budget: impl FnOnce(bool) -> bool,
    ) -> bool {
        let traffic = self.history.current(now);
        traffic.row(region).writes.record(latency);
        traffic.counters.value_bytes += write.value_bytes as u64;
        traffic.counters.large_values += u64::from(write.value_bytes >= LARGE_VALUE_BYTES);
        traffic.counters.deletions += u64::from(write.is_deletion);
        match &mut self.sampled_write {
            Some((key, local_writes)) => {
                *local_writes += u64::from(**key == *write.key);
                false
            }
            None => now >= self.next_write_sample_at && self.start_write_sample(now, write.key, take_budget),
        }
    }

    #[cold]
    fn start_write_sample(&mut self, now: Duration, key: &[u8], take_budget: impl FnOnce(bool) -> bool) -> bool {
        // Skipping at random keeps the samples from following one client, or one step of a client's cycle.
        if !can_sample(key) || now.subsec_micros().is_multiple_of(2) {
            return false;
        }
        self.next_write_sample_at = now + SAMPLE_INTERVAL;
        if !take_budget(self.last_write_sample_at.is_some_and(|sampled_at| now < sampled_at + SAMPLE_TIMEOUT)) {
            return false;
        }
        (self.sampled_write, self.last_write_sample_at) = (Some((key.into(), 0)), Some(now));
        true
    }

    /// This member's writes to the sampled key so far.
    pub fn local_writes(&self) -> u64 {
        self.sampled_write.as_ref().map_or(0, |(_, local_writes)| *local_writes)
    }

    /// Ends the sample of a write; `None` if its key could not be observed.
    pub fn finish_write_sample(&mut self, now: Duration, sample: Option<WriteSample>) {
        self.sampled_write = None;
        let Some(WriteSample { writes, local_writes, latencies }) = sample else { return };
        // A local write is counted at its reply, slightly after it is applied, so a small excess proves nothing.
        let is_conflicting = writes.saturating_sub(local_writes).saturating_mul(4) > local_writes;
        let counters = &mut self.history.current(now).counters;
        counters.sampled_writes += 1;
        counters.conflicting_writes += u64::from(is_conflicting);
        counters.contended_writes += u64::from(is_conflicting || writes as f64 > 2.0 * latencies + 1.0);
    }

    /// Counts a read. `fingerprint` identifies its result, and is called only for the sampled key.
    #[inline]
    pub fn record_read(&mut self, now: Duration, region: &[u8], read: Read<'_>, latency: Duration, fingerprint: impl FnOnce() -> u64) {
        self.expire_read_sample(now);
        let traffic = self.history.current(now);
        let (row, level_index) = (traffic.row(region), Level::ALL.iter().position(|level| level.name() == read.level.name()));
        row.reads.record(latency);
        row.count_reads(level_index.unwrap_or(0), 1);
        if read.level == Level::Strong {
            row.strong_read_total_us = row.strong_read_total_us.saturating_add(to_us(latency));
        }
        traffic.counters.head_reads += u64::from(read.is_head_read);
        match &self.sampled_read {
            Some((key, first_fingerprint)) if **key == *read.key => {
                traffic.counters.sampled_reads += 1;
                traffic.counters.repeated_reads += u64::from(fingerprint() == *first_fingerprint);
                self.sampled_read = None;
            }
            None if now >= self.last_read_sample_at + SAMPLE_INTERVAL && can_sample(read.key) => {
                (self.sampled_read, self.last_read_sample_at) = (Some((read.key.into(), fingerprint())), now);
            }
            _ => {}
        }
    }

    #[inline]
    fn expire_read_sample(&mut self, now: Duration) {
        if self.sampled_read.is_some() && now >= self.last_read_sample_at + SAMPLE_TIMEOUT {
            self.sampled_read = None;
            self.history.current(now).counters.sampled_reads += 1;
        }
    }

    /// Counts a request that was rejected because of overload.
    pub fn record_refusal(&mut self, now: Duration) {
        self.history.current(now).refused += 1;
    }

    /// Counts a request that timed out, or found no leader.
    pub fn record_failure(&mut self, now: Duration) {
        self.history.current(now).failed += 1;
    }

    /// The requests of a window.
    pub fn total(&self, window: Window) -> Traffic {
        self.history.total(window)
    }

    /// Frees what has expired. Requests do this too, so only an idle namespace depends on it.
    pub fn compact(&mut self, now: Duration) {
        self.expire_read_sample(now);
        self.history.compact(now);
    }
}

fn can_sample(key: &[u8]) -> bool {
    (1..=SAMPLED_KEY_BYTES_MAX).contains(&key.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WorkloadCounters;

    const LATENCY: Duration = Duration::from_millis(10);

    fn at(ms: u64) -> Duration {
        Duration::from_micros(ms * 1_000 + 1)
    }

    fn counters_of(recorder: &Recorder) -> WorkloadCounters {
        recorder.total(Window::ending_at(at(100_000), crate::WINDOW_MAX)).counters
    }

    #[test]
    fn only_writes_through_other_members_are_conflicts() {
        // Each case has the local writes, all writes, and whether they are conflicting and contended.
        for (local_writes, writes, expected) in [(0, 0, (0, 0)), (1, 1, (0, 0)), (1, 2, (1, 1)), (20, 21, (0, 1)), (20, 40, (1, 1))] {
            let (mut recorder, write) = (Recorder::default(), |key| Write { key, ..Write::default() });
            assert!(recorder.record_write(at(0), b"", write(b"hot"), LATENCY, |_| true));
            for key in std::iter::repeat_n(&b"hot"[..], local_writes).chain([&b"other"[..]]) {
                assert!(!recorder.record_write(at(100), b"", write(key), LATENCY, |_| true));
            }
            recorder.finish_write_sample(at(100), Some(WriteSample { writes, local_writes: recorder.local_writes(), latencies: 1.1 }));
            let counters = counters_of(&recorder);
            assert_eq!(
                (counters.sampled_writes, (counters.conflicting_writes, counters.contended_writes)),
                (1, expected),
                "{local_writes}, {writes}"
            );
        }
    }

    #[test]
    fn only_prompt_rereads_of_an_unchanged_key_are_repeated_reads() {
        for (key, after_ms, fingerprint, expected) in [("a", 1_000, 7, 1), ("a", 1_000, 8, 0), ("a", 6_000, 7, 0), ("b", 1_000, 7, 0)] {
            let (mut recorder, read) = (Recorder::default(), |key: &'static str| Read { key: key.as_bytes(), ..Read::default() });
            recorder.record_read(at(100), b"", read("a"), LATENCY, || 7);
            recorder.record_read(at(100 + after_ms), b"", read(key), LATENCY, || fingerprint);
            recorder.compact(at(60_000));
            assert_eq!(counters_of(&recorder).repeated_reads, expected, "{key} after {after_ms} ms");
            assert!(counters_of(&recorder).sampled_reads > 0 && recorder.sampled_read.is_none());
        }
    }

    #[test]
    fn busy_namespaces_leave_samples_for_quiet_ones() {
        let mut budget = SampleBudget::default();
        let taken_count = (0..10_000).filter(|ms| budget.try_take(at(*ms), true)).count();
        assert!((200..=221).contains(&taken_count), "{taken_count} samples in ten seconds");
        assert!(budget.try_take(at(10_000), false));
    }
}
