//! `concur serve --nodes`: bootstrap, growth, lost disks and retirement without an operator.

use super::workload::Workload;
use crate::{SHORT_TIMEOUTS, concur};
use concur_client::{Login, Options};
use concur_testkit::{CommandExt, Process, TempDir, free_address, http, text, wait_for};
use std::fs;
use std::io::{Read, Write};
use std::ops::Range;
use std::process::Command;

const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/certificates");
const PEER_TLS: &str = "--peer-cert-file server.crt --peer-key-file server.key --peer-trusted-ca-file ca.pem";
const PASSWORD: &str = "first-password";

/// The machines n0 to n4, of which the first `size` are listed.
struct Hosts {
    processes: [Option<Process>; 5],
    dir: TempDir,
    peers: [String; 5],
    clients: [String; 5],
    size: usize,
    flags: String,
    has_password: bool,
}

impl Hosts {
    fn new(label: &str, size: usize) -> Self {
        let [peers, clients] = [(); 2].map(|()| [(); 5].map(|()| free_address()));
        Self { processes: Default::default(), dir: TempDir::new(label), peers, clients, size, flags: String::new(), has_password: false }
    }

    fn protected(label: &str, size: usize) -> Self {
        let hosts = Self { flags: PEER_TLS.into(), has_password: true, ..Self::new(label, size) };
        fs::write(hosts.dir.file("password"), format!("{PASSWORD}\n")).unwrap();
        hosts
    }

    fn data_dir(&self, index: usize) -> String {
        self.dir.file(&format!("n{index}"))
    }

    fn serve_command(&self, index: usize) -> Command {
        let (mut command, nodes) = (concur(), Vec::from_iter((0..self.size).map(|i| format!("n{i}={}", self.peers[i]))).join(","));
        command.args(["serve", "--nodes", &nodes, "--name", &format!("n{index}"), "--data-dir", &self.data_dir(index)]);
        command.args(["--listen-client-urls", &self.clients[index], "--log-segment-bytes", "4MiB"]).args(SHORT_TIMEOUTS);
        command.args(["--region", &format!("zone-{}", index % 3)]);
        command.args(self.flags.split_whitespace()).current_dir(CERTIFICATES);
        command.envs(self.has_password.then(|| ("CONCUR_ROOT_PASSWORD_FILE", self.dir.file("password"))));
        command
    }

    fn spawn(&mut self, index: usize, mut command: Command) {
        self.processes[index] = None;
        self.processes[index] = Some(Process::start(command.arg("--until-stdin-ends"), &self.dir.join(format!("n{index}.log"))));
    }

    /// Starts nodes, and first kills those that run.
    fn start(&mut self, indexes: Range<usize>) {
        indexes.for_each(|index| self.spawn(index, self.serve_command(index)));
    }

    #[track_caller]
    fn start_until_ready(&mut self, indexes: Range<usize>) {
        self.start(indexes.clone());
        self.wait_until_ready(indexes);
    }

    /// Restarts nodes with another list as a StatefulSet does: the last first, and each once the previous one is ready.
    #[track_caller]
    fn roll(&mut self, size: usize, indexes: Range<usize>) {
        self.size = size;
        for index in indexes.rev() {
            self.process(index).terminate();
            self.start_until_ready(index..index + 1);
        }
    }

    #[track_caller]
    fn grow(&mut self, size: usize) {
        let previous_size = std::mem::replace(&mut self.size, size);
        self.start_until_ready(previous_size..size);
        self.roll(size, 0..previous_size);
    }

    fn kill(&mut self, indexes: Range<usize>) {
        self.processes[indexes].fill_with(|| None);
    }

    fn lose_disks(&mut self, indexes: Range<usize>) {
        self.kill(indexes.clone());
        indexes.for_each(|index| fs::remove_dir_all(self.data_dir(index)).unwrap());
    }

    fn process(&mut self, index: usize) -> &mut Process {
        self.processes[index].as_mut().unwrap()
    }

