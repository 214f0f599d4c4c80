//! A follower acknowledges before it applies.

use crate::pump::{ELECTION, HEARTBEAT, Pump, Setup};
use bytes::Bytes;
use concur_core::{Footprint, ReplicaId};
use concur_replica::{Consistency, Event, Output, Request, Token};

fn step(pump: &mut Pump, index: usize, events: impl IntoIterator<Item = Event>) -> Output {
    let (replica, mut out) = (pump.nodes[index].replica.as_mut().unwrap(), Output::default());
    events.into_iter().for_each(|event| replica.offer(event));
    replica.step(pump.now, 0, &mut out);
    out
}

/// A follower, and the messages that it has missed: a command that adds 1 to key 1, and its decision.
fn follower_with_mail() -> (Pump, usize, Vec<Event>) {
    let mut pump = Pump::new(Setup::new(concur_decision::find("raft").unwrap(), 3));
    pump.run(ELECTION * 5);
    let from: ReplicaId = pump.replica(0).status().protocol.leader.unwrap();
    let (leader, follower) = (usize::from(from.0), usize::from(from.0 + 1) % 3);
    pump.setup.votes_first = true;
    pump.crash(follower);
    pump.start(follower);
    pump.run(HEARTBEAT * 3);
    pump.isolate(follower);
    pump.kept = Some(Vec::new());
    let token = pump.command(leader, None, &[1, 1]);
    pump.ok(token);
    let missed = pump.kept.take().unwrap().into_iter().filter(|(sender, send)| (*sender, usize::from(send.to.0)) == (leader, follower));
    (pump, follower, missed.map(|(_, send)| Event::Message { from, bytes: send.bytes }).collect())
}

#[test]
fn record_and_vote_leave_before_a_decision_is_applied() {
    let (mut pump, follower, mail) = follower_with_mail();
    let logged = step(&mut pump, follower, mail);
    let voted = step(&mut pump, follower, [Event::Durable(logged.through)]);
    assert_eq!((logged.records.len(), voted.sends.len(), pump.count(follower, 1)), (1, 1, 0));
    assert_eq!(pump.replica(follower).wake_at(), pump.now);
    step(&mut pump, follower, []);
    assert_eq!(pump.count(follower, 1), 1);
    assert!(pump.replica(follower).wake_at() > pump.now);
}

#[test]
fn client_never_waits_for_a_vote() {
    let (mut pump, follower, mail) = follower_with_mail();
    let request = Request::Command { session: None, body: Bytes::from_static(&[2, 1]), timeout: ELECTION };
    step(&mut pump, follower, mail.into_iter().chain([Event::Request { token: Token(99), request }]));
    assert_eq!(pump.count(follower, 1), 1);

    let (mut pump, follower, mail) = follower_with_mail();
    let logged = step(&mut pump, follower, mail);
    let request = Request::Read { consistency: Consistency::Eventual, footprint: Footprint::Everything, query: None, timeout: ELECTION };
    step(&mut pump, follower, [Event::Durable(logged.through), Event::Request { token: Token(99), request }]);
    assert_eq!(pump.count(follower, 1), 1);
}
