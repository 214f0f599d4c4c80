//! The freshness of each read level. An isolated member serves only reads that allow staleness.

use crate::sum_machine::decode_sum;
use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use bytes::Bytes;
use concur_base::{Footprint, Instance, LaneId, Ordering};
use concur_replica::{Consistency, Refused, Request, RequestId};
use std::time::Duration;

const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn clusters() -> impl Iterator<Item = (&'static str, TestCluster)> {
    let named_cluster = |&strategy: &concur_base::Strategy| (strategy.traits.name, TestCluster::new(Setup::new(strategy, 3)));
    concur_decision::registry().iter().map(named_cluster)
}

fn send_read(cluster: &mut TestCluster, consistency: Consistency, timeout: Duration) -> RequestId {
    cluster.send_request(2, Request::Read { consistency, footprint: Footprint::Everything, query: Some(Bytes::from_static(&[1])), timeout })
}

fn commit_write(cluster: &mut TestCluster) {
    let request_id = cluster.submit_command(0, None, &[1, 1]);
    cluster.await_ok(request_id);
}

#[test]
fn bounded_reads_need_no_quorum_while_the_barrier_is_recent() {
    for (name, mut cluster) in clusters() {
        cluster.wall_clock_setback = LONG_TIMEOUT * 4;
        commit_write(&mut cluster);
        let first_request_id = send_read(&mut cluster, Consistency::Bounded(LONG_TIMEOUT * 2), LONG_TIMEOUT);
        assert_eq!(decode_sum(&cluster.await_ok(first_request_id).body), 1, "{name}");
        cluster.isolate(2);
        commit_write(&mut cluster);
        let stale_read = send_read(&mut cluster, Consistency::Bounded(LONG_TIMEOUT * 2), ELECTION_TIMEOUT);
        let value = cluster.replies.get(&stale_read).map(|result| result.as_ref().map(|reply| decode_sum(&reply.body)));
        assert_eq!(value, Some(Ok(1)), "{name}: the read must be served immediately");
        let zero_bound_read = send_read(&mut cluster, Consistency::Bounded(Duration::ZERO), ELECTION_TIMEOUT);
        // Simulate a suspended machine, which only the wall clock reveals.
        cluster.wall_clock_setback = Duration::ZERO;
        let expired_bound_read = send_read(&mut cluster, Consistency::Bounded(LONG_TIMEOUT * 2), ELECTION_TIMEOUT);
        cluster.run_for(ELECTION_TIMEOUT * 2);
        for request_id in [zero_bound_read, expired_bound_read] {
            assert_eq!(cluster.replies.get(&request_id), Some(&Err(Refused::Expired)), "{name}");
        }
        cluster.heal_links();
        let next_read = send_read(&mut cluster, Consistency::Bounded(LONG_TIMEOUT * 2), LONG_TIMEOUT);
        assert_eq!(decode_sum(&cluster.await_ok(next_read).body), 2, "{name}");
    }
}

#[test]
fn staleness_counts_from_the_barrier_request() {
    for (name, mut cluster) in clusters() {
        commit_write(&mut cluster);
        cluster.converge();
        let (requested_at, bound) = (cluster.now, ELECTION_TIMEOUT * 4);
        let first_request_id = send_read(&mut cluster, Consistency::Bounded(bound), LONG_TIMEOUT);
        cluster.await_ok(first_request_id);
        cluster.isolate(2);
        // Every message takes at least half a millisecond, so the barrier's response is still within the bound, but its request is not.
        cluster.run_for((requested_at + bound).since(cluster.now) + Duration::from_micros(500));
        let second_request_id = send_read(&mut cluster, Consistency::Bounded(bound), ELECTION_TIMEOUT);
        assert!(!cluster.replies.contains_key(&second_request_id), "{name}");
    }
}

#[test]
fn read_index_for_one_key_serves_no_bounded_read() {
    for strategy in concur_decision::registry().iter().filter(|strategy| strategy.traits.order == Ordering::Partial) {
        let (mut cluster, bound) = (TestCluster::new(Setup::new(*strategy, 3)), ELECTION_TIMEOUT * 4);
        commit_write(&mut cluster);
        cluster.converge();
        // Let the startup read index, which covers all keys, expire.
        cluster.run_for(bound * 2);
        let single_key_read = cluster.submit_strong_read(2, 7);
        cluster.await_ok(single_key_read);
        cluster.isolate(2);
        let bounded_read = send_read(&mut cluster, Consistency::Bounded(bound), ELECTION_TIMEOUT);
        cluster.run_for(ELECTION_TIMEOUT * 2);
        assert_eq!(cluster.replies.get(&bounded_read), Some(&Err(Refused::Expired)), "{}", strategy.traits.name);
    }
}

