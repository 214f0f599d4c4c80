//! A local cluster of real processes that lives for one measurement.
//!
//! Concur and etcd accept the same flags, so the same code starts either. Every node gets free loopback ports and an empty data directory.
//! A cluster is ready when every node has acknowledged a put. Dropping it stops the nodes. If this process dies first, for any reason, a
//! watchdog shell that waits on a pipe kills the nodes and removes their data.
//!
//! Multi-machine clusters and TLS are not supported.

mod membership;

use std::fs::{self, File};
use std::io::Read;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::{StatusRequest, StatusResponse};

use crate::delayed_link::{DelayedLinks, Relay};
use crate::sync_trace;
use concur_bench::grpc_client::{CallError, Endpoint, RpcMethod, SharedConnection, UnaryClient};
use concur_bench::{BenchError, load};
use membership::MembershipClient;

/// The default cluster size.
pub(crate) const DEFAULT_NODE_COUNT: usize = 3;
/// How long to wait for every node to acknowledge a put.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a member to join or restart.
const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(900);
/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of a single readiness or status request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Starting is retried because another process may bind a chosen port before the node does.
const START_ATTEMPTS_MAX: usize = 3;
/// The number of log lines shown for a failed node.
const LOG_TAIL_LINES: usize = 12;

/// The timing of a cluster event, such as a join or a restart.
pub(crate) struct EventTiming {
    pub(crate) elapsed: Duration,
    /// The time until the member was promoted, if the event included a promotion.
    pub(crate) time_to_promotion: Option<Duration>,
    /// Whether the benchmark timed out waiting for that member to serve.
    pub(crate) has_timed_out: bool,
}

impl From<Duration> for EventTiming {
    fn from(elapsed: Duration) -> Self {
        Self { elapsed, time_to_promotion: None, has_timed_out: false }
    }
}

/// A binary that serves etcd's API, with its arguments.
#[derive(Debug, Clone)]
pub(crate) struct SystemUnderTest {
    /// The name shown in reports.
    pub(crate) name: String,
    pub(crate) binary: PathBuf,
    /// Arguments before the flags common to all systems.
    pub(crate) leading_args: Vec<String>,
    /// Arguments after the common flags.
    pub(crate) trailing_args: Vec<String>,
}

/// A running cluster.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    /// CPU-bound processes that compete with the nodes.
    busy_processes: Vec<Child>,
    dir: PathBuf,
    watchdog: Option<Child>,
    keep_data: bool,
    /// The relays between the nodes, which stop when they are dropped.
    _links: Option<DelayedLinks>,
}

struct Node {
    name: String,
    client_endpoint: Endpoint,
    /// The settings used for the first start and for restarts.
    bootstrap: BootstrapConfig,
    process: Child,
}

/// The settings with which a node bootstraps or joins its cluster.
#[derive(Debug, Clone)]
struct BootstrapConfig {
    host: Host,
    /// The client port and the peer port.
    ports: (u16, u16),
    /// The value of `--initial-cluster`.
    initial_cluster: String,
    /// `new` or `existing`.
    initial_cluster_state: &'static str,
    /// The member ID, if the node was added to a running cluster.
    member_id: Option<u64>,
}

/// Where a node runs. The default is this machine's loopback interface.
#[derive(Debug, Clone)]
pub(crate) struct Host {
    /// The command prefix that executes a program on the host, without forking.
    pub(crate) launcher: Vec<String>,
    pub(crate) client_address: Ipv4Addr,
    pub(crate) peer_address: Ipv4Addr,
    /// The relay through which the other nodes reach this one.
    pub(crate) relay: Option<Arc<Relay>>,
}

impl Default for Host {
    fn default() -> Self {
        Self { launcher: Vec::new(), client_address: Ipv4Addr::LOCALHOST, peer_address: Ipv4Addr::LOCALHOST, relay: None }
    }
}

impl Host {
    fn peer_url(&self, port: u16) -> String {
        format!("http://{}:{port}", self.peer_address)
    }

    fn advertised_peer_url(&self, port: u16) -> String {
        self.peer_url(self.relay.as_ref().map_or(port, |relay| relay.port))
    }
}

