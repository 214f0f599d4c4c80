//! Regression tests for bugs that the simulator found, each reduced to a scenario with one protocol instance.

use super::world::{SingleReplica, frontier, instance, mark, setup, write_batch};
use crate::common::sent_messages;
use concur_base::*;
use concur_decision::epaxos::{Decision, Deps, InstanceRange, Message, Payload, RecoveryReport, Timer, Verdict};

/// A read response may name an instance whose record is not yet durable. If a power loss destroys the record, the other replicas decide
/// that instance as a no-op, and their snapshot covers it.
#[test]
fn instance_numbers_decided_by_others_are_not_reused() {
    let mut replica = SingleReplica::new(&setup(3), 2, Vec::new());
    replica.step(Input::Installed(mark(&[0, 0, 2])));
    let sent_messages = sent_messages(&replica.step(Input::Submit(write_batch(2, 0))));
    let proposed_instance =
        sent_messages.into_iter().find_map(|message| if let Message::PreAccept { instance, .. } = message { Some(instance) } else { None });
    assert_eq!(proposed_instance, Some(instance(2, 2)));
}

/// If two replicas each lack an instance that the other has compacted, neither can install the other's snapshot. The replicas that still
/// have an instance must therefore finish it, even if another has compacted it.
#[test]
fn recovery_finishes_instances_that_one_replica_dropped() {
    let mut replica = SingleReplica::new(&setup(3), 1, Vec::new());
    let (deps, value) = (Deps(vec![0, 0, 0]), write_batch(0, 0));
    let pre_accept = Message::PreAccept { instance: instance(0, 0), value: value.clone(), deps: deps.clone() };
    replica.responses_to(0, pre_accept);
    replica.step(Input::Peer(ReplicaId(0), Health::Down));
    let ballot = (0..200).find_map(|_| {
        let sent_messages = sent_messages(&replica.step(Input::Expired(Timer::Tick)));
        sent_messages.into_iter().find_map(|message| if let Message::Recover { ballot, .. } = message { Some(ballot) } else { None })
    });
    let ballot = ballot.expect("a failed coordinator triggers recovery");

    replica.receive(0, Message::Compacted { instance: instance(0, 0), discarded_instances: frontier(&[1]) });
    let mut sent_messages = Vec::new();
    for from in [1, 2] {
        let report = RecoveryReport::PreAccepted { value: value.clone(), initial_deps: deps.clone(), is_unchanged: true };
        let message = Message::RecoverOk { instance: instance(0, 0), ballot, report };
        sent_messages.extend(replica.responses_to(from, message));
    }
    for from in [1, 2] {
        let message = Message::ValidateOk { instance: instance(0, 0), ballot, verdict: Verdict::Possible { suspects: Vec::new() } };
        sent_messages.extend(replica.responses_to(from, message));
    }
    let is_accept = |message: &Message| matches!(message, Message::Accept { payload: Payload::Command(command), .. } if *command == value);
    assert!(sent_messages.iter().any(is_accept), "{sent_messages:?}");
}

/// A link that duplicates messages must not amplify requests and responses.
#[test]
fn duplicate_responses_cause_no_further_requests() {
    let mut replica = SingleReplica::new(&setup(3), 1, Vec::new());
    let decisions = vec![Decision { instance: instance(0, 0), value: write_batch(0, 0), deps: Deps(vec![0, 0, 0]) }];
    let remaining_range = Some(InstanceRange { first: instance(0, 1), count: 5 });
    let response = Message::CatchUpResponse { decisions, remaining_range };
    let mut count_requests = || {
        let sent_messages = replica.responses_to(0, response.clone());
        sent_messages.into_iter().filter(|message| matches!(message, Message::CatchUpRequest { .. })).count()
    };
    assert_eq!((count_requests(), count_requests(), count_requests()), (1, 0, 0));
}
