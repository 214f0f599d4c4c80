//! The watchdog: a process that ends a lock's command even if `concur lock` is stopped or killed.
//!
//! It leads the command's process group. Each line of its input has two times, for SIGTERM and for SIGKILL, and the command's
//! process id, or 0 before its start. The end of its input means that its parent has died.
//!
//! It writes one byte when it is ready, and then the number of each job control signal that the group receives.

use crate::connection::block_on;
use crate::start::signals::{FORWARDED, JOB_CONTROL, Signals};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::process_group::is_group_leader;
use rustix::process::{Pid, Signal, kill_current_process_group, kill_process_group};
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long before the lease can end the command is killed.
pub(super) const KILL_MARGIN: Duration = Duration::from_millis(200);
/// Timers stop while the machine is suspended, so deadlines are polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(crate) fn run() -> CliResult {
    if !is_group_leader() {
        return Err(Failure::new(ExitStatus::UsageError, "only `concur lock` and `concur elect` start the watchdog"));
    }
    block_on(async { enforce_deadlines().await.map_err(|error| Failure::new(ExitStatus::Failure, error.to_string())) })
}

async fn enforce_deadlines() -> io::Result<()> {
    let (_ignored_signals, mut job_signals) = (Signals::listen(&FORWARDED)?, Signals::listen(&JOB_CONTROL)?);
    let (sender, mut deadlines) = mpsc::channel(1);
    std::thread::spawn(move || {
        io::stdin().lines().map_while(|line| parse_deadlines(&line.ok()?)).try_for_each(|times| sender.blocking_send(times))
    });
    // A stopped parent reads nothing, and must not block the watchdog.
    rustix::io::ioctl_fionbio(io::stdout(), true)?;
    rustix::io::write(io::stdout(), b"\n")?;
    // The parent starts the command only after it has sent the first line.
    let Some((mut terminate_at, mut kill_at, mut command)) = deadlines.recv().await else { return Ok(()) };
    let (mut is_terminating, mut has_parent) = (false, true);
    while now() < kill_at {
        if now() >= terminate_at && !std::mem::replace(&mut is_terminating, true) {
            let _ = signal_groups(command, Signal::TERM);
        }
        tokio::select! {
            times = deadlines.recv(), if has_parent => match times {
                Some(times) => ((terminate_at, kill_at, command), is_terminating) = (times, is_terminating && now() >= times.0),
                None => (terminate_at, has_parent) = (Duration::ZERO, false),
            },
            signal = job_signals.next() => {
                let _ = rustix::io::write(io::stdout(), &[signal.as_raw() as u8]);
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
    signal_groups(command, Signal::KILL)
}

/// A command such as `timeout` leaves this group, and leads one of its own.
fn signal_groups(command: Option<Pid>, signal: Signal) -> io::Result<()> {
    if let Some(command) = command {
        let _ = kill_process_group(command, signal);
    }
    Ok(kill_current_process_group(signal)?)
}

fn parse_deadlines(line: &str) -> Option<(Duration, Duration, Option<Pid>)> {
    let mut numbers = line.split(' ').map_while(|field| field.parse::<u64>().ok());
    let (terminate_ms, kill_ms) = (numbers.next()?, numbers.next()?);
    // A signal to group 1 would go to every process.
    let command = numbers.next().filter(|&id| id > 1).and_then(|id| Pid::from_raw(id.try_into().ok()?));
    Some((Duration::from_millis(terminate_ms), Duration::from_millis(kill_ms), command))
}

/// A clock that all processes share and that, where the platform supports it, runs while the machine is suspended.
pub(super) fn now() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = rustix::time::ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = rustix::time::ClockId::Monotonic;
    Duration::try_from(rustix::time::clock_gettime(clock)).unwrap_or_default()
}
