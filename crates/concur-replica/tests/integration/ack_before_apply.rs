//! A follower acknowledges before it applies.

use crate::test_cluster::{ELECTION, HEARTBEAT, Setup, TestCluster};
use bytes::Bytes;
use concur_core::{Footprint, ReplicaId};
use concur_replica::{Consistency, Event, Output, Request, Token};

fn step(cluster: &mut TestCluster, index: usize, events: impl IntoIterator<Item = Event>) -> Output {
    let (replica, mut out) = (cluster.nodes[index].replica.as_mut().unwrap(), Output::default());
    events.into_iter().for_each(|event| replica.offer(event));
    replica.step(cluster.now, 0, &mut out);
    out
}

/// A follower, and the messages that it has missed: a command that adds 1 to key 1, and its decision.
fn follower_with_missed_messages() -> (TestCluster, usize, Vec<Event>) {
    let mut cluster = TestCluster::new(Setup::new(concur_decision::find("raft").unwrap(), 3));
    cluster.run(ELECTION * 5);
    let from: ReplicaId = cluster.replica(0).status().protocol.leader.unwrap();
    let (leader, follower) = (usize::from(from.0), usize::from(from.0 + 1) % 3);
    cluster.setup.ack_before_apply = true;
    cluster.crash(follower);
    cluster.start(follower);
    cluster.run(HEARTBEAT * 3);
    cluster.isolate(follower);
    cluster.captured = Some(Vec::new());
    let token = cluster.command(leader, None, &[1, 1]);
    cluster.await_ok(token);
    let missed =
        cluster.captured.take().unwrap().into_iter().filter(|(sender, send)| (*sender, usize::from(send.to.0)) == (leader, follower));
    (cluster, follower, missed.map(|(_, send)| Event::Message { from, bytes: send.bytes }).collect())
}

#[test]
fn record_and_ack_are_emitted_before_apply() {
    let (mut cluster, follower, missed) = follower_with_missed_messages();
    let logged = step(&mut cluster, follower, missed);
    let acked = step(&mut cluster, follower, [Event::Durable(logged.last_ticket)]);
    assert_eq!((logged.records.len(), acked.sends.len(), cluster.count(follower, 1)), (1, 1, 0));
    assert_eq!(cluster.replica(follower).wake_at(), cluster.now);
    step(&mut cluster, follower, []);
    assert_eq!(cluster.count(follower, 1), 1);
    assert!(cluster.replica(follower).wake_at() > cluster.now);
}

#[test]
fn waiting_client_disables_deferred_apply() {
    let (mut cluster, follower, missed) = follower_with_missed_messages();
    let request = Request::Command { session: None, body: Bytes::from_static(&[2, 1]), timeout: ELECTION };
    step(&mut cluster, follower, missed.into_iter().chain([Event::Request { token: Token(99), request }]));
    assert_eq!(cluster.count(follower, 1), 1);

    let (mut cluster, follower, missed) = follower_with_missed_messages();
    let logged = step(&mut cluster, follower, missed);
    let request = Request::Read { consistency: Consistency::Eventual, footprint: Footprint::Everything, query: None, timeout: ELECTION };
    step(&mut cluster, follower, [Event::Durable(logged.last_ticket), Event::Request { token: Token(99), request }]);
    assert_eq!(cluster.count(follower, 1), 1);
}
