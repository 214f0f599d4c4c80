//! Tests of EPaxos.

mod forced_recovery;
mod regressions;
mod restarts;
mod validation;
mod world;

use crate::common::Setup;
use concur_base::Rng;
use world::{World, setup};

/// Three replicas decide and apply five rounds of 64 concurrent writes, with their messages in random order.
fn run_concurrent_writes(key_count: u64) -> World {
    let (mut world, mut rng) = (World::new(Setup { key_count, retained_bytes_max: 1 << 20, ..setup(3) }), Rng::new(1));
    for round in 0..5 {
        (0..64).for_each(|client| world.submit(client % 3, 64 * round + client as u64));
        while !world.in_flight.is_empty() {
            world.deliver(rng.below(world.in_flight.len() as u64) as usize);
        }
    }
    world.run_for_ms(5_000);
    assert!(world.nodes.iter().all(|node| node.applied_count() == 5 * 64));
    world
}

#[test]
fn one_key_takes_writes_of_64_clients() {
    for key_count in [0, 1] {
        assert!(run_concurrent_writes(key_count).note_count("slow path") > 0);
    }
}

#[test]
fn fast_path_decides_everything_without_faults_or_conflicts() {
    let world = run_concurrent_writes(u64::MAX);
    assert_eq!((world.note_count("fast path"), world.note_count("slow path")), (5 * 64, 0));
}
