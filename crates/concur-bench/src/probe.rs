//! How long the disk takes for the smallest durable write. No store acknowledges anything while its disk stands still.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const BLOCK: [u8; 4096] = [1; 4096];
const INTERVAL: Duration = Duration::from_millis(10);
/// What a sync takes beyond this counts as a stall.
const USUAL_MAX: Duration = Duration::from_millis(5);
/// On a calm disk no sync takes longer.
const CALM_SYNC_MAX: Duration = Duration::from_millis(30);
const BURST: Duration = Duration::from_secs(3);
const CALM_TRIES_MAX: usize = 5;

/// Its clones see the same stalls.
#[derive(Clone, Default)]
pub(crate) struct Probe(Arc<Mutex<Stalls>>);

#[derive(Default)]
struct Stalls {
    /// Their sum, without the sync that is under way.
    past: Duration,
    began: Option<Instant>,
}

impl Stalls {
    fn until(&self, now: Instant) -> Duration {
        self.past + self.began.map_or(Duration::ZERO, |began| now.saturating_duration_since(began + USUAL_MAX))
    }

    fn end_sync(&mut self, now: Instant) {
        *self = Self { past: self.until(now), began: None };
    }
}

impl Probe {
    /// Overwrites and syncs one block in `dir` at intervals, while `goes_on` holds of the longest that this took. Returns that.
    pub(crate) fn run(&self, dir: &Path, goes_on: impl Fn(Duration) -> bool) -> io::Result<Duration> {
        let mut file = File::options().write(true).create(true).truncate(false).open(dir.join("probe"))?;
        let mut write = || file.rewind().and_then(|()| file.write_all(&BLOCK)).and_then(|()| file.sync_data());
        // The first one allocates the block.
        write()?;
        let (mut took, mut longest) = (Duration::ZERO, Duration::ZERO);
        while goes_on(longest) {
            std::thread::sleep(INTERVAL.saturating_sub(took));
            let began = *self.stalls().began.insert(Instant::now());
            write()?;
            self.stalls().end_sync(Instant::now());
            took = began.elapsed();
            longest = longest.max(took);
        }
        Ok(longest)
    }

    /// How long the disk has stalled so far.
    pub(crate) fn stalled(&self) -> Duration {
        self.stalls().until(Instant::now())
    }

    fn stalls(&self) -> MutexGuard<'_, Stalls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits for what the system has put off, until the disk has been calm for a time. After a member has left, a file system discards its
/// files, and a virtual machine hands its memory back to the host seconds later. Either can stop the disk.
pub(crate) fn settle(dir: &Path, calm: Duration) -> io::Result<()> {
    drop(std::process::Command::new("sync").arg("-f").arg(dir).output());
    for _ in 0..CALM_TRIES_MAX {
        let began = Instant::now();
        // Stalls come in bursts, and one burst is one try.
        let goes_on = |longest| began.elapsed() < if longest > CALM_SYNC_MAX { calm.min(BURST) } else { calm };
        if Probe::default().run(dir, goes_on)? <= CALM_SYNC_MAX {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_sync_takes_beyond_the_usual_is_a_stall() {
        let (start, mut stalls) = (Instant::now(), Stalls::default());
        let at = |ms| start + Duration::from_millis(ms);
        for (began, ended, stalled) in [(0, 4, 0), (10, 110, 95), (200, 206, 96)] {
            stalls.began = Some(at(began));
            assert_eq!(stalls.until(at(ended)).as_millis(), stalled, "while it is under way");
            stalls.end_sync(at(ended));
            assert_eq!(stalls.until(at(1000)).as_millis(), stalled);
        }
    }
}
