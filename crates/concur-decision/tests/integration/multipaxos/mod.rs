//! Scenarios and random schedules of Multi-Paxos.

mod elections;
mod random;
mod records;
mod world;

use crate::common::TestProtocol;
use concur_core::*;
use concur_decision::multipaxos::{Message, MultiPaxos, SlotReport, Timer};
use concur_decision::slots::CatchUp;
use world::{Setup, World, ballot, batch, flexible_quorums, mark, records, replica_id};

/// Returns voters with an elected leader that has no slots to recover.
fn with_leader(setup: Setup) -> (World, usize) {
    let mut world = World::new(setup);
    world.run(3_000);
    let leader = world.leader().expect("a leader");
    (world, leader)
}

/// Removes all in-flight messages, and returns those sent to other replicas.
fn take_sent(world: &mut World) -> Vec<Message> {
    world.in_flight.drain(..).filter(|(from, to, _)| from != to).map(|(.., message)| message).collect()
}

fn receive(world: &mut World, i: usize, from: usize, message: Message) {
    world.input(i, Input::Receive { from: replica_id(from), message });
}

fn accept(leader_ballot: Ballot, first: u64, numbers: &[u64], decided: u64) -> Message {
    Message::Accept { ballot: leader_ballot, first, values: numbers.iter().map(|&number| batch(0, number)).collect(), decided }
}

#[test]
fn phase_1_takes_the_highest_vote_not_promise() {
    let votes = [records(ballot(9, 0), &[(0, ballot(2, 1), 7)]), records(ballot(3, 2), &[(0, ballot(3, 2), 8)]), vec![]];
    let mut world = World::from_records(Setup::with_voters(3), votes.to_vec());
    world.campaign(2);
    world.settle();
    assert_eq!((world.leader(), world.decided_batch_numbers()), (Some(2), vec![8]));
    assert!(world.ballot(2) > 10 * 64, "above every promise");
}

#[test]
fn new_leader_finishes_old_slots_before_new_values() {
    let old = ballot(2, 0);
    let votes = [vec![], records(old, &[(1, old, 11), (4, old, 14)]), records(old, &[(2, old, 12)])];
    let mut world = World::from_records(Setup::with_voters(3), votes.to_vec());
    world.crash(0, 0);
    world.campaign(1);
    world.settle_until(|message| matches!(message, Message::Accept { .. }));
    world.submit(1, 99);
    world.settle();
    assert_eq!(world.decided_batch_numbers(), [0, 11, 12, 0, 14, 99]);
    assert_eq!(world.note_count("value proposed again"), 3);
}

#[test]
fn replica_without_any_log_can_lead() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let (lagging, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.isolate(&[lagging]);
    for number in 1..6 {
        world.submit(leader, number);
        world.settle();
    }
    // The up-to-date follower can now reach only the replica with the empty log.
    world.cut_links.clear();
    world.isolate(&[leader]);
    world.cut_links.extend([(replica_id(leader), replica_id(other)), (replica_id(other), replica_id(leader))]);
    world.campaign(lagging);
    world.run(100);
    assert_eq!(world.leader(), Some(lagging));
    assert_eq!(world.nodes[lagging].executed, 5);
    assert!(world.note_count("decision learned in phase 1") + world.note_count("value proposed again") >= 5);
}