/// Options for starting a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterOptions<'a> {
    pub(crate) system: &'a SystemUnderTest,
    /// The directory that the cluster creates and removes. Its parent belongs to this process and may be removed once empty.
    pub(crate) dir: &'a Path,
    /// Whether to trace the nodes' disk syncs.
    pub(crate) trace_syncs: bool,
    /// Whether to keep data and logs after the cluster stops.
    pub(crate) keep_data: bool,
    /// Extra arguments for each node. If empty, the cluster has [`DEFAULT_NODE_COUNT`] nodes without any.
    pub(crate) node_args: &'a [Vec<String>],
}

impl Cluster {
    /// Starts the nodes and waits until each acknowledges a put.
    pub(crate) fn start(options: ClusterOptions) -> Result<Cluster, BenchError> {
        Cluster::start_on_hosts(options, &[])
    }

    /// Like [`start`](Self::start), with a host for each node. Nodes without one use the loopback interface.
    pub(crate) fn start_on_hosts(options: ClusterOptions, hosts: &[Host]) -> Result<Cluster, BenchError> {
        let mut attempt = 1;
        loop {
            match Cluster::start_once(options, hosts) {
                Err(BenchError::NodeExited { .. }) if attempt < START_ATTEMPTS_MAX => attempt += 1,
                outcome => return outcome,
            }
        }
    }

    /// Starts nodes that reach each other through relays, with the given round trip between each pair.
    pub(crate) fn start_at_distances(
        system: &SystemUnderTest,
        dir: &Path,
        node_count: usize,
        round_trip: impl Fn(usize, usize) -> Duration,
    ) -> Result<Cluster, BenchError> {
        let links = DelayedLinks::start(node_count, round_trip)
            .map_err(|error| BenchError::MeasurementFailed(format!("cannot start the relays: {error}")))?;
        let hosts: Vec<Host> = links.relays.iter().map(|relay| Host { relay: Some(relay.clone()), ..Host::default() }).collect();

        let node_args = &vec![Vec::new(); node_count];
        let options = ClusterOptions { system, dir, trace_syncs: false, keep_data: false, node_args };
        let mut cluster = Cluster::start_on_hosts(options, &hosts)?;
        cluster._links = Some(links);
        Ok(cluster)
    }

    fn start_once(options: ClusterOptions, hosts: &[Host]) -> Result<Cluster, BenchError> {
        fs::create_dir_all(options.dir).map_err(|error| path_error(options.dir, error))?;
        // Construct the cluster first, so that on any failure its `Drop` kills the nodes already started.
        let mut cluster = Cluster {
            nodes: Vec::new(),
            busy_processes: Vec::new(),
            dir: options.dir.to_owned(),
            watchdog: None,
            keep_data: options.keep_data,
            _links: None,
        };
        let node_count = if options.node_args.is_empty() { DEFAULT_NODE_COUNT } else { options.node_args.len() };
        let ports = free_ports(2 * node_count)?;
        let (client_ports, peer_ports) = ports.split_at(node_count);
        let host = |node: usize| hosts.get(node).cloned().unwrap_or_default();
        let members: Vec<String> =
            (0..node_count).map(|node| format!("n{}={}", node + 1, host(node).advertised_peer_url(peer_ports[node]))).collect();
        for node in 0..node_count {
            let bootstrap = BootstrapConfig {
                host: host(node),
                ports: (client_ports[node], peer_ports[node]),
                initial_cluster: members.join(","),
                initial_cluster_state: "new",
                member_id: None,
            };
            let started_node = Node::start(options, node, bootstrap)?;
            cluster.nodes.push(started_node);
            cluster.restart_watchdog()?;
        }
        cluster.wait_ready()?;
        Ok(cluster)
    }

    /// Adds a member and measures the time from its start until it acknowledges a put after its promotion.
    pub(crate) fn add_member(&mut self, options: ClusterOptions) -> Result<EventTiming, BenchError> {
        let (runtime, index, ports) = (load::build_runtime()?, self.nodes.len(), free_ports(2)?);
        let host = Host::default();
        let url = host.peer_url(ports[1]);
        let (server, timeout) = (&self.nodes[0].client_endpoint, MEMBER_CHANGE_TIMEOUT);
        let id = runtime.block_on(async { MembershipClient::connect(server)?.add_learner(&url, timeout).await })?;
        let initial_cluster = format!("{},n{}={url}", self.nodes[0].bootstrap.initial_cluster, index + 1);
        let bootstrap =
            BootstrapConfig { host, ports: (ports[0], ports[1]), initial_cluster, initial_cluster_state: "existing", member_id: Some(id) };
        let started_at = Instant::now();
        self.nodes.push(Node::start(options, index, bootstrap)?);
        self.restart_watchdog()?;
        let server = &self.nodes[0].client_endpoint;
        runtime.block_on(async { MembershipClient::connect(server)?.promote_learner(id, timeout).await })?;
        let promoted = started_at.elapsed();
        // etcd may promote a learner that has not loaded its snapshot yet. That member votes only once it has applied its promotion.
        let has_timed_out = self.wait_for_node(index, READY_TIMEOUT).is_err();
        self.check_alive()?;
        Ok(EventTiming { elapsed: started_at.elapsed(), time_to_promotion: Some(promoted), has_timed_out })
    }

