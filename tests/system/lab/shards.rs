//! Deploys verdicts with shards as written, and checks where their voters and leaders are.

use super::{cluster, run_lab, start_recommended_system};
use crate::concur;
use concur::System;
use concur_client::admin::Admin;
use concur_client::directory::DirectoryRequest;
use concur_client::{Options, Store};
use concur_testkit::CommandExt;
use std::collections::BTreeMap;

/// Large values exceed one namespace at a rate that nine nodes carry.
const WORKLOAD: &str = "workload = { rate = 4500, value_bytes = '16 KiB' }";
const NODE_COUNT: usize = 9;

#[tokio::test]
#[ignore = "starts nine nodes: cargo xtask full lab"]
async fn shards_in_three_regions_are_led_evenly_from_the_recommended_one() {
    let scenario = "
        clients = { virginia = 3, ohio = 2, montreal = 1 }
        candidates = { strategies = 'raft', regions = ['virginia', 'ohio', 'montreal'] }
    ";
    check_shards(scenario).await;
}

#[tokio::test]
#[ignore = "starts nine nodes: cargo xtask full lab"]
async fn shards_in_one_region_have_a_leader_on_each_node() {
    check_shards("clients = { ohio = 1 }\ncandidates = { strategies = 'raft', regions = ['ohio'] }").await;
}

async fn check_shards(scenario: &str) {
    let mut cluster = cluster(NODE_COUNT);
    let result = run_lab(&cluster, &format!("{scenario}\n{WORKLOAD}"));
    let (keyspace, recommendation) = (&result["keyspaces"][0], &result["recommendations"][0]);
    let name = keyspace["name"].as_str().unwrap();
    let shard_count = keyspace["shards"].as_u64().unwrap() as usize;
    let system = System::from_toml(&std::fs::read_to_string(cluster.dir().join("lab/cluster.toml")).unwrap()).unwrap();
    assert_eq!(system.members.len(), NODE_COUNT);
    assert_eq!(result["cost"]["node_count"], NODE_COUNT);

    let hosts = Vec::from_iter(system.members.iter().map(|member| format!("{}={}.invalid", member.region, member.name)));
    let deployment = concur().args(["init", "lab/cluster.toml", "--hosts", &hosts.join(",")]).current_dir(&**cluster.dir()).json_output();
    assert_eq!(deployment["nodes"].as_array().unwrap().len(), NODE_COUNT);

    start_recommended_system(&mut cluster, system.clone());
    let cli = cluster.cli_at(&[0]);
    let file = cluster.config_path().display().to_string();
    cli.retry("put k v");
    // The cluster starts with five voters for `default`, and the verdict has three.
    println!("{}", cli.run(&format!("apply {file} --yes --allow tolerance:default")));
    cli.run(&format!("diff {file} --strict"));
    cli.run(&format!("put a-key a-value --keyspace {name}"));
    assert!(cli.run(&format!("get a-key --keyspace {name}")).contains("a-value"));

    let view = Admin::open(Options::new([cluster.client_address(0)])).unwrap().send(DirectoryRequest::list()).await.unwrap();
    let shards = Vec::from_iter(view.namespaces.iter().filter(|shard| shard.keyspace.as_deref() == Some(name)));
    let mut recommended_regions: Vec<String> = serde_json::from_value(recommendation["regions"].clone()).unwrap();
    recommended_regions.sort_unstable();
    assert_eq!(shards.len(), shard_count);
    for shard in &shards {
        let mut regions = Vec::from_iter(shard.voters.iter().map(|voter| view.node(voter).unwrap().region.clone()));
        regions.sort_unstable();
        assert_eq!(regions, recommended_regions, "{}", shard.name);
    }
    for member in &system.members {
        let share = shards.iter().filter(|shard| shard.voters.contains(&member.name)).count() as f64 / shard_count as f64;
        assert!(share <= keyspace["busiest_share"].as_f64().unwrap() + 1e-9, "{} has {share} of the shards", member.name);
    }

    let leading_nodes = Vec::from_iter(system.members.iter().filter(|member| recommendation["leader"] == member.region));
    let expected = BTreeMap::from_iter(leading_nodes.iter().map(|member| (member.name.clone(), shard_count / leading_nodes.len())));
    let has_even_leaders = async || {
        let mut led_counts = BTreeMap::new();
        for node in 0..NODE_COUNT {
            let store = Store::open(Options::new([cluster.client_address(node)])).unwrap();
            let status = store.client().status().await.remove(0).1.map_err(|error| error.to_string())?;
            for group in status.groups.iter().filter(|group| group.leader == status.node) {
                if shards.iter().any(|shard| shard.name == group.namespace) {
                    *led_counts.entry(status.name.clone()).or_insert(0) += 1;
                }
            }
        }
        if led_counts == expected { Ok(()) } else { Err(format!("the leaders are {led_counts:?}, and not {expected:?}")) }
    };
    cluster.retry(has_even_leaders).await;
}
