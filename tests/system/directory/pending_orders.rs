//! Commands that cannot finish say why, and the commands that they name withdraw them.

use super::{Fleet, names};
use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{CommandExt, text};

#[test]
fn stalled_orders_are_explained_and_withdrawn() {
    let mut fleet = Fleet::of(cluster("directory-pending", 4).with_args(&SHORT_TIMEOUTS));
    fleet.cluster.set_initial_members(0..3);
    (0..3).for_each(|i| fleet.cluster.start_with(i, &["--region", ["a", "b", "c"][i]]));
    // The regions of the nodes' flags count before there is a directory.
    fleet.retry("namespace create spread --survive region --regions a,b,c --dry-run");
    fleet.retry("status");
    for (name, node) in [("orders", "n0"), ("single", "n2")] {
        fleet.run(&format!("namespace create {name} --members {node}"));
    }
    fleet.run("namespace set default --members n0,n1 --allow tolerance:default");
    fleet.run("namespace set single --replicas 1 --allow tolerance:single");

    let add = format!("member add n1 {}", fleet.cluster.peer_address(1));
    assert!(text(&fleet.assert_success(&mut fleet.command(&add)).stderr).contains("default already has this change"));
    fleet.command(&format!("{add} --observer")).assert_fails_with(1, &["already exists"]);
    let add = format!("member add n3 {} --wait-time 1us", fleet.cluster.peer_address(3));
    fleet.command(&add).assert_fails_with(2, &["n3 has not started", "`concur member remove n3`"]);
    fleet.retry("member remove n3 --wait");
    assert_eq!(fleet.json("node list").as_array().unwrap().len(), 3);

    fleet.cluster.kill(2);
    fleet.founders = [0, 1, 1];
    fleet.cluster.wait_for("n2 to be unreachable", || (fleet.json("node list")[2]["reachable"] == false).then_some(()));
    fleet.run("namespace set orders --members n2 --allow tolerance:orders --wait false");
    let reason = "its destination n2 is unreachable (to withdraw: `concur namespace cancel orders`)";
    fleet.cluster.wait_for(reason, || fleet.run("namespace list").contains(reason).then_some(()));
    let orders = fleet.json("namespace cancel orders");
    assert!(orders["state"] == "ready" && names(&orders["voters"]) == ["n0"] && names(&orders["learners"]).is_empty(), "{orders}");
    fleet.command("namespace cancel orders").assert_fails_with(1, &["no pending change"]);
    let removal = fleet.assert_success(fleet.command("member remove n2 --wait-time 1us").env("CONCUR_WAIT", "true"));
    assert!(text(&removal.stderr).contains("single has no quorum"), "{removal:?}");
    fleet.command("node remove n2 --force --wait-time 1us").assert_fails_with(2, &["single has no quorum", "`concur node cancel n2`"]);
    assert_eq!(fleet.json("node cancel n2")["state"], "active");

    fleet.start_node(2);
    fleet.run("namespace set orders --members n0,n1 --allow tolerance:orders");
    fleet.retry("member remove n1 -n orders --wait");
    assert!(!names(&fleet.json("namespace describe orders")["leavers"]).contains(&"n1".into()));
    fleet.retry("status");
}