    /// Removes the member that joined last, and deletes its data.
    pub(crate) fn remove_last_member(&mut self) -> Result<(), BenchError> {
        let Some(id) = self.nodes.last().and_then(|node| node.bootstrap.member_id) else { return Ok(()) };
        let server = &self.nodes[0].client_endpoint;
        load::build_runtime()?.block_on(async { MembershipClient::connect(server)?.remove_member(id, MEMBER_CHANGE_TIMEOUT).await })?;
        if let Some(mut node) = self.nodes.pop() {
            let watchdog_result = self.restart_watchdog();
            kill_and_wait(&mut node.process);
            watchdog_result?;
            drop(fs::remove_dir_all(self.dir.join(&node.name)));
        }
        Ok(())
    }

    /// Kills and restarts a node. Returns the time from the restart until it acknowledges a put.
    pub(crate) fn restart_node(&mut self, options: ClusterOptions, index: usize) -> Result<Duration, BenchError> {
        let mut node = self.nodes.remove(index);
        let watchdog_result = self.restart_watchdog();
        kill_and_wait(&mut node.process);
        watchdog_result?;
        let started_at = Instant::now();
        self.nodes.insert(index, Node::start(options, index, node.bootstrap)?);
        self.restart_watchdog()?;
        self.wait_for_node(index, MEMBER_CHANGE_TIMEOUT)?;
        Ok(started_at.elapsed())
    }

    /// Kills and restarts all nodes, and waits until each acknowledges a put.
    pub(crate) fn restart_all(&mut self, options: ClusterOptions) -> Result<(), BenchError> {
        self.stop_nodes();
        for Node { bootstrap, .. } in std::mem::take(&mut self.nodes) {
            self.nodes.push(Node::start(options, self.nodes.len(), bootstrap)?);
            self.restart_watchdog()?;
        }
        (0..self.nodes.len()).try_for_each(|index| self.wait_for_node(index, MEMBER_CHANGE_TIMEOUT))
    }

    /// Runs this many CPU-bound processes alongside the nodes, replacing any earlier ones.
    pub(crate) fn set_busy_processes(&mut self, process_count: usize) -> Result<(), BenchError> {
        let mut old_processes = std::mem::take(&mut self.busy_processes);
        let watchdog_result = self.restart_watchdog();
        old_processes.iter_mut().for_each(kill_and_wait);
        watchdog_result?;
        for _ in 0..process_count {
            let mut command = Command::new("sh");
            command.args(["-c", "while :; do :; done"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            set_own_process_group(&mut command);
            let process =
                command.spawn().map_err(|error| BenchError::MeasurementFailed(format!("cannot start a CPU-bound process: {error}")))?;
            self.busy_processes.push(process);
            self.restart_watchdog()?;
        }
        Ok(())
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.id()).collect()
    }

    /// Returns the client endpoints, ordered by node name.
    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.nodes.iter().map(|node| node.client_endpoint.clone()).collect()
    }

