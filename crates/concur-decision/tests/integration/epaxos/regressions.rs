//! Regression tests for bugs that the simulator found, each reduced to a scenario with one protocol instance.

use bytes::Bytes;
use concur_core::*;
use concur_decision::epaxos::{Decision, Deps, EPaxos, InstanceRange, Message, Payload, RecoveryReport, Timer, Verdict};
use std::sync::Arc;
use std::time::Duration;

const R0: ReplicaId = ReplicaId(0);

fn start(me: u8) -> (EPaxos, Context<EPaxos>) {
    let config = Config {
        group: GroupId(1),
        epoch: Epoch(1),
        me: ReplicaId(me),
        quorums: EPaxos::quorums(ReplicaSet::first(3)),
        heartbeat: Duration::from_millis(20),
        election: Duration::from_millis(100),
        window_max: 64,
        message_bytes_max: 4096,
        retained_bytes_max: 0,
    };
    let mut cx = Context::new(Time(0), Rng::new(1), Arc::new(config));
    let boot = Boot { records: Vec::new(), mark: Mark::start(Epoch(1)), first: None, fresh: false, boot: BootCount(1) };
    let protocol = EPaxos::recover(boot, &mut cx).expect("the replica starts without records");
    cx.take_effects();
    (protocol, cx)
}

fn write_batch(origin: u8, number: u64) -> Value {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::write(Bytes::from_static(b"k")), commands: Bytes::new() })
}

fn instance(lane: u8, number: u64) -> Instance {
    Instance { lane: LaneId(lane), number }
}

/// Steps a protocol instance and returns the messages that it sends.
fn step(protocol: &mut EPaxos, cx: &mut Context<EPaxos>, input: Input<EPaxos>) -> Vec<Message> {
    protocol.step(input, cx);
    let message = |effect| match effect {
        Effect::Send { message, .. } | Effect::Solicit { message, .. } => Some(message),
        _ => None,
    };
    cx.take_effects().into_iter().filter_map(message).collect()
}

/// A read response may name an instance whose record is not yet durable. If a power loss destroys the record, the other replicas decide
/// that instance as a no-op, and their snapshot covers it.
#[test]
fn instance_numbers_decided_by_others_are_not_reused() {
    let (mut protocol, mut cx) = start(2);
    let frontier = Frontier { epoch: Epoch(1), lanes: [0, 0, 2].map(|below| Lane { below, beyond: RangeSet::new() }).to_vec() };
    step(&mut protocol, &mut cx, Input::Installed(Mark { frontier, orders: vec![None; 3] }));
    let sent_messages = step(&mut protocol, &mut cx, Input::Submit(write_batch(2, 0)));
    let proposed_instance =
        sent_messages.into_iter().find_map(|message| if let Message::PreAccept { instance, .. } = message { Some(instance) } else { None });
    assert_eq!(proposed_instance, Some(instance(2, 2)));
}

/// If two replicas each lack an instance that the other has compacted, neither can install the other's snapshot. The replicas that still
/// have an instance must therefore finish it, even if another has compacted it.
#[test]
fn recovery_finishes_instances_that_one_replica_dropped() {
    let (mut protocol, mut cx) = start(1);
    let (deps, value) = (Deps(vec![0, 0, 0]), write_batch(0, 0));
    let pre_accept = Message::PreAccept { instance: instance(0, 0), value: value.clone(), deps: deps.clone() };
    step(&mut protocol, &mut cx, Input::Receive { from: R0, message: pre_accept });
    step(&mut protocol, &mut cx, Input::Peer(R0, Health::Down));
    let ballot = (0..200).find_map(|_| {
        let sent_messages = step(&mut protocol, &mut cx, Input::Expired(Timer::Tick));
        sent_messages.into_iter().find_map(|message| if let Message::Recover { ballot, .. } = message { Some(ballot) } else { None })
    });
    let ballot = ballot.expect("a failed coordinator triggers recovery");

    let compacted_frontier = Frontier { epoch: Epoch(1), lanes: vec![Lane { below: 1, beyond: RangeSet::new() }] };
    step(
        &mut protocol,
        &mut cx,
        Input::Receive { from: R0, message: Message::Compacted { instance: instance(0, 0), discarded_instances: compacted_frontier } },
    );
    let mut sent_messages = Vec::new();
    for from in [1, 2] {
        let report = RecoveryReport::PreAccepted { value: value.clone(), initial_deps: deps.clone(), is_unchanged: true };
        let message = Message::RecoverOk { instance: instance(0, 0), ballot, report };
        sent_messages.extend(step(&mut protocol, &mut cx, Input::Receive { from: ReplicaId(from), message }));
    }
    for from in [1, 2] {
        let message = Message::ValidateOk { instance: instance(0, 0), ballot, verdict: Verdict::Possible { suspects: Vec::new() } };
        sent_messages.extend(step(&mut protocol, &mut cx, Input::Receive { from: ReplicaId(from), message }));
    }
    let is_accept = |message: &Message| matches!(message, Message::Accept { payload: Payload::Command(command), .. } if *command == value);
    assert!(sent_messages.iter().any(is_accept), "{sent_messages:?}");
}

/// A link that duplicates messages must not amplify requests and responses.
#[test]
fn duplicate_responses_cause_no_further_requests() {
    let (mut protocol, mut cx) = start(1);
    let decisions = vec![Decision { instance: instance(0, 0), value: write_batch(0, 0), deps: Deps(vec![0, 0, 0]) }];
    let remaining_range = Some(InstanceRange { first: instance(0, 1), count: 5 });
    let response = Message::CatchUpResponse { decisions, remaining_range };
    let mut count_requests = || {
        let sent_messages = step(&mut protocol, &mut cx, Input::Receive { from: R0, message: response.clone() });
        sent_messages.into_iter().filter(|message| matches!(message, Message::CatchUpRequest { .. })).count()
    };
    assert_eq!((count_requests(), count_requests(), count_requests()), (1, 0, 0));
}
