//! A cluster of real processes. Members are numbered from 0 and named `n0`, `n1` and so on.

use crate::ports::PortReservation;
use crate::process::{log_tail, read_log};
use crate::{Network, POLL_INTERVAL, Process, Signal, TIMEOUT, TempDir, clean_command, grpc};
use concur_proto::etcdserverpb as pb;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

/// The binary that the members of a [`Cluster`] run.
#[derive(Debug, Clone)]
pub enum Server {
    /// `concur serve`, with small log segments. It exits when the test process does.
    Concur(PathBuf),
    /// A real etcd.
    Etcd(PathBuf),
}

/// Members with their addresses, data directories and logs. All are killed on drop.
///
/// Members get their addresses from etcd's flags, or from a configuration file after [`with_config`](Self::with_config).
#[derive(Debug)]
pub struct Cluster {
    // Fields drop in order: the processes end before their ports, hosts and files are released.
    members: Vec<Member>,
    server: Server,
    args: Vec<String>,
    config_path: Option<PathBuf>,
    initial_members: Vec<usize>,
    peer_scheme: &'static str,
    network: Option<Network>,
    _ports: PortReservation,
    dir: TempDir,
}

#[derive(Debug)]
struct Member {
    client_address: String,
    peer_address: String,
    env: Vec<(String, OsString)>,
    process: Option<Process>,
}

/// Setup.
impl Cluster {
    /// Prepares `size` members on the loopback interface. None is started.
    pub fn new(server: Server, dir: TempDir, size: usize) -> Self {
        let mut ports = PortReservation::new();
        let member =
            |_| Member { client_address: ports.next_address(), peer_address: ports.next_address(), env: Vec::new(), process: None };
        let (members, initial_members) = ((0..size).map(member).collect(), (0..size).collect());
        Self {
            members,
            server,
            args: Vec::new(),
            config_path: None,
            initial_members,
            peer_scheme: "http",
            network: None,
            _ports: ports,
            dir,
        }
    }

    /// Moves each member to a host of its own in a new [`Network`].
    pub fn with_network(mut self) -> Self {
        let network = Network::new(self.size());
        for (i, member) in self.members.iter_mut().enumerate() {
            [member.client_address, member.peer_address] = [2379, 2380].map(|port| format!("{}:{port}", network.address(i)));
        }
        self.network = Some(network);
        self.with_args(&["--insecure"])
    }

    /// Writes a configuration file with `sections` and the members' addresses.
    pub fn with_config(mut self, sections: &str) -> Self {
        let member =
            |i| format!("[[members]]\nname = \"n{i}\"\npeer = \"{}\"\nclient = \"{}\"\n", self.peer_address(i), self.client_address(i));
        let path = self.dir.join("system.toml");
        std::fs::write(&path, (0..self.size()).map(member).collect::<String>() + sections).unwrap();
        self.config_path = Some(path);
        self
    }

    /// Adds flags for every member.
    pub fn with_args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|&arg| arg.to_owned()));
        self
    }

    /// Sets an environment variable for every member.
    pub fn with_env(mut self, name: &str, value: &str) -> Self {
        (0..self.size()).for_each(|i| self.set_env(i, name, value));
        self
    }

    /// Makes the peer URLs `https://`.
    pub fn with_peer_tls(mut self) -> Self {
        self.peer_scheme = "https";
        self
    }

    /// Starts every initial member, without waiting for it.
    pub fn start_all(mut self) -> Self {
        self.initial_members.clone().into_iter().for_each(|i| self.start(i));
        self
    }

    /// Sets an environment variable for a member's later starts.
    pub fn set_env(&mut self, i: usize, name: &str, value: impl Into<OsString>) {
        self.members[i].env.push((name.into(), value.into()));
    }

    /// Sets the members that `--initial-cluster` lists in later starts. The default is all of them.
    pub fn set_initial_members(&mut self, members: impl IntoIterator<Item = usize>) {
        self.initial_members = members.into_iter().collect();
    }
}

/// Starting and stopping members.
impl Cluster {
    /// Starts a member, without waiting for it.
    pub fn start(&mut self, i: usize) {
        self.start_with(i, &[]);
    }

    /// Starts a member with additional flags.
    pub fn start_with(&mut self, i: usize, args: &[&str]) {
        self.spawn(i, self.command(i).args(args));
    }

    /// The command that starts a member, for a test to change and [`spawn`](Self::spawn) or run.
    pub fn command(&self, i: usize) -> Command {
        let mut command = match &self.server {
            Server::Concur(binary) => {
                let mut command = clean_command(binary, "concur");
                command.arg("serve").env("CONCUR_LOG_SEGMENT_BYTES", "1MiB");
                command
            }
            Server::Etcd(binary) => clean_command(binary, "etcd"),
        };
        command.args(["--name", &format!("n{i}"), "--data-dir"]).arg(self.data_dir(i)).args(&self.args);
        if let Some(config) = &self.config_path {
            command.arg("--config").arg(config);
        } else {
            let (client, peer) = (format!("http://{}", self.client_address(i)), self.peer_url(i));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--initial-cluster", &self.initial_cluster()]);
        }
        command.envs(self.members[i].env.iter().cloned());
        match &self.network {
            Some(network) => network.command_on_host(i, &command),
            None => command,
        }
    }

