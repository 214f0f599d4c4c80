//! Runs a lock's command in the process group of a watchdog, and tells the watchdog of each renewal.

use super::watchdog::{self, KILL_MARGIN, POLL_INTERVAL};
use concur_client::Lock;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::task::Poll;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};

/// The signals that are forwarded to the command.
pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(super) fn listen() -> io::Result<Self> {
        let listen = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2]
            .into_iter()
            .map(listen)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(super) async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let received = self.0.iter_mut().find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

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
        group.0.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?.read_exact(&mut [0])?;
        Ok(group)
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    fn signal(&self, signal: Signal) {
        let _ = kill_process_group(self.id(), signal);
    }

    fn set_deadlines(&mut self, lost_at: Duration, lock_delay: Duration) -> io::Result<()> {
        let line = format!("{} {}\n", lost_at.saturating_sub(lock_delay).as_millis(), lost_at.saturating_sub(KILL_MARGIN).as_millis());
        self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(line.as_bytes())
    }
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
    group.set_deadlines(reported, lock_delay)?;
    let mut child_exits = unix::signal(SignalKind::child())?;
    if !is_held() {
        return Ok(None);
    }
    let mut child = Command::new(program)
        .args(arguments)
        .env("CONCUR_LOCK_TOKEN", lock.token().to_string())
        .env("CONCUR_LOCK_SEQUENCER", lock.sequencer().to_string())
        .process_group(group.id().as_raw_nonzero().get())
        .spawn()?;
    let mut was_always_held = true;
    loop {
        let status = child.try_wait()?;
        was_always_held &= is_held();
        if let Some(status) = status {
            return Ok(was_always_held.then(|| status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))));
        }
        let deadline = lost_at();
        let is_renewed = deadline > reported + POLL_INTERVAL;
        // The watchdog may itself be stopped or dead.
        if lock.remaining() <= KILL_MARGIN || (is_renewed && group.set_deadlines(deadline, lock_delay).is_err()) {
            was_always_held = false;
            group.signal(Signal::KILL);
            // The command may have left the group.
            let _ = child.kill();
        }
        reported = if is_renewed { deadline } else { reported };
        tokio::select! {
            signal = signals.next() => group.signal(signal),
            _ = child_exits.recv() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}
