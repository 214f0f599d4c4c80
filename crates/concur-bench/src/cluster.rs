//! A cluster of real processes on this machine, started for a measurement and gone after it.
//!
//! Concur and etcd take the same flags, so that one description starts either. Every node gets free ports of the loopback
//! interface and an empty data directory. A cluster is ready when every node has acknowledged a put. It is ended by
//! dropping it; should this process die first, however it dies, a small shell that waits on a pipe from it ends the nodes
//! and removes their data.
//!
//! What is not here: clusters on several machines, TLS.

mod members;

use std::fs::{self, File};
use std::io::Read;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::{StatusRequest, StatusResponse};

use crate::BenchError;
use crate::load;
use crate::syncs;
use crate::wire::{Call, Caller, Endpoint, Failure, Link};
use members::Members;

/// Nodes of a cluster.
pub(crate) const NODES: usize = 3;
/// How long a cluster may take until every node acknowledges a put.
const READY_WITHIN: Duration = Duration::from_secs(30);
/// How long a member may take to join or to come back.
const CHANGED_WITHIN: Duration = Duration::from_secs(900);
/// How often readiness is asked for.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// How long one question may wait for its answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Attempts to start a cluster: another program may take a port between its choice and its use.
const STARTS_MAX: usize = 3;
/// How many of a failed node's last messages are shown.
const MESSAGES_SHOWN: usize = 12;

/// How long something took that happened to a cluster.
pub(crate) struct Took {
    pub(crate) time: Duration,
    /// When a member was promoted, if one was.
    pub(crate) promoted: Option<Duration>,
    /// Whether the benchmark stopped waiting for that member to serve.
    pub(crate) given_up: bool,
}

impl From<Duration> for Took {
    fn from(time: Duration) -> Self {
        Self { time, promoted: None, given_up: false }
    }
}

/// A program that serves etcd's API and how it is started.
#[derive(Debug, Clone)]
pub(crate) struct System {
    /// Its name in tables.
    pub(crate) name: String,
    pub(crate) program: PathBuf,
    /// Arguments before the flags that all systems share.
    pub(crate) leading: Vec<String>,
    /// Arguments after them.
    pub(crate) trailing: Vec<String>,
}

/// A running cluster.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    /// Processes that do nothing but take processor time.
    busy: Vec<Child>,
    dir: PathBuf,
    guard: Option<Child>,
    keep: bool,
}

struct Node {
    name: String,
    client: Endpoint,
    /// The settings for its start and restarts.
    entry: Entry,
    process: Child,
}

/// How a node comes into its cluster.
#[derive(Debug, Clone)]
struct Entry {
    /// Its ports for clients and for peers.
    ports: (u16, u16),
    /// All members, as a flag names them.
    members: String,
    /// `new` or `existing`.
    state: &'static str,
    /// The member's id, where it was added to a running cluster.
    id: Option<u64>,
}

fn peer_url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// How a cluster is started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start<'a> {
    pub(crate) system: &'a System,
    /// Its directory, made and removed by the cluster, within one of this program's own that may go when it is empty.
    pub(crate) dir: &'a Path,
    /// Whether the nodes' synchronisations are traced.
    pub(crate) traced: bool,
    /// Whether data and messages stay when the cluster ends.
    pub(crate) keep: bool,
    /// Extra arguments for each node. If empty, the cluster has [`NODES`] nodes without any.
    pub(crate) apart: &'a [Vec<String>],
}

impl Cluster {
    /// Starts the nodes and waits until each acknowledges a put.
    pub(crate) fn start(start: Start) -> Result<Cluster, BenchError> {
        let mut attempt = 1;
        loop {
            match Cluster::start_once(start) {
                Err(BenchError::NodeEnded { .. }) if attempt < STARTS_MAX => attempt += 1,
                outcome => return outcome,
            }
        }
    }

