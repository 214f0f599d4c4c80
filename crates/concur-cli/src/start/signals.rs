//! Signal handling that keeps the dispositions which the process inherited.

use rustix::process::Signal;
use std::task::Poll;
use std::{io, mem, ptr};
use tokio::signal::unix::{self, SignalKind};

/// The signals that are forwarded to the command.
pub(crate) const FORWARDED: [Signal; 6] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];
/// The signals with which a terminal stops a process group.
pub(crate) const JOB_CONTROL: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// A stream of received signals.
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Skips ignored signals, such as SIGHUP under `nohup`. With a handler, a child would no longer ignore them.
    pub(crate) fn listen(signals: &[Signal]) -> io::Result<Self> {
        let listen = |&signal: &Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        signals.iter().filter(|&&signal| !is_ignored(signal)).map(listen).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let received = self.0.iter_mut().find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// What a signal does to a process that has no handler for it.
#[derive(Clone, Copy)]
pub(crate) enum Disposition {
    Default,
    Ignore,
}

pub(crate) fn is_ignored(signal: Signal) -> bool {
    replace_action(signal, None).sa_sigaction == libc::SIG_IGN
}

/// Removes a signal's handler, and returns the previous action.
pub(crate) fn set_disposition(signal: Signal, disposition: Disposition) -> libc::sigaction {
    let mut action = replace_action(signal, None);
    action.sa_flags = 0;
    action.sa_sigaction = match disposition {
        Disposition::Default => libc::SIG_DFL,
        Disposition::Ignore => libc::SIG_IGN,
    };
    replace_action(signal, Some(&action))
}

/// Runs `work` without the signal's handler.
pub(crate) fn with_disposition<T>(signal: Signal, disposition: Disposition, work: impl FnOnce() -> T) -> T {
    let previous = set_disposition(signal, disposition);
    let result = work();
    replace_action(signal, Some(&previous));
    result
}

#[allow(unsafe_code)]
fn replace_action(signal: Signal, action: Option<&libc::sigaction>) -> libc::sigaction {
    // SAFETY: zeroes are a valid `sigaction`, and both pointers are valid or null. This module installs no handler but the previous one.
    unsafe {
        let mut previous = mem::zeroed();
        libc::sigaction(signal.as_raw(), action.map_or(ptr::null(), ptr::from_ref), &mut previous);
        previous
    }
}
