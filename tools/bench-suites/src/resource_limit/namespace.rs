//! `Namespace` is an anonymous network namespace, which disappears with its processes. The test kit includes this file too.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

#[derive(Debug)]
pub(super) struct Namespace {
    /// A shell in the namespace, which exits with this process.
    holder: Child,
}

impl Namespace {
    pub(super) fn create() -> Result<Namespace, String> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo ready; read -r _"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = command.spawn().map_err(|error| format!("cannot start unshare, from util-linux: {error}"))?;
        // Until the shell prints its line, the process may still be in the machine's own namespace.
        if holder.stdout.take().and_then(|stdout| BufReader::new(stdout).lines().next()).is_some_and(|line| line.is_ok()) {
            let namespace = Namespace { holder };
            return namespace.run("ip link set lo up").map(|()| namespace);
        }
        let output = holder.wait_with_output().map_err(|error| format!("unshare: {error}"))?;
        Err(format!("cannot create a network namespace: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }

    /// Connects a new `interface` of this namespace to a new `port` of a bridge in the calling thread's.
    pub(super) fn attach(&self, interface: &str, address: &str, bridge: &str, port: &str) -> Result<(), String> {
        run(&format!("ip link add name {port} up master {bridge} type veth peer name {interface} netns {}", self.holder.id()))?;
        self.run(&format!("ip link set dev {interface} up"))?;
        self.run(&format!("ip address add {address}/24 dev {interface}"))
    }

    pub(super) fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.holder.id())
    }

    pub(super) fn launcher(&self) -> Vec<String> {
        vec!["nsenter".into(), format!("--net={}", self.path())]
    }

    pub(super) fn run(&self, command_line: &str) -> Result<(), String> {
        run(&format!("{} {command_line}", self.launcher().join(" ")))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        drop((self.holder.kill(), self.holder.wait()));
    }
}

/// Runs a command in the calling thread's namespace.
pub(super) fn run(command_line: &str) -> Result<(), String> {
    let (program, arguments) = command_line.split_once(' ').unwrap_or((command_line, ""));
    let output = Command::new(program).args(arguments.split(' ')).env("LC_ALL", "C").output();
    let output = output.map_err(|error| format!("cannot start {program}; install iproute2 and util-linux: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("`{command_line}` (from iproute2) failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
