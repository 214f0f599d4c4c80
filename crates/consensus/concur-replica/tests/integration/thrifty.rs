//! Tests of thrifty fan-out that need connection hints, feature levels or mixed settings. The simulator's tests measure its latency.

use crate::test_cluster::{HEARTBEAT_INTERVAL, Setup, TestCluster};
use concur_base::{Health, ReplicaId, ReplicaSet, Strategy};
use concur_network::{Body, Envelope, check_thrifty};
use concur_replica::Event;
use std::time::Duration;

const REPLICA_COUNT: usize = 5;
const TIMEOUT_FACTOR: u32 = 20;
/// The longest delay of a message: the test cluster adds up to 1.5 ms to the configured delay.
const ONE_WAY_MAX: Duration = Duration::from_micros(11_500);
const KEY: u8 = 1;

/// A thrifty group of each strategy that thrifty fan-out affects.
fn setups() -> impl Iterator<Item = Setup> {
    let has_effect = |strategy: &&Strategy| check_thrifty(strategy, &(strategy.quorums)(ReplicaSet::first(REPLICA_COUNT))).is_ok();
    concur_decision::registry().iter().filter(has_effect).map(|&strategy| Setup {
        thrifty_members: ReplicaSet::first(REPLICA_COUNT),
        timeout_factor: TIMEOUT_FACTOR,
        one_way_delay: Duration::from_millis(10),
        ..Setup::new(strategy, REPLICA_COUNT)
    })
}

/// Starts a group, and returns it with a member that has written and so has measured its round trips: the leader, if there is one.
fn start(setup: Setup) -> (TestCluster, usize) {
    let mut cluster = TestCluster::new(setup);
    (cluster.has_fifo_links, cluster.captured_messages) = (true, Some(Vec::new()));
    write(&mut cluster, 0);
    let writer = cluster.replica(0).inspect().leader.map_or(0, |leader| usize::from(leader.0));
    for _ in 0..6 {
        write(&mut cluster, writer);
        cluster.run_for(HEARTBEAT_INTERVAL * TIMEOUT_FACTOR);
    }
    (cluster, writer)
}

fn write(cluster: &mut TestCluster, member: usize) {
    let request_id = cluster.submit_command(member, None, &[KEY, 1]);
    cluster.await_ok(request_id);
}

fn captured_bodies(cluster: &mut TestCluster) -> Vec<(usize, usize, Body)> {
    let messages = cluster.captured_messages.replace(Vec::new()).unwrap_or_default();
    messages.into_iter().map(|(from, message)| (from, usize::from(message.to.0), Envelope::decode(&message.bytes).unwrap().body)).collect()
}

/// Runs `action`, and returns the voters to which `writer` sends protocol messages meanwhile.
fn receivers_during(cluster: &mut TestCluster, writer: usize, action: impl FnOnce(&mut TestCluster)) -> Vec<usize> {
    captured_bodies(cluster);
    action(cluster);
    let is_protocol = |body: &Body| matches!(body, Body::Protocol(_) | Body::Coalesced(_));
    captured_bodies(cluster).into_iter().filter(|(from, _, body)| *from == writer && is_protocol(body)).map(|(_, to, _)| to).collect()
}

fn proposal_receivers(cluster: &mut TestCluster, writer: usize) -> Vec<usize> {
    receivers_during(cluster, writer, |cluster| {
        cluster.submit_command(writer, None, &[KEY, 1]);
    })
}

#[test]
fn every_voter_applies_a_write_within_a_heartbeat_of_its_reply() {
    for setup in setups() {
        let (mut cluster, writer) = start(setup);
        for _ in 0..8 {
            write(&mut cluster, writer);
            cluster.run_for(HEARTBEAT_INTERVAL * TIMEOUT_FACTOR + ONE_WAY_MAX);
            let counts: Vec<u64> = (0..REPLICA_COUNT).map(|member| cluster.applied_count(member, KEY)).collect();
            assert!(counts.iter().all(|&count| count == counts[writer]), "{:?}: {counts:?}", cluster.setup.strategy);
        }
    }
}

