//! `concur apply` and `concur status` while a route grows, is stuck, or is cancelled.

use super::names;
use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, CommandExt, StartMode, text};
use std::fs;
use std::process::{Output, Stdio};

const GROW: &str = "apply desired.toml --yes --allow clients:k";

fn write_file(cluster: &Cluster, exported: &str, shard_count: u32) {
    let keyspace = format!("[[keyspace]]\nname = \"k\"\n[[keyspace.route]]\nprefix = \"\"\nreplicas = 1\nshards = {shard_count}\n");
    fs::write(cluster.dir().file("desired.toml"), format!("{exported}\n{keyspace}")).unwrap();
}

fn is_stalled(status: &Output) -> bool {
    text(&status.stdout).contains("is stuck (growing from 1 to 4 shards")
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_stuck_growth_is_a_finding_and_continues_without_its_apply() {
    let mut cluster = cluster("growth-apply", 3).with_start_mode(StartMode::NodeList).with_args(&SHORT_TIMEOUTS).start_all();
    let exported = cluster.cli().retry("config export");
    write_file(&cluster, &exported, 1);
    cluster.cli().run("apply desired.toml --yes");
    cluster.cli().run("put ada 100 --keyspace k");
    let parent = names(&cluster.cli().json("keyspace list")[0]["routes"][0]["shards"]).remove(0);

    // A lock without a tag would stop working, so the shard refuses, and nothing is left of the growth.
    write_file(&cluster, &exported, 4);
    cluster.cli().command("apply desired.toml --yes").assert_fails_with(1, &["--allow clients:k"]);
    let lease = cluster.cli().json(&format!("lease grant 600 -n {parent}"))["id"].as_str().unwrap().to_owned();
    cluster.cli().run(&format!("put holder me --lease {lease} -n {parent}"));
    cluster.cli().command(GROW).assert_fails_with(1, &["was cancelled", "without a tag"]);
    cluster.cli().run(&format!("lease revoke {lease} -n {parent}"));
    cluster.wait_for("the children's removal", || cluster.cli().json("keyspace list")[0]["routes"][0]["growth"].is_null().then_some(()));

    // The parent's only node is down, so the growth cannot begin.
    let holder = names(&cluster.cli().json(&format!("namespace describe {parent}"))["voters"]).remove(0);
    let holder_index: usize = holder[1..].parse().unwrap();
    cluster.kill(holder_index);
    cluster.cli().retry("put elected yes");
    let mut apply = cluster.cli().command(GROW).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let status = cluster.cli().retry_until("status", is_stalled);
    assert!(!status.status.success());
    apply.kill().unwrap();
    apply.wait().unwrap();

    cluster.start(holder_index);
    cluster.cli().retry("apply desired.toml --yes");
    assert_eq!(cluster.cli().json("keyspace list")[0]["routes"][0]["growth"]["stage"], "open");
    assert_eq!(cluster.cli().run("get ada --value-only --keyspace k"), "100");
    assert!(cluster.cli().retry("status").contains("4 ready (grown from 1 to 4 shards)"));

    write_file(&cluster, &exported, 1);
    cluster.cli().command("apply desired.toml --yes").assert_fails_with(3, &["cannot be cancelled any more"]);
}
