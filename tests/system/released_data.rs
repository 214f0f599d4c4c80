//! Backward compatibility with the data directories and snapshots of released commits, in `tests/released`.
//!
//! The data directories contain their members' addresses, so these tests use fixed ports and run one at a time.

use crate::{cluster, repository_path};
use concur_proto::concur::v1::{StatusRequest, concur_client::ConcurClient};
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::{channel, kv_client};
use concur_testkit::{Cli, Cluster, CommandExt, StartMode, text, wait_for, wait_until};
use std::fmt::Write;
use std::fs;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

const MEMBERS: [usize; 3] = [1, 2, 3];
/// The client addresses in each release's `cluster.toml`.
const CLIENT_ADDRESSES: [&str; 3] = ["127.0.0.1:19371", "127.0.0.1:19372", "127.0.0.1:19373"];
/// The expected files omit longer lines, which hold the value of the key `big`.
const LINE_BYTES_MAX: usize = 2000;

/// Excludes other tests and other checkouts from the fixed ports, as the testkit does for a block of ports.
fn lock_fixed_ports() -> UdpSocket {
    wait_for(|| "another test to release the fixed ports".into(), || UdpSocket::bind(CLIENT_ADDRESSES[0]).ok())
}

/// The nodes n1 to n6 at the released addresses, of which three are initial members. There was no n0.
fn released_cluster() -> Cluster {
    let mut cluster = cluster("released", 7).with_args(&["--log-segment-bytes", "32MiB"]);
    (1..=6).for_each(|i| cluster.set_addresses(i, &format!("127.0.0.1:1937{i}"), &format!("127.0.0.1:1938{i}")));
    cluster.set_initial_members(MEMBERS);
    cluster
}

/// Moves the contents of an archive's only directory into the cluster's.
fn unpack_into(cluster: &Cluster, archive: &Path) {
    let unpacked = cluster.dir().join("unpacked");
    unpack(archive.to_str().unwrap(), &unpacked);
    for path in sorted_dir_entries(&sorted_dir_entries(&unpacked)[0]) {
        fs::rename(&path, cluster.dir().join(path.file_name().unwrap())).unwrap();
    }
}

/// Starts the members of a strategy's archive, with the file that it contains.
fn start_from_archive(stem: &str) -> Cluster {
    let cluster = released_cluster().with_config("");
    unpack_into(&cluster, format!("{stem}.tar.xz").as_ref());
    fs::rename(cluster.dir().join("cluster.toml"), cluster.config_path()).unwrap();
    start_members(cluster)
}

