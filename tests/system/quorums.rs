//! Quorums by region and custom sizes on real processes: from the file, across restarts, and changed while the cluster runs.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, CommandExt};

/// Repeats a change until the namespace reports this basis of its quorums.
fn set_quorums(cluster: &Cluster, arguments: &str, expected_basis: &str) {
    cluster.wait_for(&format!("quorums by {expected_basis}"), || {
        cluster.cli_at(&[0]).command(&format!("quorums set {arguments} --allow tolerance:default")).output().unwrap();
        (cluster.cli_at(&[0]).json("quorums show")["by"] == expected_basis).then_some(())
    });
}

#[tokio::test]
async fn two_of_five_voters_commit_if_they_hold_two_of_three_regions() {
    // The last three names are one region.
    let cluster = cluster("quorums-regions", 5).with_regions(&["paris", "london", "frankfurt", "eu-central-1", "frankfurt"]);
    let mut cluster = cluster.with_config("[quorums]\nby = \"region\"\n").with_args(&SHORT_TIMEOUTS).start_all();
    cluster.put(0, "key", "all").await;
    let quorums = cluster.cli_at(&[0]).json("quorums show");
    assert_eq!((quorums["by"].as_str(), quorums["accept"].as_u64()), (Some("region"), Some(2)));
    cluster.cli_at(&[0]).command("strategy switch epaxos").assert_fails_with(1, &["need a strategy with a leader", "concur quorums set"]);
    cluster.cli_at(&[0]).command("member add n9 127.0.0.1:9").assert_fails_with(1, &["n9 has no region"]);

    set_quorums(&cluster, "--prepare 4 --accept 2", "size");
    cluster.cli_at(&[0]).command("quorums set --prepare 2 --accept 4").assert_fails_with(1, &["do not intersect"]);
    set_quorums(&cluster, "--by majority", "majority");
    set_quorums(&cluster, "--by region", "region");
    cluster.put(1, "key", "changed").await;

    (0..5).for_each(|i| cluster.kill(i));
    (0..2).for_each(|i| cluster.start(i));
    cluster.put(0, "other", "two regions").await;
    assert_eq!(cluster.get(1, "key").await.as_deref(), Some("changed"));
}

#[tokio::test]
async fn members_with_different_rules_reject_each_other() {
    for (label, flags) in [("quorums-mismatch", ["--quorums", "prepare=3,accept=1"]), ("strategy-mismatch", ["--strategy", "zab"])] {
        let mut cluster = cluster(label, 3).with_args(&SHORT_TIMEOUTS);
        cluster.start_with(0, &flags);
        (1..3).for_each(|i| cluster.start(i));
        for i in 0..2 {
            cluster.process(i).wait_for_log("were started with different strategies, orders, voters or quorums for the namespace default");
        }
        cluster.put(1, "key", "value").await;

        cluster.lose_disk(0);
        cluster.start(0);
        assert_eq!(cluster.get(0, "key").await.as_deref(), Some("value"));
    }
}
