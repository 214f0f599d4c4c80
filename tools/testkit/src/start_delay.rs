//! `StartDelay` freezes a process right after its start, so that a test which does not wait for it fails soon instead of rarely.
//!
//! Delays are off unless `CONCUR_TEST_DELAY_SEED` is set, as by `cargo xtask full delays`. Each is a function of that seed, the test's
//! name and the number of processes that the test has started.

use rustix::process::{Pid, Signal, kill_process};
use std::cell::Cell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

const SEED_VARIABLE: &str = "CONCUR_TEST_DELAY_SEED";
/// One start in this many is delayed, so that usually some members of a cluster run ahead of another.
const STARTS_PER_DELAY: u64 = 3;
/// Longer than the election timeouts of the tests.
const DELAY_MS_MAX: u64 = 3000;

/// A running delay. Dropping it resumes the process at once, which must happen before the process is signalled or reaped.
#[derive(Debug)]
pub(crate) struct StartDelay {
    cancellation: Sender<()>,
    timer: Option<JoinHandle<()>>,
}

impl StartDelay {
    /// Freezes a process that has just started, if the seed chooses it.
    pub(crate) fn maybe_begin(pid: Pid) -> Option<Self> {
        thread_local!(static START_COUNT: Cell<u64> = const { Cell::new(0) });
        std::env::var_os(SEED_VARIABLE)?;
        let start_index = START_COUNT.replace(START_COUNT.get() + 1);
        let delay = choose_delay(crate::env_number(SEED_VARIABLE, 0), std::thread::current().name().unwrap_or_default(), start_index)?;

        // The harness shows this only if the test fails.
        println!("start {start_index} of this test is delayed by {delay:?}");
        Some(Self::begin(pid, delay))
    }

    fn begin(pid: Pid, delay: Duration) -> Self {
        kill_process(pid, Signal::STOP).unwrap();
        let (cancellation, cancelled) = channel();
        let timer = std::thread::spawn(move || {
            let _ = cancelled.recv_timeout(delay);
            // The process may have ended before it was frozen.
            let _ = kill_process(pid, Signal::CONT);
        });
        Self { cancellation, timer: Some(timer) }
    }
}

impl Drop for StartDelay {
    fn drop(&mut self) {
        let _ = self.cancellation.send(());
        if let Some(timer) = self.timer.take() {
            let _ = timer.join();
        }
    }
}

fn choose_delay(seed: u64, test_name: &str, start_index: u64) -> Option<Duration> {
    let mut hasher = DefaultHasher::new();
    (seed, test_name, start_index).hash(&mut hasher);
    let random = hasher.finish();

    let is_delayed = random.is_multiple_of(STARTS_PER_DELAY);
    is_delayed.then(|| Duration::from_millis(random / STARTS_PER_DELAY % DELAY_MS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_decides_which_starts_are_delayed() {
        let delays = |seed| Vec::from_iter((0..300).map(|start_index| choose_delay(seed, "test", start_index)));
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
        assert!((60..140).contains(&delays(1).iter().flatten().count()));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn process_is_frozen_until_its_delay_is_dropped() {
        let mut child = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let status_path = format!("/proc/{}/status", child.id());
        let is_frozen = || std::fs::read_to_string(&status_path).unwrap().contains("(stopped)");

        let delay = StartDelay::begin(Pid::from_child(&child), Duration::from_secs(3600));
        crate::wait_for(|| "the process to freeze".into(), || is_frozen().then_some(()));
        drop(delay);
        assert!(child.wait().unwrap().success());
    }
}