#[test]
fn reads_after_a_position_wait_until_it_is_applied() {
    for (name, mut cluster) in clusters() {
        commit_write(&mut cluster);
        cluster.converge();
        cluster.isolate(2);
        commit_write(&mut cluster);
        let position = cluster.replica(0).mark().frontier;
        let (long_read, short_read) = (Consistency::After(position.clone()), Consistency::After(position));
        let (long_read, short_read) =
            (send_read(&mut cluster, long_read, LONG_TIMEOUT * 2), send_read(&mut cluster, short_read, ELECTION_TIMEOUT));
        cluster.run_for(ELECTION_TIMEOUT * 2);
        assert!(!cluster.replies.contains_key(&long_read), "{name}");
        assert_eq!(cluster.replies.get(&short_read), Some(&Err(Refused::Expired)), "{name}");
        cluster.heal_links();
        assert_eq!(decode_sum(&cluster.await_ok(long_read).body), 2, "{name}");
    }
}

#[test]
fn command_is_applied_after_its_required_frontier_everywhere() {
    for strategy in concur_decision::registry().iter().filter(|strategy| strategy.traits.order == Ordering::Partial) {
        let mut cluster = TestCluster::new(Setup::new(*strategy, 3));
        // The last replica learns of the first command only by requesting it.
        cluster.cut_links.insert((0, 2));
        let first_request_id = cluster.submit_command(0, None, &[7, 1]);
        cluster.await_ok(first_request_id);
        cluster.run_until("the second replica applies it", |cluster| cluster.applied_count(1, 7) == 1);
        let required_frontier = cluster.replica(1).mark().frontier;
        let body = Bytes::from_static(&[8, 1]);
        let second_request_id =
            cluster.send_request(1, Request::CommandAfter { required_frontier, session: None, body, timeout: LONG_TIMEOUT });
        cluster.await_ok(second_request_id);
        cluster.run_until("the last replica applies both", |cluster| {
            assert!(cluster.applied_count(2, 7) >= cluster.applied_count(2, 8), "the second command is visible without the first");
            cluster.applied_count(2, 8) == 1
        });
    }
}

#[test]
fn nonexistent_position_blocks_no_other_request() {
    for (name, mut cluster) in clusters() {
        commit_write(&mut cluster);
        let mut after = cluster.replica(0).mark().frontier;
        after.insert(Instance { lane: LaneId(0), number: 1 << 40 });
        let body = Bytes::from_static(&[1, 1]);
        let is_total_order = cluster.replica(0).settings().order == Ordering::Total;
        let blocked_command = cluster
            .send_request(0, Request::CommandAfter { required_frontier: after.clone(), session: None, body, timeout: ELECTION_TIMEOUT });
        let blocked_read = send_read(&mut cluster, Consistency::After(after), ELECTION_TIMEOUT);
        commit_write(&mut cluster);
        cluster.run_for(ELECTION_TIMEOUT * 2);
        assert_eq!(cluster.replies.get(&blocked_read), Some(&Err(Refused::Expired)), "{name}");
        // In a total order every observed position is already committed, so the client's position is ignored.
        assert_eq!(cluster.replies.get(&blocked_command).map(Result::is_ok), Some(is_total_order), "{name}");
        commit_write(&mut cluster);
    }
}

/// The number of messages sent to the reading replica before it served a read.
fn messages_before_reply(cluster: &mut TestCluster, consistency: Consistency) -> usize {
    cluster.captured_messages = Some(Vec::new());
    let request_id = send_read(cluster, consistency, LONG_TIMEOUT);
    cluster.await_ok(request_id);
    let sent_messages = cluster.captured_messages.take().unwrap_or_default();
    sent_messages.iter().filter(|(_, outgoing)| usize::from(outgoing.to.0) == 2).count()
}

#[test]
fn weak_reads_need_no_round_trip() {
    for (name, mut cluster) in clusters() {
        commit_write(&mut cluster);
        cluster.converge();
        assert!(messages_before_reply(&mut cluster, Consistency::Strong) > 0, "{name}");
        // The first eventual read after startup waits for a quorum, because earlier responses may have been newer.
        messages_before_reply(&mut cluster, Consistency::Eventual);
        let applied_frontier = cluster.replica(2).mark().frontier;
        for weak_level in [Consistency::Bounded(LONG_TIMEOUT), Consistency::After(applied_frontier), Consistency::Eventual] {
            assert_eq!(messages_before_reply(&mut cluster, weak_level.clone()), 0, "{name}: {weak_level:?}");
        }
    }
}

#[test]
fn shortcuts_follow_the_feature_level_and_the_strategy() {
    let cases = [("raft-direct", 5, [false, false]), ("raft", 6, [true, false]), ("raft-direct", 6, [true, true])];
    for (name, feature_level, expected_use) in cases {
        let mut cluster = TestCluster::new(Setup { feature_level, ..Setup::new(concur_decision::find(name).unwrap(), 3) });
        for index in (0..3).cycle().take(12) {
            let write = cluster.submit_command(index, None, &[1, 1]);
            cluster.await_ok(write);
            let read = cluster.submit_strong_read(index, 1);
            cluster.await_ok(read);
        }

        let actual_use = ["read served by a quorum's votes", "decided by direct votes"].map(|note| cluster.trace_notes.contains(note));
        assert_eq!(actual_use, expected_use, "{name} at level {feature_level}");
    }
}
