//! An observer in a group that spans regions follows the nearest member.

use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_network::{Body, Envelope};
use concur_peers::{Change, Newcomer, Outcome};
use concur_replica::MemberState;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT_FACTOR: u32 = 3;

/// Three voters at 0, 20 and 40 ms.
fn start(strategy: &str, seed: u64) -> TestCluster {
    let setup = Setup { timeout_factor: TIMEOUT_FACTOR, seed, ..Setup::new(concur_decision::find(strategy).unwrap(), 3) };
    let mut cluster = TestCluster::new(setup);
    cluster.positions = [(1, Duration::from_millis(20)), (2, Duration::from_millis(40))].into();
    cluster.has_fifo_links = true;
    write(&mut cluster);
    cluster
}

fn write(cluster: &mut TestCluster) {
    let request_id = cluster.submit_command(0, None, &[1, 1]);
    cluster.await_ok(request_id);
}

fn add_observer(cluster: &mut TestCluster, region: &str, position_ms: u64) -> usize {
    let name = format!("n{}", cluster.nodes.len() + 1);
    let newcomer = Newcomer { peer: format!("{name}:1"), name, region: region.into(), ..Newcomer::default() };
    let Outcome::Done(next) = cluster.request_change(0, Change::Add { newcomer, votes: false }) else { panic!("the change was refused") };
    cluster.run_for(ELECTION_TIMEOUT * TIMEOUT_FACTOR);
    cluster.positions.insert(cluster.nodes.len(), Duration::from_millis(position_ms));
    let index = cluster.start_joining_node(Arc::new(next));
    cluster.run_until("the observer has the state", |cluster| cluster.replica(index).status().role == MemberState::Observer);
    index
}

fn source_of(cluster: &TestCluster, index: usize) -> Option<usize> {
    cluster.replica(index).status().feed_source.map(|id| usize::from(id.0))
}

/// Writes with pauses of up to two election timeouts. Returns an observer's successive sources.
fn sources_during_writes(cluster: &mut TestCluster, observer: usize, write_count: u32) -> Vec<usize> {
    let mut sources = Vec::new();
    for round in 0..write_count {
        write(cluster);
        for _ in 0..=round % 7 {
            cluster.run_for(ELECTION_TIMEOUT);
            sources.extend(source_of(cluster, observer));
        }
    }
    sources.dedup();
    sources
}

#[test]
fn observer_takes_its_snapshot_and_feed_from_the_nearest_member_and_returns_to_it() {
    for (strategy, seed) in [("raft", 1), ("raft", 2), ("epaxos", 3)] {
        let mut cluster = start(strategy, seed);
        cluster.captured_messages = Some(Vec::new());
        let observer = add_observer(&mut cluster, "east", 50);
        let messages = cluster.captured_messages.take().unwrap().into_iter();
        let is_chunk = |bytes| matches!(Envelope::decode(bytes).unwrap().body, Body::SnapshotChunk(_));
        let messages: Vec<_> = messages.collect();
        let mut senders: Vec<usize> = messages.iter().filter(|(_, message)| is_chunk(&message.bytes)).map(|(from, _)| *from).collect();
        senders.dedup();
        assert_eq!(senders, [2], "{strategy}");
        assert_eq!(sources_during_writes(&mut cluster, observer, 14), [2], "{strategy}");

        cluster.crash(2);
        assert_eq!(sources_during_writes(&mut cluster, observer, 7), [2, 1], "{strategy}");
        cluster.start(2);
        assert_eq!(sources_during_writes(&mut cluster, observer, 21).last(), Some(&2), "{strategy}");
        assert_eq!(sources_during_writes(&mut cluster, observer, 14), [2], "{strategy}");
        cluster.converge();
    }
}

#[test]
fn observers_in_one_region_share_a_feed_and_form_no_cycle() {
    let mut cluster = start("raft", 1);
    let (first, second) = (add_observer(&mut cluster, "east", 70), add_observer(&mut cluster, "east", 70));
    sources_during_writes(&mut cluster, second, 7);
    assert_eq!(sources_during_writes(&mut cluster, first, 14), [2]);
    assert_eq!(sources_during_writes(&mut cluster, second, 7), [first]);

    // The first observer can now reach only the second, which must not follow it.
    cluster.cut_links.extend((0..3).flat_map(|voter| [(voter, first), (first, voter)]));
    sources_during_writes(&mut cluster, first, 21);
    assert_eq!(sources_during_writes(&mut cluster, first, 7), [second]);
    assert_eq!(sources_during_writes(&mut cluster, second, 14), [2]);

    cluster.cut_links.clear();
    sources_during_writes(&mut cluster, first, 70);
    assert_eq!((source_of(&cluster, first), source_of(&cluster, second)), (Some(2), Some(first)));
    cluster.converge();
}

#[test]
fn group_in_one_region_sends_no_probe() {
    let mut cluster = start("raft", 1);
    cluster.captured_messages = Some(Vec::new());
    let observer = add_observer(&mut cluster, "", 0);
    sources_during_writes(&mut cluster, observer, 3);
    let messages = cluster.captured_messages.take().unwrap();
    assert!(!messages.iter().any(|(_, message)| matches!(Envelope::decode(&message.bytes).unwrap().body, Body::DistanceProbe { .. })));
}
