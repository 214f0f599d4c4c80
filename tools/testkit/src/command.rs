//! Commands that run to completion, and assertions on their output.

use crate::{CALL_TIMEOUT, TIMEOUT};
use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output};

/// A command that runs `binary` with `name` as `argv[0]`, without the environment variables that would configure Concur or etcd.
pub fn clean_command(binary: impl AsRef<OsStr>, name: &str) -> Command {
    let mut command = Command::new(binary);
    for (variable, _) in std::env::vars_os() {
        if ["CONCUR_", "ETCD_", "NOTIFY_SOCKET", "JVMFLAGS", "SERVER_JVMFLAGS"]
            .iter()
            .any(|prefix| variable.to_string_lossy().starts_with(prefix))
        {
            command.env_remove(variable);
        }
    }
    command.arg0(name).env("NO_COLOR", "1");
    command
}

/// A [`clean_command`] for `concur`, with the testkit's time limits. A test of a timeout passes its own `--timeout` or `--wait-time`.
pub fn client_command(binary: impl AsRef<OsStr>) -> Command {
    let mut command = clean_command(binary, "concur");
    command.env("CONCUR_TIMEOUT", format!("{}s", CALL_TIMEOUT.as_secs()));
    command.env("CONCUR_WAIT_TIME", format!("{}s", TIMEOUT.as_secs()));
    command
}

/// Extension methods that run a command in a test.
pub trait CommandExt {
    /// Runs the command, asserts that it succeeds, and returns its standard output.
    fn assert_success(&mut self) -> String;

    /// Runs the command with `-o json`, asserts that it succeeds, and parses its output.
    fn json_output(&mut self) -> serde_json::Value;

    /// Runs the command and calls [`assert_fails_with`].
    fn assert_fails_with(&mut self, code: i32, fragments: &[&str]);

    /// The same command behind a wrapper that executes its arguments, such as `ip netns exec NAME`.
    fn with_wrapper(&self, wrapper: &[&str]) -> Command;

    /// The same command, executed by a shell after `script`, such as `ulimit -v 1000000`.
    fn with_shell_setup(&self, script: &str) -> Command {
        self.with_wrapper(&["sh", "-c", &format!("{script} && exec \"$0\" \"$@\"")])
    }
}

impl CommandExt for Command {
    #[track_caller]
    fn assert_success(&mut self) -> String {
        let output = self.output().unwrap();
        assert!(output.status.success(), "{self:?}: {}\n{}{}", output.status, text(&output.stdout), text(&output.stderr));
        text(&output.stdout)
    }

    #[track_caller]
    fn json_output(&mut self) -> serde_json::Value {
        serde_json::from_str(&self.args(["-o", "json"]).assert_success()).unwrap()
    }

    #[track_caller]
    fn assert_fails_with(&mut self, code: i32, fragments: &[&str]) {
        assert_fails_with(&self.output().unwrap(), code, fragments);
    }

    fn with_wrapper(&self, wrapper: &[&str]) -> Command {
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]).arg(self.get_program()).args(self.get_args());
        for (name, value) in self.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }
}

/// Asserts that a command exited with `code` and wrote each fragment to standard error.
#[track_caller]
pub fn assert_fails_with(output: &Output, code: i32, fragments: &[&str]) {
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    for fragment in fragments {
        assert!(stderr.contains(fragment), "{fragment:?} is not in: {stderr}");
    }
}

/// Converts a process's output to text, replacing invalid UTF-8.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
