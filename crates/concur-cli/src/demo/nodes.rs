//! The nodes of a demo: child processes, their ports and their directory.

use super::geography::{BANK_REGIONS, distance_flags, region_of};
use crate::start::serve::TransportArg;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur::Strategy;
use std::cell::RefCell;
use std::fs::File;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The time that a node has to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The log segment size of the nodes. It is small, so that the demo starts quickly.
const SEGMENT_BYTES: &str = "8MiB";
const SYSTEM_FILE: &str = "system.toml";
const DIRECTORY_PREFIX: &str = "concur-demo-";
const ZOOKEEPER_PORT: u16 = 2181;

/// The kind of cluster that a demo runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DemoMode {
    Local,
    /// The nodes are in emulated regions.
    Global,
    /// The nodes are in two jurisdictions.
    Bank,
    /// The nodes run `concur zookeeper`.
    Zookeeper,
}

/// A demo node.
#[derive(Debug)]
pub(crate) struct DemoNode {
    pub(crate) name: String,
    pub(crate) client_port: u16,
    peer_port: u16,
    /// Keeps other demos off the preferred ports, which look free while this node starts or is stopped.
    _port_claim: Option<UdpSocket>,
    /// The process, while it runs. Holding it keeps the node's standard input open.
    child: Option<Child>,
}

/// The nodes of one demo.
#[derive(Debug)]
pub(crate) struct DemoCluster {
    pub(crate) directory: PathBuf,
    pub(crate) nodes: Vec<DemoNode>,
    strategy: Strategy,
    transport: TransportArg,
    mode: DemoMode,
    /// Each node's port for ZooKeeper's clients and its election port, in that mode.
    zookeeper_ports: Vec<(u16, u16)>,
    /// Locked while the demo runs, so that other demos can tell that it is alive.
    _lock: File,
}

/// Returns the directories of all demos, running or not.
pub(crate) fn demo_directories() -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(DIRECTORY_PREFIX)))
}

/// Whether the demo that created `directory` is still running.
pub(crate) fn is_alive(directory: &Path) -> bool {
    File::open(directory.join("lock")).is_ok_and(|lock| lock.try_lock().is_err())
}

/// How long a new demo directory is exempt from clean-up. A starting demo may have created its lock file without having locked it yet.
const STARTUP_GRACE: Duration = Duration::from_secs(1);

/// Removes the directories of demos that were killed.
pub(crate) fn remove_stale_directories() {
    let created_at = |directory: &Path| std::fs::metadata(directory.join("lock")).and_then(|lock| lock.modified());
    let is_old = |directory: &Path| created_at(directory).is_ok_and(|at| at.elapsed().is_ok_and(|age| age > STARTUP_GRACE));
    for directory in demo_directories().filter(|directory| is_old(directory) && !is_alive(directory)) {
        // This fails harmlessly for another user's directory.
        drop(std::fs::remove_dir_all(directory));
    }
}

impl DemoCluster {
    /// Starts `node_count` nodes.
    pub(crate) fn start(strategy: Strategy, transport: TransportArg, node_count: usize, mode: DemoMode) -> CliResult<Self> {
        let directory = std::env::temp_dir().join(format!("{DIRECTORY_PREFIX}{}", std::process::id()));
        let io_failure = |error: std::io::Error| Failure::new(ExitStatus::Failure, format!("cannot use {}: {error}", directory.display()));
        std::fs::DirBuilder::new().mode(0o700).create(&directory).map_err(io_failure)?;
        let lock = File::create(directory.join("lock")).map_err(io_failure)?;
        lock.lock().map_err(io_failure)?;
        // Keep the ports bound until all are chosen, so that they are distinct.
        let mut reserved_ports = Vec::new();
        let nodes = (0..node_count)
            .map(|node_index| allocate_node(node_index, &mut reserved_ports).map_err(io_failure))
            .collect::<CliResult<Vec<_>>>()?;
        let zookeeper_ports = (0..node_count).filter(|_| mode == DemoMode::Zookeeper);
        let zookeeper_ports = zookeeper_ports.map(|node_index| allocate_zookeeper_ports(node_index, &mut reserved_ports));
        let zookeeper_ports = zookeeper_ports.collect::<Result<_, _>>().map_err(io_failure)?;
        drop(reserved_ports);
        let mut cluster = Self { directory: directory.clone(), nodes, strategy, transport, mode, zookeeper_ports, _lock: lock };
        match mode {
            DemoMode::Local | DemoMode::Bank => {}
            DemoMode::Global => std::fs::write(directory.join(SYSTEM_FILE), cluster.members_with_regions()).map_err(io_failure)?,
            DemoMode::Zookeeper => cluster.write_zookeeper_files().map_err(io_failure)?,
        }
        for node_index in 0..node_count {
            cluster.spawn(node_index)?;
        }
        Ok(cluster)
    }

