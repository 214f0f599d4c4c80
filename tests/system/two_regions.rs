//! A namespace with two voters in each of two regions survives the loss of either. `tests/regions/` has the longer runs.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, StartMode, text};

const EAST: [usize; 2] = [0, 1];
const WEST: [usize; 2] = [2, 3];

#[test]
fn namespace_survives_each_region_in_turn() {
    let regions = ["tokyo", "tokyo", "osaka", "osaka", "seoul"];
    let mut cluster = cluster("two-regions", 5)
        .with_start_mode(StartMode::NodeList)
        .with_regions(&regions)
        .with_args(&SHORT_TIMEOUTS)
        .with_args(&["--bcrypt-cost", "4"])
        .start_all();
    cluster.cli().retry("namespace create orders --regions tokyo,osaka --survive either-region");
    cluster.cli().retry("put first value --namespace orders");

    // Each loss must keep the write that only the other region had acknowledged before the failback.
    for (lost, survivors, earlier_key, key) in [(EAST, WEST, "first", "second"), (WEST, EAST, "second", "third")] {
        wait_until_protected(&cluster);
        for node in lost {
            cluster.kill(node);
        }

        let client = cluster.cli_at(&survivors);
        client.retry(&format!("put {key} value --namespace orders --timeout 1s"));
        assert!(client.retry(&format!("get {earlier_key} --namespace orders")).contains("value"), "`{earlier_key}` is lost");

        for node in lost {
            cluster.start(node);
        }
    }

    // The refusal of a leaderless strategy names the setting, and suggests no other quorums.
    wait_until_protected(&cluster);
    let cli = cluster.cli();
    let refusal = cli.retry_until("strategy switch epaxos --namespace orders", |output| text(&output.stderr).contains("either-region"));
    assert!(!text(&refusal.stderr).contains("quorums set"), "{refusal:?}");

    // A backup keeps the placement, in a field that earlier releases ignore.
    cli.run("backup save saved --region tokyo");
    let manifest = std::fs::read_to_string(cluster.dir().join("saved/manifest.json")).unwrap();
    assert!(!manifest.contains(r#""survive": "either-region""#), "{manifest}");
    cli.run("restore orders --from saved --as copy");
    assert_eq!(cli.json("namespace describe copy")["survive"], "either-region");

    // A tenant does not see the third site, so its status must not pass for a check of the protection.
    cli.run("user add root:operator");
    cli.run("user grant-role root root");
    cli.run("auth enable");
    cli.retry("user add root:tenant --namespace orders --user root:operator");
    cli.run("user grant-role root root --namespace orders --user root:operator");
    cli.run("auth enable --namespace orders --user root:operator");
    cli.retry_until("status --namespace orders --user root:tenant", |output| text(&output.stderr).contains("only an operator's"));
}

#[test]
fn status_of_a_keyspace_warns_that_its_third_site_is_down() {
    let regions = ["tokyo", "tokyo", "osaka", "osaka", "seoul"];
    let mut cluster =
        cluster("two-region-shards", 5).with_start_mode(StartMode::NodeList).with_regions(&regions).with_args(&SHORT_TIMEOUTS).start_all();
    cluster.cli().retry("keyspace create users");
    cluster.cli().retry("keyspace add-route users jp/ --shards 2 --regions tokyo,osaka --survive either-region");
    wait_until_protected(&cluster);

    // No shard has a voter at the third site, so each looks healthy by itself.
    cluster.kill(4);

    let cli = cluster.cli_at(&EAST);
    // A shard that has just begun an epoch first gives that as its reason.
    let names_both_shards = |report: &str| report.contains("the third site is down") && report.contains("likewise 1 other shard");
    let output = cli.retry_until("status --keyspace users", |output| names_both_shards(&text(&output.stdout)));
    assert!(output.status.success(), "{output:?}");
}

fn wait_until_protected(cluster: &Cluster) {
    cluster.cli().retry_until("status -o json", |output| {
        let report = text(&output.stdout);
        output.status.success() && !report.contains("tie_break_unready") && !report.contains("region_lost")
    });
}
