//! A cluster of real processes. Members are numbered from 0 and named `n0`, `n1` and so on.

mod cli;
mod readiness;
mod start;

use crate::ports::PortReservation;
use crate::process::{log_tail, read_log};
use crate::{Network, POLL_INTERVAL, Process, Signal, TIMEOUT, TempDir, grpc};
use concur_proto::etcdserverpb as pb;
use concur_tls::TlsOptions;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

pub use cli::Cli;
pub use start::StartMode;

/// The directory of the test certificates. `server`, `client`, `app` and `nobody` are signed by `ca.pem`, and `tls` by itself.
pub const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/system/certificates");
/// The password of `root` in a cluster with authentication.
pub const ROOT_PASSWORD: &str = "secret";

/// The binary that the members of a [`Cluster`] run.
#[derive(Debug, Clone)]
pub enum Server {
    /// `concur`, with small log segments. It exits when the test process does.
    Concur(PathBuf),
    /// A real etcd, or Concur's binary under that name.
    Etcd(PathBuf),
}

/// Members with their addresses, data directories and logs. All are killed on drop.
///
/// Each member has a [`StartMode`], by default etcd's flags. The `with_` methods set up all members, and the `set_` methods change later
/// starts. A flag replaces any earlier one of the same name, including those of the start mode.
#[derive(Debug)]
pub struct Cluster {
    // Fields drop in order: the processes end before their ports, hosts and files are released.
    members: Vec<Member>,
    server: Server,
    config: String,
    initial_members: Vec<usize>,
    client_scheme: &'static str,
    peer_scheme: &'static str,
    has_certificates: bool,
    /// The certificate with which the testkit asks whether a member has started.
    client_tls: TlsOptions,
    has_root_password: bool,
    network: Option<Network>,
    _ports: PortReservation,
    dir: TempDir,
}

#[derive(Debug, Default)]
struct Member {
    /// Replaces the cluster's binary.
    server: Option<Server>,
    start_mode: StartMode,
    client_address: String,
    peer_address: String,
    zookeeper_address: String,
    election_address: String,
    region: Option<String>,
    is_observer: bool,
    args: Vec<String>,
    env: Vec<(String, OsString)>,
    process: Option<Process>,
}

impl Member {
    fn new(ports: &mut PortReservation) -> Self {
        let (mut client_address, mut peer_address) = (ports.next_address(), ports.next_address());
        while !start::is_derived_client_address(&client_address, &peer_address) {
            client_address = std::mem::replace(&mut peer_address, ports.next_address());
        }
        let (zookeeper_address, election_address) = (ports.next_address(), ports.next_address());
        Self { client_address, peer_address, zookeeper_address, election_address, ..Self::default() }
    }
}

fn certificate_options(cert_file: &str, key_file: &str) -> TlsOptions {
    let dir = Path::new(CERTIFICATES);
    TlsOptions { cert_file: dir.join(cert_file), key_file: dir.join(key_file), ..TlsOptions::default() }
}

/// Setup.
impl Cluster {
    /// Prepares `size` members on the loopback interface. None is started.
    pub fn new(server: Server, dir: TempDir, size: usize) -> Self {
        let mut ports = PortReservation::new();
        Self {
            members: (0..size).map(|_| Member::new(&mut ports)).collect(),
            server,
            config: String::new(),
            initial_members: (0..size).collect(),
            client_scheme: "http",
            peer_scheme: "http",
            has_certificates: false,
            client_tls: certificate_options("client.crt", "client.key"),
            has_root_password: false,
            network: None,
            _ports: ports,
            dir,
        }
    }

    /// Chooses how the members start.
    pub fn with_start_mode(mut self, mode: StartMode) -> Self {
        (0..self.size()).for_each(|i| self.set_start_mode(i, mode));
        self
    }

    /// Starts the members from a configuration file with their addresses and `sections`.
    pub fn with_config(mut self, sections: &str) -> Self {
        self.set_config(sections);
        self.with_start_mode(StartMode::ConfigFile)
    }

