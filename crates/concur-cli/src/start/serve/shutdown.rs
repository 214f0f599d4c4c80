//! The events that stop a node: SIGTERM, SIGINT, and the end of the terminal in whose foreground it runs.
//!
//! SIGHUP only reopens the log files, because hooks for certificates and log rotation send it to servers.
//! The terminal itself shows whether it has closed.

use crate::start::signals::{Disposition, is_ignored, set_disposition};
use rustix::process::Signal;
use std::fs::File;
use std::future::pending;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// No signal reports that a shell has moved a running job to the foreground.
const TERMINAL_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The controlling terminal, and whether the node started in its foreground. It is unset under `nohup`.
static TERMINAL: OnceLock<(File, bool)> = OnceLock::new();

/// Protects the node while it opens its data, before it awaits [`shutdown_signal`].
pub(super) fn ignore_hangups() {
    if !is_ignored(Signal::HUP)
        && let Ok(terminal) = File::open("/dev/tty")
    {
        let is_foreground = is_in_foreground(&terminal) == Some(true);
        TERMINAL.get_or_init(|| (terminal, is_foreground));
    }
    set_disposition(Signal::HUP, Disposition::Ignore);
}

/// Completes when the node must stop. A further SIGTERM or SIGINT exits the process immediately.
pub(super) async fn shutdown_signal() {
    let signals = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()].map(signal);
    let [Ok(mut terminate), Ok(mut interrupt), Ok(mut hangup)] = signals else { return pending().await };
    let log_hangups = async {
        while hangup.recv().await.is_some() {
            crate::start::log_writer::reopen_files();
            tracing::info!("received SIGHUP, which only reopens the log files: certificates are reloaded when their files change");
        }
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = log_hangups => {}
        () = foreground_terminal_closed() => tracing::info!("the terminal has closed"),
    }

    tracing::info!("stopping: transferring leadership and draining requests");
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        std::process::exit(1);
    });
}

async fn foreground_terminal_closed() {
    let Some(&(ref terminal, mut is_foreground)) = TERMINAL.get() else { return pending().await };
    while let Some(state) = is_in_foreground(terminal) {
        is_foreground = state;
        tokio::time::sleep(TERMINAL_POLL_INTERVAL).await;
    }
    if !is_foreground {
        pending().await
    }
}

/// Whether this process is in a terminal's foreground; `None` once the terminal has closed.
#[allow(unsafe_code)]
fn is_in_foreground(terminal: &File) -> Option<bool> {
    // SAFETY: the functions take no pointers. Unlike their wrappers, they allow for the id 0 of a group outside the container.
    let (foreground_group, own_group) = unsafe { (libc::tcgetpgrp(terminal.as_raw_fd()), libc::getpgrp()) };
    (foreground_group >= 0).then_some(foreground_group == own_group)
}
