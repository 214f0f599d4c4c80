//! Lost nodes return after a recovery, and still form their old quorum.

use crate::zookeeper_client::Client;
use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, StartMode, free_address, http, text, wait_until};
use std::io::{Write, read_to_string};
use std::net::TcpStream;

const LOST: [usize; 2] = [1, 2];
/// Puts the key `late` through etcd's gateway.
const LATE_PUT: &str = r#"{"key": "bGF0ZQ==", "value": "MQ=="}"#;

fn three_nodes(label: &str) -> Cluster {
    cluster(label, 3).with_start_mode(StartMode::NodeList).with_args(&SHORT_TIMEOUTS)
}

fn start(cluster: Cluster) -> Cluster {
    let cluster = cluster.start_all();
    cluster.cli_at(&[0]).retry("put before 1");
    cluster
}

fn recover_at_n0(cluster: &Cluster) {
    for line in [
        "namespace recover @directory --yes",
        "namespace recover @directory --resume",
        "namespace recover default --yes",
        "put recovered 1",
    ] {
        // These commands wait for a frozen node until their timeout.
        cluster.cli_at(&[0]).retry(&format!("{line} --timeout 5s"));
    }
}

/// Sends a write as early as the node's port accepts it, even if the process is frozen.
fn send_late_put(cluster: &Cluster, i: usize) -> TcpStream {
    let mut stream = cluster.wait_for("the port", || TcpStream::connect(cluster.client_address(i)).ok());
    let length = LATE_PUT.len();
    write!(stream, "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{LATE_PUT}")
        .unwrap();
    stream
}

fn assert_rejoined(cluster: &Cluster) {
    for i in LOST {
        cluster.wait_for_probe(i, "200 OK");
        assert!(cluster.cli_at(&[i]).retry("get recovered").contains("recovered"));
    }
}

#[test]
#[ignore = "run by `cargo xtask full drill`"]
fn frozen_majority_refuses_the_writes_that_waited_in_its_sockets() {
    let mut cluster = start(three_nodes("return-frozen"));
    LOST.into_iter().for_each(|i| cluster.pause(i));
    recover_at_n0(&cluster);

    let puts = LOST.map(|i| send_late_put(&cluster, i));
    LOST.into_iter().for_each(|i| cluster.resume(i));
    for put in puts {
        let response = read_to_string(put).unwrap();
        assert!(response.contains("server stopped"), "{response}");
    }

    // They need this order only if n0 had missed the directory's last change.
    cluster.cli_at(&[0]).retry("namespace recover @directory --yes");
    assert_rejoined(&cluster);
}

#[tokio::test]
#[ignore = "run by `cargo xtask full drill`"]
async fn majority_that_has_continued_serves_nothing_until_it_follows_the_survivor() {
    let (mut cluster, zookeeper) = (three_nodes("return-continued").with_root_password(), free_address());
    cluster.set_env(1, "CONCUR_LISTEN_ZOOKEEPER", format!("app={zookeeper}"));
    let mut cluster = start(cluster);
    LOST.into_iter().for_each(|i| cluster.kill(i));
    recover_at_n0(&cluster);

    cluster.kill(0);
    LOST.into_iter().for_each(|i| cluster.start(i));
    cluster.cli_at(&LOST).retry("namespace create app --kind tree --members n1,n2");
    Client::connect(&zookeeper, None).await;

    cluster.start(0);
    for i in LOST {
        cluster.wait_for_probe(i, "still runs the old one");
        for line in ["GET /readyz", "GET /health"] {
            assert!(http::try_request(cluster.client_address(i), line, "").contains("503"), "{line}");
        }
        for line in ["put late 1 --timeout 1s", "get before --timeout 1s"] {
            assert!(!cluster.cli_at(&[i]).command(line).output().unwrap().status.success(), "{line}");
        }
    }
    wait_until!(cluster, TcpStream::connect(&zookeeper).is_err());

    let (cli, remedy) = (cluster.cli_at(&[1, 2, 0]), "namespace recover @directory --yes");
    cli.retry_until("status", |status| text(&status.stdout).contains(remedy));
    cli.run(remedy);
    assert_rejoined(&cluster);
    // The tree was not replaced, and serves again.
    Client::connect(&zookeeper, None).await;
}

#[test]
#[ignore = "run by `cargo xtask full drill`"]
fn removed_majority_loses_no_write_and_rejoins_with_its_data_set_aside() {
    let mut cluster = start(three_nodes("return-removed"));
    LOST.into_iter().for_each(|i| cluster.kill(i));
    recover_at_n0(&cluster);
    for line in ["node remove n1 --force", "node remove n2 --force"] {
        cluster.cli_at(&[0]).run(line);
    }
    assert_returns_as_new_nodes(cluster);
}

#[test]
#[ignore = "run by `cargo xtask full drill`"]
fn majority_rejoins_after_an_offline_recovery() {
    let mut cluster = start(three_nodes("return-offline"));
    (0..3).for_each(|i| cluster.kill(i));
    cluster.cli().run("recover --force-new-cluster --data-dir n0 --yes");
    cluster.start(0);
    cluster.cli_at(&[0]).retry("put recovered 1");
    assert_returns_as_new_nodes(cluster);
}

/// A sole voter needs no election, so it would commit before its first handshake.
#[test]
fn sole_voter_of_a_recovered_namespace_refuses_its_first_write() {
    let mut cluster = cluster("return-namespace", 3).with_args(&SHORT_TIMEOUTS).start_all();
    cluster.cli().run("namespace set default --members n2 --allow tolerance:default");
    cluster.cli().retry("namespace set default --observers n0");
    cluster.cli_at(&[0]).retry("put before 1");
    cluster.kill(2);
    cluster.cli_at(&[0]).retry("namespace recover default --yes");

    cluster.start(2);
    let response = read_to_string(send_late_put(&cluster, 2)).unwrap();
    assert!(!response.contains("revision"), "{response}");
}

fn assert_returns_as_new_nodes(mut cluster: Cluster) {
    let operator_file = cluster.data_dir(1).join("notes");
    std::fs::write(&operator_file, "").unwrap();

    LOST.into_iter().for_each(|i| cluster.start(i));
    let try_put = || http::try_request(cluster.client_address(1), "POST /v3/kv/put", LATE_PUT).contains("revision").then_some(());
    cluster.wait_for("the first acknowledged write", try_put);
    assert!(cluster.cli_at(&[0]).retry("get late").contains("late"));
    assert_rejoined(&cluster);
    assert!(operator_file.exists());

    // The old data is a complete data directory.
    let mut paths = std::fs::read_dir(cluster.data_dir(1)).unwrap().map(|entry| entry.unwrap().path().display().to_string());
    let set_aside = paths.find(|path| path.contains("set-aside-")).unwrap();
    cluster.cli().retry_until("status", |status| text(&status.stdout).contains("set-aside-"));
    (0..3).for_each(|i| cluster.kill(i));
    cluster.cli().run(&format!("recover --force-new-cluster --data-dir {set_aside} --yes"));
}
