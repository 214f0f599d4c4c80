//! A server process with a log file.

use crate::start_delay::StartDelay;
use crate::wait_for;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

const TAIL_LINES: usize = 12;

/// A running server. It is killed on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    /// The length of the log when this process started.
    log_offset: usize,
    start_delay: Option<StartDelay>,
}

impl Process {
    /// Starts a server that appends its standard error to `log`. Its standard input stays open, for `--until-stdin-ends`.
    pub fn start(command: &mut Command, log: &Path) -> Self {
        Self::spawn(command.stdout(Stdio::null()), log)
    }

    /// Starts a command that appends both its standard output and its standard error to `log`.
    pub fn start_with_output(command: &mut Command, log: &Path) -> Self {
        Self::spawn(command.stdout(File::options().create(true).append(true).open(log).unwrap()), log)
    }

    fn spawn(command: &mut Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).unwrap();
        let log_offset = read_log(log).len();
        let child = command.stdin(Stdio::piped()).stderr(file).spawn();
        let child = child.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let start_delay = StartDelay::maybe_begin(Pid::from_child(&child));
        Self { child, log: log.into(), log_offset, start_delay }
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The whole log, including what earlier processes wrote to the same file.
    pub fn log(&self) -> String {
        read_log(&self.log)
    }

    /// Waits until the log contains `fragment`. Panics if the process exits first.
    #[track_caller]
    pub fn wait_for_log(&mut self, fragment: &str) {
        self.wait_for_log_from(0, fragment);
    }

    #[track_caller]
    fn wait_for_log_from(&mut self, offset: usize, fragment: &str) {
        let log = self.log.clone();
        let check_log = || {
            let status = self.exit_status();
            let has_fragment = self.log().get(offset..).is_some_and(|log| log.contains(fragment));
            assert!(has_fragment || status.is_none(), "exited with {status:?} before logging {fragment:?}\n{}", self.log());
            has_fragment.then_some(())
        };
        wait_for(|| format!("{fragment:?} in the log\n{}", log_tail(&log)), check_log);
    }

    /// Waits until this process, and not an earlier one with the same log, logs that it serves clients.
    #[track_caller]
    pub fn wait_until_ready(&mut self) {
        self.wait_for_log_from(self.log_offset, "ready to serve client requests");
    }

    /// Sends a signal. Panics if the process has already exited.
    #[track_caller]
    pub fn signal(&mut self, signal: Signal) {
        self.start_delay = None;
        let status = self.exit_status();
        assert!(status.is_none(), "the process exited unexpectedly with {status:?}\n{}", log_tail(&self.log));
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// The exit status, if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Waits for the process to exit, without closing its standard input.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let log = self.log.clone();
        wait_for(|| format!("the process to exit\n{}", log_tail(&log)), || self.exit_status())
    }

    /// Sends SIGTERM and asserts that the process exits successfully.
    #[track_caller]
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
        let status = self.wait_for_exit();
        assert!(status.success(), "{status}\n{}", log_tail(&self.log));
    }
}

#[cfg(target_os = "linux")]
impl Process {
    /// The resident set size, in MiB.
    pub fn resident_mib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or_else(|| panic!("the process has exited\n{}", log_tail(&self.log))) >> 10
    }

    /// The contents of `/proc/PID/task/*/NAME`, for each thread.
    pub fn thread_files(&self, name: &str) -> Vec<String> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.id())).unwrap();
        threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join(name)).ok()).collect()
    }

    /// Sets or lifts the limit on file sizes, which emulates a full disk without privileges. The process must ignore SIGXFSZ.
    pub fn limit_file_size(&self, bytes_max: Option<u64>) {
        use rustix::process::{Resource, Rlimit, prlimit};
        prlimit(Some(Pid::from_child(&self.child)), Resource::Fsize, Rlimit { current: bytes_max, maximum: None }).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.start_delay = None;
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn read_log(log: &Path) -> String {
    crate::text(&std::fs::read(log).unwrap_or_default())
}

pub(crate) fn log_tail(log: &Path) -> String {
    let text = read_log(log);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}
