//! The growth of a keyspace's route.

use crate::seed_search::{assert_valid_and_covers, options};
use concur_simulations::growth;

#[test]
fn route_grows_twice_under_load_and_faults() {
    let situations = [
        "second growth under load",
        "growth cancelled",
        "write refused by a sealed parent",
        "part resolved after the seal",
        "child opened with a held lock",
        "watch continued in a child",
        "cut during a growth",
    ];
    assert_valid_and_covers(growth::run, &options("raft"), 0, &situations);
}

#[test]
#[ignore = "cargo xtask ci sweep"]
fn growth_survives_crashes_and_recoveries() {
    let situations = [
        "copy in several pages",
        "import repeated",
        "compaction held back",
        "full shard sealed",
        "commit repeated after the seal",
        "closed child restarted",
        "sealed parent restarted",
        "parent recovered before the switch",
        "parent recovered after the switch",
        "recovered child opened",
        "switch forgotten",
    ];
    assert_valid_and_covers(growth::run, &options("raft"), 1000, &situations);
}