#[test]
fn decided_below_counts_only_for_votes_at_that_ballot() {
    let (old, new) = (ballot(2, 0), ballot(3, 2));
    let mut world = World::from_records(Setup::with_voters(3), vec![records(old, &[(0, old, 7), (1, old, 8)]); 3]);
    receive(&mut world, 1, 2, accept(new, 1, &[9], 2));
    assert_eq!(world.chosen.len(), 1, "slot 0 may have been decided with another value");
    assert_eq!(world.chosen[&1], batch(0, 9));
    receive(&mut world, 1, 2, Message::Decided { ballot: new, decided: 2 });
    receive(&mut world, 1, 2, Message::Heartbeat { ballot: new, round: 0, decided: 2, first_new_slot: 1 });
    assert_eq!(world.chosen.len(), 1);
    assert!(take_sent(&mut world).contains(&Message::CatchUp(CatchUp::Request { from: 0 })));
    // A commit index that arrives before the vote applies once the vote is cast.
    receive(&mut world, 1, 2, Message::Decided { ballot: new, decided: 4 });
    receive(&mut world, 1, 2, accept(new, 3, &[11], 0));
    receive(&mut world, 1, 2, accept(new, 2, &[10], 0));
    assert_eq!(world.chosen.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn votes_may_arrive_in_any_order() {
    let (old, new) = (ballot(1, 0), ballot(2, 2));
    let mut world = World::from_records(Setup::with_voters(3), vec![records(old, &[]); 3]);
    receive(&mut world, 1, 0, accept(old, 5, &[15, 16], 0));
    receive(&mut world, 1, 0, accept(old, 2, &[12], 0));
    receive(&mut world, 1, 2, accept(new, 2, &[22], 0));
    receive(&mut world, 1, 0, accept(old, 2, &[12], 0));
    receive(&mut world, 1, 0, accept(old, 9, &[19], 0));
    let responses = take_sent(&mut world);
    let voted = |leader_ballot, first, count| Message::Accepted { ballot: leader_ballot, first, count };
    let newer = || Message::StaleBallot { ballot: new };
    assert_eq!(responses, [voted(old, 5, 2), voted(old, 2, 1), voted(new, 2, 1), newer(), newer()]);
    receive(&mut world, 1, 0, Message::Prepare { ballot: ballot(3, 0), from: 0, transfer: true });
    let report = |slot, leader_ballot, number| SlotReport { slot, ballot: Some(leader_ballot), value: batch(0, number) };
    let reports = vec![report(2, new, 22), report(5, old, 15), report(6, old, 16)];
    assert_eq!(take_sent(&mut world), [Message::Promise { ballot: ballot(3, 0), from: 0, reports, next: None, base: 0 }]);
}

#[test]
fn large_promise_comes_in_parts() {
    let old = ballot(1, 0);
    let votes: Vec<(u64, Ballot, u64)> = (0..5).map(|slot| (slot, old, slot + 10)).collect();
    let setup = Setup { message_bytes_max: 1, ..Setup::with_voters(3) };
    let mut world = World::from_records(setup, vec![vec![], records(old, &votes), vec![]]);
    world.crash(0, 0);
    world.campaign(2);
    world.settle();
    assert_eq!((world.leader(), world.decided_batch_numbers()), (Some(2), vec![10, 11, 12, 13, 14]));
    assert_eq!(world.note_count("promise in parts"), 4);
    // A duplicated or lost part has no effect.
    world.campaign(1);
    world.run(3_000);
    assert_eq!(world.decided_batch_numbers().len(), 5);
}

#[test]
fn candidate_fetches_truncated_slots_before_it_leads() {
    let (mut world, leader) = with_leader(Setup { retained_bytes_max: 0, ..Setup::with_voters(3) });
    let (lagging, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.isolate(&[lagging]);
    for number in 1..6 {
        world.submit(leader, number);
        world.settle();
    }
    world.run(300);
    world.compact(leader);
    world.compact(other);
    world.crash(leader, 0);
    world.cut_links.clear();
    world.in_flight.clear();
    world.campaign(lagging);
    world.settle();
    assert_eq!(world.leader(), None);
    assert_eq!(world.nodes[lagging].fetches.first(), Some(&(replica_id(other), 5)));
    world.install(lagging);
    world.settle();
    assert_eq!(world.leader(), Some(lagging));
    world.submit(lagging, 6);
    world.settle();
    assert_eq!(world.decided_batch_numbers(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn candidate_fetches_slots_truncated_during_phase_1() {
    let old = ballot(1, 0);
    let setup = Setup { message_bytes_max: 1, ..Setup::with_voters(3) };
    let mut world = World::from_records(setup, vec![vec![], vec![], records(old, &[])]);
    world.crash(0, 0);
    world.campaign(2);
    world.settle_until(|message| matches!(message, Message::Prepare { .. }));
    world.in_flight.clear();
    let leader_ballot = ballot(2, 2);
    let report = |slot| vec![SlotReport { slot, ballot: Some(old), value: batch(0, slot) }];
    receive(&mut world, 2, 1, Message::Promise { ballot: leader_ballot, from: 0, reports: report(0), next: Some(1), base: 0 });
    assert_eq!(take_sent(&mut world), [Message::Prepare { ballot: leader_ballot, from: 1, transfer: false }]);
    receive(&mut world, 2, 1, Message::Promise { ballot: leader_ballot, from: 1, reports: report(7), next: None, base: 6 });
    receive(&mut world, 2, 2, Message::Promise { ballot: leader_ballot, from: 0, reports: vec![], next: None, base: 0 });
    assert_eq!((world.role(2), &world.nodes[2].fetches[..]), ("candidate", &[(replica_id(1), 6)][..]));
    world.input(2, Input::Installed(mark(6)));
    assert_eq!(world.role(2), "leader");
    let values: Vec<Message> = take_sent(&mut world).into_iter().filter(|message| matches!(message, Message::Accept { .. })).collect();
    let noop = Message::Accept { ballot: leader_ballot, first: 6, values: vec![Value::Noop], decided: 6 };
    assert_eq!(values, [noop.clone(), noop, accept(leader_ballot, 7, &[7], 6), accept(leader_ballot, 7, &[7], 6)]);
}

#[test]
fn promises_and_votes_are_durable_before_responses() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(ballot(1, 0), &[]); 3]);
    world.nodes[1].instant_sync = false;
    receive(&mut world, 1, 0, Message::Prepare { ballot: ballot(2, 0), from: 0, transfer: false });
    assert_eq!(world.in_flight.len(), 0, "the promise waits");
    world.sync(1);
    assert_eq!(world.in_flight.drain(..).count(), 1);
    receive(&mut world, 1, 0, accept(ballot(2, 0), 0, &[1], 0));
    assert_eq!(world.in_flight.len(), 0, "the vote waits");
    world.sync(1);
    assert_eq!(world.in_flight.drain(..).count(), 1);
    world.campaign(1);
    let granted = Message::PrePrepareResponse { attempt: 1, granted: true, round: 2, base: 0, decided: 0 };
    receive(&mut world, 1, 0, granted);
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::PrePrepare { .. })), "the candidacy waits");
    world.sync(1);
    assert!(world.in_flight.iter().any(|(.., message)| matches!(message, Message::Prepare { .. })));
}

