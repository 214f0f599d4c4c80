//! Tests of the state that a voter retains across a restart.

use bytes::Bytes;
use concur_core::*;
use concur_decision::epaxos::{Deps, EPaxos, Message, Payload, Record};
use std::sync::Arc;
use std::time::Duration;

const ME: ReplicaId = ReplicaId(1);

/// Starts replica 1 of three from `records`, with a state that has applied `applied_counts` instances of each lane.
fn start(records: Vec<Record>, applied_counts: [u64; 3]) -> (EPaxos, Context<EPaxos>) {
    let config = Config {
        group: GroupId(1),
        epoch: Epoch(1),
        me: ME,
        quorums: EPaxos::quorums(ReplicaSet::first(3)),
        heartbeat: Duration::from_millis(20),
        election: Duration::from_millis(100),
        window_max: 64,
        message_bytes_max: 4096,
        retained_bytes_max: 0,
    };
    let mut cx = Context::new(Time(0), Rng::new(1), Arc::new(config));
    let frontier = Frontier { epoch: Epoch(1), lanes: applied_counts.map(|below| Lane { below, beyond: RangeSet::new() }).to_vec() };
    let mark = Mark { frontier, orders: vec![None; 3] };
    let boot = Boot { records, mark, first: None, fresh: false, boot: BootCount(2) };
    let protocol = EPaxos::recover(boot, &mut cx).expect("the replica recovers from the records");
    cx.take_effects();
    (protocol, cx)
}

fn instance(lane: u8, number: u64) -> Instance {
    Instance { lane: LaneId(lane), number }
}

fn no_deps() -> Deps {
    Deps(vec![0; 3])
}

fn write_batch(origin: u8, number: u64) -> Value {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::write(Bytes::from_static(b"k")), commands: Bytes::new() })
}

fn pre_accepted_record(instance: Instance, value: Value) -> Record {
    Record::PreAccepted { instance, value, initial_deps: no_deps(), deps: None }
}

fn step(protocol: &mut EPaxos, cx: &mut Context<EPaxos>, input: Input<EPaxos>) -> Vec<Message> {
    protocol.step(input, cx);
    let message = |effect| match effect {
        Effect::Send { message, .. } | Effect::Solicit { message, .. } => Some(message),
        _ => None,
    };
    cx.take_effects().into_iter().filter_map(message).collect()
}

/// When another command does not depend on this one, its recovery relies on this one's coordinator having listed it as a dependency (rule
/// 8), however this one was decided. If the coordinator lost that, a command could commit on the fast path and then be recovered as a
/// no-op.
#[test]
fn restarted_coordinator_lists_its_noops_as_dependencies() {
    let own_instance = instance(1, 0);
    let commit_record = Record::Committed { instance: own_instance, payload: Payload::Noop, deps: no_deps() };
    let (mut protocol, mut cx) = start(vec![pre_accepted_record(own_instance, write_batch(1, 0)), commit_record], [0; 3]);
    let message = Message::PreAccept { instance: instance(0, 0), value: write_batch(0, 0), deps: no_deps() };
    let responses = step(&mut protocol, &mut cx, Input::Receive { from: ReplicaId(0), message });
    let expected = Message::PreAcceptOk { instance: instance(0, 0), deps: Some(Deps(vec![0, 1, 0])) };
    assert!(responses.contains(&expected), "{responses:?}");
}

/// The applied state covers a reconfiguration entry that this replica had pre-accepted, so the entry blocks no further proposal.
#[test]
fn applied_reconfig_entry_blocks_no_proposal() {
    let id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number: 0 };
    let reconfig = Value::Seal(ReconfigEntry { id, body: Bytes::from_static(b"next") });
    let (mut protocol, mut cx) = start(vec![pre_accepted_record(instance(0, 0), reconfig)], [1, 0, 0]);
    let sent_messages = step(&mut protocol, &mut cx, Input::Submit(write_batch(1, 0)));
    assert!(sent_messages.iter().any(|message| matches!(message, Message::PreAccept { .. })), "{sent_messages:?}");
}
