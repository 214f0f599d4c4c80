//! Namespaces are created, moved and removed under writes, while random nodes are killed.

use super::workload::Workload;
use super::{Fleet, names, namespace_count};
use concur_testkit::{CommandExt, env_number};

/// A xorshift generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % bound as u64) as usize
    }

    /// Three different nodes.
    fn members(&mut self, node_count: usize) -> Vec<String> {
        let mut nodes: Vec<String> = (0..node_count).map(|i| format!("n{i}")).collect();
        while nodes.len() > 3 {
            nodes.remove(self.below(nodes.len()));
        }
        nodes
    }
}

/// Starts an operation, and kills and restarts a node a random number of listings later.
fn start_and_crash(fleet: &mut Fleet, random: &mut Random, arguments: &str) {
    // A node that has just restarted is unreachable for a moment, which some operations reject.
    fleet.retry(&format!("{arguments} --wait false"));
    (0..random.below(4)).for_each(|_| drop(fleet.run("namespace list")));
    let victim = random.below(fleet.cluster.size());
    fleet.cluster.kill(victim);
    fleet.start_node(victim);
}

#[test]
fn acknowledged_writes_survive_creation_moves_removal_and_crashes() {
    let (count, seed) = (namespace_count(3), env_number("CONCUR_KILL_SEED", 1));
    println!("replay with CONCUR_NAMESPACE_COUNT={count} CONCUR_KILL_SEED={seed}");
    // Both sizes leave nodes that do not vote in the directory.
    let node_count = if count < 10 { 4 } else { 8 };
    let (mut fleet, mut random) =
        (Fleet::start("directory-life", node_count, [0, 1, 2]), Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1));
    (3..node_count).for_each(|i| fleet.add_node(i));
    fleet.run("node list --settled");

    let mut workloads = Vec::new();
    for (index, strategy) in (0..count).zip(concur_decision::registry().iter().rev().cycle()) {
        let create = format!("namespace create ns{index} --strategy {}", strategy.traits.name);
        start_and_crash(&mut fleet, &mut random, &create);
        fleet.run(&create);
        workloads.push(Workload::start(fleet.endpoints(), &format!("ns{index}"), true));
    }
    let targets: Vec<_> = (0..count).map(|_| random.members(node_count)).collect();
    let set_members = |index: usize| format!("namespace set ns{index} --members {} --allow tolerance:ns{index}", targets[index].join(","));
    (0..count).for_each(|index| start_and_crash(&mut fleet, &mut random, &set_members(index)));
    for (index, target) in targets.iter().enumerate() {
        assert_eq!(names(&fleet.json(&set_members(index))["voters"]), *target);
    }
    for (index, workload) in workloads.into_iter().enumerate() {
        workload.finish();
        start_and_crash(&mut fleet, &mut random, &format!("namespace remove ns{index} --yes"));
    }
    fleet.cluster.wait_for("every namespace to be erased", || (fleet.json("namespace list").as_array()?.len() == 1).then_some(()));
    fleet.command("get load/ --namespace ns0").assert_fails_with(3, &["there is no namespace `ns0`"]);

    assert_serves_without_directory(&mut fleet);
}

/// Creates `ns0` again on the directory's observers, and stops all its voters.
fn assert_serves_without_directory(fleet: &mut Fleet) {
    let nodes = fleet.json("node list");
    let (voters, observers): (Vec<usize>, Vec<usize>) = (0..fleet.cluster.size()).partition(|&i| nodes[i]["directory_voter"] == true);
    fleet.retry(&format!("namespace create ns0 --members {}", observers.iter().map(|i| format!("n{i}")).collect::<Vec<_>>().join(",")));
    assert!(!fleet.run("get load/ --prefix --namespace ns0").contains("load/"));
    let endpoints = fleet.cluster.endpoints(&observers);
    for &i in &observers {
        let status = format!("members --namespace ns0 --endpoints {}", fleet.cluster.client_address(i));
        fleet.retry(&status);
    }
    fleet.run("put key before --namespace ns0");
    voters.iter().for_each(|&i| fleet.cluster.kill(i));
    fleet.run(&format!("put other during --namespace ns0 --endpoints {endpoints}"));
    observers.iter().for_each(|&i| fleet.cluster.kill(i));
    observers.iter().for_each(|&i| fleet.start_node(i));
    assert_eq!(fleet.retry(&format!("get key --value-only --namespace ns0 --endpoints {endpoints}")).trim(), "before");
    fleet.run(&format!("put other after --namespace ns0 --endpoints {endpoints}"));
}

#[test]
fn node_that_is_down_through_removal_and_recreation_erases_the_old_copy() {
    let mut fleet = Fleet::start("directory-recreate", 3, [0, 1, 2]);
    fleet.command("namespace create a/b").assert_fails_with(3, &["invalid namespace name"]);
    fleet.command("namespace create orders --replicas 4").assert_fails_with(3, &["4 replicas need as many nodes"]);
    assert_eq!(fleet.json("namespace create orders --dry-run")["dry_run"], true);
    assert_eq!(fleet.json("node list")[0]["directory_voter"], false, "rejected requests and dry runs found no directory");

    fleet.run("namespace create orders");
    fleet.command("namespace create orders --replicas 1").assert_fails_with(1, &["already exists"]);
    fleet.run(&format!("put old 1 --namespace orders --endpoints {}", fleet.cluster.client_address(2)));
    fleet.cluster.kill(2);
    fleet.cluster.wait_for("n2 to be unreachable", || (fleet.json("node list")[2]["reachable"] == false).then_some(()));
    fleet.command("namespace remove orders --yes").assert_fails_with(1, &["n2 cannot be reached", "--force"]);
    assert_eq!(names(&fleet.json("namespace remove orders --yes --force")["leavers"]), ["n2"]);
    fleet.run("namespace create orders --replicas 2");
    fleet.run("put new 2 --namespace orders");

    fleet.start_node(2);
    fleet.retry("namespace set orders --members n2 --allow tolerance:orders");
    let read_at_n2 = format!("get a --from-key --keys-only --namespace orders --endpoints {}", fleet.cluster.client_address(2));
    assert_eq!(fleet.run(&read_at_n2).lines().skip(1).collect::<Vec<_>>(), ["new"]);
    assert_eq!(fleet.json("namespace list").as_array().unwrap().len(), 2);
}
