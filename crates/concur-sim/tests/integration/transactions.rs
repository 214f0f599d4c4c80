//! Transactions across stores.

use crate::seed_search::{assert_valid_and_covers, options};
use concur_sim::transactions;

#[test]
fn transactions_match_the_reference_store_under_faults() {
    let situations =
        ["committed", "resolver committed a part", "read waits for a lock", "per-key store", "wide operations under contention"];
    assert_valid_and_covers(transactions::run, &options("raft"), 0, &situations);
}

#[test]
fn keyspace_matches_the_reference_map_through_moves() {
    let situations =
        ["foreign key refused", "range across routes", "page at a past revision", "move during a range", "watch resumed within a revision"];
    assert_valid_and_covers(transactions::run_keyspace, &options("raft"), 0, &situations);
}
