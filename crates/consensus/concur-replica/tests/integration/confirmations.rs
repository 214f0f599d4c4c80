//! The execution `everywhere`: a reply waits for the connected members, within a bound, and names those that have not confirmed.

use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_base::{Health, ReplicaId, ReplicaSet, SessionId, Strategy};
use concur_replica::{Event, Request, SessionPosition};
use std::time::Duration;

const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes at replica 0. Returns the unconfirmed members and the latency.
fn write(cluster: &mut TestCluster, session: Option<SessionPosition>, timeout: Duration) -> (ReplicaSet, Duration) {
    let (started_at, request_id) = (cluster.now, cluster.submit_everywhere(0, session, &[1, 1], timeout));
    cluster.await_ok(request_id);
    let (unconfirmed, replied_at) = cluster.confirmations[&request_id];
    (unconfirmed, replied_at.since(started_at))
}

/// A cluster that has committed one write, and a replica that neither leads nor serves the client.
fn running_cluster(strategy: Strategy) -> (TestCluster, ReplicaId) {
    let mut cluster = TestCluster::new(Setup::new(strategy, 5));
    write(&mut cluster, None, LONG_TIMEOUT);
    cluster.converge();
    let follower = ReplicaId(if cluster.replica(0).inspect().leader == Some(ReplicaId(4)) { 3 } else { 4 });
    (cluster, follower)
}

#[test]
fn every_member_has_applied_a_fully_confirmed_write() {
    for &strategy in concur_decision::registry() {
        let (mut cluster, follower) = running_cluster(strategy);
        for count in 2..10 {
            // The reply must wait for a member that is briefly cut off.
            cluster.isolate(follower.0.into());
            let request_id = cluster.submit_everywhere(0, None, &[1, 1], LONG_TIMEOUT);
            cluster.run_for(ELECTION_TIMEOUT / 10);
            assert!(!cluster.replies.contains_key(&request_id), "{strategy:?}");
            cluster.heal_links();
            cluster.await_ok(request_id);
            assert_eq!(cluster.confirmations[&request_id].0, ReplicaSet::EMPTY, "{strategy:?}");
            assert!((0..5).all(|index| cluster.applied_count(index, 1) == count), "{strategy:?}");
        }
    }
}

#[test]
fn hung_member_delays_one_write_and_is_awaited_again_after_it_returns() {
    let (mut cluster, follower) = running_cluster(concur_decision::registry()[0]);
    cluster.isolate(follower.0.into());
    let (unconfirmed, latency) = write(&mut cluster, None, LONG_TIMEOUT);
    assert_eq!(unconfirmed, ReplicaSet::one(follower));
    assert!((ELECTION_TIMEOUT..ELECTION_TIMEOUT * 11 / 10).contains(&latency), "{latency:?}");
    let (unconfirmed, latency) = write(&mut cluster, None, LONG_TIMEOUT);
    assert!(unconfirmed == ReplicaSet::one(follower) && latency < ELECTION_TIMEOUT / 10, "{unconfirmed:?} {latency:?}");

    cluster.heal_links();
    cluster.run_for(ELECTION_TIMEOUT * 2);
    assert_eq!(write(&mut cluster, None, LONG_TIMEOUT).0, ReplicaSet::EMPTY);
}

#[test]
fn disconnected_member_is_named_but_not_awaited() {
    let (mut cluster, follower) = running_cluster(concur_decision::registry()[0]);
    cluster.crash(follower.0.into());
    cluster.run_for(ELECTION_TIMEOUT / 10);
    cluster.offer(0, Event::PeerHealth(follower, Health::Down));
    let (unconfirmed, latency) = write(&mut cluster, None, LONG_TIMEOUT);
    assert!(unconfirmed == ReplicaSet::one(follower) && latency < ELECTION_TIMEOUT / 10, "{unconfirmed:?} {latency:?}");
}

#[test]
fn reply_leaves_before_a_short_client_timeout() {
    let (mut cluster, follower) = running_cluster(concur_decision::registry()[0]);
    cluster.isolate(follower.0.into());
    let (unconfirmed, latency) = write(&mut cluster, None, ELECTION_TIMEOUT / 2);
    assert!(unconfirmed == ReplicaSet::one(follower) && latency < ELECTION_TIMEOUT / 2, "{unconfirmed:?} {latency:?}");
}

#[test]
fn retry_in_a_session_is_confirmed_anew() {
    let (mut cluster, follower) = running_cluster(concur_decision::registry()[0]);
    let request_id = cluster.send_request(0, Request::OpenSession { session: SessionId(7), timeout: LONG_TIMEOUT });
    cluster.await_ok(request_id);
    let position = Some(SessionPosition { session: SessionId(7), number: 1, received_below: 1 });
    cluster.isolate(follower.0.into());
    for _ in 0..2 {
        assert_eq!(write(&mut cluster, position, LONG_TIMEOUT).0, ReplicaSet::one(follower));
    }
    cluster.heal_links();
    cluster.run_for(ELECTION_TIMEOUT * 2);
    assert_eq!(write(&mut cluster, position, LONG_TIMEOUT).0, ReplicaSet::EMPTY);
    assert_eq!(cluster.applied_count(follower.0.into(), 1), 2, "the command is applied once");
}

#[test]
fn members_of_a_group_at_an_earlier_level_are_all_unconfirmed() {
    let mut cluster = TestCluster::new(Setup { feature_level: 3, ..Setup::new(concur_decision::registry()[0], 3) });
    assert_eq!(write(&mut cluster, None, LONG_TIMEOUT).0, ReplicaSet::first(3).without(ReplicaId(0)));
}
