//! Tests of the state that a voter retains across a restart.

use bytes::Bytes;
use concur_core::*;
use concur_decision::epaxos::{Deps, EPaxos, Message, Payload, Record};
use std::sync::Arc;
use std::time::Duration;

const ME: ReplicaId = ReplicaId(1);

/// Starts replica 1 of three from `records`, with a state that has applied `executed` instances of each lane.
fn start(records: Vec<Record>, executed: [u64; 3]) -> (EPaxos, Context<EPaxos>) {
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
    let frontier = Frontier { epoch: Epoch(1), lanes: executed.map(|below| Lane { below, beyond: RangeSet::new() }).to_vec() };
    let mark = Mark { frontier, orders: vec![None; 3] };
    let boot = Boot { records, mark, first: None, fresh: false, boot: BootCount(2) };
    let core = EPaxos::recover(boot, &mut cx).expect("valid records");
    cx.take_effects();
    (core, cx)
}

fn instance(lane: u8, number: u64) -> Instance {
    Instance { lane: LaneId(lane), number }
}

fn no_deps() -> Deps {
    Deps(vec![0; 3])
}

fn write(origin: u8, number: u64) -> Value {
    let id = BatchId { origin: ReplicaId(origin), boot: BootCount(1), number };
    Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::write(Bytes::from_static(b"k")), commands: Bytes::new() })
}

fn pre_accepted(instance: Instance, value: Value) -> Record {
    Record::PreAccepted { instance, value, initial_deps: no_deps(), deps: None }
}

fn step(core: &mut EPaxos, cx: &mut Context<EPaxos>, input: Input<EPaxos>) -> Vec<Message> {
    core.step(input, cx);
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
    let own = instance(1, 0);
    let decided = Record::Committed { instance: own, payload: Payload::Noop, deps: no_deps() };
    let (mut core, mut cx) = start(vec![pre_accepted(own, write(1, 0)), decided], [0; 3]);
    let message = Message::PreAccept { instance: instance(0, 0), value: write(0, 0), deps: no_deps() };
    let responses = step(&mut core, &mut cx, Input::Receive { from: ReplicaId(0), message });
    let expected = Message::PreAcceptOk { instance: instance(0, 0), deps: Some(Deps(vec![0, 1, 0])) };
    assert!(responses.contains(&expected), "{responses:?}");
}

/// The applied state covers a reconfiguration entry that this replica had pre-accepted, so the entry blocks no further proposal.
#[test]
fn applied_reconfig_entry_blocks_no_proposal() {
    let id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number: 0 };
    let reconfig = Value::Seal(ReconfigEntry { id, body: Bytes::from_static(b"next") });
    let (mut core, mut cx) = start(vec![pre_accepted(instance(0, 0), reconfig)], [1, 0, 0]);
    let proposed = step(&mut core, &mut cx, Input::Submit(write(1, 0)));
    assert!(proposed.iter().any(|message| matches!(message, Message::PreAccept { .. })), "{proposed:?}");
}
