//! The verdict of `concur status` on real nodes, from a healthy cluster to a recovered one. `verdicts/` has the golden files.

use super::{cut_off, fill_disk, issue_certificate, start, start_node};
use crate::repository_path;
use concur_testkit::{Cluster, CommandExt, golden, text};
use std::collections::BTreeSet;
use std::process::Command;

#[test]
fn golden_recovery_refuses_nodes_whose_certificates_have_expired() {
    let mut cluster = start("verdict-expired");
    check(&cluster, "healthy", "HEALTHY");

    // n1 and n2 keep their open connection, and their quorum. Their client addresses would reveal that, so the operator has none.
    for i in [1, 2] {
        cluster.process(i).terminate();
        cluster.set_args(i, &["--advertise-client-urls", &format!("http://{}", concur_testkit::free_address())]);
        start_node(&mut cluster, i);
        cluster.wait_for_probe(i, " 200 ");
        cluster.cli_at(&[0]).retry_until("node list -o json", |output| {
            output.status.success() && !text(&output.stdout).contains(cluster.client_address(i))
        });
    }
    cluster.process(0).terminate();
    issue_certificate(&cluster, 1, 2001);
    issue_certificate(&cluster, 2, 2001);
    start_node(&mut cluster, 0);
    check(&cluster, "peer_certificates_expired", "n1, n2: running");

    let operator = cluster.cli_at(&[0]);
    operator.retry_until("recover --lost n1,n2 --yes --timeout 5s", |output| {
        assert!(!text(&output.stderr).contains("step:"), "{output:?}");
        text(&output.stderr).contains("these nodes are running") && text(&output.stderr).contains("certificate")
    });
    operator.command("recover --ignore-running n1,N2").assert_fails_with(64, &["--lost n1,n2 --ignore-running n1,N2 --yes"]);
}

#[test]
#[ignore = "cargo xtask full findings"]
fn golden_verdicts_from_a_silent_node_to_a_recovery() {
    let mut cluster = start("verdict-outage");
    cluster.cli().retry("namespace create orders");
    cluster.cli().retry("namespace create users");

    cluster.pause(2);
    check(&cluster, "one_node_silent", "n2: no response");
    cluster.kill(2);
    check(&cluster, "one_node_down", "n2: connection refused");
    cluster.kill(1);
    check(&cluster, "two_nodes_down", "no namespace has a quorum");

    for i in [1, 2] {
        std::fs::remove_dir_all(cluster.data_dir(i)).unwrap();
        start_node(&mut cluster, i);
    }
    check(&cluster, "two_empty_disks", "n1, n2: running with an empty");

    cluster.kill(1);
    cluster.kill(2);
    cluster.cli_at(&[0]).run("recover --lost n1,n2 --yes");
    check(&cluster, "just_recovered", "every namespace has a quorum");
}

#[test]
#[ignore = "cargo xtask full findings"]
fn golden_verdicts_on_certificates() {
    let mut cluster = start("verdict-certificates");
    std::fs::write(cluster.dir().join("n2.key"), "").unwrap();
    check(&cluster, "unusable_key", "would not start again");
    issue_certificate(&cluster, 2, 2001);
    check(&cluster, "certificate_expired", "expired on");
    cut_off(&mut cluster);
    check(&cluster, "untrusted_certificate", "cut off");
}

#[test]
#[ignore = "cargo xtask full findings"]
fn golden_verdict_on_a_full_disk() {
    let mut cluster = start("verdict-disk");
    fill_disk(&mut cluster);
    check(&cluster, "full_disk", "error at n2");
}

/// The part of a command's output that follows the tables, without the line on the history, which grows with time.
pub(super) fn read(mut status: Command) -> Option<String> {
    let output = text(&status.output().unwrap().stdout);
    let start = ["\nHEALTHY: ", "\nDEGRADED: ", "\nUNAVAILABLE: "].into_iter().find_map(|word| output.find(word))?;
    let verdict = &output[start + 1..];
    let Some((before, history)) = verdict.split_once("\nhistory: ") else { return Some(verdict.to_owned()) };
    Some(before.to_owned() + history.split_once('\n')?.1)
}

/// Waits for the golden verdict. `fragment` shows that the situation has arisen, so that no earlier one is blessed.
fn check(cluster: &Cluster, name: &str, fragment: &str) {
    let path = repository_path(&format!("tests/system/findings/verdicts/{name}.txt"));
    let verdict = cluster.wait_for(name, || {
        let verdict = read(cluster.cli_at(&[0]).command("status"))?.replace(&cluster.dir().file(""), "");
        println!("{verdict}");
        (verdict.contains(fragment) && golden::check(&path, &verdict).is_ok()).then_some(verdict)
    });

    let commands = Vec::from_iter(verdict.split('`').filter(|part| part.starts_with("concur ")));
    assert_eq!(commands.len(), BTreeSet::from_iter(&commands).len(), "a remedy is repeated:\n{verdict}");
}
