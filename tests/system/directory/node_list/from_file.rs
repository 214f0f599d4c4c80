//! `concur serve --config` with `node_list = true`: a file founds only `default`, and a restart applies none of its edits.

use super::{node_list, start_until_ready};
use concur_testkit::{Cluster, CommandExt, StartMode, text};

const NOTE: &str = "note: the cluster differs from the file";

fn wait_for_note(cluster: &Cluster, is_expected: bool) {
    cluster.cli().retry_until("status", |output| output.status.success() && text(&output.stdout).contains(NOTE) == is_expected);
}

fn restart(cluster: &mut Cluster, i: usize) {
    cluster.process(i).terminate();
    start_until_ready(cluster, i..i + 1);
}

#[test]
fn file_founds_only_the_default_namespace_and_a_restart_applies_no_edit() {
    let mut cluster = node_list("list-file", 3).with_regions(&["ohio"; 5]).with_start_mode(StartMode::NodeListFile);
    let nodes = format!("n0={}", cluster.peer_address(0));
    cluster.command_with(0, &["--nodes", &nodes]).assert_fails_with(3, &["are the list already"]);

    // The nodes may read different versions of the file during a rollout.
    cluster.set_config("[system]\ndecision_making = \"multipaxos\"\n");
    cluster.start(0);
    cluster.wait_for_probe(0, "no answer from");
    let regions = "[regions.ohio]\njurisdictions = [\"US\", \"NA\"]\n";
    cluster.set_config(&format!("[system]\ndecision_making = \"multipaxos\"\n{regions}[[namespace]]\nname = \"orders\"\n"));
    start_until_ready(&mut cluster, 1..3);

    cluster.cli().retry("put key kept");
    wait_for_note(&cluster, true);
    assert!(!cluster.cli().run("namespace list").contains("orders"));
    cluster.cli().retry("namespace create orders --strategy multipaxos");
    wait_for_note(&cluster, false);

    cluster.set_config(&format!("[system]\ndecision_making = \"epaxos\"\norder = \"per-key\"\n{regions}"));
    restart(&mut cluster, 0);
    assert_eq!(cluster.cli_at(&[0]).retry("get key --value-only").trim(), "kept");
    wait_for_note(&cluster, true);
    assert_eq!(cluster.cli().json("status")[0]["strategy"], "multipaxos");
}

#[test]
fn node_that_flags_have_founded_keeps_its_namespaces_under_a_file_that_omits_them() {
    let mut cluster = node_list("list-to-file", 1).with_regions(&["ohio"; 5]);
    cluster.set_config("[system]\ndecision_making = \"epaxos\"\n[[namespace]]\nname = \"locks\"\nkind = \"tree\"\n");
    start_until_ready(&mut cluster, 0..1);
    cluster.cli().retry("tree create /key kept -n locks");

    cluster.set_start_mode(0, StartMode::NodeListFile);
    cluster.set_config("");
    restart(&mut cluster, 0);
    assert_eq!(cluster.cli().retry("tree get /key -n locks"), "kept");
}
