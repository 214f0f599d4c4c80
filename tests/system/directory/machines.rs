//! Machines that are lost, replaced, removed and added again in a cluster with a directory.

use super::{Fleet, names};
use crate::{SHORT_TIMEOUTS, cluster};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_testkit::{CommandExt, Process, grpc, text};

const JOIN_ARGS: [&str; 2] = ["--initial-cluster-state", "existing"];

fn node_names(fleet: &Fleet) -> Vec<String> {
    fleet.json("node list").as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap().to_owned()).collect()
}

fn assert_stores_key(fleet: &Fleet, i: usize, namespace: &str) {
    let read = format!("get key --level eventual --namespace {namespace} --endpoints {} -o wide", fleet.cluster.client_address(i));
    let is_served = |output: &str| output.contains("value") && output.contains(&format!("served by n{i}"));
    fleet.cluster.wait_for(&read, || is_served(&fleet.retry(&read)).then_some(()));
}

#[test]
fn member_commands_cover_pinned_and_planned_namespaces() {
    let mut fleet = Fleet::start("directory-members", 4, [0, 1, 2]);
    fleet.run("namespace create planned");
    fleet.run("namespace create pinned --members n0,n1,n2");
    let namespaces = ["default", "pinned", "planned"];
    namespaces.iter().for_each(|namespace| drop(fleet.run(&format!("put key value --namespace {namespace}"))));
    fleet.command("member remove n1 --namespace planned").assert_fails_with(3, &["the planner chooses the members"]);

    fleet.cluster.lose_disk(1);
    fleet.cluster.start_with(1, &JOIN_ARGS);
    assert_eq!(fleet.json("member replace n1")["namespaces"].as_array().unwrap().len(), 3);
    namespaces.iter().for_each(|namespace| assert_stores_key(&fleet, 1, namespace));
    fleet.cluster.wait_for("n1 to vote in the directory", || (fleet.json("node list")[1]["directory_voter"] == true).then_some(()));

    fleet.cluster.kill(2);
    fleet.cluster.set_initial_members([0, 1, 3]);
    fleet.cluster.start_with(3, &JOIN_ARGS);
    let replace = format!("member replace n2 n3 {} --client-url {}", fleet.cluster.peer_address(3), fleet.cluster.client_address(3));
    let notes = text(&fleet.assert_success(&mut fleet.command(&replace)).stderr);
    assert!(notes.contains("namespace planned: the planner replaces n2"), "{notes}");
    assert_eq!(node_names(&fleet), ["n0", "n1", "n3"]);
    for namespace in namespaces {
        assert_eq!(fleet.voters(namespace), ["n0", "n1", "n3"]);
        assert_stores_key(&fleet, 3, namespace);
    }

    fleet
        .command("member remove n3 --allow tolerance:default --allow tolerance:pinned")
        .assert_fails_with(5, &["namespace planned stays on n3"]);
    fleet.run("namespace set planned --replicas 2 --allow tolerance:planned");
    assert!(fleet.cluster.process(3).wait_for_exit().success());
}