    fn start_once(start: Start) -> Result<Cluster, BenchError> {
        fs::create_dir_all(start.dir).map_err(|error| at(start.dir, error))?;
        // Built up in place, so that whatever fails, the nodes started so far are ended with it.
        let mut cluster = Cluster { nodes: Vec::new(), busy: Vec::new(), dir: start.dir.to_owned(), guard: None, keep: start.keep };
        let count = if start.apart.is_empty() { NODES } else { start.apart.len() };
        let ports = free_ports(2 * count)?;
        let (clients, peers) = ports.split_at(count);
        let members: Vec<String> = (0..count).map(|node| format!("n{}={}", node + 1, peer_url(peers[node]))).collect();
        for node in 0..count {
            let entry = Entry { ports: (clients[node], peers[node]), members: members.join(","), state: "new", id: None };
            let started = Node::start(start, node, entry)?;
            cluster.nodes.push(started);
            cluster.renew_guard()?;
        }
        cluster.wait_ready()?;
        Ok(cluster)
    }

    /// Adds a member, and measures from its start until it acknowledges a put after its promotion.
    pub(crate) fn join(&mut self, start: Start) -> Result<Took, BenchError> {
        let (runtime, place, ports) = (load::runtime()?, self.nodes.len(), free_ports(2)?);
        let url = peer_url(ports[1]);
        let (server, within) = (&self.nodes[0].client, CHANGED_WITHIN);
        let id = runtime.block_on(async { Members::through(server)?.add(&url, within).await })?;
        let members = format!("{},n{}={url}", self.nodes[0].entry.members, place + 1);
        let entry = Entry { ports: (ports[0], ports[1]), members, state: "existing", id: Some(id) };
        let began = Instant::now();
        self.nodes.push(Node::start(start, place, entry)?);
        self.renew_guard()?;
        let server = &self.nodes[0].client;
        runtime.block_on(async { Members::through(server)?.promote(id, within).await })?;
        let promoted = began.elapsed();
        // etcd promotes a learner that has yet to load its snapshot, and that one votes only once it has applied its promotion.
        let given_up = self.wait_for(place, READY_WITHIN).is_err();
        self.check_alive()?;
        Ok(Took { time: began.elapsed(), promoted: Some(promoted), given_up })
    }

    /// Removes the member that joined last, and deletes its data.
    pub(crate) fn leave(&mut self) -> Result<(), BenchError> {
        let Some(id) = self.nodes.last().and_then(|node| node.entry.id) else { return Ok(()) };
        let server = &self.nodes[0].client;
        load::runtime()?.block_on(async { Members::through(server)?.remove(id, CHANGED_WITHIN).await })?;
        if let Some(mut node) = self.nodes.pop() {
            let guarded = self.renew_guard();
            end(&mut node.process);
            guarded?;
            drop(fs::remove_dir_all(self.dir.join(&node.name)));
        }
        Ok(())
    }

    /// Kills a node and starts it again; returns how long it took from then until it acknowledged a put.
    pub(crate) fn restart(&mut self, start: Start, place: usize) -> Result<Duration, BenchError> {
        let mut node = self.nodes.remove(place);
        let guarded = self.renew_guard();
        end(&mut node.process);
        guarded?;
        let began = Instant::now();
        self.nodes.insert(place, Node::start(start, place, node.entry)?);
        self.renew_guard()?;
        self.wait_for(place, CHANGED_WITHIN)?;
        Ok(began.elapsed())
    }

    /// Kills all nodes, starts them again, and waits until each acknowledges a put.
    pub(crate) fn restart_all(&mut self, start: Start) -> Result<(), BenchError> {
        self.end_nodes();
        for Node { entry, .. } in std::mem::take(&mut self.nodes) {
            self.nodes.push(Node::start(start, self.nodes.len(), entry)?);
            self.renew_guard()?;
        }
        (0..self.nodes.len()).try_for_each(|place| self.wait_for(place, CHANGED_WITHIN))
    }

    /// Runs this many busy processes beside the nodes, each competing for a core.
    pub(crate) fn keep_busy(&mut self, processes: usize) -> Result<(), BenchError> {
        let mut before = std::mem::take(&mut self.busy);
        let guarded = self.renew_guard();
        before.iter_mut().for_each(end);
        guarded?;
        for _ in 0..processes {
            let mut command = Command::new("sh");
            command.args(["-c", "while :; do :; done"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            own_group(&mut command);
            let started = command.spawn().map_err(|error| BenchError::Failed(format!("a busy process cannot start: {error}")))?;
            self.busy.push(started);
            self.renew_guard()?;
        }
        Ok(())
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.id()).collect()
    }

    /// All nodes' endpoints, in the order of their names.
    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.nodes.iter().map(|node| node.client.clone()).collect()
    }

