//! The freshness of each read level. An isolated member serves only reads that allow staleness.

use crate::sum_machine::decode_sum;
use crate::test_cluster::{ELECTION, Setup, TestCluster};
use bytes::Bytes;
use concur_core::{Footprint, Instance, LaneId, Ordering};
use concur_replica::{Consistency, Refused, Request, Token};
use std::time::Duration;

const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn clusters() -> impl Iterator<Item = (&'static str, TestCluster)> {
    let group = |&strategy: &concur_core::Strategy| (strategy.traits.name, TestCluster::new(Setup::new(strategy, 3)));
    concur_decision::registry().iter().map(group)
}

fn read(cluster: &mut TestCluster, consistency: Consistency, timeout: Duration) -> Token {
    cluster.send_request(2, Request::Read { consistency, footprint: Footprint::Everything, query: Some(Bytes::from_static(&[1])), timeout })
}

fn write(cluster: &mut TestCluster) {
    let token = cluster.command(0, None, &[1, 1]);
    cluster.await_ok(token);
}

#[test]
fn bounded_reads_need_no_quorum_while_the_barrier_is_recent() {
    for (name, mut cluster) in clusters() {
        cluster.wall_clock_setback = LONG_TIMEOUT * 4;
        write(&mut cluster);
        let first = read(&mut cluster, Consistency::Bounded(LONG_TIMEOUT * 2), LONG_TIMEOUT);
        assert_eq!(decode_sum(&cluster.await_ok(first).body), 1, "{name}");
        cluster.isolate(2);
        write(&mut cluster);
        let old = read(&mut cluster, Consistency::Bounded(LONG_TIMEOUT * 2), ELECTION);
        let value = cluster.replies.get(&old).map(|answer| answer.as_ref().map(|reply| decode_sum(&reply.body)));
        assert_eq!(value, Some(Ok(1)), "{name}: the read must be served immediately");
        let zero_bound = read(&mut cluster, Consistency::Bounded(Duration::ZERO), ELECTION);
        // Simulate a suspended machine, which only the wall clock reveals.
        cluster.wall_clock_setback = Duration::ZERO;
        let too_old = read(&mut cluster, Consistency::Bounded(LONG_TIMEOUT * 2), ELECTION);
        cluster.run(ELECTION * 2);
        for token in [zero_bound, too_old] {
            assert_eq!(cluster.replies.get(&token), Some(&Err(Refused::Expired)), "{name}");
        }
        cluster.heal();
        let next = read(&mut cluster, Consistency::Bounded(LONG_TIMEOUT * 2), LONG_TIMEOUT);
        assert_eq!(decode_sum(&cluster.await_ok(next).body), 2, "{name}");
    }
}

#[test]
fn staleness_counts_from_the_barrier_request() {
    for (name, mut cluster) in clusters() {
        write(&mut cluster);
        cluster.converge();
        let (requested_at, bound) = (cluster.now, ELECTION * 4);
        let first = read(&mut cluster, Consistency::Bounded(bound), LONG_TIMEOUT);
        cluster.await_ok(first);
        cluster.isolate(2);
        // Every message takes at least half a millisecond, so the barrier's response is still within the bound, but its request is not.
        cluster.run((requested_at + bound).since(cluster.now) + Duration::from_micros(500));
        let second = read(&mut cluster, Consistency::Bounded(bound), ELECTION);
        assert!(!cluster.replies.contains_key(&second), "{name}");
    }
}

#[test]
fn read_index_for_one_key_serves_no_bounded_read() {
    for strategy in concur_decision::registry().iter().filter(|strategy| strategy.traits.order == Ordering::Partial) {
        let (mut cluster, bound) = (TestCluster::new(Setup::new(*strategy, 3)), ELECTION * 4);
        write(&mut cluster);
        cluster.converge();
        // Let the startup read index, which covers all keys, expire.
        cluster.run(bound * 2);
        let one_key = cluster.strong_read(2, 7);
        cluster.await_ok(one_key);
        cluster.isolate(2);
        let bounded = read(&mut cluster, Consistency::Bounded(bound), ELECTION);
        cluster.run(ELECTION * 2);
        assert_eq!(cluster.replies.get(&bounded), Some(&Err(Refused::Expired)), "{}", strategy.traits.name);
    }
}