    fn members_with_regions(&self) -> String {
        let member = |(node_index, DemoNode { name, client_port, peer_port, .. }): (usize, &DemoNode)| {
            let addresses = format!("peer = \"127.0.0.1:{peer_port}\"\nclient = \"127.0.0.1:{client_port}\"");
            format!("[[members]]\nname = \"{name}\"\n{addresses}\nregion = \"{}\"\n", region_of(node_index))
        };
        self.nodes.iter().enumerate().map(member).collect()
    }

    /// Names each node as `zoo.cfg` does, and writes that file and `myid` into the node's directory.
    fn write_zookeeper_files(&mut self) -> std::io::Result<()> {
        let mut config = "dataDir=.\ntickTime=2000\nextendedTypesEnabled=true\n4lw.commands.whitelist=*\n".to_owned();
        for ((node, (client_port, election_port)), id) in self.nodes.iter_mut().zip(&self.zookeeper_ports).zip(1..) {
            node.name = format!("server.{id}");
            config += &format!("{}=127.0.0.1:{}:{election_port};127.0.0.1:{client_port}\n", node.name, node.peer_port);
        }
        for (node, id) in self.nodes.iter().zip(1..) {
            let directory = self.directory.join(&node.name);
            std::fs::create_dir(&directory)?;
            std::fs::write(directory.join("zoo.cfg"), &config)?;
            std::fs::write(directory.join("myid"), format!("{id}\n"))?;
        }
        Ok(())
    }

    pub(crate) fn zookeeper_ports(&self) -> Vec<u16> {
        self.zookeeper_ports.iter().map(|(client_port, _)| *client_port).collect()
    }

    /// The client addresses, separated by commas.
    pub(crate) fn endpoints(&self) -> String {
        self.nodes.iter().map(|node| format!("127.0.0.1:{}", node.client_port)).collect::<Vec<_>>().join(",")
    }

    /// Returns the index of the node with this name.
    pub(crate) fn index_of(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == name)
    }

    /// Starts one node that is not running.
    pub(crate) fn spawn(&mut self, node_index: usize) -> CliResult {
        let io_failure =
            |error: std::io::Error| Failure::new(ExitStatus::Failure, format!("cannot start {}: {error}", self.nodes[node_index].name));
        let node = &self.nodes[node_index];
        let log = File::options().create(true).append(true).open(self.directory.join(format!("{}.log", node.name))).map_err(io_failure)?;
        let mut command = own_command().map_err(io_failure)?;
        if self.mode == DemoMode::Zookeeper {
            command.current_dir(self.directory.join(&node.name)).env_remove("JVMFLAGS").env_remove("SERVER_JVMFLAGS");
            command.args(["zookeeper", "zoo.cfg", "--until-stdin-ends", "--strategy", self.strategy.traits.name]);
            command.args(["--native-address", &node.client_port.to_string()]);
        } else {
            self.add_serve_arguments(&mut command, node_index);
        }
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn().map_err(io_failure)?;
        self.nodes[node_index].child = Some(child);
        Ok(())
    }

    fn add_serve_arguments(&self, command: &mut Command, node_index: usize) {
        let node = &self.nodes[node_index];
        let peer = |node: &DemoNode| format!("{}=http://127.0.0.1:{}", node.name, node.peer_port);
        let initial_cluster = self.nodes.iter().map(peer).collect::<Vec<_>>().join(",");
        command.arg("serve").args(["--name", &node.name]).arg("--data-dir").arg(self.directory.join(&node.name));
        let (client, peer) = (format!("http://127.0.0.1:{}", node.client_port), format!("http://127.0.0.1:{}", node.peer_port));
        if self.mode == DemoMode::Global {
            command.arg("--config").arg(self.directory.join(SYSTEM_FILE)).args(distance_flags(node_index));
            // The tour's clients write until the demo ends.
            command.args(["--auto-compaction-retention", "10m"]);
        } else {
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer, "--initial-cluster", &initial_cluster]);
            command.args(["--strategy", self.strategy.traits.name]);
        }
        if self.mode == DemoMode::Bank {
            command.args(["--region", BANK_REGIONS[node_index]]);
        }
        command.args(["--initial-cluster-token", &self.directory.to_string_lossy()]);
        command.args(["--log-segment-bytes", SEGMENT_BYTES, "--until-stdin-ends"]);
        command.args(["--peer-transport", self.transport.name()]);
    }

    /// Sends SIGKILL to a node. Returns its process ID, if it was running.
    pub(crate) fn kill(&mut self, node_index: usize) -> Option<u32> {
        let mut child = self.nodes[node_index].child.take()?;
        let pid = child.id();
        let exit_status = child.kill().and_then(|()| child.wait());
        exit_status.ok().map(|_| pid)
    }

    /// Whether a node is running.
    pub(crate) fn is_running(&mut self, node_index: usize) -> bool {
        self.nodes[node_index].child.as_mut().is_some_and(|child| child.try_wait().is_ok_and(|status| status.is_none()))
    }

    /// Returns the last lines of a node's log.
    pub(crate) fn log_tail(&self, node_index: usize) -> String {
        let text = std::fs::read_to_string(self.directory.join(format!("{}.log", self.nodes[node_index].name))).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    fn is_any_running(&mut self) -> bool {
        (0..self.nodes.len()).any(|node_index| self.is_running(node_index))
    }

    fn terminate_all(&self) {
        for child in self.nodes.iter().filter_map(|node| node.child.as_ref()) {
            if let Some(pid) = i32::try_from(child.id()).ok().and_then(rustix::process::Pid::from_raw) {
                // The node may have exited already.
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            }
        }
    }

    fn clean_up(&mut self) {
        for node_index in 0..self.nodes.len() {
            self.kill(node_index);
        }
        drop(std::fs::remove_dir_all(&self.directory));
    }
}

