//! What is left after a loss: a cluster from a snapshot, one node after its quorum was lost for good, a member whose disk was lost, is
//! damaged, or is not the one on which it voted.
//!
//! Members are real processes. What was acknowledged before each loss, and applied by the surviving members, is there afterwards.

mod common;

use common::{LOOK_INTERVAL, PATIENCE, Process, Scratch, free, tail};
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::{PutRequest, RangeRequest};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

const CALL_TIME_MAX: Duration = Duration::from_secs(2);
const KEYS: usize = 200;

struct Node {
    client: String,
    peer: String,
    process: Option<Process>,
}

/// Nodes of one cluster after another, in one directory.
struct World {
    nodes: Vec<Node>,
    scratch: Scratch,
    strategy: &'static str,
    runtime: Runtime,
}

fn name(i: usize) -> String {
    format!("n{}", i + 1)
}

/// Runs a command of the program.
fn concur(arguments: &[&str]) -> Output {
    common::concur().args(arguments).output().unwrap()
}

#[track_caller]
fn done(arguments: &[&str]) -> serde_json::Value {
    let output = concur(&[arguments, &["-o", "json"]].concat());
    assert!(output.status.success(), "concur {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[track_caller]
fn refused(arguments: &[&str], code: i32, words: &str) {
    let output = concur(arguments);
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{said}");
    assert!(said.contains(words), "{words:?} is not in: {said}");
}

impl World {
    fn new(test: &str, strategy: &'static str, nodes: usize) -> Self {
        let scratch = Scratch::new(&format!("recover-{test}-{strategy}"));
        let nodes = (0..nodes).map(|_| Node { client: free(), peer: free(), process: None }).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { nodes, scratch, strategy, runtime }
    }

    fn data(&self, i: usize) -> PathBuf {
        self.scratch.0.join(name(i))
    }

    fn data_text(&self, i: usize) -> String {
        self.data(i).display().to_string()
    }

    fn listed(&self, nodes: &[usize]) -> String {
        nodes.iter().map(|&i| format!("{}=http://{}", name(i), self.nodes[i].peer)).collect::<Vec<_>>().join(",")
    }

    fn clients(&self, nodes: &[usize]) -> String {
        nodes.iter().map(|&i| self.nodes[i].client.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Starts a node that is told of these.
    fn spawn(&mut self, i: usize, of: &[usize], more: &[&str]) {
        let (client, peer) = (format!("http://{}", self.nodes[i].client), format!("http://{}", self.nodes[i].peer));
        let mut command = common::concur();
        command.args(["serve", "--name", &name(i), "--log-segment-bytes", "1MiB", "--until-stdin-ends", "--strategy", self.strategy]);
        command.args(["--heartbeat-interval", "60ms", "--election-timeout", "500ms", "--initial-cluster", &self.listed(of)]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peer]);
        command.args(["--initial-advertise-peer-urls", &peer]).arg("--data-dir").arg(self.data(i)).args(more);
        self.nodes[i].process = Some(Process::start(command, &self.log(i)));
    }

    fn kill(&mut self, i: usize) {
        self.nodes[i].process = None;
    }

    fn log(&self, i: usize) -> PathBuf {
        self.scratch.0.join(format!("{}.log", name(i)))
    }

    /// Tries until it is done.
    #[track_caller]
    fn until<T>(&self, what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(found) = attempt() {
                return found;
            }
            let said = || (0..self.nodes.len()).map(|i| format!("{}:\n{}\n", name(i), tail(&self.log(i)))).collect::<String>();
            assert!(Instant::now() < deadline, "{what}: it does not come\n{}", said());
            std::thread::sleep(LOOK_INTERVAL);
        }
    }

    fn speaker(&self, i: usize) -> KvClient<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.nodes[i].client)).unwrap();
        let _inside = self.runtime.enter();
        KvClient::new(endpoint.connect_timeout(CALL_TIME_MAX).timeout(CALL_TIME_MAX).connect_lazy())
    }

    /// Has keys written at a node, each until it is acknowledged.
    #[track_caller]
    fn write(&self, i: usize, prefix: &str, count: usize) {
        let mut speaker = self.speaker(i);
        for n in 0..count {
            let put = PutRequest { key: format!("{prefix}/{n:06}").into(), value: format!("{n:0100}").into(), ..PutRequest::default() };
            self.until("a write", || self.runtime.block_on(speaker.put(put.clone())).ok());
        }
    }

    /// How many keys a node has, of those that begin so, as it answers at once or with the others' word.
    fn count(&self, i: usize, prefix: &str, strong: bool) -> Option<usize> {
        let (key, range_end) = (format!("{prefix}/").into(), format!("{prefix}0").into());
        let range = RangeRequest { key, range_end, serializable: !strong, count_only: true, ..RangeRequest::default() };
        let answer = self.runtime.block_on(self.speaker(i).range(range)).ok()?;
        usize::try_from(answer.into_inner().count).ok()
    }

    /// Waits until a node has that many.
    #[track_caller]
    fn has(&self, i: usize, prefix: &str, count: usize) {
        self.until(&format!("{count} keys of {prefix} at {}", name(i)), || self.count(i, prefix, false).filter(|&n| n == count));
    }

    /// Runs a change beside which a node comes in, and waits for both.
    #[track_caller]
    fn change(&self, arguments: &[&str], endpoints: &[usize]) -> serde_json::Value {
        done(&[arguments, &["--endpoints", &self.clients(endpoints), "--timeout", "60s", "--wait-time", "100s"]].concat())
    }
}

