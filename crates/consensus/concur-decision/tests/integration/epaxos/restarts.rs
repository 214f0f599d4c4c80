//! Tests of the state that a voter retains across a restart.

use super::world::{SingleReplica, instance, mark, setup, write_batch};
use crate::common::sent_messages;
use bytes::Bytes;
use concur_base::*;
use concur_decision::epaxos::{Deps, Message, Payload, Record};

fn no_deps() -> Deps {
    Deps(vec![0; 3])
}

fn pre_accepted_record(instance: Instance, value: Value) -> Record {
    Record::PreAccepted { instance, value, initial_deps: no_deps(), deps: None }
}

/// When another command does not depend on this one, its recovery relies on this one's coordinator having listed it as a dependency (rule
/// 8), however this one was decided. If the coordinator lost that, a command could commit on the fast path and then be recovered as a
/// no-op.
#[test]
fn restarted_coordinator_lists_its_noops_as_dependencies() {
    let own_instance = instance(1, 0);
    let commit_record = Record::Committed { instance: own_instance, payload: Payload::Noop, deps: no_deps() };
    let mut replica =
        SingleReplica::recover(&setup(3), 1, vec![pre_accepted_record(own_instance, write_batch(1, 0)), commit_record], mark(&[0; 3]))
            .unwrap();
    let message = Message::PreAccept { instance: instance(0, 0), value: write_batch(0, 0), deps: no_deps() };
    let responses = replica.responses_to(0, message);
    let expected = Message::PreAcceptOk { instance: instance(0, 0), deps: Some(Deps(vec![0, 1, 0])) };
    assert!(responses.contains(&expected), "{responses:?}");
}

/// The applied state covers a reconfiguration entry that this replica had pre-accepted, so the entry blocks no further proposal.
#[test]
fn applied_reconfig_entry_blocks_no_proposal() {
    let id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number: 0 };
    let reconfig = Value::Seal(ReconfigEntry { id, body: Bytes::from_static(b"next") });
    let mut replica = SingleReplica::recover(&setup(3), 1, vec![pre_accepted_record(instance(0, 0), reconfig)], mark(&[1, 0, 0])).unwrap();
    let sent_messages = sent_messages(&replica.step(Input::Submit(write_batch(1, 0))));
    assert!(sent_messages.iter().any(|message| matches!(message, Message::PreAccept { .. })), "{sent_messages:?}");
}
