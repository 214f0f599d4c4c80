//! Stores that read from their engine write a stored index, and restart from it.

use concur_sim::{Options, SweepConfig, sweep};

#[test]
fn replicas_restart_from_their_stored_index() {
    let options = Options { replicas: Some(3), ..Options::new(concur_decision::find("raft").expect("the strategy is registered")) };
    let result = sweep(&SweepConfig::new(options, 0, 60), |_| {});
    assert!(result.failures.is_empty(), "{:?}", result.failures);
    assert!(result.coverage.met.contains_key("restarted from the stored index"));
}