#[test]
fn a_cluster_goes_on_from_a_snapshot_and_no_other_file_is_taken() {
    let mut world = World::new("snapshot", concur::registry()[0].traits.name, 6);
    let (old, new) = ([0, 1, 2], [3, 4, 5]);
    old.iter().for_each(|&i| world.spawn(i, &old, &[]));
    world.write(0, "k", KEYS);
    let file = world.scratch.0.join("state.snapshot").display().to_string();
    // From one that may lag: it catches up first.
    let saved = done(&["snapshot", "save", &file, "--endpoints", &world.clients(&[2])]);
    world.write(1, "later", 5);
    let status = done(&["snapshot", "status", &file]);
    assert_eq!(saved["hash"], status["hash"]);
    assert_eq!(saved["revision"].as_u64(), Some(1 + KEYS as u64));
    assert_eq!(std::fs::metadata(&file).unwrap().len(), status["bytes"].as_u64().unwrap());

    damaged_files_are_refused(&world, &file);
    let (used, listed) = (world.data_text(0), world.listed(&old));
    let into_used = ["snapshot", "restore", &file, "--name", "n1", "--data-dir", &used, "--initial-cluster", &listed];
    refused(&into_used, 3, "is there already and is not empty");

    let mut epochs = Vec::new();
    for i in new {
        let (name, data, listed) = (name(i), world.data_text(i), world.listed(&new));
        let restore = ["snapshot", "restore", &file, "--name", &name, "--data-dir", &data, "--initial-cluster", &listed];
        epochs.push(done(&restore)["namespaces"][0]["epoch"].as_u64().unwrap());
        world.spawn(i, &new, &[]);
    }
    assert!(epochs[0] > saved["epoch"].as_u64().unwrap() && epochs.iter().all(|epoch| *epoch == epochs[0]), "{epochs:?}");
    world.write(5, "after", 5);
    for i in new {
        world.has(i, "after", 5);
        assert_eq!(world.count(i, "k", false), Some(KEYS), "{}", name(i));
        assert_eq!(world.count(i, "later", false), Some(0), "{}", name(i));
    }
    let again = world.scratch.0.join("again.snapshot").display().to_string();
    let of_new = done(&["snapshot", "save", &again, "--endpoints", &world.clients(&[3])]);
    assert_ne!(of_new["cluster"], saved["cluster"]);
}

