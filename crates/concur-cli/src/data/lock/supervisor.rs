//! Runs a lock's command in the process group of a watchdog, and tells the watchdog of each renewal.

use super::job_control::JobControl;
use super::watchdog::{self, KILL_MARGIN, POLL_INTERVAL};
use crate::start::signals::{JOB_CONTROL, Signals};
use concur_client::Lock;
use rustix::process::{Pid, Signal, getpid, kill_process_group};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};

/// The watchdog, which leads the command's process group. Dropping it kills the whole group.
struct ProcessGroup(Child);

impl ProcessGroup {
    fn start() -> io::Result<Self> {
        // On Linux this path still works after the program's file was replaced.
        let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
        let mut watchdog = Command::new(program);
        watchdog.arg0("concur").arg("lock-watchdog").process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut group = Self(watchdog.spawn()?);
        // The watchdog writes one byte once it survives forwarded signals.
        let reports = group.0.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        reports.read_exact(&mut [0])?;
        rustix::io::ioctl_fionbio(reports, true)?;
        Ok(group)
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    fn signal(&self, signal: Signal) {
        let _ = kill_process_group(self.id(), signal);
    }

    /// The next job control signal that the group has received, if any.
    fn received_signal(&mut self) -> Option<Signal> {
        let mut number = [0];
        self.0.stdout.as_mut()?.read_exact(&mut number).ok()?;
        Signal::from_named_raw(number[0].into())
    }

    fn set_deadlines(&mut self, lost_at: Duration, lock_delay: Duration, command: Option<Pid>) -> io::Result<()> {
        write_deadlines(self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?, lost_at, lock_delay, command)
    }

    /// Starts a command that reports its id before it runs, because it may leave the group just as this process is killed.
    fn spawn(&self, command: &mut Command, lost_at: Duration, lock_delay: Duration) -> io::Result<Child> {
        let mut pipe = File::from(self.0.stdin.as_ref().ok_or(io::ErrorKind::BrokenPipe)?.as_fd().try_clone_to_owned()?);
        // SAFETY: the closure neither allocates nor locks, and its system calls are async-signal-safe.
        #[allow(unsafe_code)]
        let command = unsafe { command.pre_exec(move || write_deadlines(&mut pipe, lost_at, lock_delay, Some(getpid()))) };
        if cfg!(target_os = "linux") {
            super::direct_exec::disable_shell_fallback(command)?;
        }
        command.process_group(self.id().as_raw_nonzero().get()).spawn()
    }
}

/// Writes one line at once. It must not allocate, because it also runs between `fork` and `exec`.
fn write_deadlines(pipe: &mut impl Write, lost_at: Duration, lock_delay: Duration, command: Option<Pid>) -> io::Result<()> {
    let [terminate_ms, kill_ms] = [lock_delay, KILL_MARGIN].map(|margin| lost_at.saturating_sub(margin).as_millis());
    let mut line = io::Cursor::new([0; 128]);
    writeln!(line, "{terminate_ms} {kill_ms} {}", Pid::as_raw(command))?;
    pipe.write_all(&line.get_ref()[..line.position() as usize])
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.0.wait();
    }
}

/// Returns the command's exit code, or `None` if the lock was not held until the command ended.
pub(super) async fn run(command: &[OsString], lock: &Lock, lock_delay: Duration, signals: &mut Signals) -> io::Result<Option<i32>> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    // The clock is read first, so a pause in between only makes the deadline earlier.
    let lost_at = || watchdog::now().saturating_add(lock.remaining());
    let is_held = || lock.is_held() && lock.remaining() > KILL_MARGIN;
    let (mut group, mut reported) = (ProcessGroup::start()?, lost_at());
    group.set_deadlines(reported, lock_delay, None)?;
    let mut child_exits = unix::signal(SignalKind::child())?;
    let (mut job_signals, mut job_control) = (Signals::listen(&JOB_CONTROL)?, JobControl::new(group.id()));
    if !is_held() {
        return Ok(None);
    }
    let environment = [("CONCUR_LOCK_TOKEN", lock.token().to_string()), ("CONCUR_LOCK_SEQUENCER", lock.sequencer().to_string())];
    let mut job = Command::new(program);
    job.args(arguments).envs(environment).envs(crate::connection::login_variables_without_passwords());
    let mut child = group.spawn(&mut job, reported, lock_delay)?;
    let command_id = Pid::from_child(&child);
    let (mut was_always_held, mut was_signalled) = (true, false);
    loop {
        if let Some(signal) = group.received_signal() {
            job_control.handle_command_signal(signal);
        }
        let status = child.try_wait()?;
        was_always_held &= is_held();
        if let Some(status) = status {
            let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
            if !was_signalled {
                job_control.relay_interrupt(code);
            }
            if !was_always_held {
                let _ = kill_process_group(command_id, Signal::KILL);
            }
            return Ok(was_always_held.then_some(code));
        }
        let deadline = lost_at();
        // A renewal makes the deadline later, and a keyspace's growth earlier.
        let has_moved = deadline.abs_diff(reported) > POLL_INTERVAL;
        // The watchdog may itself be stopped or dead.
        if lock.remaining() <= KILL_MARGIN || (has_moved && group.set_deadlines(deadline, lock_delay, Some(command_id)).is_err()) {
            was_always_held = false;
            group.signal(Signal::KILL);
            // The command may have left the group.
            let _ = kill_process_group(command_id, Signal::KILL);
            let _ = child.kill();
        } else {
            job_control.poll();
        }
        reported = if has_moved { deadline } else { reported };
        tokio::select! {
            signal = signals.next() => {
                group.signal(signal);
                let _ = kill_process_group(command_id, signal);
                if ![Signal::USR1, Signal::USR2].contains(&signal) && lock.remaining() > KILL_MARGIN {
                    was_signalled = true;
                    // A stopped command would not end.
                    group.signal(Signal::CONT);
                }
            }
            signal = job_signals.next() => job_control.handle_own_signal(signal),
            _ = child_exits.recv() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::BufRead;

    #[test]
    fn command_reports_its_own_id_to_the_watchdog() {
        let mut group = ProcessGroup(Command::new("cat").process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let mut child = group.spawn(&mut Command::new("true"), Duration::from_secs(3), Duration::from_secs(1)).unwrap();
        child.wait().unwrap();

        drop(group.0.stdin.take());
        let line = io::BufReader::new(group.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        assert_eq!(line, format!("2000 2800 {}", child.id()));
    }
}
