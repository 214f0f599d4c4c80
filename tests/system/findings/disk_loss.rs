//! Running nodes lose their data directories. The command in their finding saves every acknowledged write.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, StartMode, http, text};
use std::fs;
use std::io::{Read, Write};

#[test]
fn protected_single_node_is_saved_after_its_directory_is_replaced() {
    let mut cluster = cluster("replaced-directory", 1).start_all().with_auth_enabled();
    cluster.cli().retry("put key saved");
    fs::rename(cluster.data_dir(0), cluster.dir().join("moved")).unwrap();
    fs::create_dir(cluster.data_dir(0)).unwrap();
    await_refusal(&cluster, 0);
    assert!(
        !cluster.cli().anonymous().command("backup save - --allow-stale --user root:wrong --timeout 1s").output().unwrap().status.success()
    );

    let backup = save_and_stop(&mut cluster);
    fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.restore(0, &format!("backup restore {backup}"));
    cluster.start(0);
    assert!(cluster.cli().retry("get key").contains("saved"));
}

#[test]
#[ignore = "cargo xtask full findings"]
fn cluster_is_saved_from_its_most_advanced_node() {
    let mut cluster = cluster("deleted-directories", 3).with_start_mode(StartMode::NodeList).with_args(&SHORT_TIMEOUTS).start_all();
    cluster.cli().run("namespace create removed --members n1");
    for i in 0..3 {
        if i == 1 {
            for line in ["namespace remove removed --yes", "namespace create added --members n1", "put key saved", "put key saved -n added"]
            {
                cluster.cli_at(&[1, 2]).retry(line);
            }
        }
        cluster.wait_for("the deletion", || fs::remove_dir_all(cluster.data_dir(i)).ok());
        await_refusal(&cluster, i);
    }
    cluster.cli().retry_until("recover", |output| (text(&output.stdout) + &text(&output.stderr)).contains("have no vote: n0, n1, n2"));

    let backup = save_and_stop(&mut cluster);
    (0..3).for_each(|i| cluster.start_with(i, &["--restore", &backup]));
    (0..3).for_each(|i| cluster.wait_for_probe(i, " 200 "));
    assert!(["get key", "get key -n added"].iter().all(|line| cluster.cli().retry(line).contains("saved")));
}

#[test]
fn restricted_namespace_of_an_open_cluster_is_saved_only_into_its_regions() {
    let cluster = cluster("restricted-rescue", 1).with_regions(&["paris"]).start_all();
    cluster.cli().run("namespace create orders --replicas 1 --regions paris");
    // A node shows a new namespace only after it has recorded the creation on its disk. The write waits for that.
    cluster.cli().retry("put key saved -n orders");
    fs::rename(cluster.data_dir(0), cluster.dir().join("moved")).unwrap();
    await_refusal(&cluster, 0);

    let save = |region: &str| {
        cluster.cli().command(&format!("snapshot save {region} -n orders --region {region} --allow-stale")).output().unwrap()
    };
    let (inside, outside) = (save("paris"), save("ohio"));
    assert!(inside.status.success(), "{inside:?}");
    assert!(!outside.status.success(), "{outside:?}");
}

#[test]
fn zookeeper_without_a_native_address_stays_alive_and_is_saved_through_a_socket() {
    let mut cluster = cluster("zookeeper-rescue", 1).with_start_mode(StartMode::ZooCfg).start_all();
    cluster.cli().run("tree create /key saved -n zookeeper");
    cluster.process(0).terminate();
    cluster.clear_log(0);
    let usual = cluster.command(0);
    cluster.spawn(
        0,
        crate::concur().env("TMPDIR", cluster.dir().join("")).args(usual.get_args().take_while(|argument| *argument != "--native-address")),
    );
    cluster.process(0).wait_for_log("listening for ZooKeeper clients");
    fs::rename(cluster.data_dir(0), cluster.dir().join("moved")).unwrap();

    let socket = cluster.wait_for("the socket", || Some(cluster.log(0).split_once("`--endpoints ")?.1.split_once('`')?.0.to_owned()));
    cluster.cli().run(&format!("backup save rescued --allow-stale --endpoints {socket}"));
    assert!(cluster.cli().run("backup verify rescued").contains("zookeeper"));
    cluster.wait_for("the answer to `srvr`", || {
        let (mut stream, mut answer) = (std::net::TcpStream::connect(cluster.zookeeper_address(0)).ok()?, String::new());
        stream.write_all(b"srvr").and_then(|()| stream.read_to_string(&mut answer)).ok()?;
        answer.contains("not currently serving").then_some(())
    });
}

fn await_refusal(cluster: &Cluster, i: usize) {
    cluster.wait_for_probe(i, "the data directory was deleted");
    assert!(http::get(cluster.client_address(i), "/livez").contains(" 200 "));
}

/// Returns the backup's path.
fn save_and_stop(cluster: &mut Cluster) -> String {
    let put = cluster.cli().command("put key refused --timeout 1s").output().unwrap();
    assert!(!put.status.success() && !text(&put.stderr).contains("space exceeded"), "{put:?}");
    let status = text(&cluster.cli().retry_until("status -o json", |output| output.status.code() == Some(4)).stdout);
    let remedy = "backup save rescued --allow-stale";
    assert!(status.contains(remedy) && status.contains("n0 has lost its data directory"), "{status}");

    cluster.cli().run(remedy);
    (0..cluster.size()).for_each(|i| cluster.process(i).terminate());
    cluster.dir().file("rescued")
}