/// A byte that is not as it was written, a file that ends early, and one with something behind its end.
fn damaged_files_are_refused(world: &World, file: &str) {
    let whole = std::fs::read(file).unwrap();
    let mut changed = whole.clone();
    changed[whole.len() / 2] ^= 1;
    let longer = [&whole[..], b"x"].concat();
    for (what, bytes) in [("changed", &changed[..]), ("short", &whole[..whole.len() - 1]), ("long", &longer[..])] {
        let path = world.scratch.0.join(what);
        std::fs::write(&path, bytes).unwrap();
        let (path, data) = (path.display().to_string(), world.scratch.0.join("refused").display().to_string());
        refused(&["snapshot", "status", &path], 3, "the snapshot is damaged");
        refused(&["snapshot", "restore", &path, "--name", "n1", "--data-dir", &data], 3, "the snapshot is damaged");
        assert!(!Path::new(&data).exists(), "{what}");
    }
}

#[test]
fn one_node_goes_on_after_its_quorum_was_lost_and_grows_back_to_three() {
    for strategy in concur::registry() {
        recover(strategy.traits.name);
    }
}

fn recover(strategy: &'static str) {
    let mut world = World::new("alone", strategy, 3);
    let all = [0, 1, 2];
    all.iter().for_each(|&i| world.spawn(i, &all, &[]));
    world.write(0, "k", KEYS);
    [1, 2].iter().for_each(|&i| world.has(i, "k", KEYS));
    let data = world.data_text(2);
    let recover = ["recover", "--force-new-cluster", "--data-dir", &data, "--yes"];
    refused(&recover, 1, "in use by another concur process");
    for i in all {
        world.kill(i);
    }
    for i in [0, 1] {
        std::fs::remove_dir_all(world.data(i)).unwrap();
    }
    refused(&recover[..4], 64, "nothing was changed");
    let forced = done(&recover);
    assert_eq!(forced["namespaces"][0]["revision"].as_u64(), Some(1 + KEYS as u64), "{forced}");

    world.spawn(2, &[2], &[]);
    world.write(2, "alone", 5);
    assert_eq!(world.count(2, "k", true), Some(KEYS));
    for i in [0, 1] {
        world.spawn(i, &all, &["--initial-cluster-state", "existing"]);
        let peer = world.nodes[i].peer.clone();
        world.change(&["member", "add", &name(i), &peer], &[2]);
    }
    world.kill(2);
    world.write(0, "grown", 5);
    world.has(1, "grown", 5);
    for i in [0, 1] {
        assert_eq!((world.count(i, "k", true), world.count(i, "alone", true)), (Some(KEYS), Some(5)), "{}", name(i));
    }
}

#[test]
fn a_member_is_rebuilt_whose_disk_was_lost_or_whose_log_is_damaged() {
    for strategy in concur::registry() {
        rebuild(strategy.traits.name);
    }
}

fn rebuild(strategy: &'static str) {
    let mut world = World::new("disk", strategy, 3);
    let all = [0, 1, 2];
    all.iter().for_each(|&i| world.spawn(i, &all, &[]));
    world.write(0, "k", KEYS);

    world.kill(1);
    std::fs::remove_dir_all(world.data(1)).unwrap();
    world.spawn(1, &all, &["--initial-cluster-state", "existing"]);
    world.change(&["member", "replace", "n2"], &[0, 2]);
    world.has(1, "k", KEYS);

    // The others are a quorum only if the one that was rebuilt votes.
    world.has(2, "k", KEYS);
    world.kill(2);
    world.write(1, "rebuilt", 5);

    damage(&world.data(2).join("log"));
    world.spawn(2, &all, &[]);
    let mut process = world.nodes[2].process.take().unwrap();
    let ended = world.until("a node with a damaged log ends", || process.0.try_wait().unwrap());
    let said = tail(&world.log(2));
    assert!(!ended.success() && said.contains("damage"), "{said}");
    std::fs::remove_dir_all(world.data(2)).unwrap();
    world.spawn(2, &all, &["--initial-cluster-state", "existing"]);
    world.change(&["member", "replace", "n3"], &[0, 1]);
    world.has(2, "k", KEYS);
    world.kill(0);
    world.write(2, "again", 5);
    world.has(1, "again", 5);
}

