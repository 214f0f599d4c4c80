//! Tests of bundles: a busy leader proposes the batches of all members together, so that they share one sync.

use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_replica::RequestId;
use std::time::Duration;

const COMMAND_INTERVAL: Duration = Duration::from_micros(200);

/// A cluster whose leader has measured the idle commit latency, and that leader's index.
fn cluster_with_leader(strategy: &str, bundle_commands_min: Option<usize>) -> (TestCluster, usize) {
    let setup = Setup::new(concur_decision::find(strategy).unwrap(), 3);
    let mut cluster = TestCluster::new(Setup { bundle_commands_min, batch_commands_max: 1000, ..setup });
    cluster.has_fifo_links = true;
    cluster.run_for(4 * ELECTION_TIMEOUT);
    let leader = usize::from(cluster.replica(0).status().protocol.leader.expect("a leader is elected").0);
    for member in 0..3 {
        let request_id = cluster.submit_command(member, None, &[9, 1]);
        cluster.await_ok(request_id);
    }
    (cluster, leader)
}

/// Sends every member one command per interval, and syncs its disk at every tenth. Returns the number of the leader's proposals.
fn run_load(cluster: &mut TestCluster, leader: usize, interval_count: usize, request_ids: &mut Vec<RequestId>) -> usize {
    let mut proposal_count = 0;
    for interval in 0..interval_count {
        let previous_record_count = cluster.nodes[leader].records.len();
        for member in 0..3 {
            cluster.nodes[member].is_sync_paused = interval % 10 != 0;
            cluster.complete_pending_io(member);
            request_ids.push(cluster.submit_command(member, None, &[member as u8, 1]));
        }
        cluster.run_for(COMMAND_INTERVAL);
        proposal_count += usize::from(cluster.nodes[leader].records.len() > previous_record_count);
    }
    for member in 0..3 {
        cluster.nodes[member].is_sync_paused = false;
        cluster.complete_pending_io(member);
    }
    proposal_count
}

#[test]
fn bundling_more_than_halves_the_proposals() {
    for strategy in ["raft", "multipaxos", "zab"] {
        let [unbundled_count, bundled_count] = [None, Some(16)].map(|commands_min| {
            let ((mut cluster, leader), mut request_ids) = (cluster_with_leader(strategy, commands_min), Vec::new());
            let proposal_count = run_load(&mut cluster, leader, 1000, &mut request_ids);
            request_ids.into_iter().for_each(|request_id| drop(cluster.await_ok(request_id)));
            cluster.converge();
            assert_eq!([0, 1, 2].map(|key| cluster.applied_count(leader, key)), [1000; 3]);
            proposal_count
        });
        assert!(2 * bundled_count < unbundled_count, "{strategy}: {bundled_count} proposals with bundling, {unbundled_count} without");
    }
}

#[test]
fn isolated_awaited_member_delays_others_only_briefly() {
    let mut timeout_count = 0;
    for interval_count in 300..330 {
        let ((mut cluster, leader), mut request_ids) = (cluster_with_leader("raft", Some(16)), Vec::new());
        run_load(&mut cluster, leader, interval_count, &mut request_ids);
        let isolated_index = (leader + 1) % 3;
        cluster.isolate(isolated_index);
        cluster.trace_notes.clear();
        // Allow for one bundle wait, and two batches of each member.
        cluster.run_for(Duration::from_millis(10 + 2 * 6));
        let has_reply = |(index, request_id): (usize, &RequestId)| {
            index % 3 == isolated_index || cluster.replies.get(request_id).is_some_and(Result::is_ok)
        };
        assert!(
            request_ids.iter().enumerate().all(has_reply),
            "a connected member's command has no reply, with the isolation after {interval_count} intervals"
        );
        timeout_count += usize::from(cluster.trace_notes.contains("bundle wait timed out"));
    }
    assert!(timeout_count >= 15, "the member was awaited in only {timeout_count} runs");
}
