//! Empty nodes that other machines can reach found a cluster only on request.
//!
//! The nodes listen on loopback. They are no trial, because they advertise a second client address elsewhere, which nothing dials.

use crate::{cluster, concur};
use concur::{Member, NodeError, RunError, ServeOptions, System};
use concur_testkit::{Cluster, CommandExt, Process, StartMode, TempDir, free_address};

const NEW: [&str; 2] = ["--initial-cluster-state", "new"];
const NO_REQUEST: &str = "was not asked to create a cluster";

fn reachable_cluster(size: usize, mode: StartMode) -> Cluster {
    let mut cluster = cluster("founding", size).with_start_mode(mode);
    for i in 0..size {
        let listened = cluster.client_url(i);
        let advertised = format!("{listened},http://n{i}.invalid:2379");
        cluster.set_args(i, &["--insecure", "--listen-client-urls", &listened, "--advertise-client-urls", &advertised]);
    }
    cluster
}

fn start_all_with(cluster: &mut Cluster, flags: &[&str]) {
    for i in 0..cluster.size() {
        cluster.start_with(i, flags);
    }
}

fn wait_until_serving(cluster: &Cluster) {
    for i in 0..cluster.size() {
        cluster.wait_for_probe(i, "ok");
    }
}

#[test]
fn nodes_whose_volumes_are_missing_wait_for_their_data() {
    for mode in [StartMode::NodeList, StartMode::ConfigFile] {
        let mut cluster = reachable_cluster(2, mode);
        start_all_with(&mut cluster, &NEW);
        wait_until_serving(&cluster);
        cluster.cli_at(&[0]).run("put key acknowledged");

        let volume = |cluster: &Cluster, i: usize| cluster.dir().join(format!("volume-{i}"));
        for i in 0..2 {
            cluster.kill(i);
            std::fs::rename(cluster.data_dir(i), volume(&cluster, i)).unwrap();
        }
        start_all_with(&mut cluster, &[]);
        for i in 0..2 {
            cluster.wait_for_probe(i, NO_REQUEST);
        }

        for i in 0..2 {
            cluster.kill(i);
            // Only a node of a list writes anything while it waits.
            if mode == StartMode::NodeList {
                cluster.lose_disk(i);
            }
            std::fs::rename(volume(&cluster, i), cluster.data_dir(i)).unwrap();
        }
        start_all_with(&mut cluster, &[]);
        wait_until_serving(&cluster);
        assert!(cluster.cli_at(&[1]).run("get key").contains("acknowledged"), "{mode:?}");
    }
}

#[test]
fn member_without_a_request_enters_a_cluster_that_has_data() {
    let mut cluster = reachable_cluster(3, StartMode::ConfigFile);
    cluster.start_with(2, &[]);
    cluster.wait_for_probe(2, NO_REQUEST);

    cluster.start_with(0, &NEW);
    cluster.start_with(1, &NEW);
    wait_until_serving(&cluster);
}

#[test]
fn sole_member_without_data_or_a_request_exits() {
    let mut cluster = reachable_cluster(1, StartMode::Flags);
    cluster.command(0).assert_fails_with(3, &["has no data", "--initial-cluster-state new"]);

    cluster.start_with(0, &NEW);
    wait_until_serving(&cluster);
    cluster.kill(0);
    cluster.start_with(0, &[]);
    wait_until_serving(&cluster);
}

#[test]
fn request_expires_and_a_restore_is_a_request() {
    const EXPIRED: [&str; 2] = ["--new-cluster-until", "2020-01-01T00:00:00Z"];
    let mut cluster = reachable_cluster(1, StartMode::NodeList);
    cluster.start_with(0, &[NEW, EXPIRED].concat());
    cluster.wait_for_probe(0, NO_REQUEST);

    cluster.kill(0);
    cluster.start_with(0, &["--new-cluster-until", "2999-01-01T00:00:00Z"]);
    wait_until_serving(&cluster);
    cluster.cli_at(&[0]).run("put key saved");

    cluster.kill(0);
    cluster.start_with(0, &EXPIRED);
    wait_until_serving(&cluster);
    let backup = cluster.dir().file("backup");
    cluster.cli_at(&[0]).run(&format!("backup save {backup}"));

    cluster.lose_disk(0);
    cluster.start_with(0, &["--restore", &backup]);
    wait_until_serving(&cluster);
    assert!(cluster.cli_at(&[0]).run("get key").contains("saved"));
}

#[tokio::test]
async fn embedded_members_found_a_cluster_only_on_request() {
    let dir = TempDir::new("founding");
    let peer = free_address();
    let client = free_address();
    let system_at = |client: &str| {
        let members = vec![Member::new("n1", peer.clone(), client)];
        System { members, quorum_size: 1, insecure: true, data_dir: dir.join("data"), ..System::default() }
    };
    let options = ServeOptions { advertise_client: vec![client.clone(), "n1.invalid:2379".into()], ..ServeOptions::default() };
    let member = || system_at(&client).member("n1").options(options.clone());

    // Both are refused before they serve.
    for error in [system_at("n1.invalid:2379").concur().await.unwrap_err(), member().start().await.unwrap_err()] {
        assert!(matches!(error, RunError::Node { error: NodeError::NoData { .. }, .. }), "{error}");
    }
    member().new_cluster().start().await.unwrap().stop().await.unwrap();
    member().start().await.unwrap().stop().await.unwrap();
}

#[test]
fn members_of_a_file_keep_their_data_in_one_process() {
    let dir = TempDir::new("founding");
    let members = ["n1", "n2"].map(|name| Member::new(name, free_address(), free_address()));
    let endpoint = members[0].client.clone();
    let system = System { members: members.into(), quorum_size: 2, ..System::default() };
    std::fs::write(dir.join("system.toml"), system.to_toml()).unwrap();

    let run = |arguments: &[&str], log: &str| {
        let mut server = Process::start(concur().args(["serve", "--config", "system.toml"]).current_dir(&*dir), &dir.join(log));
        server.wait_until_ready();
        let output = concur().args(arguments).args(["--endpoints", &endpoint]).assert_success();
        server.terminate();
        output
    };
    run(&["put", "key", "kept"], "first.log");
    assert!(run(&["get", "key"], "second.log").contains("kept"));
}
