//! The manual's commands that grow a cluster from three nodes to nine and drain the first three, under writes and watches.

use super::workload::Workload;
use super::{Fleet, names, namespace_count};
use crate::repository_path;
use concur_testkit::text;

#[test]
fn manual_grows_three_nodes_to_nine_and_drains_the_first_three() {
    let mut fleet = Fleet::start("directory-growth", 10, [1, 2, 3]);
    let mut workloads = vec![Workload::start(fleet.endpoints(), "default", true)];
    for index in 0..namespace_count(0) {
        fleet.run(&format!("namespace create extra{index}"));
        workloads.push(Workload::start(fleet.endpoints(), &format!("extra{index}"), true));
    }

    // The guide to namespaces runs while the cluster has nine nodes.
    let guide = std::fs::read_to_string(repository_path("docs/operate/namespaces.md")).unwrap();
    let reference = std::fs::read_to_string(repository_path("docs/reference/members-by-hand.md")).unwrap();
    let (_, node_changes) = reference.split_once("## Add nodes").unwrap();
    let page = node_changes.replace("## Retire nodes", &guide);

    let commands: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("$ concur ")?.split(" #").next()).collect();
    assert!(commands.len() >= 25, "{commands:?}");
    for command in commands {
        if command.starts_with("node remove n1") {
            assert_founders_are_empty(&fleet);
        }
        run_documented_command(&mut fleet, command);
    }
    workloads.into_iter().for_each(Workload::finish);
    for i in fleet.founders {
        assert!(fleet.cluster.process(i).wait_for_exit().success(), "{}", fleet.cluster.log(i));
    }
}

/// Runs a command with the test's addresses in place of the page's. Starts the node that it adds.
fn run_documented_command(fleet: &mut Fleet, documented: &str) {
    let mut arguments = documented.to_owned();
    for i in 1..fleet.cluster.size() {
        arguments = arguments.replace(&format!("10.0.0.{i}:2380"), fleet.cluster.peer_address(i));
        arguments = arguments.replace(&format!("10.0.0.{i}:2379"), fleet.cluster.client_address(i));
    }
    assert!(!arguments.contains("10.0.0."), "{arguments}");
    let added_node = arguments.strip_prefix("node add n").map(|rest| rest[..1].parse::<usize>().unwrap());
    match added_node {
        Some(i) => {
            let output = fleet.assert_success(fleet.command(&arguments).env("CONCUR_CLIENT_URL", fleet.cluster.client_address(i)));
            fleet.start_commands.insert(i, text(&output.stdout));
            fleet.start_node(i);
        }
        // An election or a move may be in progress.
        None if arguments.starts_with("status") => drop(fleet.retry(&arguments)),
        None => println!("$ concur {documented}\n{}", fleet.run(&arguments)),
    }
}

/// Asserts that the first nodes host nothing, and still lead clients to every namespace.
fn assert_founders_are_empty(fleet: &Fleet) {
    let nodes = fleet.json("node list --settled");
    let loads: Vec<usize> = nodes.as_array().unwrap().iter().map(|node| names(&node["namespaces"]).len()).collect();
    assert!(loads.len() == 9 && loads[..3] == [0; 3] && loads[3..].iter().all(|load| *load > 0), "{nodes:#}");
    let status: serde_json::Value = serde_json::from_str(&fleet.retry("status -o json")).unwrap();
    assert_eq!(status.as_array().unwrap().len(), 9);
    for namespace in ["default", "orders"] {
        fleet.run(&format!("put key value --namespace {namespace}"));
        assert_eq!(fleet.json(&format!("members --namespace {namespace}")).as_array().unwrap().len(), fleet.voters(namespace).len());
    }
}