#[test]
fn namespace_without_a_quorum_does_not_block_the_rebuilding_of_others() {
    let config = "[[namespace]]\nname = \"filed\"\nmembers = [\"n0\", \"n1\"]\n";
    let mut fleet = Fleet::of(cluster("directory-broken", 3).with_config(config).with_args(&SHORT_TIMEOUTS).start_all());
    // A namespace of the file records its members' disks with its first change.
    fleet.run("put key value -n filed");
    fleet.cluster.wait_for("n1 to catch up", || (fleet.json("members -n filed")[1]["lag"] == 0).then_some(()));
    fleet.retry("strategy switch zab -n filed");
    fleet.retry("namespace create broken --members n0,n1");
    fleet.run("namespace create single --members n1");
    fleet.run("namespace create orders");
    let namespaces = ["default", "orders"];
    namespaces.iter().for_each(|namespace| drop(fleet.run(&format!("put key value --namespace {namespace}"))));

    fleet.cluster.lose_disk(1);
    fleet.cluster.start_with(1, &JOIN_ARGS);
    fleet.cluster.wait_for("n1 to be unreachable", || (fleet.json("node list")[1]["reachable"] == false).then_some(()));
    let data_loss = "the data of namespace single is lost";
    let notes = ["namespace broken has no quorum", "namespace filed has no quorum", data_loss, "concur namespace remove single"];
    fleet.command("member replace n1").assert_fails_with(5, &notes);
    let state_of = |namespace: &str| fleet.json(&format!("namespace describe {namespace}"))["state"].clone();
    fleet.cluster.wait_for("the directory to learn of the new disk", || (state_of("single") == "lost").then_some(()));
    assert_eq!(["broken", "filed", "orders"].map(state_of), ["unavailable", "unavailable", "ready"]);
    fleet.command("status").assert_fails_with(5, &["namespace broken has no quorum: n1 has lost its disk", data_loss]);
    fleet.cli().retry_until("get key -n single --timeout 1s", |output| text(&output.stderr).contains(data_loss));
    assert!(fleet.run("namespace remove single --yes").contains("disks that left the cluster without a scrub: n1"));
    // Now n0 and n1 are the quorum, and n0 still lists the old disk in `broken`.
    fleet.cluster.kill(2);
    namespaces.iter().for_each(|namespace| drop(fleet.retry(&format!("put key again --namespace {namespace}"))));
    assert!(!fleet.command("put key value --namespace broken --timeout 1s").output().unwrap().status.success());
}

#[test]
fn empty_founder_erases_the_namespaces_of_its_file_that_it_has_left() {
    let config = "[[namespace]]\nname = \"filed\"\n";
    let mut fleet = Fleet::of(cluster("directory-orphans", 3).with_config(config).with_args(&SHORT_TIMEOUTS).start_all());
    fleet.run("put key value");
    fleet.retry("namespace create orders");
    fleet.run("namespace remove filed --yes");
    fleet.run("namespace set default --members n0,n1 --allow tolerance:default");
    let has_erased = || fleet.json("namespace describe default")["leavers"] == serde_json::json!([]);
    fleet.cluster.wait_for("n2 to erase its copy", || has_erased().then_some(()));

    fleet.cluster.lose_disk(2);
    fleet.cluster.wait_for("n2 to be unreachable", || (fleet.json("node list")[2]["reachable"] == false).then_some(()));
    fleet.cluster.start(2);
    // The empty disk connects before the directory learns that the old one is lost.
    let replace = format!("member replace n2 --endpoints {}", fleet.cluster.endpoints(&[0, 1]));
    fleet.retry(&format!("{replace} -n orders --wait=false"));
    for survivor in [0, 1] {
        let list = format!("node list --endpoints {}", fleet.cluster.client_address(survivor));
        fleet.cluster.wait_for("n2 to connect", || (fleet.json(&list)[2]["reachable"] == true).then_some(()));
    }
    fleet.run(&replace);
    fleet.run("namespace set default --members n0,n1,n2");
    fleet.run("namespace create filed --members n0,n1,n2");
    fleet.run("put key value -n filed");
    ["default", "filed"].iter().for_each(|namespace| assert_stores_key(&fleet, 2, namespace));
}

#[test]
fn member_that_left_before_the_directory_existed_can_return() {
    let config = "[[namespace]]\nname = \"filed\"\n";
    let fleet = Fleet::of(cluster("directory-early-leaver", 3).with_config(config).with_args(&SHORT_TIMEOUTS).start_all());
    fleet.run("put key value -n filed");
    fleet.retry("member remove n2 -n filed --allow tolerance:filed");
    fleet.retry("namespace create orders");
    fleet.run("namespace set filed --members n0,n1,n2");
    assert_stores_key(&fleet, 2, "filed");
}

