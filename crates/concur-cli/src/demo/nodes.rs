//! The nodes of a demo: child processes, their ports and their directory.

use crate::exit::{Exit, Failure, Outcome};
use concur::Strategy;
use std::cell::RefCell;
use std::fs::File;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The time that a node has to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Small, so that the demo starts quickly.
const SEGMENT_BYTES: &str = "8MiB";
const DIRECTORY_PREFIX: &str = "concur-demo-";

/// A demo node.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) client_port: u16,
    peer_port: u16,
    /// The process, while it runs. Holding it keeps the node's standard input open.
    child: Option<Child>,
}

/// The nodes of one demo.
#[derive(Debug)]
pub(crate) struct Nodes {
    pub(crate) directory: PathBuf,
    pub(crate) nodes: Vec<Node>,
    strategy: Strategy,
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

/// A starting demo may have created its lock file without having locked it yet.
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

impl Nodes {
    /// Starts `count` nodes.
    pub(crate) fn start(strategy: Strategy, count: usize) -> Outcome<Self> {
        let directory = std::env::temp_dir().join(format!("{DIRECTORY_PREFIX}{}", std::process::id()));
        let io_failure = |error: std::io::Error| Failure::new(Exit::Failure, format!("cannot use {}: {error}", directory.display()));
        std::fs::DirBuilder::new().mode(0o700).create(&directory).map_err(io_failure)?;
        let lock = File::create(directory.join("lock")).map_err(io_failure)?;
        lock.lock().map_err(io_failure)?;
        // Keep the ports bound until all are chosen, so that they are distinct.
        let mut reserved = Vec::new();
        let nodes = (0..count).map(|i| allocate_node(i, &mut reserved).map_err(io_failure)).collect::<Outcome<Vec<_>>>()?;
        drop(reserved);
        let mut all = Self { directory: directory.clone(), nodes, strategy, _lock: lock };
        for i in 0..count {
            all.spawn(i)?;
        }
        Ok(all)
    }

    /// Returns the index of the node with this name.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == name)
    }

    /// Starts one node that is not running.
    pub(crate) fn spawn(&mut self, i: usize) -> Outcome {
        let io_failure = |error: std::io::Error| Failure::new(Exit::Failure, format!("cannot start {}: {error}", self.nodes[i].name));
        let peer = |node: &Node| format!("{}=http://127.0.0.1:{}", node.name, node.peer_port);
        let cluster = self.nodes.iter().map(peer).collect::<Vec<_>>().join(",");
        let node = &self.nodes[i];
        let log = File::options().create(true).append(true).open(self.directory.join(format!("{}.log", node.name))).map_err(io_failure)?;
        let mut command = Command::new(std::env::current_exe().map_err(io_failure)?);
        // This process's `CONCUR_*` variables must not configure the nodes.
        for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("CONCUR_")) {
            command.env_remove(key);
        }
        command.arg("serve").args(["--name", &node.name]).arg("--data-dir").arg(self.directory.join(&node.name));
        let (client, peer) = (format!("http://127.0.0.1:{}", node.client_port), format!("http://127.0.0.1:{}", node.peer_port));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &cluster, "--initial-cluster-token", &self.directory.to_string_lossy()]);
        command.args(["--strategy", self.strategy.traits.name, "--log-segment-bytes", SEGMENT_BYTES, "--until-stdin-ends"]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn().map_err(io_failure)?;
        self.nodes[i].child = Some(child);
        Ok(())
    }

    /// Sends SIGKILL to a node. Returns its process ID, if it was running.
    pub(crate) fn kill(&mut self, i: usize) -> Option<u32> {
        let mut child = self.nodes[i].child.take()?;
        let pid = child.id();
        let killed = child.kill().and_then(|()| child.wait());
        killed.ok().map(|_| pid)
    }

    /// Whether a node is running.
    pub(crate) fn is_running(&mut self, i: usize) -> bool {
        self.nodes[i].child.as_mut().is_some_and(|child| child.try_wait().is_ok_and(|status| status.is_none()))
    }

    /// Returns the last lines of a node's log.
    pub(crate) fn log_tail(&self, i: usize) -> String {
        let text = std::fs::read_to_string(self.directory.join(format!("{}.log", self.nodes[i].name))).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    fn is_any_running(&mut self) -> bool {
        (0..self.nodes.len()).any(|i| self.is_running(i))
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
        for i in 0..self.nodes.len() {
            self.kill(i);
        }
        drop(std::fs::remove_dir_all(&self.directory));
    }
}

/// Sends SIGTERM to every node, kills those that do not exit in time, and removes the directory.
pub(crate) async fn stop(nodes: &RefCell<Nodes>) {
    nodes.borrow().terminate_all();
    let deadline = Instant::now() + STOP_TIMEOUT;
    while Instant::now() < deadline && nodes.borrow_mut().is_any_running() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    nodes.borrow_mut().clean_up();
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.clean_up();
    }
}

fn allocate_node(i: usize, reserved: &mut Vec<TcpListener>) -> std::io::Result<Node> {
    // Prefer etcd's default port for the first node, and the ports of etcd's local cluster examples for the next four.
    let preferred_port = match i {
        0 => 2379,
        1..=4 => (2379 + 10_000 * (i + 1)) as u16,
        _ => 0,
    };
    let mut free_port = || -> std::io::Result<u16> {
        reserved.push(TcpListener::bind(("127.0.0.1", 0))?);
        Ok(reserved[reserved.len() - 1].local_addr()?.port())
    };
    let (client_port, peer_port) = match preferred_port {
        1.. if is_port_free(preferred_port) && is_port_free(preferred_port + 1) => (preferred_port, preferred_port + 1),
        _ => (free_port()?, free_port()?),
    };
    Ok(Node { name: format!("n{}", i + 1), client_port, peer_port, child: None })
}

fn is_port_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}
