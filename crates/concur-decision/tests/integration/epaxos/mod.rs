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

fn setup(voter_count: usize, seed: u64) -> Setup {
    Setup {
        voter_count,
        seed,
        client_count: 2 * voter_count,
        key_count: 3,
        writes_per_client: 3,
        retained_bytes_max: 1 << 20,
        fault_duration: Duration::from_millis(1500),
    }
}

/// The number of seeds to run, which is lower in debug builds.
fn seed_count(debug_count: u64, release_count: u64) -> u64 {
    let override_seeds = std::env::var("EPAXOS_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    override_seeds.unwrap_or(if cfg!(debug_assertions) { debug_count } else { release_count })
}

fn sweep_seeds(name: &str, count: u64, setup: impl Fn(u64) -> Setup) -> BTreeMap<&'static str, u64> {
    let mut trace_note_counts = BTreeMap::new();
    let (mut snapshot_install_count, mut largest_scc_size) = (0, 0);
    for seed in 0..count {
        let mut world = World::new(setup(seed));
        world.run_to_completion(Duration::from_secs(60));
        world.check_final_state();
        for (note, note_count) in &world.trace_note_counts {
            *trace_note_counts.entry(*note).or_default() += note_count;
        }
        snapshot_install_count += world.snapshot_install_count;
        largest_scc_size = largest_scc_size.max(world.largest_scc_size);
    }
    println!(
        "{name}: {count} seeds, {trace_note_counts:?}, {snapshot_install_count} snapshots installed, largest component {largest_scc_size}"
    );
    trace_note_counts
}

#[test]
fn random_faults_lose_and_block_nothing() {
    for voter_count in [3, 5] {
        let trace_note_counts = sweep_seeds(&format!("{voter_count} voters"), seed_count(60, 1000), |seed| setup(voter_count, seed));
        for transition in EPaxos::TRAITS.transitions {
            assert!(trace_note_counts.contains_key(transition), "{voter_count} voters never covered: {transition}");
        }
    }
}

#[test]
fn groups_of_any_size_decide() {
    for voter_count in [1, 2, 4, 6, 7] {
        sweep_seeds(&format!("{voter_count} voters"), seed_count(12, 100), |seed| setup(voter_count, seed));
    }
}

#[test]
fn lagging_replica_fetches_a_snapshot() {
    for voter_count in [3, 5] {
        let setup = |seed| Setup { retained_bytes_max: 2000, ..setup(voter_count, seed) };
        sweep_seeds(&format!("{voter_count} voters with low retention"), seed_count(40, 500), setup);
    }
}

#[test]
fn one_key_takes_writes_of_64_clients() {
    for key_count in [0, 1] {
        let hot_key_setup = |seed| Setup {
            client_count: 64,
            key_count,
            writes_per_client: 20,
            fault_duration: Duration::from_millis(400),
            ..setup(3, seed)
        };
        sweep_seeds("sixty-four clients, one key", seed_count(2, 20), hot_key_setup);
    }
}

#[test]
fn fast_path_decides_everything_without_faults_or_conflicts() {
    let setup = |seed| Setup { key_count: 1 << 40, fault_duration: Duration::ZERO, writes_per_client: 50, ..setup(3, seed) };
    let trace_note_counts = sweep_seeds("no faults", 2, setup);
    assert_eq!(trace_note_counts.get("slow path"), None);
    assert_eq!(trace_note_counts["fast path"], 2 * 6 * 50);
}