/// A command that runs this program. This process's `CONCUR_*` variables must not configure it.
pub(crate) fn own_command() -> std::io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("CONCUR_")) {
        command.env_remove(key);
    }
    Ok(command)
}

/// Sends SIGTERM to every node, kills those that do not exit in time, and removes the directory.
pub(crate) async fn stop(nodes: &RefCell<DemoCluster>) {
    nodes.borrow().terminate_all();
    let deadline = Instant::now() + STOP_TIMEOUT;
    while Instant::now() < deadline && nodes.borrow_mut().is_any_running() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    nodes.borrow_mut().clean_up();
}

impl Drop for DemoCluster {
    fn drop(&mut self) {
        self.clean_up();
    }
}

fn allocate_node(node_index: usize, reserved_ports: &mut Vec<TcpListener>) -> std::io::Result<DemoNode> {
    // Prefer etcd's default port for the first node, and the ports of etcd's local cluster examples for the next four.
    let preferred_port = match node_index {
        0 => 2379,
        1..=4 => (2379 + 10_000 * (node_index + 1)) as u16,
        _ => 0,
    };
    let mut free_port = || -> std::io::Result<u16> {
        reserved_ports.push(TcpListener::bind(("127.0.0.1", 0))?);
        Ok(reserved_ports[reserved_ports.len() - 1].local_addr()?.port())
    };
    let port_claim = UdpSocket::bind(("127.0.0.1", preferred_port)).ok();
    let (client_port, peer_port) = match preferred_port {
        1.. if port_claim.is_some() && is_port_free(preferred_port) && is_port_free(preferred_port + 1) => {
            (preferred_port, preferred_port + 1)
        }
        _ => (free_port()?, free_port()?),
    };
    Ok(DemoNode { name: format!("n{}", node_index + 1), client_port, peer_port, _port_claim: port_claim, child: None })
}

/// Returns a client port, ZooKeeper's usual one if that is free, and an election port.
fn allocate_zookeeper_ports(node_index: usize, reserved_ports: &mut Vec<TcpListener>) -> std::io::Result<(u16, u16)> {
    let mut reserve = |preferred_port: u16| {
        let listener = TcpListener::bind(("127.0.0.1", preferred_port)).or_else(|_| TcpListener::bind(("127.0.0.1", 0)))?;
        listener.local_addr().map(|address| address.port()).inspect(|_| reserved_ports.push(listener))
    };
    Ok((reserve(ZOOKEEPER_PORT + node_index as u16)?, reserve(0)?))
}

fn is_port_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demos_that_start_together_get_different_ports() {
        let mut reserved_ports = Vec::new();
        let [first, second] = [(); 2].map(|()| allocate_node(0, &mut reserved_ports).unwrap());
        assert_ne!(first.client_port, second.client_port);
    }
}