    /// Returns an empty response if the node does not listen, or closes the connection.
    fn request(&self, index: usize, line: &str, body: &str) -> String {
        let (request, mut response) = (format!("{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()), String::new());
        if let Ok(mut socket) = std::net::TcpStream::connect(&self.clients[index]) {
            let _ = socket.write_all(request.as_bytes()).and_then(|()| socket.read_to_string(&mut response));
        }
        response
    }

    #[track_caller]
    fn wait_for_probe(&self, index: usize, fragment: &str) {
        let probe = || self.request(index, "GET /readyz/node", "");
        wait_for(|| format!("{fragment:?} at n{index}: {}\n{}", probe(), self.logs()), || probe().contains(fragment).then_some(()));
    }

    #[track_caller]
    fn wait_until_ready(&self, indexes: Range<usize>) {
        for index in indexes {
            self.wait_for_probe(index, "200 OK");
        }
    }

    fn logs(&self) -> String {
        Vec::from_iter(self.processes.iter().flatten().map(Process::log)).join("\n")
    }

    fn command(&self, line: &str) -> Command {
        let mut command = concur();
        command.args(line.split(' ')).args(["--endpoints", &self.clients[0], "--timeout", "60s"]);
        command.args(self.has_password.then(|| format!("--user=root:{PASSWORD}")));
        command
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.command(line).assert_success()
    }

    #[track_caller]
    fn wait_for_count(&self, line: &str, word: &str, count: usize) {
        let output = || text(&self.command(line).output().unwrap().stdout);
        wait_for(|| format!("{count} × {word}: {}\n{}", output(), self.logs()), || (output().matches(word).count() == count).then_some(()));
    }

    fn cluster_id(&self, index: usize) -> String {
        let response = http::post(&self.clients[index], "/v3/maintenance/status", "{}");
        response.split_once("cluster_id").unwrap().1.split(',').next().unwrap().into()
    }

    fn workload(&self, namespace: &str) -> Workload {
        let login = self.has_password.then(|| Login::new("root", PASSWORD));
        Workload::with_options(Options { login, ..Options::new(&self.clients[..3]) }, namespace, false)
    }
}

#[test]
fn nodes_bootstrap_together_and_rebuild_a_lost_disk() {
    let mut hosts = Hosts::new("list-rebuild", 3);
    hosts.start(0..2);
    hosts.wait_for_probe(0, "no answer from n2");
    assert!(hosts.request(0, "GET /livez", "").contains("200 OK"));
    hosts.process(0).terminate();
    hosts.start_until_ready(0..3);
    let workload = hosts.workload("default");
    hosts.lose_disks(2..3);
    hosts.start_until_ready(2..3);
    let is_rebuilt = |index| !hosts.request(index, "GET /metrics", "").contains("concur_disk_rebuilt_timestamp_seconds 0");
    assert_eq!([0, 2].map(is_rebuilt), [false, true]);
    assert_eq!(hosts.cluster_id(2), hosts.cluster_id(0));
    hosts.kill(1..2);
    workload.finish();
}

#[test]
fn unsafe_or_inconsistent_start_is_refused() {
    let mut hosts = Hosts::protected("list-refusals", 1);
    hosts.serve_command(1).assert_fails_with(64, &["is not one of n0"]);
    hosts.serve_command(0).args(["--quorums", "region"]).assert_fails_with(3, &["chooses its voters"]);
    fs::write(hosts.dir.file("password"), "\n").unwrap();
    hosts.serve_command(0).assert_fails_with(1, &["1 to 72 bytes"]);
    hosts.serve_command(0).args(["--restore", &hosts.dir.file("missing")]).assert_fails_with(1, &["cannot use --restore"]);
    hosts.size = 2;
    fs::rename(hosts.data_dir(0), hosts.data_dir(1)).unwrap();
    hosts.serve_command(1).assert_fails_with(1, &["belongs to the node n0"]);
    // Only the address 127.0.0.1 counts as loopback, and not this name.
    (hosts.flags, hosts.peers[0]) = ("--peer-auto-tls".into(), hosts.peers[0].replace("127.0.0.1", "localhost"));
    hosts.serve_command(0).assert_fails_with(3, &["could join the cluster"]);
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn every_disk_is_replaced_as_fast_as_the_probe_allows() {
    let mut hosts = Hosts::new("list-rolling", 4);
    hosts.flags = format!("--strategy {}", std::env::var("CONCUR_TEST_STRATEGY").unwrap_or("raft".into()));
    hosts.start_until_ready(0..4);
    hosts.run("namespace create tenant");
    let workloads = ["default", "tenant"].map(|namespace| hosts.workload(namespace));
    for index in (0..4).rev() {
        hosts.lose_disks(index..index + 1);
        hosts.start_until_ready(index..index + 1);
    }
    hosts.start_until_ready(0..4);
    workloads.into_iter().for_each(Workload::finish);
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn rebuilt_node_is_unready_while_its_namespace_lacks_a_quorum() {
    let mut hosts = Hosts::new("list-last-copy", 3);
    hosts.start_until_ready(0..3);
    hosts.run("namespace create pair --members n1,n2");
    hosts.lose_disks(2..3);
    hosts.start(2..3);
    hosts.wait_for_probe(2, "pair failed: this node has lost its copy");
    hosts.run("namespace remove pair");
    hosts.wait_until_ready(0..3);
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn empty_majority_waits_for_an_online_recovery() {
    lose_quorum(|hosts| {
        for arguments in ["@directory --yes", "@directory --resume", "default --yes"] {
            hosts.run(&format!("namespace recover {arguments}"));
        }
    });
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn empty_majority_waits_for_an_offline_recovery() {
    lose_quorum(|hosts| {
        hosts.process(0).terminate();
        concur().args(["recover", "--force-new-cluster", "--data-dir", &hosts.data_dir(0), "--yes"]).assert_success();
        hosts.start(0..1);
    });
}

fn lose_quorum(recover: fn(&mut Hosts)) {
    let mut hosts = Hosts::new("list-quorum", 3);
    hosts.start_until_ready(0..3);
    hosts.run("put key kept");
    hosts.lose_disks(1..3);
    hosts.process(0).terminate();
    hosts.start(1..3);
    (1..3).for_each(|index| hosts.wait_for_probe(index, "no answer from n0"));
    hosts.start(0..1);
    hosts.wait_for_probe(1, "concur namespace recover");
    recover(&mut hosts);
    hosts.wait_until_ready(0..3);
    hosts.wait_for_count("member list", "voter", 3);
    hosts.lose_disks(2..3);
    hosts.start_until_ready(0..3);
    assert!(hosts.run("get key").contains("kept"));
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn loss_of_all_disks_starts_a_new_cluster_or_restores_a_backup() {
    let mut hosts = Hosts::new("list-restore", 3);
    let backup = hosts.dir.file("backup");
    hosts.start_until_ready(0..3);
    for line in ["put key saved", "namespace create tenant", "put key saved -n tenant", &format!("backup save {backup}")] {
        hosts.run(line);
    }
    let mut ids = vec![hosts.cluster_id(0)];
    for (flags, is_restored) in [(String::new(), false), (format!("--restore {backup}"), true)] {
        hosts.lose_disks(0..3);
        hosts.flags = "--initial-cluster-state existing".into();
        hosts.start(0..3);
        hosts.wait_for_probe(0, "forbids a new cluster");
        hosts.flags = flags;
        hosts.start_until_ready(0..3);
        assert_eq!(text(&hosts.command("get key").output().unwrap().stdout).contains("saved"), is_restored);
        assert!(!ids.contains(&hosts.cluster_id(0)));
        ids.push(hosts.cluster_id(0));
    }
    hosts.run("put key later");
    fs::remove_dir_all(backup).unwrap();
    hosts.lose_disks(0..1);
    hosts.start_until_ready(0..3);
    assert!(hosts.run("get key").contains("later") && hosts.run("get key -n tenant").contains("saved"));
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn interrupted_bootstrap_resumes_unless_a_disk_is_lost() {
    let mut hosts = Hosts::new("list-promise", 2);
    // These files make the nodes fail between their promises and their start.
    let obstacles = [0, 1].map(|index| format!("{}/obstacle", hosts.data_dir(index)));
    for (index, obstacle) in obstacles.iter().enumerate() {
        hosts.start(index..index + 1);
        hosts.wait_for_probe(index, "no answer");
        fs::write(obstacle, "").unwrap();
        hosts.kill(0..2);
    }
    hosts.start(0..2);
    wait_for(|| "a node to fail".into(), || (0..2).find_map(|index| hosts.process(index).exit_status()));
    hosts.kill(0..2);
    obstacles.iter().for_each(|obstacle| fs::remove_file(obstacle).unwrap());
    fs::rename(hosts.data_dir(1), hosts.data_dir(2)).unwrap();
    hosts.start(0..2);
    (0..2).for_each(|index| hosts.wait_for_probe(index, "empty their data directories"));
    hosts.lose_disks(1..2);
    fs::rename(hosts.data_dir(2), hosts.data_dir(1)).unwrap();
    hosts.start_until_ready(0..2);
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "cargo xtask full nodes"]
fn cluster_restarts_with_new_ip_addresses() {
    let mut hosts = Hosts::new("list-addresses", 3);
    let (file, addresses) = (hosts.dir.file("hosts"), hosts.peers.clone());
    hosts.peers = addresses.clone().map(|address| address.replace("127.0.0.1", "node.test"));
    // Each process has its own mount namespace, in which the test's file resolves the names.
    let start = |hosts: &mut Hosts, ip: &str, indexes: Range<usize>| {
        for index in indexes {
            hosts.flags = format!("--insecure --listen-peer-urls {}", addresses[index].replace("127.0.0.1", ip));
            let command = hosts.serve_command(index).with_shell_setup(&format!("mount --bind {file} /etc/hosts"));
            hosts.spawn(index, command.with_wrapper(&["unshare", "--mount"]));
        }
    };
    fs::write(&file, "127.0.0.2 node.test\n").unwrap();
    start(&mut hosts, "127.0.0.2", 0..3);
    hosts.wait_until_ready(0..3);
    hosts.run("put key kept");
    hosts.kill(0..3);
    start(&mut hosts, "127.0.0.3", 0..2);
    (0..2).for_each(|index| hosts.wait_for_probe(index, "default failed"));
    fs::OpenOptions::new().write(true).open(&file).unwrap().write_all(b"127.0.0.3").unwrap();
    hosts.wait_until_ready(0..2);
    assert!(hosts.run("get key").contains("kept"));
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn protected_cluster_grows_shrinks_and_reuses_retired_disks() {
    let mut hosts = Hosts::protected("list-sizes", 1);
    hosts.start_until_ready(0..1);
    let workload = hosts.workload("default");
    hosts.grow(3);
    hosts.grow(5);
    hosts.wait_for_count("member list", "voter", 5);
    hosts.command("namespace set default --replicas 3").assert_fails_with(3, &["every node holds"]);
    hosts.run("namespace create tenant --members n2,n3,n4");
    let tenant_workload = hosts.workload("tenant");

    hosts.size = 3;
    hosts.start(4..5);
    hosts.wait_for_probe(4, "tenant failed: it is pinned");
    hosts.run("namespace set tenant --replicas 3");
    hosts.wait_until_ready(4..5);
    hosts.roll(5, 4..5);
    hosts.wait_for_count("member list", "voter", 5);

    hosts.roll(3, 0..5);
    hosts.kill(3..5);
    hosts.wait_for_count("node list", "\nn", 3);
    hosts.serve_command(4).assert_fails_with(1, &["it has retired"]);
    let operators_file = hosts.dir.join("n4/notes");
    fs::write(&operators_file, "kept").unwrap();
    hosts.grow(5);
    hosts.process(4).wait_for_log("erasing its data");
    assert!(operators_file.exists());
    hosts.wait_for_count("member list", "voter", 5);
    [workload, tenant_workload].into_iter().for_each(Workload::finish);
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn no_client_or_node_gets_in_without_credentials() {
    let mut hosts = Hosts::protected("list-credentials", 3);
    hosts.start(0..3);
    let is_denied = |index: usize| {
        let response = hosts.request(index, "POST /v3/kv/put", r#"{"key":"YQ==","value":"YQ=="}"#);
        assert!(!response.contains("200 OK"), "{response}");
        response.contains("user name is empty")
    };
    wait_for(|| hosts.logs(), || ([0, 1, 2].map(is_denied) == [true; 3]).then_some(()));
    hosts.wait_until_ready(0..3);
    hosts.size = 4;
    for (flags, reason) in [
        (format!("{PEER_TLS} --peer-client-cert-file tls.crt --peer-client-key-file tls.key"), "no answer from n0"),
        (PEER_TLS.replace("server", "tls") + " --peer-client-cert-file server.crt --peer-client-key-file server.key", "it cannot reach"),
        (format!("{PEER_TLS} --initial-cluster-token other"), "different token"),
    ] {
        hosts.flags = flags;
        hosts.start(3..4);
        hosts.wait_for_probe(3, reason);
        assert!(!hosts.run("node list").contains("n3"));
    }
    hosts.flags = PEER_TLS.into();
    hosts.start_until_ready(3..4);
}

#[test]
fn root_password_after_the_bootstrap_causes_a_warning() {
    let mut hosts = Hosts::protected("list-late-password", 1);
    for has_password in [false, true] {
        hosts.has_password = has_password;
        hosts.start_until_ready(0..1);
    }
    hosts.process(0).wait_for_log("the cluster is open to all clients");
}

#[test]
fn root_password_protects_the_stores_of_the_file() {
    let mut hosts = Hosts::protected("list-file-stores", 1);
    let file = hosts.dir.file("stores.toml");
    fs::write(&file, "[[namespace]]\nname = \"other\"\n").unwrap();
    hosts.flags = format!("{PEER_TLS} --config {file}");
    hosts.start_until_ready(0..1);
    hosts.run("put key value -n other");
    assert!(!hosts.logs().contains("open to all clients"));
    hosts.has_password = false;
    hosts.command("put key value -n other").assert_fails_with(3, &["user name is empty"]);
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn node_that_bootstrapped_from_an_outdated_list_is_not_ready() {
    let mut hosts = Hosts::new("list-outdated", 3);
    hosts.start_until_ready(0..3);
    hosts.lose_disks(0..1);
    hosts.size = 1;
    hosts.start_until_ready(0..1);
    hosts.size = 3;
    hosts.start(0..1);
    hosts.wait_for_probe(0, "belong to another cluster");
    hosts.lose_disks(0..1);
    hosts.start_until_ready(0..1);
}
