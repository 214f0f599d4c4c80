//! `Cli` runs the `concur` command line against a cluster.

use super::{Cluster, Server};
use crate::{CERTIFICATES, ROOT_PASSWORD, client_command, text, wait_for};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::{Command, Output};

/// The endpoints and credentials of client commands. They are environment variables, so a command's own flags override them.
///
/// Commands run in the cluster's directory. A command line is split at white space, and `''` is an empty word.
#[derive(Debug, Clone)]
pub struct Cli<'a> {
    cluster: &'a Cluster,
    env: BTreeMap<&'static str, String>,
}

impl Cluster {
    /// A client of the initial members.
    pub fn cli(&self) -> Cli<'_> {
        self.cli_at(&self.initial_members)
    }

    /// A client of some members. It trusts the certificates of [`with_tls`](Self::with_tls), and logs in if `root` has a password.
    pub fn cli_at(&self, members: &[usize]) -> Cli<'_> {
        let mut env = BTreeMap::from([("CONCUR_ENDPOINTS", self.endpoints(members))]);
        if self.has_certificates {
            env.insert("CONCUR_CACERT", format!("{CERTIFICATES}/ca.pem"));
        }
        if self.has_root_password {
            env.insert("CONCUR_USER", format!("root:{ROOT_PASSWORD}"));
        }
        Cli { cluster: self, env }
    }

    /// An offline restore, such as `backup restore FILE`, that creates a member's data directory.
    pub fn restore_command(&self, i: usize, line: &str) -> Command {
        let mut command = self.cli_at(&[i]).command(line);
        command.args(self.restore_flags(i));
        command
    }

    /// Runs a [`restore_command`](Self::restore_command) and asserts that it succeeds.
    #[track_caller]
    pub fn restore(&self, i: usize, line: &str) -> Output {
        self.assert_success(&mut self.restore_command(i, line))
    }

    /// Runs a command and asserts that it succeeds. The failure message has the members' logs.
    #[track_caller]
    pub fn assert_success(&self, command: &mut Command) -> Output {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{command:?}\n{}{}\n{}", text(&output.stdout), text(&output.stderr), self.log_tails());
        output
    }
}

impl Cli<'_> {
    /// The same client without a user.
    pub fn anonymous(mut self) -> Self {
        self.env.remove("CONCUR_USER");
        self
    }

    /// The same client with `IDENTITY.crt`, trusting `ca_file`. Both are in [`CERTIFICATES`].
    pub fn with_certificate(mut self, identity: &str, ca_file: &str) -> Self {
        self.env.insert("CONCUR_CERT", format!("{CERTIFICATES}/{identity}.crt"));
        self.env.insert("CONCUR_KEY", format!("{CERTIFICATES}/{identity}.key"));
        self.env.insert("CONCUR_CACERT", format!("{CERTIFICATES}/{ca_file}"));
        self
    }

    /// A command for a test to change or run. It runs the binary with which the cluster was created, which must be Concur's.
    pub fn command(&self, line: &str) -> Command {
        let (Server::Concur(binary) | Server::Etcd(binary)) = &self.cluster.server;
        let words = line.split_whitespace().map(|word| if word == "''" { "" } else { word });
        let mut command = client_command(binary);
        command.args(words).envs(&self.env).current_dir(&*self.cluster.dir);
        command
    }

    /// Runs a command, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        text(&self.cluster.assert_success(&mut self.command(line)).stdout)
    }

    /// Like [`run`](Self::run), with `-o json`.
    #[track_caller]
    pub fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.run(&format!("{line} -o json"))).unwrap()
    }

    /// Repeats a command until it succeeds, and returns its standard output.
    #[track_caller]
    pub fn retry(&self, line: &str) -> String {
        text(&self.retry_until(line, |output| output.status.success()).stdout)
    }

    /// Repeats a command until its output is the expected one.
    #[track_caller]
    pub fn retry_until(&self, line: &str, is_expected: impl Fn(&Output) -> bool) -> Output {
        let last_text = RefCell::new(String::new());
        let attempt = || {
            let output = self.command(line).output().unwrap();
            last_text.replace(text(&output.stdout) + &text(&output.stderr));
            is_expected(&output).then_some(output)
        };
        wait_for(|| format!("`{line}`, which last printed:\n{}\n{}", last_text.borrow(), self.cluster.log_tails()), attempt)
    }
}