#[test]
fn key_commands_follow_the_primary_namespace() {
    let fleet = Fleet::start("directory-follow", 3, [0, 1, 2]);
    let at_leaver = |arguments: &str| format!("{arguments} --endpoints {}", fleet.cluster.client_address(2));
    let log = fleet.cluster.dir().join("watch.log");
    let mut watch = Process::start(&mut fleet.command(&at_leaver("watch key --revision 1 --count 2")).with_shell_setup("exec 1>&2"), &log);
    fleet.run(&at_leaver("put key before"));
    watch.wait_for_log("before");
    fleet.run("namespace set default --members n0,n1 --allow tolerance:default");
    let has_erased = || fleet.json("namespace describe default")["leavers"] == serde_json::json!([]);
    fleet.cluster.wait_for("n2 to erase its copy", || has_erased().then_some(()));

    fleet.run(&at_leaver("put key after"));
    assert!(fleet.run(&at_leaver("get key")).contains("after"));
    fleet.run(&at_leaver("lease grant 60"));
    fleet.run(&at_leaver("del key"));
    assert!(watch.wait_for_exit().success() && watch.log().contains("after"), "{}", watch.log());
}

#[test]
fn node_leaves_and_is_added_again() {
    let mut fleet = Fleet::start("directory-return", 4, [0, 1, 2]);
    fleet.add_node(3);
    fleet.run("node list --settled");
    fleet.run("namespace create orders --members n0,n1,n3");
    fleet.run("put key value --namespace orders");
    // The same disk leaves a namespace and joins it again.
    for members in ["n0,n1,n2", "n0,n1,n3"] {
        fleet.run(&format!("namespace set orders --members {members} --allow tolerance:orders"));
    }
    assert_stores_key(&fleet, 3, "orders");
    let paced_move = "namespace set orders --members n0,n1,n2 --move-interval 1h --wait-time 1us";
    fleet.command(paced_move).assert_fails_with(2, &["orders pauses for 3600 s", "--move-interval"]);
    fleet.run("namespace set orders --members n0,n1,n3 --move-interval 0");
    let lease = fleet.json("lease grant 600 -n orders")["id"].as_str().unwrap().to_owned();
    assert!(fleet.run("lease list -n orders").contains(&lease) && !fleet.run("lease list").contains(&lease));
    fleet.command("node remove n3").assert_fails_with(1, &["n3 is a member of orders", "concur node drain n3"]);
    fleet.command("node drain n3").assert_fails_with(1, &["namespace orders has nowhere to go", "pinned"]);
    fleet.run("namespace set orders --replicas 3");
    fleet.run("node drain n3");
    fleet.run("node remove n3");
    assert!(fleet.cluster.process(3).wait_for_exit().success());

    std::fs::remove_dir_all(fleet.cluster.data_dir(3)).unwrap();
    fleet.add_node(3);
    fleet.run("node list --settled");
    assert_eq!(names(&fleet.json("namespace set orders --members n3 --allow tolerance:orders")["voters"]), ["n3"]);
    assert_stores_key(&fleet, 3, "orders");
}

#[test]
fn node_that_is_removed_while_it_is_down_stops_when_it_returns() {
    let mut fleet = Fleet::start("directory-lost", 4, [0, 1, 2]);
    fleet.add_node(3);
    fleet.run("node list --settled");
    fleet.run("namespace create gone --members n3");
    fleet.run("namespace create orders --members n0,n1,n3");
    fleet.run("namespace set orders --replicas 3");
    fleet.run("put key value --namespace orders");
    fleet.cluster.kill(3);
    let outage = "namespace gone has no quorum: n3 is unreachable";
    fleet.cluster.wait_for(outage, || fleet.run("namespace list").contains(outage).then_some(()));
    fleet.run("namespace remove gone --yes --force --wait false");
    fleet.run("node remove n3 --force");
    assert_eq!((fleet.voters("orders"), fleet.json("namespace list").as_array().unwrap().len()), (node_names(&fleet), 2));
    // A restart makes the others forget that n3 may still be finishing its shutdown.
    fleet.cluster.kill(0);
    fleet.start_node(0);
    fleet.start_node(3);
    fleet.cluster.process(3).wait_for_log("removed from the cluster");
    assert_stores_key(&fleet, 2, "orders");
}

