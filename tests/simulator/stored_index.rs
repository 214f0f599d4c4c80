//! Stores that read from their engine write a stored index, and restart from it.

use crate::seed_search::{assert_valid_and_covers, options, run_seed};
use concur_simulator::Options;

#[test]
fn replicas_restart_from_their_stored_index() {
    let options = Options { replicas: Some(3), ..options("raft") };
    assert_valid_and_covers(run_seed, &options, 0, &["restarted from the stored index"]);
}
