//! Regression tests for bugs that the simulator found, each reduced to a scenario with one core.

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
    let core = EPaxos::recover(boot, &mut cx).expect("valid records");
    cx.take_effects();
    (core, cx)
}

fn write(origin: u8, number: u64) -> Value {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::write(Bytes::from_static(b"k")), commands: Bytes::new() })
}

fn instance(lane: u8, number: u64) -> Instance {
    Instance { lane: LaneId(lane), number }
}

/// Steps a core and returns the messages that it sends.
fn step(core: &mut EPaxos, cx: &mut Context<EPaxos>, input: Input<EPaxos>) -> Vec<Message> {
    core.step(input, cx);
    let message = |effect| match effect {
        Effect::Send { message, .. } | Effect::Solicit { message, .. } => Some(message),
        _ => None,
    };
    cx.take_effects().into_iter().filter_map(message).collect()
}

/// A read response may name an instance whose record is not yet durable. If a power loss destroys the record, the other replicas decide
/// that instance as a no-op, and their snapshot covers it.
#[test]
fn instance_numbers_settled_by_others_are_not_reused() {
    let (mut core, mut cx) = start(2);
    let frontier = Frontier { epoch: Epoch(1), lanes: [0, 0, 2].map(|below| Lane { below, beyond: RangeSet::new() }).to_vec() };
    step(&mut core, &mut cx, Input::Installed(Mark { frontier, orders: vec![None; 3] }));
    let sent = step(&mut core, &mut cx, Input::Submit(write(2, 0)));
    let proposed =
        sent.into_iter().find_map(|message| if let Message::PreAccept { instance, .. } = message { Some(instance) } else { None });
    assert_eq!(proposed, Some(instance(2, 2)));
}

/// If two replicas each lack an instance that the other has truncated, neither can install the other's snapshot. The replicas that still
/// have an instance must therefore finish it, even if another has truncated it.
#[test]
fn recovery_finishes_instances_that_one_replica_dropped() {
    let (mut core, mut cx) = start(1);
    let (deps, value) = (Deps(vec![0, 0, 0]), write(0, 0));
    let pre_accept = Message::PreAccept { instance: instance(0, 0), value: value.clone(), deps: deps.clone() };
    step(&mut core, &mut cx, Input::Receive { from: R0, message: pre_accept });
    step(&mut core, &mut cx, Input::Peer(R0, Health::Down));
    let ballot = (0..200).find_map(|_| {
        let sent = step(&mut core, &mut cx, Input::Expired(Timer::Tick));
        sent.into_iter().find_map(|message| if let Message::Recover { ballot, .. } = message { Some(ballot) } else { None })
    });
    let ballot = ballot.expect("a failed coordinator triggers recovery");

    let truncated = Frontier { epoch: Epoch(1), lanes: vec![Lane { below: 1, beyond: RangeSet::new() }] };
    step(&mut core, &mut cx, Input::Receive { from: R0, message: Message::Compacted { instance: instance(0, 0), discarded: truncated } });
    let mut sent = Vec::new();
    for from in [1, 2] {
        let report = RecoveryReport::PreAccepted { value: value.clone(), initial_deps: deps.clone(), unchanged: true };
        let message = Message::RecoverOk { instance: instance(0, 0), ballot, report };
        sent.extend(step(&mut core, &mut cx, Input::Receive { from: ReplicaId(from), message }));
    }
    for from in [1, 2] {
        let message = Message::ValidateOk { instance: instance(0, 0), ballot, verdict: Verdict::Possible { suspects: Vec::new() } };
        sent.extend(step(&mut core, &mut cx, Input::Receive { from: ReplicaId(from), message }));
    }
    let is_accept = |message: &Message| matches!(message, Message::Accept { payload: Payload::Command(voted), .. } if *voted == value);
    assert!(sent.iter().any(is_accept), "{sent:?}");
}

/// A link that duplicates messages must not amplify requests and responses.
#[test]
fn duplicate_responses_cause_no_further_requests() {
    let (mut core, mut cx) = start(1);
    let decisions = vec![Decision { instance: instance(0, 0), value: write(0, 0), deps: Deps(vec![0, 0, 0]) }];
    let rest = Some(InstanceRange { first: instance(0, 1), count: 5 });
    let response = Message::CatchUpResponse { decisions, rest };
    let mut requests = || {
        let sent = step(&mut core, &mut cx, Input::Receive { from: R0, message: response.clone() });
        sent.into_iter().filter(|message| matches!(message, Message::CatchUpRequest { .. })).count()
    };
    assert_eq!((requests(), requests(), requests()), (1, 0, 0));
}
