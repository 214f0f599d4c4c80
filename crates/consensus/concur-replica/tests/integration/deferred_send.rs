//! Tests of which messages may be deferred.

use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use std::time::Duration;

const WRITE_COUNT: usize = 60;

/// A cluster of each leader-based protocol, with its leader's index.
fn clusters_with_leader(replica_count: usize) -> impl Iterator<Item = (TestCluster, usize)> {
    let strategies = concur_decision::registry().iter().filter(|strategy| ["raft", "multipaxos", "zab"].contains(&strategy.traits.name));
    strategies.map(move |&strategy| {
        let mut cluster = TestCluster::new(Setup::new(strategy, replica_count));
        cluster.run_for(4 * ELECTION_TIMEOUT);
        let leader = usize::from(cluster.replica(0).status().protocol.leader.expect("a leader is elected").0);
        (cluster, leader)
    })
}

/// Writes through a member. Returns, for each member, how many of the two messages (proposal and commit notice) were deferrable.
fn write_and_count_deferred(cluster: &mut TestCluster, origin: usize) -> Vec<usize> {
    cluster.deferred_receivers.clear();
    let request_id = cluster.submit_command(origin, None, &[1, 1]);
    cluster.run_for(Duration::from_millis(8));
    cluster.await_ok(request_id);
    (0..cluster.nodes.len()).map(|member| cluster.deferred_receivers.iter().filter(|to| **to == member).count()).collect()
}

#[test]
fn sends_to_the_origin_are_never_deferred() {
    for (mut cluster, leader) in clusters_with_leader(3) {
        let (origin, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let deferred_counts: Vec<_> = (0..WRITE_COUNT).map(|_| write_and_count_deferred(&mut cluster, origin)).collect();
        assert!(
            deferred_counts.iter().all(|deferred_counts| deferred_counts[origin] == 0 && deferred_counts[other] > 0),
            "{deferred_counts:?}"
        );
        assert!(deferred_counts.iter().any(|deferred_counts| deferred_counts[other] == 2), "{deferred_counts:?}");
    }
}

#[test]
fn proposals_go_immediately_to_a_quorum_and_periodically_to_all() {
    for (mut cluster, leader) in clusters_with_leader(3).chain(clusters_with_leader(5)) {
        let fully_deferred_counts: Vec<_> = (0..WRITE_COUNT)
            .map(|_| write_and_count_deferred(&mut cluster, leader).into_iter().filter(|deferred_counts| *deferred_counts == 2).count())
            .collect();
        let count_writes_with =
            |count| fully_deferred_counts[2..].iter().filter(|fully_deferred_counts| **fully_deferred_counts == count).count();
        assert_eq!(count_writes_with(0) + count_writes_with(cluster.nodes.len() / 2), WRITE_COUNT - 2, "{fully_deferred_counts:?}");
        assert!((2..WRITE_COUNT / 2).contains(&count_writes_with(0)), "{fully_deferred_counts:?}");
    }
}

#[test]
fn unresponsive_voter_delays_at_most_one_proposal() {
    for (isolated_offset, other) in [(1, 2), (2, 1)] {
        for (mut cluster, leader) in clusters_with_leader(3) {
            write_and_count_deferred(&mut cluster, leader);
            write_and_count_deferred(&mut cluster, leader);
            cluster.isolate((leader + isolated_offset) % 3);
            write_and_count_deferred(&mut cluster, leader);
            assert!((0..WRITE_COUNT).all(|_| write_and_count_deferred(&mut cluster, leader)[(leader + other) % 3] == 1));
        }
    }
}