fn start_members(cluster: Cluster) -> Cluster {
    let mut cluster = cluster.start_all();
    cluster.wait_until_ready(MEMBERS);
    cluster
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
            let cluster = start_from_archive(&stem);
            assert_keys(Path::new(&format!("{stem}.expected"))).await;
            let orders = cluster.cli().run("get --namespace orders --prefix order/");
            assert_eq!(orders, fs::read_to_string(format!("{stem}.orders.expected")).unwrap());
            let put = pb::PutRequest { key: "new".into(), value: "write".into(), ..Default::default() };
            let revision = kv_client(CLIENT_ADDRESSES[0]).put(put).await.unwrap().into_inner().header.unwrap().revision;
            wait_for_raised_feature_level(&cluster).await;
            cluster.common_hash(revision).await;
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
            let cluster = released_cluster().with_config("");
            fs::copy(release.join("cluster.toml"), cluster.config_path()).unwrap();
            for i in MEMBERS {
                cluster.assert_success(cluster.restore_command(i, "snapshot restore").arg(&snapshot));
            }
            let _cluster = start_members(cluster);
            assert_keys(&release.join("raft.expected")).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
async fn released_clusters_found_a_directory_and_keep_their_namespaces() {
    let _ports = lock_fixed_ports();
    for (release, strategy) in releases().into_iter().zip(["epaxos", "raft"].into_iter().cycle()) {
        let stem = release.join(strategy).display().to_string();
        let mut cluster = start_from_archive(&stem);
        // The commands are retried, because the groups raise their feature levels first.
        for line in ["namespace create fresh", "put key value --namespace fresh", "namespace set orders --members n2,n3"] {
            cluster.cli().retry(line);
        }
        MEMBERS.into_iter().for_each(|i| cluster.kill(i));

        let cluster = start_members(cluster);
        let cli = cluster.cli();
        assert_keys(Path::new(&format!("{stem}.expected"))).await;
        assert_eq!(cli.retry("get --namespace orders --prefix order/"), fs::read_to_string(format!("{stem}.orders.expected")).unwrap());
        assert_eq!(cli.retry("get key --value-only --namespace fresh").trim(), "value");
        cli.retry("namespace set orders --members n1,n2,n3");
        assert_eq!(cli.retry("namespace list").matches("pinned").count(), 2);
    }
}

#[test]
#[ignore = "needs the ports 19371 to 19386; `cargo xtask ci` runs it"]
fn released_directory_keeps_its_namespaces_and_audit_log() {
    let _ports = lock_fixed_ports();
    for data in release_subdirs("directory", 2) {
        let mut cluster = released_cluster().with_regions(&["", "virginia", "virginia", "virginia", "frankfurt", "paris", "ireland"]);
        unpack_into(&cluster, &data.join("nodes.txz"));
        MEMBERS.into_iter().for_each(|i| cluster.start(i));
        for i in 4..=6 {
            cluster.set_initial_members([1, 2, 3, i]);
            cluster.start_with(i, &["--initial-cluster-state", "existing"]);
        }

        assert_directory_contents(&cluster, &data);
        let cli = cluster.cli_at(&MEMBERS);
        assert!(cli.retry("audit export").starts_with(&fs::read_to_string(data.join("audit.jsonl")).unwrap()));
        cli.retry("namespace create later --jurisdiction eu");
        cli.retry("put key value --namespace later");
    }
}

#[test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
fn released_backup_is_restored() {
    let _ports = lock_fixed_ports();
    for data in release_subdirs("directory", 2) {
        let cluster = released_cluster().with_config("").with_regions(&["", "frankfurt", "paris", "ireland"]);
        unpack(data.join("backup.txz").to_str().unwrap(), cluster.dir());
        for i in MEMBERS {
            cluster.restore(i, "backup restore backup");
        }
        assert_directory_contents(&start_members(cluster), &data);
    }
}

#[test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
fn released_node_list_keeps_its_data_users_and_transaction_scope() {
    let _ports = lock_fixed_ports();
    for data in release_subdirs("node-list", 1) {
        let cluster = released_cluster().with_start_mode(StartMode::NodeList).with_root_password();
        unpack_into(&cluster, &data.join("nodes.txz"));
        let cluster = start_members(cluster);
        assert_protected_contents(&cluster, &data);

        let transfer = ["--if", "eu: value ada = 70", "--then", "eu: put ada 60", "--then", "us: put credit 40"];
        assert!(cluster.cli().command("txn").args(transfer).assert_success().contains("committed"));
        assert_eq!(cluster.cli().run("get credit --value-only --namespace us").trim(), "40");
    }
}

#[test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
fn released_backup_stream_is_restored_online() {
    let _ports = lock_fixed_ports();
    for data in release_subdirs("node-list", 1) {
        let cluster = start_members(released_cluster().with_start_mode(StartMode::NodeList).with_root_password());
        fs::write(cluster.dir().join("backup.tar"), decompress(&data.join("backup.txz"))).unwrap();
        cluster.cli().retry("namespace restore --all --from backup.tar --yes");
        assert_protected_contents(&cluster, &data);
    }
}

fn assert_protected_contents(cluster: &Cluster, data: &Path) {
    let cli = cluster.cli();
    let stores = list_stores(&cli, ["default", "eu", "us", "rewound"]);
    let players = cli.retry("get p/ --prefix --atomic --keyspace players");
    let routed_keys: String = (1..=6).map(|i| cli.retry(&format!("get p/{{u{i}}}/score --keyspace players"))).collect();
    let contents = format!("{stores}# players\n{players}# each key is still routed to its shard\n{routed_keys}");

    // The file's last sections record the outcomes of these two logins.
    assert!(cli.retry("operator list --user nightly:moon").contains("nightly"));
    cli.command("get hello --user root:wrong").assert_fails_with(3, &["authentication failed"]);
    let logins = "# the operator\nnightly\n# a wrong password\nrefused\n";
    assert_eq!(contents + logins, fs::read_to_string(data.join("contents.expected")).unwrap());
}

fn assert_directory_contents(cluster: &Cluster, data: &Path) {
    let cli = cluster.cli_at(&MEMBERS);
    let stores = list_stores(&cli, ["default", "patients", "sessions", "ledger"]);
    let (paths, job) = (cli.retry("ls -R --all / -n jobs"), cli.retry("tree get /app/jobs/job-0000000001 -n jobs"));
    assert_eq!(format!("{stores}# jobs\n{paths}{job}\n"), fs::read_to_string(data.join("contents.expected")).unwrap());
}

fn list_stores(cli: &Cli, names: [&str; 4]) -> String {
    names.map(|name| format!("# {name}\n{}", cli.retry(&format!("get '' --prefix --namespace {name}")))).concat()
}

fn releases() -> Vec<PathBuf> {
    let releases = sorted_dir_entries(&repository_path("tests/released/data"));
    assert!(releases.len() >= 4, "{releases:?}");
    releases
}

/// A subdirectory of every release that has it.
fn release_subdirs(name: &str, count_min: usize) -> Vec<PathBuf> {
    let subdirs: Vec<PathBuf> = releases().into_iter().map(|release| release.join(name)).filter(|path| path.exists()).collect();
    assert!(subdirs.len() >= count_min, "{subdirs:?}");
    subdirs
}

fn sorted_dir_entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

pub(crate) fn unpack(archive: &str, target_dir: &Path) {
    tar::Archive::new(&decompress(archive.as_ref())[..]).unpack(target_dir).unwrap();
}

fn decompress(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    lzma_rs::xz_decompress(&mut &fs::read(path).unwrap()[..], &mut bytes).unwrap();
    bytes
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
        assert_eq!(fields, fs::read_to_string(expected_path).unwrap(), "{} at {client}", expected_path.display());
    }
}

/// `HashKV` uses another function at feature level 0, so hashes from before and after the level rises cannot be compared.
async fn wait_for_raised_feature_level(cluster: &Cluster) {
    for i in MEMBERS {
        let mut native = ConcurClient::new(channel(cluster.client_address(i)));
        wait_until!(cluster, native.status(StatusRequest {}).await.unwrap().get_ref().groups.iter().all(|group| group.feature_level > 0));
    }
}
