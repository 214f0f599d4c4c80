//! Each verdict on a namespace that survives either region, against what then happens to its writes.

use super::field_of_findings;
use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, StartMode, http, text};

const TOKYO: [usize; 2] = [0, 1];
const OSAKA: [usize; 2] = [2, 3];
const THIRD_SITE: usize = 4;

#[test]
#[ignore = "cargo xtask full findings"]
fn lost_region_needs_no_operator() {
    let mut cluster = start("region-verdict");
    kill(&mut cluster, OSAKA);

    let verdict = wait_for_verdict(&cluster, TOKYO, "it serves from tokyo, and stores new writes only there");
    assert!(verdict.contains("DEGRADED: 2 of 5 nodes are down, but every namespace has a quorum."), "{verdict}");
    assert!(verdict.contains("it catches up by itself. Until then, one more failure could stop"), "{verdict}");
    assert!(!verdict.contains("recover") && !verdict.contains("rebuil"), "{verdict}");
    cluster.cli_at(&TOKYO).retry("put during loss --namespace orders");
    cluster.cli_at(&TOKYO).retry_until("namespace recover orders --yes", |output| text(&output.stderr).contains("needs no recovery"));

    // The warnings end only once the other region could take over.
    for node in OSAKA {
        cluster.start(node);
    }
    wait_until_protected(&cluster);
    kill(&mut cluster, TOKYO);
    assert!(cluster.cli_at(&OSAKA).retry("get during --namespace orders").contains("loss"));
}

#[test]
#[ignore = "cargo xtask full findings"]
fn region_is_needed_while_the_third_site_is_down() {
    let mut cluster = start("third-site-verdict");
    cluster.kill(THIRD_SITE);
    wait_for_verdict(&cluster, TOKYO, "the loss of a region could stop it now, because the third site is down (n4)");
    cluster.wait_for("the metric", || http::get(cluster.client_address(0), "/metrics").contains("tie_break_unready").then_some(()));

    kill(&mut cluster, OSAKA);
    assert!(wait_for_verdict(&cluster, TOKYO, "UNAVAILABLE").contains("concur recover"));
    assert!(!cluster.cli_at(&TOKYO).command("put key value --namespace orders --timeout 5s").output().unwrap().status.success());

    cluster.start(THIRD_SITE);
    cluster.cli_at(&TOKYO).retry("put key value --namespace orders");
}

#[test]
#[ignore = "cargo xtask full findings"]
fn recovery_without_the_region_that_continued_loses_its_writes() {
    let mut cluster = start("lost-tie-break-verdict");
    kill(&mut cluster, OSAKA);
    cluster.cli_at(&TOKYO).retry("put during loss --namespace orders");
    kill(&mut cluster, TOKYO);
    for node in OSAKA {
        cluster.start(node);
    }

    wait_for_verdict(&cluster, OSAKA, "the namespace orders has no quorum");
    let operator = cluster.cli_at(&OSAKA);
    operator.retry_until("recover", |output| text(&output.stdout).contains("so acknowledged writes may be lost"));
    operator.retry("recover --lost n0,n1 --yes");
    assert!(operator.retry("get before --namespace orders").contains("loss"));

    let lost_write = operator.command("get during --namespace orders").output().unwrap();
    assert!(!text(&lost_write.stdout).contains("loss"), "{lost_write:?}");
}

fn start(label: &str) -> Cluster {
    let cluster = cluster(label, 5).with_start_mode(StartMode::NodeList).with_regions(&["tokyo", "tokyo", "osaka", "osaka", "seoul"]);
    let cluster = cluster.with_args(&SHORT_TIMEOUTS).start_all();
    cluster.cli().retry("namespace create orders --regions tokyo,osaka --survive either-region");
    cluster.cli().retry("put before loss --namespace orders");
    wait_until_protected(&cluster);
    cluster
}

fn kill(cluster: &mut Cluster, nodes: [usize; 2]) {
    for node in nodes {
        cluster.kill(node);
    }
}

fn wait_until_protected(cluster: &Cluster) {
    cluster.cli().retry_until("status -o json", |output| output.status.success() && field_of_findings(&output.stdout, "cause").is_empty());
}

/// The output of `concur status` at these nodes, once it has this text.
fn wait_for_verdict(cluster: &Cluster, nodes: [usize; 2], fragment: &str) -> String {
    let output = cluster.cli_at(&nodes).retry_until("status", |output| text(&output.stdout).contains(fragment));
    text(&output.stdout).to_string()
}
