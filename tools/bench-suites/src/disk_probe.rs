//! A probe that times the smallest durable write. It identifies disk stalls, during which no store can acknowledge a write.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const BLOCK: [u8; 4096] = [1; 4096];
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Sync time beyond this threshold counts as a stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(5);
/// The longest sync time of a disk that counts as free of stalls.
const QUIET_SYNC_TIME_MAX: Duration = Duration::from_millis(30);
const STALL_BURST_DURATION: Duration = Duration::from_secs(3);
const QUIET_WAIT_ATTEMPTS_MAX: usize = 5;

/// A disk probe. Clones share the same stall record.
#[derive(Clone, Default)]
pub(crate) struct DiskProbe(Arc<Mutex<StallTracker>>);

#[derive(Default)]
struct StallTracker {
    /// The total stall time, excluding the sync in progress.
    past_stall_time: Duration,
    sync_started_at: Option<Instant>,
}

impl StallTracker {
    fn total_at(&self, now: Instant) -> Duration {
        self.past_stall_time
            + self.sync_started_at.map_or(Duration::ZERO, |started_at| now.saturating_duration_since(started_at + STALL_THRESHOLD))
    }

    fn end_sync(&mut self, now: Instant) {
        *self = Self { past_stall_time: self.total_at(now), sync_started_at: None };
    }
}

impl DiskProbe {
    /// Periodically overwrites and syncs one block in `dir`, as long as `should_continue` returns true for the longest sync so far. Returns
    /// the longest sync time.
    pub(crate) fn run(&self, dir: &Path, should_continue: impl Fn(Duration) -> bool) -> io::Result<Duration> {
        let mut file = File::options().write(true).create(true).truncate(false).open(dir.join("probe"))?;
        let mut write_and_sync = || file.rewind().and_then(|()| file.write_all(&BLOCK)).and_then(|()| file.sync_data());
        // The first write allocates the block and is not timed.
        write_and_sync()?;
        let (mut elapsed, mut longest_sync) = (Duration::ZERO, Duration::ZERO);
        while should_continue(longest_sync) {
            std::thread::sleep(PROBE_INTERVAL.saturating_sub(elapsed));
            let started_at = *self.lock_stalls().sync_started_at.insert(Instant::now());
            write_and_sync()?;
            self.lock_stalls().end_sync(Instant::now());
            elapsed = started_at.elapsed();
            longest_sync = longest_sync.max(elapsed);
        }
        Ok(longest_sync)
    }

    /// Returns the total time for which the disk has stalled.
    pub(crate) fn total_stall_time(&self) -> Duration {
        self.lock_stalls().total_at(Instant::now())
    }

    fn lock_stalls(&self) -> MutexGuard<'_, StallTracker> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Flushes deferred writes and waits until the disk has been free of stalls for `quiet_period`.
///
/// After a member is removed, the filesystem discards its files, and a virtual machine returns its memory to the host seconds later. Either
/// can stall the disk.
pub(crate) fn wait_for_stall_free_disk(dir: &Path, quiet_period: Duration) -> io::Result<()> {
    drop(std::process::Command::new("sync").arg("-f").arg(dir).output());
    for _ in 0..QUIET_WAIT_ATTEMPTS_MAX {
        let started_at = Instant::now();
        // Stalls come in bursts; one burst counts as one attempt.
        let should_continue = |longest_sync| {
            started_at.elapsed() < if longest_sync > QUIET_SYNC_TIME_MAX { quiet_period.min(STALL_BURST_DURATION) } else { quiet_period }
        };
        if DiskProbe::default().run(dir, should_continue)? <= QUIET_SYNC_TIME_MAX {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sync_time_above_the_threshold_counts_as_a_stall() {
        let (start, mut stalls) = (Instant::now(), StallTracker::default());
        let at = |ms| start + Duration::from_millis(ms);
        for (started_at, ended_at, expected_stall_ms) in [(0, 4, 0), (10, 110, 95), (200, 206, 96)] {
            stalls.sync_started_at = Some(at(started_at));
            assert_eq!(stalls.total_at(at(ended_at)).as_millis(), expected_stall_ms, "while the sync is in progress");
            stalls.end_sync(at(ended_at));
            assert_eq!(stalls.total_at(at(1000)).as_millis(), expected_stall_ms);
        }
    }
}
