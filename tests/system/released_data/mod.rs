//! Backward compatibility with the data directories and snapshots of released commits, in `tests/released`.
//!
//! The data directories contain their members' addresses, so most tests that open them lock fixed ports. Restores use free ports.

mod deadlines;
mod deployment;
mod keyspace_copy;
mod regions;
mod strict_access;
mod typed_machine;

use crate::{cluster, repository_path};
use concur_proto::concur::v1::{StatusRequest, concur_client::ConcurClient};
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::{channel, kv_client};
use concur_testkit::{Cli, Cluster, CommandExt, POLL_INTERVAL, StartMode, text, wait_until};
use std::fmt::Write;
use std::fs;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const MEMBERS: [usize; 3] = [1, 2, 3];
/// The addresses in each release's `cluster.toml`, `directory/` and `node-list/`.
const COMMON_PORTS: FixedPorts = FixedPorts { base: 19370 };
/// A test may have to wait for all the others that share its ports.
const PORT_LOCK_TIMEOUT: Duration = Duration::from_secs(3600);
/// The expected files omit longer lines, which hold the value of the key `big`.
const LINE_BYTES_MAX: usize = 2000;

/// The ports that an archive's data directories contain.
struct FixedPorts {
    base: usize,
}

impl FixedPorts {
    /// Excludes other threads and processes from these ports, as the testkit does for a block of ports.
    fn lock(&self) -> UdpSocket {
        let address = self.client_address(1);
        let deadline = Instant::now() + PORT_LOCK_TIMEOUT;
        loop {
            match UdpSocket::bind(&address) {
                Ok(lock) => return lock,
                Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                Err(error) => panic!("cannot lock the fixed ports by binding {address} for UDP: {error}"),
            }
        }
    }

    /// Like [`cluster_on_free_ports`], on these ports.
    fn cluster(&self) -> Cluster {
        let mut cluster = cluster_on_free_ports();
        for i in 1..cluster.size() {
            cluster.set_addresses(i, &self.client_address(i), &self.peer_address(i));
        }
        cluster
    }

    fn client_address(&self, i: usize) -> String {
        format!("127.0.0.1:{}", self.base + i)
    }

    fn peer_address(&self, i: usize) -> String {
        format!("127.0.0.1:{}", self.base + 10 + i)
    }
}

/// The nodes n1 to n6, of which three are initial members. No release had an n0.
fn cluster_on_free_ports() -> Cluster {
    let mut cluster = cluster("released", 7);
    cluster.set_initial_members(MEMBERS);
    cluster
}

fn released_cluster() -> Cluster {
    COMMON_PORTS.cluster().with_args(&["--log-segment-bytes", "32MiB"])
}

/// Moves the contents of an archive's only directory into the cluster's.
fn unpack_into(cluster: &Cluster, archive: &Path) {
    let unpacked = cluster.dir().join("unpacked");
    unpack(archive.to_str().unwrap(), &unpacked);
    for path in sorted_dir_entries(&sorted_dir_entries(&unpacked)[0]) {
        fs::rename(&path, cluster.dir().join(path.file_name().unwrap())).unwrap();
    }
}

/// The stopped members of a strategy's archive, with the file that it contains.
fn cluster_from_archive(stem: &str) -> Cluster {
    let cluster = released_cluster().with_config("");
    unpack_into(&cluster, format!("{stem}.tar.xz").as_ref());
    fs::rename(cluster.dir().join("cluster.toml"), cluster.config_path()).unwrap();
    cluster
}

fn start_from_archive(stem: &str) -> Cluster {
    start_members(cluster_from_archive(stem))
}

/// Gives the cluster a released configuration file, with the cluster's own addresses.
fn copy_config(cluster: &Cluster, path: &Path) {
    let mut config = fs::read_to_string(path).unwrap();
    for i in MEMBERS {
        config = config.replace(&COMMON_PORTS.client_address(i), cluster.client_address(i));
        config = config.replace(&COMMON_PORTS.peer_address(i), cluster.peer_address(i));
    }
    fs::write(cluster.config_path(), config).unwrap();
}