/// Changes a byte in the middle of what a log holds.
fn damage(log: &Path) {
    let mut segments: Vec<PathBuf> = std::fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path()).collect();
    segments.sort();
    let path = segments.iter().find(|path| std::fs::read(path).unwrap().iter().any(|&byte| byte != 0)).unwrap();
    let mut bytes = std::fs::read(path).unwrap();
    let used = bytes.iter().rposition(|&byte| byte != 0).unwrap();
    let middle = (used / 2..used).find(|&at| bytes[at] != 0).unwrap();
    bytes[middle] ^= 0xff;
    std::fs::write(path, bytes).unwrap();
}

/// Copies a directory with all that is in it.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn put_back(copied: &Path, data: &Path) {
    std::fs::remove_dir_all(data).unwrap();
    copy(copied, data);
}

impl World {
    /// Waits until a member shows an alarm of these words, and `concur status` ends as it does for a cluster with a fault.
    #[track_caller]
    fn alarmed(&self, i: usize, of: &[usize], words: &str) {
        self.until(&format!("{words:?} in the status of {}", name(i)), || {
            let output = concur(&["status", "--endpoints", &self.clients(of), "-o", "json"]);
            (output.status.code() == Some(5) && String::from_utf8_lossy(&output.stdout).contains(words)).then_some(())
        });
        assert!(!tail(&self.log(i)).contains("ready to serve"), "{}", tail(&self.log(i)));
    }

    /// Waits until a node that is started gives up, and answers with what it said.
    #[track_caller]
    fn gives_up(&mut self, i: usize, of: &[usize]) -> String {
        std::fs::remove_file(self.log(i)).unwrap();
        self.spawn(i, of, &[]);
        let mut process = self.nodes[i].process.take().unwrap();
        let ended = self.until("a node that refuses its data ends", || process.0.try_wait().unwrap());
        assert!(!ended.success());
        tail(&self.log(i))
    }
}

#[test]
fn old_copy_of_a_disk_takes_no_part() {
    let mut world = World::new("copy", concur::registry()[0].traits.name, 3);
    let all = [0, 1, 2];
    all.iter().for_each(|&i| world.spawn(i, &all, &[]));
    world.write(0, "k", 5);
    world.has(2, "k", 5);
    world.kill(2);
    let copied = world.scratch.0.join("copied");
    copy(&world.data(2), &copied);
    world.spawn(2, &all, &[]);
    world.write(2, "k", 5);
    // The second member misses what the others acknowledge, and the third forgets it.
    world.kill(1);
    world.write(0, "w", 20);
    [0, 2].iter().for_each(|&i| world.kill(i));
    put_back(&copied, &world.data(2));
    std::fs::remove_file(world.log(2)).unwrap();
    [1, 2].iter().for_each(|&i| world.spawn(i, &all, &[]));
    world.until("the copy is refused", || tail(&world.log(2)).contains("an old copy").then_some(()));
    world.spawn(0, &all, &[]);
    world.alarmed(2, &all, "an old copy");
    world.until("what was acknowledged", || world.count(1, "w", true).filter(|&n| n == 20));
}

