//! Online recovery of the directory.

use super::Fleet;
use concur_testkit::{CommandExt, text};

const RECOVER: &str = "namespace recover @directory";

/// Three nodes, of which n1 and n2 have `orders`.
fn start(name: &str) -> Fleet {
    let fleet = Fleet::start(name, 4, [0, 1, 2]);
    fleet.run("namespace create orders --members n1,n2");
    fleet.run("put key value -n orders");
    fleet
}

#[test]
fn lost_voters_return_with_their_namespace_and_follow_the_recovered_directory() {
    let mut fleet = start("directory-successor");
    fleet.run("namespace set default --members n0 --allow tolerance:default");
    assert_eq!(fleet.json(&format!("{RECOVER} --yes"))["quorum_lost"], false);
    (1..3).for_each(|i| fleet.cluster.kill(i));
    let error = || text(&fleet.command("namespace recover orders --timeout 1s").output().unwrap().stderr);
    fleet.cluster.wait_for("the advice", || error().contains(RECOVER).then_some(()));
    assert_eq!(fleet.json(&format!("{RECOVER} --yes"))["source"], "n0");
    fleet.cluster.kill(0);
    fleet.cluster.start(0);
    fleet.retry(&format!("{RECOVER} --resume"));
    fleet.run("namespace create later --members n0");

    (1..3).for_each(|i| fleet.cluster.start(i));
    assert!(fleet.retry("get key -n orders").contains("value"));
    fleet.retry(&format!("{RECOVER} --yes"));
    fleet.add_node(3);
    fleet.run("node list --settled");
    fleet.run("namespace set later --members n1,n3 --allow tolerance:later");
    assert!(fleet.run("audit list -o json").contains("directory_recovered"));
}

#[test]
#[ignore = "run by `cargo xtask full drill`"]
fn old_majority_that_has_continued_keeps_its_namespaces_and_waits_for_an_order() {
    let mut fleet = start("directory-split");
    fleet.run("namespace create recovered --members n0,n1");
    fleet.cluster.kill(0);
    fleet.retry("namespace create missed --members n1,n2 --quota 64MiB");
    fleet.retry("namespace recover recovered --yes");
    ["missed", "recovered"].iter().for_each(|namespace| drop(fleet.retry(&format!("put key value -n {namespace}"))));
    (1..3).for_each(|i| fleet.cluster.kill(i));
    fleet.cluster.start(0);
    fleet.retry(&format!("{RECOVER} --yes"));
    fleet.run(&format!("{RECOVER} --resume"));

    (1..3).for_each(|i| fleet.cluster.start(i));
    let status = || text(&fleet.command("status").output().unwrap().stdout);
    fleet.cluster.wait_for("both to notice", || status().contains("at n1, n2: other nodes have recovered the directory").then_some(()));
    fleet.command(RECOVER).assert_fails_with(64, &["--yes"]);
    assert_eq!(fleet.json(&format!("{RECOVER} --yes"))["followers"], serde_json::json!(["n1", "n2"]));
    fleet.retry("status");
    for namespace in ["orders", "missed", "recovered"] {
        fleet.retry(&format!("namespace set {namespace} --members n0 --allow tolerance:{namespace}"));
        assert!(fleet.retry(&format!("get key -n {namespace}")).contains("value"), "{namespace}");
    }
    assert_eq!(fleet.json("namespace describe missed")["quota_bytes"], 64 << 20);

    // An offline recovery drops both directories.
    (0..3).for_each(|i| fleet.cluster.kill(i));
    fleet.run(&format!("recover --force-new-cluster --yes --data-dir {}", fleet.cluster.data_dir(0).display()));
    fleet.cluster.start_and_wait([0]);
    fleet.run("namespace create last --replicas 1");
}