fn start_members(cluster: Cluster) -> Cluster {
    let mut cluster = cluster.start_all();
    cluster.wait_until_ready(MEMBERS);
    cluster
}

#[tokio::test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
async fn data_directories_open_and_accept_writes() {
    let _ports = COMMON_PORTS.lock();
    for release in releases() {
        for stem in archive_stems(&release) {
            println!("{stem}");
            let cluster = start_from_archive(&stem);
            assert_keys(&cluster, Path::new(&format!("{stem}.expected"))).await;
            let orders = cluster.cli().run("get --namespace orders --prefix order/");
            assert_eq!(orders, fs::read_to_string(format!("{stem}.orders.expected")).unwrap());
            let put = pb::PutRequest { key: "new".into(), value: "write".into(), ..Default::default() };
            let revision = kv_client(cluster.client_address(1)).put(put).await.unwrap().into_inner().header.unwrap().revision;
            wait_for_raised_feature_level(&cluster).await;
            cluster.common_hash(revision).await;
        }
    }
}

/// Each release is opened with another strategy.
#[tokio::test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
async fn data_directories_serve_while_a_member_is_absent() {
    let mut stems = Vec::new();
    for (i, release) in releases().iter().enumerate() {
        stems.extend(archive_stems(release).into_iter().cycle().nth(i));
    }
    assert_served_while_a_member_is_absent(stems).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask full matrix`"]
async fn matrix_data_directories_serve_while_a_member_is_absent() {
    assert_served_while_a_member_is_absent(releases().iter().flat_map(|release| archive_stems(release)).collect()).await;
}

/// The groups keep their old feature level meanwhile, because it rises only once every member has reported.
async fn assert_served_while_a_member_is_absent(stems: Vec<String>) {
    let _ports = COMMON_PORTS.lock();
    let present_members = [1, 2];
    let absent_member = 3;
    for stem in stems {
        println!("{stem}");
        let mut cluster = cluster_from_archive(&stem);
        for i in present_members {
            cluster.start(i);
        }
        cluster.wait_until_ready(present_members);

        for i in present_members {
            assert_keys_at(&cluster, i, Path::new(&format!("{stem}.expected"))).await;
        }
        let orders = cluster.cli_at(&present_members).retry("get --namespace orders --prefix order/");
        assert_eq!(orders, fs::read_to_string(format!("{stem}.orders.expected")).unwrap());
        let revision = cluster.put(1, "new", "write").await;

        cluster.start(absent_member);
        cluster.wait_until_ready([absent_member]);
        assert_eq!(cluster.get(absent_member, "new").await.as_deref(), Some("write"));
        wait_for_raised_feature_level(&cluster).await;
        cluster.common_hash(revision).await;
    }
}

#[tokio::test]
#[ignore = "run by `cargo xtask ci released`"]
async fn released_snapshots_are_restored() {
    for release in releases() {
        for snapshot in ["native.snapshot", "etcd.db"].map(|name| release.join(name)) {
            println!("{}", snapshot.display());
            let cluster = cluster_on_free_ports().with_config("");
            copy_config(&cluster, &release.join("cluster.toml"));
            for i in MEMBERS {
                cluster.assert_success(cluster.restore_command(i, "snapshot restore").arg(&snapshot));
            }
            let cluster = start_members(cluster);
            assert_keys(&cluster, &release.join("raft.expected")).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs the ports 19371 to 19383; `cargo xtask ci` runs it"]
async fn released_clusters_found_a_directory_and_keep_their_namespaces() {
    let _ports = COMMON_PORTS.lock();
    for (release, strategy) in releases().into_iter().zip(["epaxos", "raft"].into_iter().cycle()) {
        let stem = release.join(strategy).display().to_string();
        let mut cluster = start_from_archive(&stem);
        // The commands are retried, because the groups raise their feature levels first.
        for line in
            ["namespace create fresh", "put key value --namespace fresh", "namespace set orders --members n2,n3 --allow tolerance:orders"]
        {
            cluster.cli().retry(line);
        }
        MEMBERS.into_iter().for_each(|i| cluster.kill(i));

        let cluster = start_members(cluster);
        let cli = cluster.cli();
        assert_keys(&cluster, Path::new(&format!("{stem}.expected"))).await;
        assert_eq!(cli.retry("get --namespace orders --prefix order/"), fs::read_to_string(format!("{stem}.orders.expected")).unwrap());
        assert_eq!(cli.retry("get key --value-only --namespace fresh").trim(), "value");
        cli.retry("namespace set orders --members n1,n2,n3");
        assert_eq!(cli.retry("namespace list").matches("pinned").count(), 2);
    }
}

#[test]
#[ignore = "needs the ports 19371 to 19386; `cargo xtask ci` runs it"]
fn released_directory_keeps_its_namespaces_and_audit_log() {
    let _ports = COMMON_PORTS.lock();
    for data in release_subdirs("directory", 4) {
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
#[ignore = "run by `cargo xtask ci released`"]
fn released_backup_is_restored() {
    for data in release_subdirs("directory", 4) {
        let cluster = cluster_on_free_ports().with_config("").with_regions(&["", "frankfurt", "paris", "ireland"]);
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
    let _ports = COMMON_PORTS.lock();
    for data in release_subdirs("node-list", 3) {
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
#[ignore = "run by `cargo xtask ci released`"]
fn released_backup_stream_is_restored_online() {
    for data in release_subdirs("node-list", 3) {
        let cluster = start_members(cluster_on_free_ports().with_start_mode(StartMode::NodeList).with_root_password());
        fs::write(cluster.dir().join("backup.tar"), decompress(&data.join("backup.txz"))).unwrap();
        cluster.cli().retry("restore --all --from backup.tar --yes");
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
    assert!(releases.len() >= 7, "{releases:?}");
    releases
}

/// The paths of a release's archives, one for each strategy, without their extension.
fn archive_stems(release: &Path) -> Vec<String> {
    let stems = sorted_dir_entries(release).into_iter().filter_map(|path| Some(path.to_str()?.strip_suffix(".tar.xz")?.to_owned()));
    let stems: Vec<String> = stems.collect();
    assert!(stems.len() >= 6, "{}: {stems:?}", release.display());
    stems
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

async fn assert_keys(cluster: &Cluster, expected_path: &Path) {
    for i in MEMBERS {
        assert_keys_at(cluster, i, expected_path).await;
    }
}

/// Compares a member's keys with the file, which has the format of `etcdctl get --write-out=fields`.
async fn assert_keys_at(cluster: &Cluster, i: usize, expected_path: &Path) {
    let all_keys = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let response = cluster.range(i, all_keys).await;
    assert!(response.kvs.iter().any(|kv| kv.key == "big" && kv.value == "v".repeat(200_000)), "the value of `big` differs");
    let mut fields = String::new();
    for kv in response.kvs {
        writeln!(fields, "\"Key\" : {:?}\n\"CreateRevision\" : {}", text(&kv.key), kv.create_revision).unwrap();
        writeln!(fields, "\"ModRevision\" : {}\n\"Version\" : {}", kv.mod_revision, kv.version).unwrap();
        writeln!(fields, "\"Value\" : {:?}\n\"Lease\" : {}", text(&kv.value), kv.lease).unwrap();
    }
    writeln!(fields, "\"More\" : {}\n\"Count\" : {}", response.more, response.count).unwrap();
    let fields: String = fields.split_inclusive('\n').filter(|line| line.len() <= LINE_BYTES_MAX).collect();
    assert_eq!(fields, fs::read_to_string(expected_path).unwrap(), "{} at n{i}", expected_path.display());
}

/// `HashKV` uses another function at feature level 0, so hashes from before and after the level rises cannot be compared.
async fn wait_for_raised_feature_level(cluster: &Cluster) {
    for i in MEMBERS {
        let mut native = ConcurClient::new(channel(cluster.client_address(i)));
        wait_until!(cluster, native.status(StatusRequest {}).await.unwrap().get_ref().groups.iter().all(|group| group.feature_level > 0));
    }
}