    /// The leader's index; `None` if there is no leader or the nodes cannot say.
    pub(crate) fn leader(&self) -> Result<Option<usize>, BenchError> {
        let runtime = load::runtime()?;
        let leader = runtime.block_on(async {
            for (place, node) in self.nodes.iter().enumerate() {
                let mut caller = Caller::new(Link::new(node.client.clone(), ANSWER_WITHIN), ANSWER_WITHIN);
                let Ok(status) = caller.call::<StatusResponse>(Call::Status, &StatusRequest::default()).await else { continue };
                if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Some(place);
                }
            }
            None
        });
        Ok(leader)
    }

    /// Ends the nodes and returns what was traced of each.
    pub(crate) fn end_and_read_traces(mut self) -> Result<Vec<String>, BenchError> {
        self.end_nodes();
        let deadline = Instant::now() + READY_WITHIN;
        let mut traces = Vec::new();
        for node in &self.nodes {
            let path = trace_file(&self.dir, &node.name);
            // The tracer is not a child of this process; its last line shows that it has finished.
            loop {
                let trace = fs::read_to_string(&path).map_err(|error| at(&path, error))?;
                let ended = format!("{} ", node.process.id());
                if trace.lines().rev().any(|line| line.starts_with(&ended) && line.contains("+++ killed by SIGKILL +++")) {
                    traces.push(trace);
                    break;
                }
                if Instant::now() > deadline {
                    return Err(BenchError::Failed(format!("strace did not finish {}", path.display())));
                }
                thread::sleep(ASK_EVERY);
            }
        }
        Ok(traces)
    }

    /// Starts the shell that ends the present nodes when this process is gone, in place of the one for fewer nodes.
    fn renew_guard(&mut self) -> Result<(), BenchError> {
        let remove =
            if self.keep { ":" } else { "for i in 1 2 3 4 5; do rm -rf -- \"$dir\" 2>/dev/null && break; done; rmdir -- \"${dir%/*}\"" };
        let script = format!("dir=$1; shift; read -r _; kill -9 \"$@\" 2>/dev/null; {remove}");
        let mut command = Command::new("sh");
        command.arg("-c").arg(script).arg("sh").arg(&self.dir);
        command.args(self.pids().into_iter().chain(self.busy.iter().map(Child::id)).map(|pid| pid.to_string()));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        own_group(&mut command);
        let guard =
            command.spawn().map_err(|error| BenchError::Failed(format!("the shell that guards the nodes cannot start: {error}")))?;
        // The old one goes last, so that an interrupt always finds a guard.
        self.end_guard();
        self.guard = Some(guard);
        Ok(())
    }

    /// The guard goes first, so that it never acts on a process number that has been given to another.
    fn end_guard(&mut self) {
        if let Some(mut guard) = self.guard.take() {
            end(&mut guard);
        }
    }

    fn end_nodes(&mut self) {
        self.end_guard();
        self.busy.iter_mut().chain(self.nodes.iter_mut().map(|node| &mut node.process)).for_each(end);
    }

    fn wait_ready(&mut self) -> Result<(), BenchError> {
        (0..self.nodes.len()).try_for_each(|place| self.wait_for(place, READY_WITHIN))
    }

    /// Waits until a node acknowledges a put.
    fn wait_for(&mut self, place: usize, within: Duration) -> Result<(), BenchError> {
        let runtime = load::runtime()?;
        let deadline = Instant::now() + within;
        loop {
            self.check_alive()?;
            let node = &self.nodes[place];
            let Err(failure) = runtime.block_on(load::probe(&node.client, ANSWER_WITHIN)) else { return Ok(()) };
            if Instant::now() > deadline {
                return Err(self.not_ready(place, within, failure));
            }
            thread::sleep(ASK_EVERY);
        }
    }

    /// An error if a node has ended by itself.
    pub(crate) fn check_alive(&mut self) -> Result<(), BenchError> {
        for node in &mut self.nodes {
            if let Ok(Some(status)) = node.process.try_wait() {
                let messages = last_lines(&message_file(&self.dir, &node.name));
                return Err(BenchError::NodeEnded { node: node.name.clone(), status: status.to_string(), messages });
            }
        }
        Ok(())
    }

    fn not_ready(&self, place: usize, within: Duration, failure: Failure) -> BenchError {
        let node = &self.nodes[place];
        let messages = last_lines(&message_file(&self.dir, &node.name));
        let waited_s = within.as_secs();
        BenchError::Failed(format!(
            "node {} at {} acknowledged no put within {waited_s} s: {failure}; its last messages:\n{messages}",
            node.name, node.client
        ))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.end_nodes();
        if !self.keep {
            // Left-over data hurts nobody; a tracer may still be writing its last line.
            drop(fs::remove_dir_all(&self.dir));
        }
    }
}