    /// Starts a member with the given command.
    pub fn spawn(&mut self, i: usize, command: &mut Command) {
        if matches!(self.server, Server::Concur(_)) {
            command.arg("--until-stdin-ends");
        }
        self.members[i].process = Some(Process::start(command, &self.log_path(i)));
    }

    /// Sends SIGKILL and waits for the exit. Panics if the member had already exited.
    #[track_caller]
    pub fn kill(&mut self, i: usize) {
        self.process(i).signal(Signal::KILL);
        self.members[i].process = None;
    }

    /// Sends SIGSTOP.
    #[track_caller]
    pub fn pause(&mut self, i: usize) {
        self.process(i).signal(Signal::STOP);
    }

    /// Sends SIGCONT.
    #[track_caller]
    pub fn resume(&mut self, i: usize) {
        self.process(i).signal(Signal::CONT);
    }

    /// A started member's process.
    #[track_caller]
    pub fn process(&mut self, i: usize) -> &mut Process {
        self.members[i].process.as_mut().expect("the member was started")
    }

    /// The network created by [`with_network`](Self::with_network), for injecting and healing partitions.
    pub fn network(&mut self) -> &mut Network {
        self.network.as_mut().expect("the cluster was built with `with_network`")
    }
}

/// Addresses, files and logs.
impl Cluster {
    /// The number of members, running or not.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// A member's client address, as `host:port`.
    pub fn client_address(&self, i: usize) -> &str {
        &self.members[i].client_address
    }

    /// The client addresses of all members.
    pub fn client_addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_address.clone()).collect()
    }

    /// The value of `--endpoints` for some members.
    pub fn endpoints(&self, members: &[usize]) -> String {
        members.iter().map(|&i| self.client_address(i)).collect::<Vec<_>>().join(",")
    }

    /// A member's peer address, as `host:port`.
    pub fn peer_address(&self, i: usize) -> &str {
        &self.members[i].peer_address
    }

    /// The value of `--initial-cluster`.
    pub fn initial_cluster(&self) -> String {
        self.initial_members.iter().map(|&i| format!("n{i}={}", self.peer_url(i))).collect::<Vec<_>>().join(",")
    }

    /// The directory with the members' data and logs. A test may put its own files there.
    pub fn dir(&self) -> &TempDir {
        &self.dir
    }

    /// A member's data directory.
    pub fn data_dir(&self, i: usize) -> PathBuf {
        self.dir.join(format!("n{i}"))
    }

    /// Everything that a member has logged, in all its runs since [`clear_log`](Self::clear_log).
    pub fn log(&self, i: usize) -> String {
        read_log(&self.log_path(i))
    }

    /// Deletes the log of a stopped member.
    pub fn clear_log(&self, i: usize) {
        std::fs::write(self.log_path(i), "").unwrap();
    }

    /// The last lines of every member's log, for a failure message.
    pub fn log_tails(&self) -> String {
        let logs = (0..self.size()).map(|i| (i, self.log_path(i))).filter(|(_, path)| Path::exists(path));
        logs.map(|(i, path)| format!("n{i}:\n{}\n", log_tail(&path))).collect()
    }

    fn peer_url(&self, i: usize) -> String {
        format!("{}://{}", self.peer_scheme, self.peer_address(i))
    }

    fn log_path(&self, i: usize) -> PathBuf {
        self.dir.join(format!("n{i}.log"))
    }
}

/// Waiting and retrying. Each function panics after [`TIMEOUT`], with the members' logs.
impl Cluster {
    /// Calls `attempt` until it returns a value.
    #[track_caller]
    pub fn wait_for<T>(&self, description: &str, attempt: impl FnMut() -> Option<T>) -> T {
        crate::wait_for(|| format!("{description}\n{}", self.log_tails()), attempt)
    }

    /// Repeats a request until it succeeds.
    pub async fn retry<T, E: Display>(&self, mut request: impl AsyncFnMut() -> Result<T, E>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match request().await {
                Ok(response) => return response,
                Err(error) => assert!(Instant::now() < deadline, "timed out; the last error was: {error}\n{}", self.log_tails()),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes through a member until the write is acknowledged, so possibly more than once. Returns the revision.
    pub async fn put(&self, i: usize, key: &str, value: &str) -> i64 {
        let request = pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
        let mut kv = grpc::kv_client(self.client_address(i));
        self.retry(async || kv.put(request.clone()).await).await.into_inner().header.unwrap().revision
    }

    /// Retries a range request on a member until it succeeds.
    pub async fn range(&self, i: usize, request: pb::RangeRequest) -> pb::RangeResponse {
        let mut kv = grpc::kv_client(self.client_address(i));
        self.retry(async || kv.range(request.clone()).await).await.into_inner()
    }

    /// Reads a key with a linearizable read.
    pub async fn get(&self, i: usize, key: &str) -> Option<String> {
        self.read_value(i, key, false).await
    }

    /// Reads a key from the member's own state.
    pub async fn get_serializable(&self, i: usize, key: &str) -> Option<String> {
        self.read_value(i, key, true).await
    }

    async fn read_value(&self, i: usize, key: &str, serializable: bool) -> Option<String> {
        let request = pb::RangeRequest { key: key.to_owned().into(), serializable, ..Default::default() };
        self.range(i, request).await.kvs.first().map(|kv| crate::text(&kv.value))
    }
}
