//! The commands that `concur lab` prints apply its recommendation to a running cluster.

use super::{Fleet, names};
use crate::concur;
use concur_testkit::{CommandExt, TempDir};
use serde_json::Value;

const SCENARIO: &str = r#"
[clients]
frankfurt = 3
paris = 1

[candidates]
replicas = 3
strategies = ["multipaxos"]

[workload]
clients = 3

[[namespace]]
name = "orders"
jurisdiction = "eu"
reads = "eventual"
"#;

/// Runs printed commands in a shell.
fn run_script(fleet: &Fleet, lines: &Value) {
    for line in names(lines) {
        let script = format!("concur() {{ \"$0\" \"$@\"; }}; {line}");
        fleet.assert_success(&mut fleet.command("").with_wrapper(&["sh", "-c", &script]));
    }
}

#[track_caller]
fn assert_realised(fleet: &Fleet, recommendation: &Value) {
    let namespace = fleet.json(&format!("namespace describe {}", recommendation["namespace"].as_str().unwrap()));
    assert_eq!((&namespace["strategy"], &namespace["order"]), (&recommendation["strategy"], &recommendation["order"]), "{namespace}");
    assert_eq!(names(&namespace["voters"]).len(), names(&recommendation["regions"]).len(), "{namespace}");
    assert_eq!(namespace["lead"][0], recommendation["leader"], "{namespace}");
    assert_eq!(namespace["jurisdiction"], recommendation["jurisdiction"], "{namespace}");
}

#[test]
fn printed_commands_create_and_change_the_recommended_namespaces() {
    let dir = TempDir::new("lab-commands");
    std::fs::write(dir.file("scenario.toml"), SCENARIO).unwrap();
    let result = concur().args(["lab", &dir.file("scenario.toml"), "--seeds", "1", "--dir", &dir.file("lab")]).json_output();
    let (commands, recommendations) = (&result["commands"], result["recommendations"].as_array().unwrap());
    let orders = recommendations.iter().position(|recommendation| recommendation["namespace"] == "orders").unwrap();
    let report = std::fs::read_to_string(dir.file("lab/report.html")).unwrap();
    assert!(report.contains("concur namespace create orders --strategy"));

    let regions = names(&recommendations[0]["regions"]);
    let mut fleet = Fleet::in_regions("lab-cluster", &regions.iter().map(String::as_str).collect::<Vec<_>>(), "");
    (0..regions.len()).for_each(|i| fleet.cluster.start(i));
    fleet.retry("put key value");
    run_script(&fleet, &commands["regions"]);
    run_script(&fleet, &commands["namespaces"][orders]["create"]);
    assert_realised(&fleet, &recommendations[orders]);

    fleet.run("namespace remove orders");
    fleet.run("namespace create orders --replicas 1 --strategy paxos");
    for index in [0, orders] {
        run_script(&fleet, &commands["namespaces"][index]["change"]);
        assert_realised(&fleet, &recommendations[index]);
    }
    assert_eq!(fleet.json("namespace describe orders")["reads"], "eventual");
}