#[test]
fn accept_does_not_wait_for_the_leaders_disk() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.nodes[leader].instant_sync = false;
    world.submit(leader, 1);
    assert_eq!(world.in_flight.len(), 2, "sent to both other replicas, and not to itself");
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::Accept { .. })));
}

#[test]
fn unacknowledged_accepts_are_retried_one_at_a_time() {
    let (mut world, leader) = with_leader(Setup { message_bytes_max: 1, ..Setup::with_voters(3) });
    world.isolate(&[leader]);
    for number in 1..5 {
        world.submit(leader, number);
    }
    assert_eq!(world.in_flight.len(), 8 + 4, "four pipelined messages to each other replica, plus its own votes");
    world.settle();
    world.cut_links.clear();
    let until = world.now + MultiPaxos::ELECTION / 2;
    while world.fire_timer(until) && !world.in_flight.iter().any(|(.., message)| matches!(message, Message::Accept { .. })) {
        world.settle();
    }
    let accepts = world.in_flight.iter().filter(|(.., message)| matches!(message, Message::Accept { .. }));
    assert_eq!(accepts.count(), 2, "one to each other replica");
    world.settle();
    assert_eq!(world.decided_batch_numbers(), [1, 2, 3, 4]);
}

#[test]
fn follower_requests_decisions_whose_accept_was_lost() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let lagging = (leader + 1) % 3;
    world.cut_links.insert((replica_id(leader), replica_id(lagging)));
    world.submit(leader, 1);
    world.settle();
    world.cut_links.clear();
    world.submit(leader, 2);
    world.settle();
    assert_eq!(world.nodes[lagging].executed, 0);
    world.run(250);
    assert_eq!(world.nodes[lagging].executed, 2);
    assert_eq!(world.note_count("learned by catch-up"), 1);
    // When execution is blocked, the request is sent immediately.
    world.cut_links.insert((replica_id(leader), replica_id(lagging)));
    world.submit(leader, 3);
    world.settle();
    world.cut_links.clear();
    world.input(lagging, Input::Wanted(Instance::slot(2)));
    world.settle();
    assert_eq!(world.nodes[lagging].executed, 3);
}

