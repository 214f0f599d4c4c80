//! Tests that a follower acknowledges an entry before it applies it.

use crate::test_cluster::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL, Setup, TestCluster};
use bytes::Bytes;
use concur_base::{Footprint, ReplicaId};
use concur_replica::{Consistency, Event, Output, Request, RequestId};

fn step(cluster: &mut TestCluster, index: usize, events: impl IntoIterator<Item = Event>) -> Output {
    let (replica, mut out) = (cluster.nodes[index].replica.as_mut().unwrap(), Output::default());
    events.into_iter().for_each(|event| replica.offer(event));
    replica.step(cluster.now, 0, &mut out);
    out
}

/// A follower, and the messages that it has missed: a command that adds 1 to key 1, and its decision.
fn follower_with_missed_messages() -> (TestCluster, usize, Vec<Event>) {
    let mut cluster = TestCluster::new(Setup::new(concur_decision::find("raft").unwrap(), 3));
    cluster.run_for(ELECTION_TIMEOUT * 5);
    let from: ReplicaId = cluster.replica(0).status().protocol.leader.unwrap();
    let (leader, follower) = (usize::from(from.0), usize::from(from.0 + 1) % 3);
    cluster.setup.ack_before_apply = true;
    cluster.crash(follower);
    cluster.start(follower);
    cluster.run_for(HEARTBEAT_INTERVAL * 3);
    cluster.isolate(follower);
    cluster.captured_messages = Some(Vec::new());
    let request_id = cluster.submit_command(leader, None, &[1, 1]);
    cluster.await_ok(request_id);
    let missed_messages = cluster
        .captured_messages
        .take()
        .unwrap()
        .into_iter()
        .filter(|(sender, outgoing)| (*sender, usize::from(outgoing.to.0)) == (leader, follower));
    (cluster, follower, missed_messages.map(|(_, outgoing)| Event::Message { from, bytes: outgoing.bytes }).collect())
}

#[test]
fn record_and_ack_are_emitted_before_apply() {
    let (mut cluster, follower, missed_messages) = follower_with_missed_messages();
    let record_output = step(&mut cluster, follower, missed_messages);
    let ack_output = step(&mut cluster, follower, [Event::RecordsDurable(record_output.last_ticket)]);
    assert_eq!((record_output.records.len(), ack_output.sends.len(), cluster.applied_count(follower, 1)), (1, 1, 0));
    assert_eq!(cluster.replica(follower).wake_at(), cluster.now);
    step(&mut cluster, follower, []);
    assert_eq!(cluster.applied_count(follower, 1), 1);
    assert!(cluster.replica(follower).wake_at() > cluster.now);
}

#[test]
fn waiting_client_disables_deferred_apply() {
    let (mut cluster, follower, missed_messages) = follower_with_missed_messages();
    let request = Request::Command { session: None, body: Bytes::from_static(&[2, 1]), timeout: ELECTION_TIMEOUT };
    step(&mut cluster, follower, missed_messages.into_iter().chain([Event::Request { request_id: RequestId(99), request }]));
    assert_eq!(cluster.applied_count(follower, 1), 1);

    let (mut cluster, follower, missed_messages) = follower_with_missed_messages();
    let record_output = step(&mut cluster, follower, missed_messages);
    let request =
        Request::Read { consistency: Consistency::Eventual, footprint: Footprint::Everything, query: None, timeout: ELECTION_TIMEOUT };
    step(&mut cluster, follower, [Event::RecordsDurable(record_output.last_ticket), Event::Request { request_id: RequestId(99), request }]);
    assert_eq!(cluster.applied_count(follower, 1), 1);
}
