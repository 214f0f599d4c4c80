//! [`Ssh`] runs a fixed command on a node's machine, through the operator's own program.
//!
//! ssh joins a command's words, and hands them to a remote shell. They are therefore constants, and everything that varies travels in
//! the bundle, on standard input.

use super::lock::{ACQUIRED_LINE, HEARTBEAT_INTERVAL, find_holder_id, format_heartbeat, is_confirmed, without_holder_id};
use super::quotation::{is_from_terminal, quote_streams};
use crate::Error;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime};

const LOCK: &[&str] = &["concur", "bundle", "lock"];

const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The exit code of ssh itself, when it cannot connect or log in.
const SSH_FAILURE: i32 = 255;
/// The exit code of a shell that lacks the command.
const COMMAND_NOT_FOUND: i32 = 127;
/// The exit code of a `concur` that lacks the command or a flag.
const USAGE_ERROR: i32 = 64;
/// The highest other exit code of the commands that a rollout runs.
const OWN_CODE_MAX: i32 = 7;

#[derive(Debug)]
pub(super) struct Ssh {
    program: String,
    arguments: Vec<String>,
    user: String,
}

/// The result of a command that has run on the machine.
#[derive(Debug)]
pub(super) struct Output {
    pub(super) code: i32,
    pub(super) stdout: String,
    /// The end of what it has printed, or else its exit code.
    pub(super) reason: String,
}

/// Holds a machine's [lock](super::lock) until it is dropped.
#[derive(Debug)]
pub(super) struct LockSession {
    host: String,
    /// An earlier release prints none.
    holder_id: Option<String>,
    process: Process,
    acquired_at: SystemTime,
    /// The heartbeats end with it.
    _heartbeats: mpsc::Sender<()>,
}

/// A running program, which is killed if the caller stops waiting. Its output goes to files: a pipe might never end, because the master of
/// a shared ssh connection keeps it open.
#[derive(Debug)]
struct Process {
    child: Child,
    stdout: File,
    stderr: File,
}

impl Ssh {
    pub(super) fn new(command: &str, user: &str) -> Result<Self, Error> {
        let mut words = shlex::split(command).unwrap_or_default().into_iter();
        let Some(program) = words.next() else {
            return Err(Error::invalid(format!("--ssh must be a program and its arguments, with matching quotes, but is {command:?}")));
        };
        check_word("user", user, "._-")?;
        Ok(Self { program, arguments: words.collect(), user: user.into() })
    }

    /// Runs a command as root. It fails if the command has not run, or has not ended by the deadline.
    pub(super) async fn run(&self, host: &str, words: &[&'static str], input: Vec<u8>, deadline: Instant) -> Result<Output, Error> {
        // The input has a private key, so it goes through no file. A program that does not read it says why by its exit code.
        let mut process = self.spawn(host, words, move |mut stdin| drop(stdin.write_all(&input)))?;
        loop {
            if let Some(output) = self.poll(&mut process, host, words, deadline).await? {
                return Ok(output);
            }
        }
    }

    /// Takes a machine's lock. It fails if another rollout has it, or one of this rollout's `sessions`.
    pub(super) async fn hold_lock(&self, host: &str, sessions: &[LockSession], deadline: Instant) -> Result<LockSession, Error> {
        // A thread sends them, because a question at the terminal blocks this one.
        let (sender, receiver) = mpsc::channel();
        let mut process = self.spawn(host, LOCK, move |mut stdin| {
            while receiver.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if stdin.write_all(format_heartbeat(SystemTime::now()).as_bytes()).is_err() {
                    break;
                }
            }
        })?;

        let greeting = loop {
            if let Some(text) = read_text(&process.stdout).ok().filter(|text| text.contains(ACQUIRED_LINE)) {
                break text;
            }
            if let Some(output) = self.poll(&mut process, host, LOCK, deadline).await? {
                return Err(self.lock_error(host, &output, sessions));
            }
        };
        let holder_id = find_holder_id(&greeting).map(String::from);
        Ok(LockSession { host: host.into(), holder_id, process, acquired_at: SystemTime::now(), _heartbeats: sender })
    }

    fn lock_error(&self, host: &str, output: &Output, sessions: &[LockSession]) -> Error {
        let holder_id = find_holder_id(&output.stdout);
        match sessions.iter().find(|session| holder_id.is_some() && session.holder_id.as_deref() == holder_id) {
            Some(session) => Error::invalid(format!(
                "{} and {host} are the same machine, but a rollout runs one node on each. Correct the members' hosts, or your ssh \
                 configuration",
                session.host
            )),
            None => Error::failed(format!("cannot lock {}@{host}: {}", self.user, output.reason)),
        }
    }

    /// Starts a command, and gives its standard input to `feed`, on another thread.
    fn spawn(&self, host: &str, words: &[&'static str], feed: impl FnOnce(ChildStdin) + Send + 'static) -> Result<Process, Error> {
        check_word("host", host, "._-:")?;
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).arg("--").arg(format!("{}@{host}", self.user));
        if self.user != "root" {
            command.args(["sudo", "-n"]);
        }
        command.args(words);
        Process::spawn(command, feed).map_err(|error| self.run_error(host, error))
    }