impl Node {
    fn start(start: Start, node: usize, entry: Entry) -> Result<Node, BenchError> {
        let name = format!("n{}", node + 1);
        let (client, peer) = entry.ports;
        let (client_url, peer_url) = (format!("http://127.0.0.1:{client}"), peer_url(peer));
        let data_dir = start.dir.join(&name);
        let messages = message_file(start.dir, &name);
        let log = File::options().create(true).append(true).open(&messages).map_err(|error| at(&messages, error))?;
        let second = log.try_clone().map_err(|error| at(&messages, error))?;
        let mut line = if start.traced { syncs::tracer(&trace_file(start.dir, &name)) } else { Vec::new() };
        line.push(start.system.program.display().to_string());
        line.extend(start.system.leading.iter().cloned());
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]);
        command.args(["--name", &name]).arg("--data-dir").arg(&data_dir);
        command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
        command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
        command.args([
            "--initial-cluster",
            &entry.members,
            "--initial-cluster-state",
            entry.state,
            "--initial-cluster-token",
            "concur-bench",
        ]);
        command.args(&start.system.trailing).args(start.apart.get(node).into_iter().flatten());
        command.stdin(Stdio::null()).stdout(log).stderr(second);
        own_group(&mut command);
        let process = command.spawn().map_err(|error| BenchError::Failed(format!("{} cannot be started: {error}", line[0])))?;
        Ok(Node { name, client: Endpoint::loopback(client), entry, process })
    }
}

fn message_file(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.log"))
}

fn trace_file(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.strace"))
}

fn last_lines(path: &Path) -> String {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|mut file| file.read_to_end(&mut text));
    if read.is_err() {
        return String::new();
    }
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(MESSAGES_SHOWN)..].join("\n")
}

/// Ends a child and waits for it; one that has ended already is no error.
fn end(child: &mut Child) {
    drop(child.kill());
    drop(child.wait());
}

/// A signal from the terminal reaches only this program, which then ends its nodes in order.
fn own_group(command: &mut Command) {
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(command, 0);
}

fn at(path: &Path, error: std::io::Error) -> BenchError {
    BenchError::Failed(format!("{}: {error}", path.display()))
}

/// Ports that are free at this moment; all are held until all are found, so that none comes twice.
fn free_ports(count: usize) -> Result<Vec<u16>, BenchError> {
    let listeners: Result<Vec<TcpListener>, _> = (0..count).map(|_| TcpListener::bind(("127.0.0.1", 0))).collect();
    let ports = listeners.and_then(|listeners| listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect());
    ports.map_err(|error| BenchError::Failed(format!("no free ports on the loopback interface: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_port_is_its_own() {
        let mut ports = free_ports(2 * NODES).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 2 * NODES);
    }

    #[test]
    fn a_program_that_ends_at_once_is_reported_and_leaves_nothing_behind() {
        let dir = std::env::temp_dir().join(format!("concur-bench-test-{}", std::process::id()));
        let system = System {
            name: "failing".into(),
            program: "sh".into(),
            leading: vec!["-c".into(), "echo this cannot work; exit 7".into()],
            trailing: Vec::new(),
        };
        let outcome = Cluster::start(Start { system: &system, dir: &dir, traced: false, keep: false, apart: &[] });
        let error = outcome.err().expect("the nodes ended").to_string();
        assert!(error.contains("exit status: 7"), "{error}");
        assert!(error.contains("this cannot work"), "{error}");
        assert!(!dir.exists());
    }
}
