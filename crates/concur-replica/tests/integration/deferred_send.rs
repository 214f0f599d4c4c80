//! Tests of which messages may be deferred.

use crate::test_cluster::{ELECTION, Setup, TestCluster};
use std::time::Duration;

const WRITES: usize = 60;

/// A cluster of each leader-based protocol, with its leader's index.
fn clusters_with_leader(replicas: usize) -> impl Iterator<Item = (TestCluster, usize)> {
    let strategies = concur_decision::registry().iter().filter(|strategy| ["raft", "multipaxos"].contains(&strategy.traits.name));
    strategies.map(move |&strategy| {
        let mut cluster = TestCluster::new(Setup::new(strategy, replicas));
        cluster.run(4 * ELECTION);
        let leader = usize::from(cluster.replica(0).status().protocol.leader.expect("a leader is elected").0);
        (cluster, leader)
    })
}

/// Writes through a member. Returns, for each member, how many of the two messages (proposal and commit notice) were deferrable.
fn write(cluster: &mut TestCluster, origin: usize) -> Vec<usize> {
    cluster.deferred_to.clear();
    let token = cluster.command(origin, None, &[1, 1]);
    cluster.run(Duration::from_millis(8));
    cluster.await_ok(token);
    (0..cluster.nodes.len()).map(|member| cluster.deferred_to.iter().filter(|to| **to == member).count()).collect()
}

#[test]
fn sends_to_the_origin_are_never_deferred() {
    for (mut cluster, leader) in clusters_with_leader(3) {
        let (origin, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let deferred: Vec<_> = (0..WRITES).map(|_| write(&mut cluster, origin)).collect();
        assert!(deferred.iter().all(|deferred| deferred[origin] == 0 && deferred[other] > 0), "{deferred:?}");
        assert!(deferred.iter().any(|deferred| deferred[other] == 2), "{deferred:?}");
    }
}

#[test]
fn proposals_go_immediately_to_a_quorum_and_periodically_to_all() {
    for (mut cluster, leader) in clusters_with_leader(3).chain(clusters_with_leader(5)) {
        let fully_deferred: Vec<_> =
            (0..WRITES).map(|_| write(&mut cluster, leader).into_iter().filter(|deferred| *deferred == 2).count()).collect();
        let writes_with = |count| fully_deferred[2..].iter().filter(|fully_deferred| **fully_deferred == count).count();
        assert_eq!(writes_with(0) + writes_with(cluster.nodes.len() / 2), WRITES - 2, "{fully_deferred:?}");
        assert!((2..WRITES / 2).contains(&writes_with(0)), "{fully_deferred:?}");
    }
}

#[test]
fn silent_voter_delays_at_most_one_proposal() {
    for (silent, other) in [(1, 2), (2, 1)] {
        for (mut cluster, leader) in clusters_with_leader(3) {
            write(&mut cluster, leader);
            write(&mut cluster, leader);
            cluster.isolate((leader + silent) % 3);
            write(&mut cluster, leader);
            assert!((0..WRITES).all(|_| write(&mut cluster, leader)[(leader + other) % 3] == 1));
        }
    }
}
