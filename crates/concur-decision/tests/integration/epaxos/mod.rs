//! EPaxos under random schedules: no command is lost, reordered or blocked.

// The dependency graph of `concur-execution` is included by path, so that the protocol crate does not depend on that crate.
#[path = "../../../../concur-execution/src/graph.rs"]
#[allow(dead_code, missing_docs, unreachable_pub)]
mod graph;
mod regressions;
mod restarts;
mod validation;
mod world;

use concur_core::Protocol;
use concur_decision::epaxos::EPaxos;
use std::collections::BTreeMap;
use std::time::Duration;
use world::{Setup, World};

fn setup(voters: usize, seed: u64) -> Setup {
    Setup {
        voters,
        seed,
        clients: 2 * voters,
        keys: 3,
        writes: 3,
        retained_bytes_max: 1 << 20,
        fault_duration: Duration::from_millis(1500),
    }
}

/// The number of seeds to run, which is lower in debug builds.
fn seed_count(debug: u64, optimised: u64) -> u64 {
    let override_seeds = std::env::var("EPAXOS_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    override_seeds.unwrap_or(if cfg!(debug_assertions) { debug } else { optimised })
}

fn sweep(name: &str, count: u64, setup: impl Fn(u64) -> Setup) -> BTreeMap<&'static str, u64> {
    let mut notes = BTreeMap::new();
    let (mut installs, mut component_max) = (0, 0);
    for seed in 0..count {
        let mut world = World::new(setup(seed));
        world.run(Duration::from_secs(60));
        world.check_end();
        for (note, times) in &world.notes {
            *notes.entry(*note).or_default() += times;
        }
        installs += world.installs;
        component_max = component_max.max(world.component_max);
    }
    println!("{name}: {count} seeds, {notes:?}, state installed {installs} times, largest component {component_max}");
    notes
}

#[test]
fn random_faults_lose_and_block_nothing() {
    for voters in [3, 5] {
        let notes = sweep(&format!("{voters} voters"), seed_count(60, 1000), |seed| setup(voters, seed));
        for transition in EPaxos::TRAITS.transitions {
            assert!(notes.contains_key(transition), "{voters} voters never covered: {transition}");
        }
    }
}

#[test]
fn groups_of_any_size_decide() {
    for voters in [1, 2, 4, 6, 7] {
        sweep(&format!("{voters} voters"), seed_count(12, 100), |seed| setup(voters, seed));
    }
}

#[test]
fn lagging_replica_fetches_a_snapshot() {
    for voters in [3, 5] {
        let setup = |seed| Setup { retained_bytes_max: 2000, ..setup(voters, seed) };
        sweep(&format!("{voters} voters with low retention"), seed_count(40, 500), setup);
    }
}

#[test]
fn one_key_takes_writes_of_64_clients() {
    for keys in [0, 1] {
        let hot = |seed| Setup { clients: 64, keys, writes: 20, fault_duration: Duration::from_millis(400), ..setup(3, seed) };
        sweep("sixty-four clients, one key", seed_count(2, 20), hot);
    }
}

#[test]
fn fast_path_decides_everything_without_faults_or_conflicts() {
    let setup = |seed| Setup { keys: 1 << 40, fault_duration: Duration::ZERO, writes: 50, ..setup(3, seed) };
    let notes = sweep("calm", 2, setup);
    assert_eq!(notes.get("slow path"), None);
    assert_eq!(notes["fast path"], 2 * 6 * 50);
}
