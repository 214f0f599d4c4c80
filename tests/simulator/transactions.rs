//! Transactions across stores.

use crate::seed_search::{assert_valid_and_covers, options};
use concur_simulations::transactions;

#[test]
fn transactions_match_the_reference_store_under_faults() {
    let situations = [
        "committed",
        "resolver committed a part",
        "read waits for a lock",
        "per-key store",
        "wide operations under contention",
        "snapshot read from the history",
        "snapshot lock lost",
        "function ran again",
        "reader paused",
        "key with a TTL expired",
        "large part prepared",
        "required lock lost",
        "erasure purged",
    ];
    assert_valid_and_covers(transactions::run, &options("raft"), 0, &situations);
}

#[test]
fn keyspace_matches_the_reference_map_through_moves() {
    let situations =
        ["foreign key refused", "range across routes", "page at a past revision", "move during a range", "watch resumed within a revision"];
    assert_valid_and_covers(transactions::run_keyspace, &options("raft"), 0, &situations);
}

#[test]
fn keyspace_without_contention_carries_twice_the_writes_on_nine_nodes_as_on_three() {
    let [on_three, on_nine] = [3, 9].map(|node_count| {
        let mut load = transactions::KeyspaceLoad::new(options("raft").strategy, node_count);
        (load.shard_count, load.client_count, load.skew, load.duration) = (9, 128, 0.8, std::time::Duration::from_millis(100));
        transactions::keyspace_capacity(&load).unwrap().writes_per_second
    });
    assert!(on_three > 0.0 && on_nine >= 2.0 * on_three, "{on_three} writes per second on three nodes, {on_nine} on nine");
}