#[test]
fn reads_after_a_position_wait_until_it_is_applied() {
    for (name, mut cluster) in clusters() {
        write(&mut cluster);
        cluster.converge();
        cluster.isolate(2);
        write(&mut cluster);
        let position = cluster.replica(0).mark().frontier;
        let (late, lost) = (Consistency::After(position.clone()), Consistency::After(position));
        let (late, lost) = (read(&mut cluster, late, LONG_TIMEOUT * 2), read(&mut cluster, lost, ELECTION));
        cluster.run(ELECTION * 2);
        assert!(!cluster.replies.contains_key(&late), "{name}");
        assert_eq!(cluster.replies.get(&lost), Some(&Err(Refused::Expired)), "{name}");
        cluster.heal();
        assert_eq!(decode_sum(&cluster.await_ok(late).body), 2, "{name}");
    }
}

#[test]
fn command_is_applied_after_its_required_frontier_everywhere() {
    for strategy in concur_decision::registry().iter().filter(|strategy| strategy.traits.order == Ordering::Partial) {
        let mut cluster = TestCluster::new(Setup::new(*strategy, 3));
        // The last replica learns of the first command only by requesting it.
        cluster.cut_links.insert((0, 2));
        let first = cluster.command(0, None, &[7, 1]);
        cluster.await_ok(first);
        cluster.run_until("the second replica applies it", |cluster| cluster.count(1, 7) == 1);
        let after = cluster.replica(1).mark().frontier;
        let body = Bytes::from_static(&[8, 1]);
        let second = cluster.send_request(1, Request::CommandAfter { after, session: None, body, timeout: LONG_TIMEOUT });
        cluster.await_ok(second);
        cluster.run_until("the last replica applies both", |cluster| {
            assert!(cluster.count(2, 7) >= cluster.count(2, 8), "the second command is visible without the first");
            cluster.count(2, 8) == 1
        });
    }
}

#[test]
fn nonexistent_position_blocks_no_other_request() {
    for (name, mut cluster) in clusters() {
        write(&mut cluster);
        let mut after = cluster.replica(0).mark().frontier;
        after.insert(Instance { lane: LaneId(0), number: 1 << 40 });
        let body = Bytes::from_static(&[1, 1]);
        let is_total = cluster.replica(0).settings().order == Ordering::Total;
        let lost = cluster.send_request(0, Request::CommandAfter { after: after.clone(), session: None, body, timeout: ELECTION });
        let read = read(&mut cluster, Consistency::After(after), ELECTION);
        write(&mut cluster);
        cluster.run(ELECTION * 2);
        assert_eq!(cluster.replies.get(&read), Some(&Err(Refused::Expired)), "{name}");
        // In a total order every observed position is already committed, so the client's position is ignored.
        assert_eq!(cluster.replies.get(&lost).map(Result::is_ok), Some(is_total), "{name}");
        write(&mut cluster);
    }
}

/// The number of messages sent to the reading replica before it served a read.
fn messages_before_reply(cluster: &mut TestCluster, consistency: Consistency) -> usize {
    cluster.captured = Some(Vec::new());
    let token = read(cluster, consistency, LONG_TIMEOUT);
    cluster.await_ok(token);
    let sent = cluster.captured.take().unwrap_or_default();
    sent.iter().filter(|(_, outgoing)| usize::from(outgoing.to.0) == 2).count()
}

#[test]
fn weak_reads_need_no_round_trip() {
    for (name, mut cluster) in clusters() {
        write(&mut cluster);
        cluster.converge();
        assert!(messages_before_reply(&mut cluster, Consistency::Strong) > 0, "{name}");
        // The first eventual read after startup waits for a quorum, because earlier responses may have been newer.
        messages_before_reply(&mut cluster, Consistency::Eventual);
        let seen = cluster.replica(2).mark().frontier;
        for weak_level in [Consistency::Bounded(LONG_TIMEOUT), Consistency::After(seen), Consistency::Eventual] {
            assert_eq!(messages_before_reply(&mut cluster, weak_level.clone()), 0, "{name}: {weak_level:?}");
        }
    }
}