#[tokio::test]
async fn member_that_etcd_adds_joins_the_directory_and_leaves_with_its_removal() {
    let mut fleet = Fleet::start("directory-etcd", 4, [0, 1, 2]);
    fleet.run("namespace create orders");
    fleet.run("put key value --namespace orders");
    let client = ClusterClient::new(grpc::channel(fleet.cluster.client_address(0)));
    let add = pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{}", fleet.cluster.peer_address(3))], is_learner: false };
    let id = fleet.cluster.retry(async || client.clone().member_add(add.clone()).await).await.into_inner().member.unwrap().id;
    fleet.cluster.set_initial_members(0..4);
    fleet.cluster.start_with(3, &JOIN_ARGS);
    let name = fleet.cluster.peer_address(3).to_owned();
    fleet.retry(&format!("namespace set orders --members n0,n1,{name}"));
    fleet.run("namespace set orders --replicas 3");
    assert_eq!(fleet.retry("status").matches("n3 ").count(), 1);

    fleet.cluster.retry(async || client.clone().member_remove(pb::MemberRemoveRequest { id }).await).await;
    assert!(fleet.cluster.process(3).wait_for_exit().success());
    fleet.cluster.wait_for("the directory to forget n3", || (node_names(&fleet) == ["n0", "n1", "n2"]).then_some(()));
    assert_eq!(fleet.voters("orders"), ["n0", "n1", "n2"]);
}

#[tokio::test]
async fn removal_through_etcd_names_the_namespaces_in_which_the_node_still_votes() {
    let mut fleet = Fleet::start("directory-etcd-pinned", 3, [0, 1, 2]);
    fleet.run("namespace create pinned --members n0,n1,n2");
    let client = ClusterClient::new(grpc::channel(fleet.cluster.client_address(0)));
    let members = fleet.cluster.retry(async || client.clone().member_list(pb::MemberListRequest::default()).await).await;
    let id = members.into_inner().members.iter().find(|member| member.name == "n2").unwrap().id;

    fleet.cluster.retry(async || client.clone().member_remove(pb::MemberRemoveRequest { id }).await).await;
    fleet.cluster.process(0).wait_for_log("n2 still votes in `pinned`");
}

/// A file size limit emulates the full disk, as in `disk_full.rs`.
#[cfg(target_os = "linux")]
#[test]
fn full_disk_outside_the_primary_namespace_is_reported_and_explains_a_stalled_move() {
    let mut fleet = Fleet::of(cluster("directory-full", 3).with_args(&SHORT_TIMEOUTS));
    (0..2).for_each(|i| fleet.cluster.start(i));
    fleet.cluster.spawn(2, &mut fleet.cluster.command(2).with_shell_setup("trap '' XFSZ"));
    fleet.retry("status");
    fleet.retry("namespace set default --members n0,n1 --allow tolerance:default");
    fleet.run("namespace create large --members n0");
    let value_path = fleet.cluster.dir().join("value");
    std::fs::write(&value_path, vec![b'v'; 1 << 20]).unwrap();
    for i in 0..8 {
        fleet.assert_success(fleet.command(&format!("put key{i} -n large")).stdin(std::fs::File::open(&value_path).unwrap()));
    }
    fleet.cluster.process(2).limit_file_size(Some(6 << 20));
    fleet.run("namespace set large --members n2 --allow tolerance:large --wait false");
    let is_explained = || {
        let status = fleet.command("status").output().unwrap();
        let has_alarm = text(&status.stdout).lines().any(|row| row.starts_with("n2") && row.contains("the disk is full"));
        has_alarm && status.status.code() == Some(5) && text(&status.stdout).contains("large cannot move: n2 cannot store it")
    };
    fleet.cluster.wait_for("the status to report the full disk", || is_explained().then_some(()));
    let reason = "the disk of its destination n2 is full";
    fleet.cluster.wait_for("the planner to know of it", || fleet.run("namespace list").contains(reason).then_some(()));
}