    /// Gives the members regions, in order. An empty name is no region.
    pub fn with_regions(mut self, regions: &[&str]) -> Self {
        for (member, &region) in self.members.iter_mut().zip(regions) {
            member.region = (!region.is_empty()).then(|| region.to_owned());
        }
        self.write_config_file();
        self
    }

    /// Moves each member to a host of its own in a new [`Network`].
    pub fn with_network(mut self) -> Self {
        let network = Network::new(self.size());
        for i in 0..self.size() {
            let host = network.address(i);
            self.set_addresses(i, &format!("{host}:2379"), &format!("{host}:2380"));
        }
        self.network = Some(network);
        self.with_args(&["--insecure"])
    }

    /// Adds flags for every member.
    pub fn with_args(mut self, args: &[&str]) -> Self {
        (0..self.size()).for_each(|i| self.set_args(i, args));
        self
    }

    /// Sets an environment variable for every member.
    pub fn with_env(mut self, name: &str, value: &str) -> Self {
        (0..self.size()).for_each(|i| self.set_env(i, name, value));
        self
    }

    /// Encrypts all traffic as the packaged `tls.toml` does: only peers need a certificate.
    pub fn with_tls(mut self) -> Self {
        self.has_certificates = true;
        self.with_client_tls().with_peer_tls()
    }

    /// Makes the client URLs `https://`. Members then run in [`CERTIFICATES`], so that the test's flags can name its files.
    pub fn with_client_tls(mut self) -> Self {
        self.client_scheme = "https";
        self.write_config_file();
        self
    }

    /// Chooses the testkit's own client certificate, for members that do not trust `ca.pem`. Relative paths are in [`CERTIFICATES`].
    pub fn with_client_certificate(mut self, cert_file: &str, key_file: &str) -> Self {
        self.client_tls = certificate_options(cert_file, key_file);
        self
    }

    /// Like [`with_client_tls`](Self::with_client_tls), for the peer URLs.
    pub fn with_peer_tls(mut self) -> Self {
        self.peer_scheme = "https";
        self.write_config_file();
        self
    }

    /// Makes [`cli`](Self::cli) log in as `root`, and a list of nodes bootstrap with authentication.
    pub fn with_root_password(mut self) -> Self {
        std::fs::write(self.dir.join("root-password"), format!("{ROOT_PASSWORD}\n")).unwrap();
        self.has_root_password = true;
        self
    }

    /// Enables authentication in a started cluster of any start mode, and makes [`cli`](Self::cli) log in as `root`.
    #[track_caller]
    pub fn with_auth_enabled(mut self) -> Self {
        self.wait_until_ready(self.initial_members.clone());
        for line in [format!("user add root:{ROOT_PASSWORD}").as_str(), "user grant-role root root", "auth enable"] {
            self.cli().run(line);
        }
        self.with_root_password()
    }

    /// Sets an environment variable for a member's later starts.
    pub fn set_env(&mut self, i: usize, name: &str, value: impl Into<OsString>) {
        self.members[i].env.push((name.into(), value.into()));
    }

    /// Adds flags for a member's later starts.
    pub fn set_args(&mut self, i: usize, args: &[&str]) {
        start::override_flags(&mut self.members[i].args, args);
    }

    /// Changes the binary of a member's later starts.
    pub fn set_server(&mut self, i: usize, server: Server) {
        self.members[i].server = Some(server);
    }

    /// Changes how a member starts.
    pub fn set_start_mode(&mut self, i: usize, mode: StartMode) {
        self.members[i].start_mode = mode;
        self.write_config_file();
    }

    /// Replaces a member's free addresses.
    pub fn set_addresses(&mut self, i: usize, client_address: &str, peer_address: &str) {
        self.members[i].client_address = client_address.into();
        self.members[i].peer_address = peer_address.into();
        self.write_config_file();
    }

