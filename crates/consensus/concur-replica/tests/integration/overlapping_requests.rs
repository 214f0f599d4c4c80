//! The latency of requests that overlap others, in round trips.

use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_replica::RequestId;
use std::time::Duration;

const STEP: Duration = Duration::from_micros(100);
/// The test cluster adds a millisecond to each message, on average.
const JITTER: Duration = Duration::from_millis(2);

/// A cluster whose members are this round trip apart, and the index of its leader.
fn cluster_with_leader(strategy: &str, replica_count: usize, round_trip: Duration) -> (TestCluster, usize) {
    let setup = Setup::new(concur_decision::find(strategy).unwrap(), replica_count);
    let one_way_delay = (round_trip - JITTER) / 2;
    let mut cluster = TestCluster::new(Setup { one_way_delay, timeout_factor: 5, batch_commands_max: 1000, ..setup });
    cluster.has_fifo_links = true;
    cluster.run_for(20 * ELECTION_TIMEOUT);
    let leader = usize::from(cluster.replica(0).status().protocol.leader.expect("a leader is elected").0);
    (cluster, leader)
}

/// Calls `submit` once per interval without waiting, and returns the mean latency of the requests that it returns.
fn mean_latency(cluster: &mut TestCluster, interval: Duration, mut submit: impl FnMut(&mut TestCluster) -> RequestId) -> Duration {
    const REQUEST_COUNT: u32 = 40;
    let (mut pending, mut total, mut unsent_count, mut next_at) = (Vec::new(), Duration::ZERO, REQUEST_COUNT, cluster.now);
    while unsent_count > 0 || !pending.is_empty() {
        if unsent_count > 0 && cluster.now >= next_at {
            pending.push((submit(cluster), cluster.now));
            (unsent_count, next_at) = (unsent_count - 1, next_at + interval);
        }
        cluster.run_for(STEP.max(interval / 10));
        for (request_id, sent_at) in pending.extract_if(.., |(request_id, _)| cluster.replies.contains_key(request_id)) {
            assert!(cluster.replies[&request_id].is_ok());
            total += cluster.now.since(sent_at);
        }
    }
    total / REQUEST_COUNT
}

#[test]
fn overlapping_requests_take_one_round_trip_between_zones() {
    for round_trip in [4, 6, 10].map(Duration::from_millis) {
        let (mut cluster, leader) = cluster_with_leader("raft", 3, round_trip);
        let put = mean_latency(&mut cluster, round_trip / 5, |cluster| cluster.submit_command(leader, None, &[1, 1]));
        let read = mean_latency(&mut cluster, round_trip / 5, |cluster| cluster.submit_strong_read(leader, 1));
        assert!(put.max(read) <= round_trip.mul_f64(1.2), "at {round_trip:?}, a put takes {put:?} and a read {read:?}");
    }
}

#[test]
fn slow_disks_keep_one_batch_in_flight() {
    let round_trip = Duration::from_millis(3);
    let (mut cluster, leader) = cluster_with_leader("raft", 3, round_trip);
    let mut in_flight_counts = Vec::new();
    for _ in 0..40 {
        cluster.nodes.iter_mut().for_each(|node| node.is_sync_paused = true);
        for _ in 0..8 {
            cluster.submit_command(leader, None, &[1, 1]);
            cluster.run_for(Duration::from_millis(1));
        }
        in_flight_counts.push(cluster.replica(leader).status().batches_in_flight);
        for index in 0..3 {
            cluster.nodes[index].is_sync_paused = false;
            cluster.complete_pending_io(index);
        }
    }
    assert!(in_flight_counts[0] > 2, "{in_flight_counts:?}");
    assert!(in_flight_counts[30..].iter().all(|&count| count == 1), "{in_flight_counts:?}");
}

#[test]
fn followers_read_beside_writers_takes_no_longer_than_its_put() {
    let cases =
        [("raft-direct", 3, 100), ("raft-direct", 5, 100), ("raft-direct", 3, 4), ("multipaxos-direct", 3, 100), ("zab-direct", 3, 100)];
    for (strategy, replica_count, round_trip_ms) in cases {
        let round_trip = Duration::from_millis(round_trip_ms);
        let (mut cluster, leader) = cluster_with_leader(strategy, replica_count, round_trip);
        let follower = (leader + 1) % replica_count;
        let put = mean_latency(&mut cluster, round_trip / 5, |cluster| cluster.submit_command(follower, None, &[1, 1]));
        let read = mean_latency(&mut cluster, round_trip / 5, |cluster| {
            cluster.submit_command(leader, None, &[2, 1]);
            cluster.submit_strong_read(follower, 1)
        });
        assert!(read <= put.mul_f64(1.1), "{strategy} with {replica_count} voters: a read takes {read:?}, and a put {put:?}");
    }
}