    /// The command's result if it has ended, and otherwise nothing, after a pause.
    async fn poll(&self, process: &mut Process, host: &str, words: &[&str], deadline: Instant) -> Result<Option<Output>, Error> {
        let Some(output) = process.try_output().map_err(|error| self.run_error(host, error))? else {
            if Instant::now() >= deadline {
                // A login may wait for a person, and say so.
                let quotation = process.quote();
                let separator = if quotation.is_empty() { "" } else { ": " };
                return Err(Error::unreachable(format!("`{}` has not ended in time on {host}{separator}{quotation}", words.join(" "))));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            return Ok(None);
        };

        let Output { code, reason, .. } = &output;
        let command = words.join(" ");
        let user = &self.user;
        match *code {
            SSH_FAILURE => Err(Error::unreachable(format!("cannot reach {user}@{host}: {reason}"))),
            COMMAND_NOT_FOUND => Err(Error::failed(format!("{host} lacks a program: {reason}. Install Concur's package there"))),
            USAGE_ERROR if is_from_terminal(&output.stdout) => Err(Error::failed(format!(
                "ssh has given `{command}` a terminal on {host}, through which a bundle cannot pass. Add -T to the program in --ssh"
            ))),
            USAGE_ERROR => Err(Error::failed(format!("{host} does not accept `{command}`: {reason}"))
                .with_advice("If its concur is older than this one, upgrade its package first")),
            0..=OWN_CODE_MAX => Ok(Some(output)),
            _ => Err(Error::failed(format!("{user}@{host} has answered `{command}` with the exit code {code}: {reason}"))
                .with_advice("To log in as another user, pass --ssh-user")),
        }
    }

    fn run_error(&self, host: &str, error: io::Error) -> Error {
        Error::failed(format!("cannot run {} for {host}: {error}", self.program))
    }
}

impl LockSession {
    /// Fails if the session has ended or fallen silent, so that another rollout may have begun.
    pub(super) fn check(&mut self, now: SystemTime) -> Result<(), Error> {
        let output = read_text(&self.process.stdout).unwrap_or_default();
        let fault = match self.process.child.try_wait() {
            Ok(None) if is_confirmed(&output, self.acquired_at, now) => return Ok(()),
            Ok(None) => "no longer answers",
            _ => "has ended",
        };

        // Its standard output has only the heartbeats.
        let quotation = quote_streams("", &read_text(&self.process.stderr).unwrap_or_default());
        let separator = if quotation.is_empty() { "" } else { ": " };
        Err(Error::unreachable(format!("the ssh session that kept other rollouts off {} {fault}{separator}{quotation}", self.host)))
    }
}

impl Process {
    fn spawn(mut command: Command, feed: impl FnOnce(ChildStdin) + Send + 'static) -> io::Result<Self> {
        let stdout = tempfile::tempfile()?;
        let stderr = tempfile::tempfile()?;
        let child = command.stdin(Stdio::piped()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn()?;

        let mut process = Self { child, stdout, stderr };
        if let Some(stdin) = process.child.stdin.take() {
            std::thread::Builder::new().spawn(move || feed(stdin))?;
        }
        Ok(process)
    }

    fn try_output(&mut self) -> io::Result<Option<Output>> {
        let status = self.child.try_wait()?;
        if self.stdout.metadata()?.len() + self.stderr.metadata()?.len() > OUTPUT_BYTES_MAX {
            return Err(io::Error::other(format!("it has printed more than {} MiB", OUTPUT_BYTES_MAX >> 20)));
        }
        status.map(|status| self.read_output(status)).transpose()
    }

    fn read_output(&self, status: ExitStatus) -> io::Result<Output> {
        let quotation = self.quote();
        let reason = if quotation.is_empty() { status.to_string() } else { quotation };
        Ok(Output { code: status.code().unwrap_or(SSH_FAILURE), stdout: read_text(&self.stdout)?, reason })
    }

    fn quote(&self) -> String {
        let stdout = read_text(&self.stdout).unwrap_or_default();
        quote_streams(&without_holder_id(&stdout), &read_text(&self.stderr).unwrap_or_default())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// ssh's configuration may put a user or a host into a shell command, as `ProxyCommand` does.
fn check_word(kind: &str, word: &str, punctuation: &str) -> Result<(), Error> {
    let is_plain = word.chars().all(|character| character.is_ascii_alphanumeric() || punctuation.contains(character));
    if is_plain && !word.is_empty() && !word.starts_with('-') {
        return Ok(());
    }
    Err(Error::invalid(format!("{word:?} is not a {kind} for ssh: use letters, digits and `{punctuation}`, and do not begin with `-`")))
}

fn read_text(file: &File) -> io::Result<String> {
    let mut bytes = vec![0; file.metadata()?.len().min(OUTPUT_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