#[test]
fn old_copy_that_is_a_quorum_by_itself_refuses_clients() {
    let mut world = World::new("heavy-copy", "raft", 3);
    let all = [0, 1, 2];
    all.iter().for_each(|&i| world.spawn(i, &all, &[]));
    world.write(0, "k", 5);
    world.until("the third member outweighs the others", || {
        let output = concur(&["member", "weigh", "n3", "3", "--endpoints", &world.clients(&all)]);
        (output.status.success() || String::from_utf8_lossy(&output.stderr).contains("nothing would change")).then_some(())
    });
    world.write(2, "k", 5);
    world.kill(2);
    let copied = world.scratch.0.join("copied");
    copy(&world.data(2), &copied);
    world.spawn(2, &all, &[]);
    world.write(2, "forgotten", 5);
    [0, 1].iter().for_each(|&i| world.has(i, "forgotten", 5));
    world.kill(2);
    put_back(&copied, &world.data(2));
    std::fs::remove_file(world.log(2)).unwrap();
    world.spawn(2, &all, &[]);
    world.until("the copy knows what it is", || {
        let status = concur(&["status", "--endpoints", &world.clients(&[2]), "-o", "json"]);
        String::from_utf8_lossy(&status.stdout).contains("an old copy").then_some(())
    });
    world.has(2, "k", 5);

    let mut speaker = world.speaker(2);
    let put = world.runtime.block_on(speaker.put(PutRequest { key: "again".into(), ..PutRequest::default() })).map(drop);
    let get = world.runtime.block_on(speaker.range(RangeRequest { key: "forgotten/000000".into(), ..RangeRequest::default() })).map(drop);
    for answer in [put, get] {
        let refusal = answer.unwrap_err();
        assert_eq!((refusal.code(), refusal.message()), (tonic::Code::Unavailable, "etcdserver: server stopped"));
    }
}

#[test]
fn mistyped_data_directory_of_a_voter_is_an_alarm_and_told_once() {
    let mut world = World::new("mistyped", concur::registry()[0].traits.name, 3);
    let all = [0, 1, 2];
    all.iter().for_each(|&i| world.spawn(i, &all, &[]));
    world.write(2, "k", 5);
    world.kill(2);
    let own = world.scratch.0.join("own");
    std::fs::rename(world.data(2), &own).unwrap();
    std::fs::remove_file(world.log(2)).unwrap();
    world.spawn(2, &all, &[]);
    world.alarmed(2, &all, "another disk");
    world.kill(2);
    std::fs::remove_dir_all(world.data(2)).unwrap();
    std::fs::rename(&own, world.data(2)).unwrap();
    world.spawn(2, &all, &[]);
    world.write(2, "back", 5);
    for i in [0, 1] {
        let said = std::fs::read_to_string(world.log(i)).unwrap();
        assert_eq!(said.matches("a peer is refused").count(), 1, "{said}");
    }
}

#[test]
fn lost_files_of_a_data_directory_are_noticed() {
    let mut world = World::new("files", concur::registry()[0].traits.name, 1);
    world.spawn(0, &[0], &[]);
    let mut speaker = world.speaker(0);
    for n in 0..40 {
        let put = PutRequest { key: format!("large/{n}").into(), value: vec![b'v'; 60_000].into(), ..PutRequest::default() };
        world.until("a write", || world.runtime.block_on(speaker.put(put.clone())).ok());
    }
    world.kill(0);
    let (copied, data) = (world.scratch.0.join("copied"), world.data(0));
    copy(&data, &copied);

    let segments = std::fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let newest = segments.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with('0')).max().unwrap();
    std::fs::remove_file(newest).unwrap();
    let said = world.gives_up(0, &[0]);
    assert!(said.contains("the segment is missing"), "{said}");

    put_back(&copied, &data);
    std::fs::remove_file(data.join("state.redb")).unwrap();
    let said = world.gives_up(0, &[0]);
    assert!(said.contains("gone or empty"), "{said}");
    std::fs::write(data.join("state.redb"), b"").unwrap();
    let said = world.gives_up(0, &[0]);
    assert!(said.contains("gone or empty"), "{said}");

    put_back(&copied, &data);
    std::fs::write(data.join("system"), b"token \n").unwrap();
    let said = world.gives_up(0, &[0]);
    assert!(said.contains("damaged") && said.contains("remove the file"), "{said}");
    // What other members, or the configuration, know as well is made up for.
    ["system", "peers", "runs"].iter().for_each(|file| drop(std::fs::remove_file(data.join(file))));
    world.spawn(0, &[0], &[]);
    world.until("everything is there", || world.count(0, "large", true).filter(|&n| n == 40));
}