#[test]
fn decision_is_broadcast_immediately_if_nothing_is_pending() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let (origin, third) = ((leader + 1) % 3, (leader + 2) % 3);
    world.input(leader, Input::Submit(batch(origin, 1)));
    world.settle();
    assert_eq!((world.nodes[origin].executed, world.nodes[third].executed), (1, 1));
}

#[test]
fn undecided_batch_is_not_proposed_twice() {
    let (mut world, leader) = with_leader(Setup { window_max: 1, ..Setup::with_voters(3) });
    world.isolate(&[leader]);
    for number in 0..65 {
        world.submit(leader, number);
        world.submit(leader, number);
    }
    assert_eq!(world.nodes[leader].refused.len(), 2);
    assert!(world.nodes[leader].refused.iter().all(|&(_, reason)| reason == Refusal::Busy));
    // The new leader recovered none of these batches, so all are reported as lost, although nothing is proposed in their slots.
    world.run(4_000);
    world.cut_links.clear();
    world.run(1_000);
    assert!(world.leader().is_some_and(|next| next != leader));
    let lost = world.nodes[leader].refused.iter().filter(|&&(_, reason)| reason == Refusal::Lost);
    assert_eq!(lost.count(), 64);
}

#[test]
fn batch_that_lost_its_slot_is_rejected() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.isolate(&[leader]);
    world.submit(leader, 1);
    world.run(4_000);
    let next = world.leader().expect("a new leader");
    world.submit(next, 2);
    world.settle();
    assert_eq!(world.nodes[leader].refused, []);
    world.cut_links.clear();
    world.run(1_000);
    assert_eq!(world.nodes[leader].refused, [(batch(leader, 1).id().expect("named"), Refusal::Lost)]);
    assert_eq!(world.decided_batch_numbers(), [2]);
}

#[test]
fn leader_steps_down_when_a_snapshot_is_installed() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.isolate(&[leader]);
    world.submit(leader, 1);
    world.settle();
    world.input(leader, Input::Installed(mark(1)));
    assert_eq!(world.role(leader), "follower");
    assert_eq!(world.nodes[leader].refused, [(batch(leader, 1).id().expect("named"), Refusal::Lost)]);
    // A leader also ignores values that another leader decided in its slots.
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.isolate(&[leader]);
    world.submit(leader, 1);
    let learned = CatchUp::Decisions { first: 0, values: vec![batch(1, 9)], decided: 1 };
    receive(&mut world, leader, (leader + 1) % 3, Message::CatchUp(learned));
    assert_eq!((world.role(leader), world.decided()), ("leader", 0));
}

#[test]
fn acceptor_acknowledges_accepts_for_decided_slots() {
    let (mut world, leader) = with_leader(Setup { retained_bytes_max: 0, ..Setup::with_voters(3) });
    world.submit(leader, 1);
    world.settle();
    world.run(200);
    let other = (leader + 1) % 3;
    world.compact(other);
    let leader_ballot = ballot(world.ballot(leader) / 64, leader);
    receive(&mut world, other, leader, Message::Accept { ballot: leader_ballot, first: 0, values: vec![batch(leader, 1)], decided: 0 });
    assert_eq!(take_sent(&mut world), [Message::Accepted { ballot: leader_ballot, first: 0, count: 1 }]);
}

