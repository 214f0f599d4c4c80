//! Single commands need the consents of `concur apply`.

use super::{start_until_ready, wait_for_count};
use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{CommandExt, StartMode};

#[test]
fn risky_commands_change_nothing_without_consent() {
    // Without one of the two nodes in `b`, five voters would not survive the loss of `a`.
    let regions = ["a", "a", "a", "b", "b", "c"];
    let mut cluster = cluster("list-consent", 6).with_start_mode(StartMode::NodeList).with_regions(&regions).with_args(&SHORT_TIMEOUTS);
    start_until_ready(&mut cluster, 0..6);
    wait_for_count(&cluster, "member list", "observer", 1);
    let cli = cluster.cli_at(&[0]);
    cli.retry("node list --settled");
    cli.retry("namespace create orders --regions a");
    cli.run(&format!("put key {} -n orders", "v".repeat(10_000)));

    let state = || {
        let [default, orders] = ["default", "orders"].map(|name| cli.json(&format!("namespace describe {name}")));
        [&default["voters"], &orders["voters"], &orders["replicas"], &orders["regions"], &orders["quota_bytes"]].map(Clone::clone)
    };
    let before = state();
    for (command, consent) in [
        ("node drain n4", "tolerance:default"),
        ("node drain n4 --dry-run", "tolerance:default"),
        ("node remove n4 --force", "tolerance:default"),
        ("member remove n4", "tolerance:default"),
        ("member weigh n0 5 -n orders", "tolerance:orders"),
        ("quorums set --prepare 3 --accept 1 -n orders", "tolerance:orders"),
        ("namespace set orders --replicas 1 --allow tolerance:default", "tolerance:orders"),
        ("namespace set orders --regions a,b", "residency:orders=b"),
        ("namespace set orders --quota 1KiB", "clients:orders"),
    ] {
        cli.command(command).assert_fails_with(1, &["Nothing was changed", &format!("--allow {consent}")]);
    }
    assert_eq!(state(), before);

    // The refusal was true.
    cli.run("node drain n4 --allow tolerance:default");
    cluster.wait_for("three voters", || (cli.json("quorums show")["failures_survived"] == 1).then_some(()));
}