    /// Returns the leader's index, or `None` if no node reports being the leader.
    pub(crate) fn find_leader(&self) -> Result<Option<usize>, BenchError> {
        let runtime = load::build_runtime()?;
        let leader = runtime.block_on(async {
            for (index, node) in self.nodes.iter().enumerate() {
                let mut client = UnaryClient::new(SharedConnection::new(node.client_endpoint.clone(), REQUEST_TIMEOUT), REQUEST_TIMEOUT);
                let Ok(status) = client.call::<StatusResponse>(RpcMethod::Status, &StatusRequest::default()).await else { continue };
                if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Some(index);
                }
            }
            None
        });
        Ok(leader)
    }

    /// Stops the nodes and returns the strace output of each.
    pub(crate) fn stop_and_read_traces(mut self) -> Result<Vec<String>, BenchError> {
        self.stop_nodes();
        let deadline = Instant::now() + READY_TIMEOUT;
        let mut traces = Vec::new();
        for node in &self.nodes {
            let path = trace_path(&self.dir, &node.name);
            // The tracer is not a child of this process, so only its last line shows that it has finished.
            loop {
                let trace = fs::read_to_string(&path).map_err(|error| path_error(&path, error))?;
                let pid_prefix = format!("{} ", node.process.id());
                if trace.lines().rev().any(|line| line.starts_with(&pid_prefix) && line.contains("+++ killed by SIGKILL +++")) {
                    traces.push(trace);
                    break;
                }
                if Instant::now() > deadline {
                    return Err(BenchError::MeasurementFailed(format!("strace did not finish writing {}", path.display())));
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(traces)
    }

    /// Replaces the watchdog with a new shell that kills the current set of processes if this process dies.
    fn restart_watchdog(&mut self) -> Result<(), BenchError> {
        let remove_command = if self.keep_data {
            ":"
        } else {
            "for i in 1 2 3 4 5; do rm -rf -- \"$dir\" 2>/dev/null && break; done; rmdir -- \"${dir%/*}\""
        };
        let script = format!("dir=$1; shift; read -r _; kill -9 \"$@\" 2>/dev/null; {remove_command}");
        let mut command = Command::new("sh");
        command.arg("-c").arg(script).arg("sh").arg(&self.dir);
        command.args(self.pids().into_iter().chain(self.busy_processes.iter().map(Child::id)).map(|pid| pid.to_string()));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        set_own_process_group(&mut command);
        let watchdog =
            command.spawn().map_err(|error| BenchError::MeasurementFailed(format!("cannot start the watchdog shell: {error}")))?;
        // Stop the old watchdog last, so that one is running whenever an interrupt arrives.
        self.stop_watchdog();
        self.watchdog = Some(watchdog);
        Ok(())
    }

    /// Must run before the nodes are stopped, so that the watchdog never signals a reused PID.
    fn stop_watchdog(&mut self) {
        if let Some(mut watchdog) = self.watchdog.take() {
            kill_and_wait(&mut watchdog);
        }
    }

    fn stop_nodes(&mut self) {
        self.stop_watchdog();
        self.busy_processes.iter_mut().chain(self.nodes.iter_mut().map(|node| &mut node.process)).for_each(kill_and_wait);
    }

    fn wait_ready(&mut self) -> Result<(), BenchError> {
        (0..self.nodes.len()).try_for_each(|index| self.wait_for_node(index, READY_TIMEOUT))
    }

    /// Waits until a node acknowledges a put.
    fn wait_for_node(&mut self, index: usize, timeout: Duration) -> Result<(), BenchError> {
        let runtime = load::build_runtime()?;
        let deadline = Instant::now() + timeout;
        loop {
            self.check_alive()?;
            let node = &self.nodes[index];
            let Err(failure) = runtime.block_on(concur_bench::load_client::check_ready(&node.client_endpoint, REQUEST_TIMEOUT)) else {
                return Ok(());
            };
            if Instant::now() > deadline {
                return Err(self.not_ready_error(index, timeout, failure));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns an error if a node has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Result<(), BenchError> {
        for node in &mut self.nodes {
            if let Ok(Some(status)) = node.process.try_wait() {
                let log_tail = read_log_tail(&log_path(&self.dir, &node.name));
                return Err(BenchError::NodeExited { node: node.name.clone(), status: status.to_string(), log_tail });
            }
        }
        Ok(())
    }

    fn not_ready_error(&self, index: usize, timeout: Duration, failure: CallError) -> BenchError {
        let node = &self.nodes[index];
        let log_tail = read_log_tail(&log_path(&self.dir, &node.name));
        let waited_s = timeout.as_secs();
        BenchError::MeasurementFailed(format!(
            "node {} at {} did not acknowledge a put within {waited_s} s: {failure}; last log lines:\n{log_tail}",
            node.name, node.client_endpoint
        ))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop_nodes();
        if !self.keep_data {
            // Removal can fail while a tracer writes its last line. Leftover data is harmless.
            drop(fs::remove_dir_all(&self.dir));
        }
    }
}

impl Node {
    fn start(options: ClusterOptions, node_index: usize, bootstrap: BootstrapConfig) -> Result<Node, BenchError> {
        let name = format!("n{}", node_index + 1);
        let (client_port, peer_port) = bootstrap.ports;
        let client_endpoint = Endpoint::new(bootstrap.host.client_address, client_port);
        let (client_url, peer_url) = (format!("http://{client_endpoint}"), bootstrap.host.peer_url(peer_port));
        let data_dir = options.dir.join(&name);
        let log_file = log_path(options.dir, &name);
        let log = File::options().create(true).append(true).open(&log_file).map_err(|error| path_error(&log_file, error))?;
        let stderr_log = log.try_clone().map_err(|error| path_error(&log_file, error))?;
        let mut command_line = if options.trace_syncs { sync_trace::strace_command(&trace_path(options.dir, &name)) } else { Vec::new() };
        command_line.extend(bootstrap.host.launcher.iter().cloned());
        command_line.push(options.system.binary.display().to_string());
        command_line.extend(options.system.leading_args.iter().cloned());
        let mut command = Command::new(&command_line[0]);
        command.args(&command_line[1..]);
        command.args(["--name", &name]).arg("--data-dir").arg(&data_dir);
        command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
        command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &bootstrap.host.advertised_peer_url(peer_port)]);
        if let Some(relay) = &bootstrap.host.relay {
            relay.target_port.store(peer_port, Ordering::Relaxed);
        }
        command.args([
            "--initial-cluster",
            &bootstrap.initial_cluster,
            "--initial-cluster-state",
            bootstrap.initial_cluster_state,
            "--initial-cluster-token",
            "concur-bench",
        ]);
        command.args(&options.system.trailing_args).args(options.node_args.get(node_index).into_iter().flatten());
        command.stdin(Stdio::null()).stdout(log).stderr(stderr_log);
        set_own_process_group(&mut command);
        let process =
            command.spawn().map_err(|error| BenchError::MeasurementFailed(format!("cannot start {}: {error}", command_line[0])))?;
        Ok(Node { name, client_endpoint, bootstrap, process })
    }
}

fn log_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.log"))
}

fn trace_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.strace"))
}

fn read_log_tail(path: &Path) -> String {
    let mut text = Vec::new();
    let read_result = File::open(path).and_then(|mut file| file.read_to_end(&mut text));
    if read_result.is_err() {
        return String::new();
    }
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

/// Kills and reaps a child. It is not an error if the child has already exited.
pub(crate) fn kill_and_wait(child: &mut Child) {
    drop(child.kill());
    drop(child.wait());
}

/// With separate process groups, a terminal signal reaches only this process, which then stops its nodes in order.
pub(crate) fn set_own_process_group(command: &mut Command) {
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(command, 0);
}

fn path_error(path: &Path, error: std::io::Error) -> BenchError {
    BenchError::MeasurementFailed(format!("{}: {error}", path.display()))
}

/// Returns currently free ports. All stay bound until the last is chosen, so they are distinct.
fn free_ports(port_count: usize) -> Result<Vec<u16>, BenchError> {
    let listeners: Result<Vec<TcpListener>, _> = (0..port_count).map(|_| TcpListener::bind(("127.0.0.1", 0))).collect();
    let ports = listeners.and_then(|listeners| listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect());
    ports.map_err(|error| BenchError::MeasurementFailed(format!("no free ports on the loopback interface: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_distinct() {
        let mut ports = free_ports(2 * DEFAULT_NODE_COUNT).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 2 * DEFAULT_NODE_COUNT);
    }

    #[test]
    fn early_exit_is_reported_and_data_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("cluster");
        let system = SystemUnderTest {
            name: "failing".into(),
            binary: "sh".into(),
            leading_args: vec!["-c".into(), "echo this cannot work; exit 7".into()],
            trailing_args: Vec::new(),
        };
        let outcome = Cluster::start(ClusterOptions { system: &system, dir: &dir, trace_syncs: false, keep_data: false, node_args: &[] });
        let error = outcome.err().expect("the nodes exit").to_string();
        assert!(error.contains("exit status: 7"), "{error}");
        assert!(error.contains("this cannot work"), "{error}");
        assert!(!dir.exists());
    }
}