#[test]
fn read_index_waits_for_slots_recovered_in_phase_1() {
    let old = ballot(1, 0);
    let mut world = World::from_records(Setup::with_voters(3), vec![records(old, &[(0, old, 1), (1, old, 2)]); 3]);
    world.campaign(1);
    world.settle_until(|message| matches!(message, Message::Accept { .. }));
    let id = world.read(1, 1);
    let accepts = std::mem::take(&mut world.in_flight);
    world.run(100);
    assert_eq!((world.leader(), world.nodes[1].reads.len()), (Some(1), 0));
    world.in_flight = accepts;
    world.settle();
    assert_eq!(world.nodes[1].reads, [(id, 2)]);
}

#[test]
fn read_needs_responses_to_a_later_heartbeat() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.run(50);
    world.fire_timer(world.now + world::HEARTBEAT * 2);
    let heartbeats = std::mem::take(&mut world.in_flight);
    let id = world.read(leader, 1);
    world.in_flight.clear();
    world.in_flight.extend(heartbeats);
    world.settle();
    assert_eq!(world.nodes[leader].reads, [], "responses to an older heartbeat do not count");
    world.run(200);
    assert_eq!(world.nodes[leader].reads, [(id, world.decided())]);
}

#[test]
fn read_needs_a_phase_2_quorum() {
    // Of four voters, phase 1 needs two and phase 2 needs three, so the other two may have promised a higher ballot.
    let mut world = World::new(Setup { quorums: flexible_quorums(4, 2, 3), ..Setup::with_voters(4) });
    world.run(3_000);
    let leader = world.leader().expect("a leader");
    world.isolate(&[leader, (leader + 1) % 4]);
    let id = world.read(leader, 1);
    world.settle();
    assert_eq!(world.nodes[leader].reads, []);
    world.cut_links.clear();
    world.run(100);
    assert_eq!(world.nodes[leader].reads, [(id, 0)]);
}

#[test]
fn follower_read_requests_frontier_from_leader() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let other = (leader + 1) % 3;
    world.submit(leader, 1);
    world.settle();
    let id = world.read(other, 1);
    world.settle();
    assert_eq!((world.nodes[other].reads.clone(), world.nodes[other].executed), (vec![(id, 1)], 1));
    // A deposed leader cannot confirm a read, so the follower gives up once the leader is gone.
    world.isolate(&[leader]);
    let lost = world.read(other, 2);
    let stale = world.read(leader, 1);
    world.run(4_000);
    assert_eq!(world.nodes[other].refused_reads, [(lost, Refusal::Lost)]);
    assert_eq!(world.nodes[leader].refused_reads, [(stale, Refusal::Lost)]);
}

#[test]
fn single_voter_forms_a_group() {
    let (mut world, leader) = with_leader(Setup::with_voters(1));
    world.nodes[0].instant_sync = false;
    world.submit(leader, 1);
    world.settle();
    assert_eq!(world.decided(), 0, "nothing is decided before it is durable, even on a single node");
    world.sync(0);
    world.settle();
    assert_eq!(world.decided(), 1);
    let id = world.read(0, 1);
    assert_eq!(world.nodes[0].reads, [(id, 1)]);
    world.input(0, Input::Leave);
    assert_eq!(world.leader(), Some(0));
}

