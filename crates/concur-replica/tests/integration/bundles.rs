//! A busy leader proposes the batches of all members together.

use crate::test_cluster::{ELECTION, Setup, TestCluster};
use concur_replica::Token;
use std::time::Duration;

const COMMAND_INTERVAL: Duration = Duration::from_micros(200);

/// A cluster whose leader has measured the idle commit latency, and that leader's index.
fn cluster_with_leader(strategy: &str, bundle_commands_min: Option<usize>) -> (TestCluster, usize) {
    let setup = Setup::new(concur_decision::find(strategy).unwrap(), 3);
    let mut cluster = TestCluster::new(Setup { bundle_commands_min, batch_commands_max: 1000, ..setup });
    cluster.fifo_links = true;
    cluster.run(4 * ELECTION);
    let leader = usize::from(cluster.replica(0).status().protocol.leader.expect("a leader is elected").0);
    for member in 0..3 {
        let token = cluster.command(member, None, &[9, 1]);
        cluster.await_ok(token);
    }
    (cluster, leader)
}

/// Sends every member one command per interval, and syncs its disk at every tenth. Returns the number of the leader's proposals.
fn run_load(cluster: &mut TestCluster, leader: usize, intervals: usize, tokens: &mut Vec<Token>) -> usize {
    let mut proposals = 0;
    for interval in 0..intervals {
        let logged = cluster.nodes[leader].records.len();
        for member in 0..3 {
            cluster.nodes[member].sync_paused = interval % 10 != 0;
            cluster.settle(member);
            tokens.push(cluster.command(member, None, &[member as u8, 1]));
        }
        cluster.run(COMMAND_INTERVAL);
        proposals += usize::from(cluster.nodes[leader].records.len() > logged);
    }
    for member in 0..3 {
        cluster.nodes[member].sync_paused = false;
        cluster.settle(member);
    }
    proposals
}

#[test]
fn bundling_more_than_halves_the_proposals() {
    for strategy in ["raft", "multipaxos"] {
        let [unbundled, bundled] = [None, Some(16)].map(|commands_min| {
            let ((mut cluster, leader), mut tokens) = (cluster_with_leader(strategy, commands_min), Vec::new());
            let proposals = run_load(&mut cluster, leader, 1000, &mut tokens);
            tokens.into_iter().for_each(|token| drop(cluster.await_ok(token)));
            cluster.converge();
            assert_eq!([0, 1, 2].map(|key| cluster.count(leader, key)), [1000; 3]);
            proposals
        });
        assert!(2 * bundled < unbundled, "{strategy}: {bundled} proposals against {unbundled}");
    }
}

#[test]
fn isolated_awaited_member_delays_others_only_briefly() {
    let mut timeouts = 0;
    for intervals in 300..330 {
        let ((mut cluster, leader), mut tokens) = (cluster_with_leader("raft", Some(16)), Vec::new());
        run_load(&mut cluster, leader, intervals, &mut tokens);
        let isolated = (leader + 1) % 3;
        cluster.isolate(isolated);
        cluster.notes.clear();
        // One wait, and two batches of each member.
        cluster.run(Duration::from_millis(10 + 2 * 6));
        let answered = |(at, token): (usize, &Token)| at % 3 == isolated || cluster.replies.get(token).is_some_and(Result::is_ok);
        assert!(tokens.iter().enumerate().all(answered), "after {intervals} intervals");
        timeouts += usize::from(cluster.notes.contains("bundle wait timed out"));
    }
    assert!(timeouts >= 15, "the member was awaited in only {timeouts} runs");
}