#[test]
fn broken_connection_to_a_selected_voter_widens_immediately() {
    for setup in setups() {
        let (mut cluster, writer) = start(setup);
        let (strategy, selected) = (cluster.setup.strategy, proposal_receivers(&mut cluster, writer));
        assert!(selected.len() < REPLICA_COUNT - 1, "{strategy:?}: {selected:?}");
        cluster.crash(selected[0]);
        let hint = Event::PeerHealth(ReplicaId(selected[0] as u8), Health::Down);
        let widened = receivers_during(&mut cluster, writer, |cluster| cluster.offer(writer, hint));
        let has_proposal = |member: usize| member == writer || selected.contains(&member) || widened.contains(&member);
        assert!((0..REPLICA_COUNT).all(has_proposal), "{strategy:?}: {selected:?}, then {widened:?}");
        cluster.run_for(8 * ONE_WAY_MAX);
        let replacement = proposal_receivers(&mut cluster, writer);
        assert!(replacement.len() == selected.len() && !replacement.contains(&selected[0]), "{strategy:?}: {replacement:?}");
    }
}

#[test]
fn broadcast_groups_and_groups_below_level_4_send_no_coalesced_messages() {
    for setup in setups() {
        for setup in [Setup { thrifty_members: ReplicaSet::EMPTY, ..setup.clone() }, Setup { feature_level: 3, ..setup }] {
            let (mut cluster, writer) = start(setup);
            let has_coalesced = captured_bodies(&mut cluster).iter().any(|(_, _, body)| matches!(body, Body::Coalesced(_)));
            assert!(!has_coalesced, "{:?}", cluster.setup.strategy);
            assert_eq!(proposal_receivers(&mut cluster, writer).len(), REPLICA_COUNT - 1, "{:?}", cluster.setup.strategy);
        }
    }
}

#[test]
fn thrifty_member_selects_a_quorum_among_broadcast_members() {
    for setup in setups() {
        // The same seed elects the same leader.
        let (_, writer) = start(setup.clone());
        let (mut cluster, writer) = start(Setup { thrifty_members: ReplicaSet::one(ReplicaId(writer as u8)), ..setup });
        assert!(proposal_receivers(&mut cluster, writer).len() < REPLICA_COUNT - 1, "{:?}", cluster.setup.strategy);
    }
}

#[test]
fn near_voter_that_waits_for_a_snapshot_delays_few_writes() {
    for setup in setups().filter(|setup| setup.strategy.traits.has_leader) {
        let (mut cluster, leader) = start(Setup { retained_bytes_max: 0, ..setup });
        let (lagging, near) = ((leader + 1) % REPLICA_COUNT, (leader + 2) % REPLICA_COUNT);
        let is_distant = |member: &usize| ![leader, lagging, near].contains(member);
        cluster.extra_delays = (0..REPLICA_COUNT).filter(is_distant).map(|member| (member, Duration::from_millis(20))).collect();
        cluster.crash(lagging);
        (0..100).for_each(|_| write(&mut cluster, leader));
        cluster.nodes.iter_mut().for_each(|node| node.are_views_paused = true);
        cluster.start(lagging);
        // Through a distant voter, a write takes at most 43 ms.
        let is_delayed = |_: &u32| {
            let started_at = cluster.now;
            write(&mut cluster, leader);
            cluster.now.since(started_at) > Duration::from_millis(50)
        };
        let delayed_count = (0..400).filter(is_delayed).count();
        assert!(cluster.applied_count(lagging, KEY) < 100, "{:?}: the voter still lags", cluster.setup.strategy);
        assert!(delayed_count <= 10, "{:?}: {delayed_count} of 400 writes were delayed", cluster.setup.strategy);
    }
}