#[test]
fn messages_from_non_voters_are_ignored() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let (before, non_voter) = (world.ballot(leader), 9);
    for message in [
        Message::StaleBallot { ballot: ballot(99, 9) },
        Message::Prepare { ballot: ballot(99, 9), from: 0, transfer: true },
        accept(ballot(99, 9), 0, &[1], 0),
    ] {
        receive(&mut world, leader, non_voter, message);
    }
    assert_eq!((world.leader(), world.ballot(leader), world.in_flight.len()), (Some(leader), before, 0));
    let mut world = World::new(Setup { observers: 1, ..Setup::with_voters(3) });
    assert!(world.nodes[3].timers.is_empty());
    world.submit(3, 1);
    let id = world.read(3, 1);
    receive(&mut world, 3, 0, Message::Prepare { ballot: ballot(1, 0), from: 0, transfer: false });
    assert_eq!(world.nodes[3].refused, [(batch(3, 1).id().expect("named"), Refusal::Redirect(None))]);
    assert_eq!(world.nodes[3].refused_reads, [(id, Refusal::Redirect(None))]);
    assert_eq!((world.in_flight.len(), world.ballot(3)), (0, 0));
}

#[test]
fn malformed_messages_are_dropped() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let other = (leader + 1) % 3;
    let (leader_ballot, initial_ballot) = (ballot(world.ballot(leader) / 64, leader), world.ballot(other));
    let malformed = [
        accept(leader_ballot, u64::MAX, &[1], 0),
        accept(leader_ballot, u64::MAX - 1, &[1], u64::MAX),
        accept(leader_ballot, 1 << 60, &[1], 0),
        accept(leader_ballot, 0, &[], 0),
        accept(ballot(99, other), 0, &[1], 0),
        accept(ballot(u64::MAX, leader), 0, &[1], 0),
        Message::Prepare { ballot: ballot(0, leader), from: 0, transfer: true },
        Message::Prepare { ballot: ballot(u64::MAX, leader), from: u64::MAX, transfer: true },
        Message::StaleBallot { ballot: ballot(u64::MAX, leader) },
        Message::PrePrepareResponse { attempt: 1, granted: false, round: u64::MAX, base: 0, decided: u64::MAX },
        Message::Heartbeat { ballot: ballot(99, other), round: 0, decided: 0, first_new_slot: 0 },
        Message::TimeoutNow { ballot: ballot(99, leader) },
        Message::CatchUp(CatchUp::Request { from: u64::MAX }),
    ];
    for message in malformed {
        receive(&mut world, other, leader, message);
    }
    assert_eq!((world.ballot(other), world.decided()), (initial_ballot, 0));
    let promise = |reports, next| Message::Promise { ballot: leader_ballot, from: 3, reports, next, base: 0 };
    let report = |slot, at| SlotReport { slot, ballot: at, value: Value::Noop };
    for message in [
        promise(vec![report(2, None)], None),
        promise(vec![report(u64::MAX, None)], None),
        promise(vec![report(1 << 60, None)], None),
        promise(vec![report(4, None), report(4, None)], None),
        promise(vec![report(4, Some(leader_ballot))], None),
        promise(vec![], Some(3)),
        Message::Accepted { ballot: leader_ballot, first: u64::MAX, count: 2 },
        Message::Accepted { ballot: leader_ballot, first: 0, count: u64::MAX },
        Message::HeartbeatResponse { ballot: leader_ballot, round: u64::MAX, decided: u64::MAX },
    ] {
        receive(&mut world, leader, other, message);
    }
    assert_eq!((world.leader(), world.decided()), (Some(leader), 0));
    let heartbeat = Message::Heartbeat { ballot: leader_ballot, round: 0, decided: u64::MAX, first_new_slot: u64::MAX };
    receive(&mut world, other, leader, heartbeat);
    world.run(1_000);
    world.submit(leader, 1);
    world.run(1_000);
    assert_eq!(world.decided(), 1);
    world.input(other, Input::Expired(Timer::ReadRetry));
    for first in [u64::MAX - 1, u64::MAX] {
        let learned = CatchUp::Decisions { first, values: vec![Value::Noop; 2], decided: u64::MAX };
        receive(&mut world, other, leader, Message::CatchUp(learned));
    }
}
