//! Stores that read from their engine write a stored index, and restart from it.

use concur_sim::{Options, Sweeping, sweep};

#[test]
fn replicas_restart_from_their_stored_index() {
    let options = Options { replicas: Some(3), ..Options::new(concur_decision::find("raft").expect("it is registered")) };
    let swept = sweep(&Sweeping::new(options, 0, 60), |_| {});
    assert!(swept.failures.is_empty(), "{:?}", swept.failures);
    assert!(swept.coverage.met.contains_key("restarted from the stored index"));
}
