//! Backward compatibility with the data directories and snapshots of released commits, in `tests/released`.
//!
//! The data directories contain their members' addresses, so these tests use fixed ports and run one at a time.

use crate::{concur, repository_path};
use concur_proto::concur::v1::{StatusRequest, concur_client::ConcurClient};
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::{channel, kv_client};
use concur_testkit::{CommandExt, POLL_INTERVAL, Process, TIMEOUT, TempDir, text, wait_for};
use pb::maintenance_client::MaintenanceClient;
use std::fmt::Write;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::Instant;

const MEMBER_NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// The client addresses in each release's `cluster.toml`.
const CLIENT_ADDRESSES: [&str; 3] = ["127.0.0.1:19371", "127.0.0.1:19372", "127.0.0.1:19373"];
const EU_REGIONS: [&str; 3] = ["frankfurt", "paris", "ireland"];
/// The expected files omit longer lines, which hold the value of the key `big`.
const LINE_BYTES_MAX: usize = 2000;

/// Excludes other tests and other checkouts from the fixed ports, as the testkit does for a block of ports.
fn lock_fixed_ports() -> UdpSocket {
    wait_for(|| "another test to release the fixed ports".into(), || UdpSocket::bind(CLIENT_ADDRESSES[0]).ok())
}

#[tokio::test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
async fn data_directories_open_and_accept_writes() {
    let _ports = lock_fixed_ports();
    for release in releases() {
        let archives = sorted_dir_entries(&release).into_iter().filter_map(|path| Some(path.to_str()?.strip_suffix(".tar.xz")?.to_owned()));
        let archives: Vec<String> = archives.collect();
        assert!(archives.len() >= 6, "{}: {archives:?}", release.display());
        for stem in archives {
            println!("{stem}");
            let dir = TempDir::new("released");
            unpack(&format!("{stem}.tar.xz"), &dir);
            let _members = start_members(&dir.join(Path::new(&stem).file_name().unwrap()));
            assert_keys(Path::new(&format!("{stem}.expected"))).await;
            let mut get = concur();
            get.args([
                "get",
                "--namespace",
                "orders",
                "--prefix",
                "order/",
                "--timeout",
                "60s",
                "--endpoints",
                &CLIENT_ADDRESSES.join(","),
            ]);
            assert_eq!(get.assert_success(), std::fs::read_to_string(format!("{stem}.orders.expected")).unwrap());
            let put = pb::PutRequest { key: "new".into(), value: "write".into(), ..Default::default() };
            let revision = kv_client(CLIENT_ADDRESSES[0]).put(put).await.unwrap().into_inner().header.unwrap().revision;
            assert_equal_hashes(revision).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
async fn released_snapshots_are_restored() {
    let _ports = lock_fixed_ports();
    for release in releases() {
        for snapshot in ["native.snapshot", "etcd.db"].map(|name| release.join(name)) {
            println!("{}", snapshot.display());
            let dir = TempDir::new("released");
            std::fs::copy(release.join("cluster.toml"), dir.join("cluster.toml")).unwrap();
            for name in MEMBER_NAMES {
                let restore = ["snapshot", "restore", "--config", &dir.file("cluster.toml"), "--name", name, "--data-dir", &dir.file(name)];
                concur().args(restore).arg(&snapshot).assert_success();
            }
            let _members = start_members(&dir);
            assert_keys(&release.join("raft.expected")).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
async fn released_clusters_found_a_directory_and_keep_their_namespaces() {
    let _ports = lock_fixed_ports();
    for (release, strategy) in releases().into_iter().zip(["epaxos", "raft"].into_iter().cycle()) {
        let (dir, stem) = (TempDir::new("released"), release.join(strategy).display().to_string());
        unpack(&format!("{stem}.tar.xz"), &dir);
        let members = start_members(&dir.join(strategy));
        run("namespace create fresh");
        run("put key value --namespace fresh");
        run("namespace set orders --members n2,n3 --wait-time 170");
        drop(members);
        MEMBER_NAMES.iter().for_each(|name| std::fs::remove_file(dir.join(strategy).join(format!("{name}.log"))).unwrap());

        let _members = start_members(&dir.join(strategy));
        assert_keys(Path::new(&format!("{stem}.expected"))).await;
        assert_eq!(run("get --namespace orders --prefix order/"), std::fs::read_to_string(format!("{stem}.orders.expected")).unwrap());
        assert_eq!(run("get key --value-only --namespace fresh").trim(), "value");
        run("namespace set orders --members n1,n2,n3 --wait-time 170");
        assert_eq!(run("namespace list").matches("pinned").count(), 2);
    }
}

#[test]
#[ignore = "needs the ports 19371 to 19386; `cargo xtask ci` runs it"]
fn released_directory_keeps_its_namespaces_and_audit_log() {
    let (_ports, dir) = (lock_fixed_ports(), TempDir::new("released"));
    unpack(&directory_file("nodes.txz"), &dir);
    let start_node = |(number, region): (usize, &str)| {
        let (name, state) = (format!("n{number}"), if number <= 3 { "new" } else { "existing" });
        let peers = (1..=6).filter(|&peer| peer <= 3 || peer == number);
        let peers: Vec<String> = peers.map(|peer| format!("n{peer}=http://127.0.0.1:1938{peer}")).collect();
        let mut command = concur();
        command.current_dir(dir.join("nodes")).args(["serve", "--until-stdin-ends", "--name", &name, "--data-dir", &name]);
        command.args(["--region", region, "--listen-client-urls", &format!("http://127.0.0.1:1937{number}")]);
        command.args(["--initial-cluster", &peers.join(","), "--initial-cluster-state", state]);
        Process::start(&mut command, &dir.join(format!("{name}.log")))
    };
    let _nodes: Vec<Process> = (1..).zip(["virginia"; 3].into_iter().chain(EU_REGIONS)).map(start_node).collect();
    assert_directory_contents();
    assert!(run("audit export").starts_with(&std::fs::read_to_string(directory_file("audit.jsonl")).unwrap()));
    run("namespace create later --jurisdiction eu");
    run("put key value --namespace later");
}

#[test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
fn released_backup_is_restored() {
    let (_ports, dir) = (lock_fixed_ports(), TempDir::new("released"));
    unpack(&directory_file("backup.txz"), &dir);
    let member_table = |(n, region): (usize, &str)| {
        format!("[[members]]\nname = 'n{n}'\npeer = '127.0.0.1:1938{n}'\nclient = '127.0.0.1:1937{n}'\nregion = '{region}'\n")
    };
    std::fs::write(dir.join("cluster.toml"), (1..).zip(EU_REGIONS).map(member_table).collect::<String>()).unwrap();
    for name in MEMBER_NAMES {
        let restore = ["backup", "restore", "backup", "--config", "cluster.toml", "--name", name, "--data-dir", name];
        concur().current_dir(dir.join("")).args(restore).assert_success();
    }
    let _members = start_members(&dir);
    assert_directory_contents();
}

fn directory_file(name: &str) -> String {
    repository_path("tests/released/data/87b69355/directory").join(name).display().to_string()
}

fn assert_directory_contents() {
    // The two spaces enclose the empty prefix.
    let list_store = |name| format!("# {name}\n{}", run(&format!("get  --prefix --namespace {name}")));
    let stores = ["default", "patients", "sessions", "ledger"].map(list_store).concat();
    let contents = format!("{stores}# jobs\n{}{}\n", run("ls -R --all / -n jobs"), run("tree get /app/jobs/job-0000000001 -n jobs"));
    assert_eq!(contents, std::fs::read_to_string(directory_file("contents.expected")).unwrap());
}

/// Retries a command until it succeeds, because the groups raise their feature levels first.
fn run(arguments: &str) -> String {
    let mut command = concur();
    command.args(arguments.split(' ')).args(["--timeout", "60s", "--endpoints", &CLIENT_ADDRESSES.join(",")]);
    text(&wait_for(|| arguments.into(), || Some(command.output().unwrap()).filter(|output| output.status.success())).stdout)
}

fn releases() -> Vec<PathBuf> {
    let releases = sorted_dir_entries(&repository_path("tests/released/data"));
    assert!(releases.len() >= 3, "{releases:?}");
    releases
}

fn sorted_dir_entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

pub(crate) fn unpack(archive: &str, target_dir: &Path) {
    let mut tar = Vec::new();
    lzma_rs::xz_decompress(&mut &std::fs::read(archive).unwrap()[..], &mut tar).unwrap();
    tar::Archive::new(&tar[..]).unpack(target_dir).unwrap();
}

fn start_members(dir: &Path) -> [Process; 3] {
    let mut members = MEMBER_NAMES.map(|name| {
        let mut command = concur();
        command.current_dir(dir).args(["serve", "--until-stdin-ends", "--config", "cluster.toml", "--name", name, "--data-dir", name]);
        Process::start(&mut command, &dir.join(format!("{name}.log")))
    });
    members.iter_mut().for_each(Process::wait_until_ready);
    members
}

/// Compares each member's keys with the file, which has the format of `etcdctl get --write-out=fields`.
async fn assert_keys(expected_path: &Path) {
    for client in CLIENT_ADDRESSES {
        let all_keys = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let response = kv_client(client).range(all_keys).await.unwrap().into_inner();
        assert!(response.kvs.iter().any(|kv| kv.key == "big" && kv.value == "v".repeat(200_000)), "the value of `big` differs");
        let mut fields = String::new();
        for kv in response.kvs {
            writeln!(fields, "\"Key\" : {:?}\n\"CreateRevision\" : {}", text(&kv.key), kv.create_revision).unwrap();
            writeln!(fields, "\"ModRevision\" : {}\n\"Version\" : {}", kv.mod_revision, kv.version).unwrap();
            writeln!(fields, "\"Value\" : {:?}\n\"Lease\" : {}", text(&kv.value), kv.lease).unwrap();
        }
        writeln!(fields, "\"More\" : {}\n\"Count\" : {}", response.more, response.count).unwrap();
        let fields: String = fields.split_inclusive('\n').filter(|line| line.len() <= LINE_BYTES_MAX).collect();
        assert_eq!(fields, std::fs::read_to_string(expected_path).unwrap(), "{} at {client}", expected_path.display());
    }
}

/// `HashKV` uses another function at feature level 0, so hashes from before and after the level rises cannot be compared.
async fn wait_for_raised_feature_level() {
    let deadline = Instant::now() + TIMEOUT;
    for client in CLIENT_ADDRESSES {
        let mut native = ConcurClient::new(channel(client));
        while native.status(StatusRequest {}).await.unwrap().into_inner().groups.iter().any(|group| group.feature_level == 0) {
            assert!(Instant::now() < deadline, "{client} is still at feature level 0");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn assert_equal_hashes(revision: i64) {
    wait_for_raised_feature_level().await;
    let (deadline, mut hashes) = (Instant::now() + TIMEOUT, Vec::new());
    while let Some(client) = CLIENT_ADDRESSES.get(hashes.len()) {
        match MaintenanceClient::new(channel(client)).hash_kv(pb::HashKvRequest { revision }).await {
            Ok(response) => hashes.push(response.into_inner().hash),
            // The member has not applied the revision yet.
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Err(status) => panic!("{client}: {status}"),
        }
    }
    assert!(hashes.iter().all(|&hash| hash == hashes[0]), "{hashes:?}");
}