    /// Lists a member as an observer in `zoo.cfg`.
    pub fn set_observer(&mut self, i: usize) {
        self.members[i].is_observer = true;
    }

    /// Sets the text that follows the members in the start mode's file: sections of TOML, or lines of `zoo.cfg`.
    pub fn set_config(&mut self, text: &str) {
        self.config = text.into();
        self.write_config_file();
    }

    /// Sets the members that the flags or the file list in later starts. The default is all of them; with none, a member starts alone.
    pub fn set_initial_members(&mut self, members: impl IntoIterator<Item = usize>) {
        self.initial_members = members.into_iter().collect();
        self.write_config_file();
    }
}

/// Starting and stopping members.
impl Cluster {
    /// Starts a member without waiting for it, unlike [`start_and_wait`](Self::start_and_wait). If the member is running, it is killed first.
    pub fn start(&mut self, i: usize) {
        self.start_with(i, &[]);
    }

    /// Starts a member with additional flags.
    pub fn start_with(&mut self, i: usize, args: &[&str]) {
        self.spawn(i, &mut self.command_with(i, args));
    }

    /// Like [`start`](Self::start), and deletes what the member logged before.
    pub fn start_with_new_log(&mut self, i: usize) {
        self.kill_if_running(i);
        self.clear_log(i);
        self.start(i);
    }

    /// Starts a member with the given command.
    pub fn spawn(&mut self, i: usize, command: &mut Command) {
        if matches!(self.server_of(i), Server::Concur(_)) {
            command.arg("--until-stdin-ends");
        }
        self.kill_if_running(i);
        self.members[i].process = Some(Process::start(command, &self.log_path(i)));
    }

    /// Sends SIGKILL and waits for the exit. Panics if the member had already exited.
    #[track_caller]
    pub fn kill(&mut self, i: usize) {
        self.process(i).signal(Signal::KILL);
        self.members[i].process = None;
    }

    /// Like [`kill`](Self::kill), for a member that may have exited or never started.
    pub fn kill_if_running(&mut self, i: usize) {
        self.members[i].process = None;
    }

    /// [Kills](Self::kill) a member, unless the test already has, and deletes its data directory.
    #[track_caller]
    pub fn lose_disk(&mut self, i: usize) {
        if self.members[i].process.is_some() {
            self.kill(i);
        }
        std::fs::remove_dir_all(self.data_dir(i)).unwrap();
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

    /// A member's client address, with its scheme.
    pub fn client_url(&self, i: usize) -> String {
        format!("{}://{}", self.client_scheme, self.client_address(i))
    }

    /// A member's peer address, with its scheme.
    pub fn peer_url(&self, i: usize) -> String {
        format!("{}://{}", self.peer_scheme, self.peer_address(i))
    }

    /// The address for ZooKeeper's clients of a [`StartMode::ZooCfg`] member.
    pub fn zookeeper_address(&self, i: usize) -> &str {
        &self.members[i].zookeeper_address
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

    fn server_of(&self, i: usize) -> &Server {
        self.members[i].server.as_ref().unwrap_or(&self.server)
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

    /// Waits until each member has logged, since its latest start, that it serves clients.
    #[track_caller]
    pub fn wait_until_ready(&mut self, members: impl IntoIterator<Item = usize>) {
        members.into_iter().for_each(|i| self.process(i).wait_until_ready());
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

    /// Asserts that all initial members have the same hash at a revision, once they have applied it, and returns the hash.
    pub async fn common_hash(&self, revision: i64) -> u32 {
        let mut hashes = Vec::new();
        for &i in &self.initial_members {
            let mut client = pb::maintenance_client::MaintenanceClient::new(grpc::channel(self.client_address(i)));
            let response = self.retry(async || client.hash_kv(pb::HashKvRequest { revision }).await).await.into_inner();
            assert_eq!(response.hash_revision, revision);
            hashes.push((response.hash, response.compact_revision));
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "the hashes at revision {revision} differ: {hashes:?}");
        hashes[0].0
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
