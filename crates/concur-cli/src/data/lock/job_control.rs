//! Job control for a lock's command. The command has its own process group, but the user's shell knows only the group of `concur`.
//!
//! Only a terminal's foreground group may read it, and the kernel stops any other group that tries. So while the shell's job is in the
//! foreground, the terminal goes to whichever of the two groups last tried: the command that prompts, or a pager in the same pipeline.

use crate::start::signals::{Disposition, is_ignored, set_disposition, with_disposition};
use crate::terminal::exit::{MessageKind, print_message};
use crate::terminal::process_group::{is_group_leader, own_group};
use rustix::process::{Pid, Signal, getpid, kill_current_process_group, kill_process, kill_process_group};
use std::ffi::c_int;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// A password prompt may catch the signal, restore the terminal, and stop itself only after the first SIGCONT.
const SECOND_CONTINUE_DELAY: Duration = Duration::from_millis(500);

// SAFETY: the declarations match unistd.h. The functions take no pointers, and fail for invalid arguments.
#[allow(unsafe_code)]
unsafe extern "C" {
    safe fn tcgetpgrp(descriptor: c_int) -> libc::pid_t;
    safe fn tcsetpgrp(descriptor: c_int, group: libc::pid_t) -> c_int;
}

/// Shares the controlling terminal, if there is one, with the command. Dropping it takes the terminal back.
pub(super) struct JobControl {
    terminal: Option<File>,
    command_group: Pid,
    /// Whether the command gets the terminal as soon as the job is in the foreground.
    command_wants_terminal: bool,
    is_suspended: bool,
    continue_at: Option<Instant>,
    has_warned: bool,
}

impl JobControl {
    pub(super) fn new(command_group: Pid) -> Self {
        let is_alone_in_job = is_group_leader() && io::stdin().is_terminal() && io::stdout().is_terminal();
        // A command that inherits an ignored SIGTTIN cannot ask for the terminal: its read fails.
        let command_wants_terminal = is_alone_in_job || is_ignored(Signal::TTIN);
        let terminal = File::open("/dev/tty").ok();
        let control = Self { terminal, command_group, command_wants_terminal, is_suspended: false, continue_at: None, has_warned: false };
        if command_wants_terminal {
            control.give_terminal();
        }
        control
    }

    /// Continues a command that waits for the terminal, or whose job was suspended. Call it only while the lock is not lost.
    pub(super) fn poll(&mut self) {
        let got_terminal = self.command_wants_terminal && self.give_terminal();
        if got_terminal {
            self.continue_at = Some(Instant::now() + SECOND_CONTINUE_DELAY);
        }
        if std::mem::take(&mut self.is_suspended) || got_terminal || self.continue_at.take_if(|time| *time <= Instant::now()).is_some() {
            let _ = kill_process_group(self.command_group, Signal::CONT);
        }
    }

    /// Handles a job control signal that the command's group has received.
    pub(super) fn handle_command_signal(&mut self, signal: Signal) {
        if signal == Signal::TSTP {
            return self.suspend();
        }
        self.command_wants_terminal = true;
        if self.terminal.is_none() || self.is_foreground(self.command_group) {
            return;
        }
        let Some(own_group) = own_group() else {
            return self.warn_of_wait("press Ctrl-C, and start the job from a shell inside this container or PID namespace");
        };
        if self.is_foreground(own_group) {
            return;
        }
        self.warn_of_wait("bring the job to the foreground");
        // An enclosing `concur lock` then passes the terminal on. This process keeps running, to renew the lock.
        signal_rest_of_job(signal);
    }

    /// Handles a job control signal that this process has received.
    pub(super) fn handle_own_signal(&mut self, signal: Signal) {
        if signal == Signal::TSTP {
            let _ = kill_process_group(self.command_group, signal);
        } else if self.take_terminal() {
            self.command_wants_terminal = false;
            let _ = kill_current_process_group(Signal::CONT);
        }
    }

    /// Passes on a Ctrl-C or Ctrl-\ that ended the command with `exit_code`, if the calling script could not receive it.
    pub(super) fn relay_interrupt(&self, exit_code: i32) {
        let signal = [Signal::INT, Signal::QUIT].into_iter().find(|signal| exit_code == 128 + signal.as_raw());
        if let Some(signal) = signal
            && self.take_terminal()
        {
            signal_rest_of_job(signal);
        }
    }

    /// Stops the job after Ctrl-Z, and returns when the shell continues it.
    fn suspend(&mut self) {
        let command_had_terminal = self.take_terminal();
        let stop = || if command_had_terminal { kill_current_process_group(Signal::TSTP) } else { kill_process(getpid(), Signal::TSTP) };
        let _ = with_disposition(Signal::TSTP, Disposition::Default, stop);
        self.is_suspended = true;
    }

    fn warn_of_wait(&mut self, remedy: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            let message = format!("the command waits for the terminal and keeps the lock; {remedy}");
            with_disposition(Signal::TTOU, Disposition::Ignore, || print_message(MessageKind::Warning, &message));
        }
    }

    /// A group outside the PID namespace keeps the terminal, because nothing could return it to a group without an id.
    fn give_terminal(&self) -> bool {
        own_group().is_some_and(|own_group| self.pass_terminal(own_group, self.command_group))
    }

    fn take_terminal(&self) -> bool {
        own_group().is_some_and(|own_group| self.pass_terminal(self.command_group, own_group))
    }

    fn is_foreground(&self, group: Pid) -> bool {
        self.terminal.as_ref().is_some_and(|terminal| tcgetpgrp(terminal.as_raw_fd()) == group.as_raw_nonzero().get())
    }

    /// Returns whether `from` had the terminal, and `to` has it now.
    fn pass_terminal(&self, from: Pid, to: Pid) -> bool {
        let Some(terminal) = self.terminal.as_ref().filter(|_| self.is_foreground(from)) else { return false };
        with_disposition(Signal::TTOU, Disposition::Ignore, || tcsetpgrp(terminal.as_raw_fd(), to.as_raw_nonzero().get()) == 0)
    }
}

impl Drop for JobControl {
    fn drop(&mut self) {
        if self.take_terminal() {
            // Another process of the job may have asked for the terminal just now.
            let _ = kill_current_process_group(Signal::CONT);
        }
        // With a handler, a message from the background would be retried forever under `stty tostop`.
        set_disposition(Signal::TTOU, Disposition::Ignore);
    }
}

fn signal_rest_of_job(signal: Signal) {
    let _ = with_disposition(signal, Disposition::Ignore, || kill_current_process_group(signal));
}
