//! The watchdog: a process that ends a lock's command even if `concur lock` is stopped or killed.
//!
//! It leads the command's process group. Each line of its input has two times, for SIGTERM and for SIGKILL. The end of its input means
//! that its parent has died.

use super::supervisor::Signals;
use crate::connection::block_on;
use crate::exit::{CliResult, ExitStatus, Failure};
use rustix::process::{Signal, getpgrp, getpid, kill_current_process_group};
use std::io::Write;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// How long before the lease can end the command is killed.
pub(super) const KILL_MARGIN: Duration = Duration::from_millis(200);
/// Timers stop while the machine is suspended, so deadlines are polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(crate) fn run() -> CliResult {
    if getpgrp() != getpid() {
        return Err(Failure::new(ExitStatus::UsageError, "only `concur lock` and `concur elect` start the watchdog"));
    }
    block_on(async {
        let _ignored_signals = Signals::listen().map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))?;
        let (sender, deadlines) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            std::io::stdin().lines().map_while(|line| parse_deadlines(&line.ok()?)).try_for_each(|times| sender.send(times))
        });
        let _ = writeln!(std::io::stdout());
        // The parent starts the command only after it has sent the first line.
        let Ok((mut terminate_at, mut kill_at)) = deadlines.recv() else { return Ok(()) };
        let mut is_terminating = false;
        while now() < kill_at {
            if now() >= terminate_at && !std::mem::replace(&mut is_terminating, true) {
                let _ = kill_current_process_group(Signal::TERM);
            }
            match deadlines.recv_timeout(POLL_INTERVAL) {
                Ok(times) => ((terminate_at, kill_at), is_terminating) = (times, is_terminating && now() >= times.0),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    terminate_at = Duration::ZERO;
                    std::thread::sleep(if is_terminating { POLL_INTERVAL } else { Duration::ZERO });
                }
            }
        }
        kill_current_process_group(Signal::KILL).map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))
    })
}

fn parse_deadlines(line: &str) -> Option<(Duration, Duration)> {
    let (terminate_ms, kill_ms) = line.split_once(' ')?;
    Some((Duration::from_millis(terminate_ms.parse().ok()?), Duration::from_millis(kill_ms.parse().ok()?)))
}

/// A clock that all processes share and that, where the platform supports it, runs while the machine is suspended.
pub(super) fn now() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = rustix::time::ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = rustix::time::ClockId::Monotonic;
    Duration::try_from(rustix::time::clock_gettime(clock)).unwrap_or_default()
}
