//! A replica whose process lacks processor time does not take its own pauses for the leader's silence.

use crate::test_cluster::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL, Setup, TestCluster};
use concur_replica::Output;
use std::time::Duration;

/// Steps a follower once in each election timeout, without any message. Returns the number of steps until its election timer fires.
fn steps_until_election(process_pause: Duration) -> usize {
    let mut cluster = TestCluster::new(Setup::new(concur_decision::find("raft").unwrap(), 3));
    let request_id = cluster.submit_command(0, None, &[1, 1]);
    cluster.await_ok(request_id);
    cluster.run_for(ELECTION_TIMEOUT);
    let leader = cluster.replica(0).inspect().leader.unwrap();

    let mut now = cluster.now;
    let follower = cluster.nodes[(usize::from(leader.0) + 1) % 3].replica.as_mut().unwrap();
    follower.set_process_pause(process_pause);
    let has_campaigned = |_: &usize| {
        now = now + ELECTION_TIMEOUT;
        follower.step(now, 0, &mut Output::default());
        follower.inspect().leader.is_none()
    };
    (1..100).find(has_campaigned).expect("a dead leader is still replaced")
}

#[test]
fn starved_follower_waits_four_times_as_long_for_its_leader() {
    assert!((1..=2).contains(&steps_until_election(HEARTBEAT_INTERVAL)));
    assert!((4..=8).contains(&steps_until_election(ELECTION_TIMEOUT)));
}
