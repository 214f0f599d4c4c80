//! Scenarios and random schedules of Multi-Paxos.

mod elections;
mod records;
mod world;

use crate::common::TestProtocol;
use concur_base::*;
use concur_decision::multipaxos::{Message, MultiPaxos, SlotReport, Timer};
use concur_decision::slots::CatchUp;
use world::{Setup, World, ballot, batch, flexible_quorums, mark, records, replica_id};

/// Returns voters with an elected leader that has no slots to recover.
fn world_with_leader(setup: Setup) -> (World, usize) {
    let mut world = World::new(setup);
    world.run_for_ms(3_000);
    let leader = world.leader().expect("a leader is elected");
    (world, leader)
}

/// Removes all in-flight messages, and returns those sent to other replicas.
fn take_sent(world: &mut World) -> Vec<Message> {
    world.in_flight.drain(..).filter(|(from, to, _)| from != to).map(|(.., message)| message).collect()
}

fn receive(world: &mut World, i: usize, from: usize, message: Message) {
    world.step(i, Input::Receive { from: replica_id(from), message });
}

fn accept(leader_ballot: Ballot, first: u64, numbers: &[u64], decided_below: u64) -> Message {
    Message::Accept { ballot: leader_ballot, first, values: numbers.iter().map(|&number| batch(0, number)).collect(), decided_below }
}

#[test]
fn phase_1_takes_the_highest_vote_not_promise() {
    let votes = [records(ballot(9, 0), &[(0, ballot(2, 1), 7)]), records(ballot(3, 2), &[(0, ballot(3, 2), 8)]), vec![]];
    let mut world = World::from_records(Setup::with_voters(3), votes.to_vec());
    world.campaign(2);
    world.deliver_all();
    assert_eq!((world.leader(), world.decided_batch_numbers()), (Some(2), vec![8]));
    assert!(world.ballot(2) > 10 * 64, "above every promise");
}

#[test]
fn new_leader_finishes_old_slots_before_new_values() {
    let old_ballot = ballot(2, 0);
    let votes = [vec![], records(old_ballot, &[(1, old_ballot, 11), (4, old_ballot, 14)]), records(old_ballot, &[(2, old_ballot, 12)])];
    let mut world = World::from_records(Setup::with_voters(3), votes.to_vec());
    world.crash(0, 0);
    world.campaign(1);
    world.deliver_all_but(|message| matches!(message, Message::Accept { .. }));
    world.submit(1, 99);
    world.deliver_all();
    assert_eq!(world.decided_batch_numbers(), [0, 11, 12, 0, 14, 99]);
    assert_eq!(world.note_count("value proposed again"), 3);
}

#[test]
fn replica_without_any_log_can_lead() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (lagging_replica, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.isolate(&[lagging_replica]);
    for number in 1..6 {
        world.submit(leader, number);
        world.deliver_all();
    }
    // The up-to-date follower can now reach only the replica with the empty log.
    world.cut_links.clear();
    world.isolate(&[leader]);
    world.cut_links.extend([(replica_id(leader), replica_id(other)), (replica_id(other), replica_id(leader))]);
    world.campaign(lagging_replica);
    world.run_for_ms(100);
    assert_eq!(world.leader(), Some(lagging_replica));
    assert_eq!(world.nodes[lagging_replica].applied_count(), 5);
    assert!(world.note_count("decision learned in phase 1") + world.note_count("value proposed again") >= 5);
}

#[test]
fn decided_below_counts_only_for_votes_at_that_ballot() {
    let (old_ballot, new_ballot) = (ballot(2, 0), ballot(3, 2));
    let mut world = World::from_records(Setup::with_voters(3), vec![records(old_ballot, &[(0, old_ballot, 7), (1, old_ballot, 8)]); 3]);
    receive(&mut world, 1, 2, accept(new_ballot, 1, &[9], 2));
    assert_eq!(world.chosen_values.len(), 1, "slot 0 may have been decided with another value");
    assert_eq!(world.chosen_values[&1], batch(0, 9));
    receive(&mut world, 1, 2, Message::Decided { ballot: new_ballot, decided_below: 2 });
    receive(&mut world, 1, 2, Message::Heartbeat { ballot: new_ballot, round: 0, decided_below: 2, first_new_slot: 1 });
    assert_eq!(world.chosen_values.len(), 1);
    assert!(take_sent(&mut world).contains(&Message::CatchUp(CatchUp::Request { from: 0 })));
    // A commit index that arrives before the vote applies once the vote is cast.
    receive(&mut world, 1, 2, Message::Decided { ballot: new_ballot, decided_below: 4 });
    receive(&mut world, 1, 2, accept(new_ballot, 3, &[11], 0));
    receive(&mut world, 1, 2, accept(new_ballot, 2, &[10], 0));
    assert_eq!(world.chosen_values.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn votes_may_arrive_in_any_order() {
    let (old_ballot, new_ballot) = (ballot(1, 0), ballot(2, 2));
    let mut world = World::from_records(Setup::with_voters(3), vec![records(old_ballot, &[]); 3]);
    receive(&mut world, 1, 0, accept(old_ballot, 5, &[15, 16], 0));
    receive(&mut world, 1, 0, accept(old_ballot, 2, &[12], 0));
    receive(&mut world, 1, 2, accept(new_ballot, 2, &[22], 0));
    receive(&mut world, 1, 0, accept(old_ballot, 2, &[12], 0));
    receive(&mut world, 1, 0, accept(old_ballot, 9, &[19], 0));
    let responses = take_sent(&mut world);
    let accepted_message = |leader_ballot, first, count| Message::Accepted { ballot: leader_ballot, first, count };
    let stale_ballot_message = || Message::StaleBallot { ballot: new_ballot };
    assert_eq!(
        responses,
        [
            accepted_message(old_ballot, 5, 2),
            accepted_message(old_ballot, 2, 1),
            accepted_message(new_ballot, 2, 1),
            stale_ballot_message(),
            stale_ballot_message()
        ]
    );
    receive(&mut world, 1, 0, Message::Prepare { ballot: ballot(3, 0), from: 0, is_transfer: true });
    let report = |slot, leader_ballot, number| SlotReport { slot, ballot: Some(leader_ballot), value: batch(0, number) };
    let reports = vec![report(2, new_ballot, 22), report(5, old_ballot, 15), report(6, old_ballot, 16)];
    assert_eq!(take_sent(&mut world), [Message::Promise { ballot: ballot(3, 0), from: 0, reports, next_slot: None, base: 0 }]);
}

#[test]
fn large_promise_arrives_in_chunks() {
    let old_ballot = ballot(1, 0);
    let votes: Vec<(u64, Ballot, u64)> = (0..5).map(|slot| (slot, old_ballot, slot + 10)).collect();
    let setup = Setup { message_bytes_max: 1, ..Setup::with_voters(3) };
    let mut world = World::from_records(setup, vec![vec![], records(old_ballot, &votes), vec![]]);
    world.crash(0, 0);
    world.campaign(2);
    world.deliver_all();
    assert_eq!((world.leader(), world.decided_batch_numbers()), (Some(2), vec![10, 11, 12, 13, 14]));
    assert_eq!(world.note_count("promise in parts"), 4);
    // A duplicated or lost chunk has no effect.
    world.campaign(1);
    world.run_for_ms(3_000);
    assert_eq!(world.decided_batch_numbers().len(), 5);
}

#[test]
fn candidate_fetches_compacted_slots_before_it_leads() {
    let (mut world, leader) = world_with_leader(Setup { retained_bytes_max: 0, ..Setup::with_voters(3) });
    let (lagging_replica, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.isolate(&[lagging_replica]);
    for number in 1..6 {
        world.submit(leader, number);
        world.deliver_all();
    }
    world.run_for_ms(300);
    world.compact(leader);
    world.compact(other);
    world.crash(leader, 0);
    world.cut_links.clear();
    world.in_flight.clear();
    world.campaign(lagging_replica);
    world.deliver_all();
    assert_eq!(world.leader(), None);
    assert_eq!(world.nodes[lagging_replica].snapshot_requests.first(), Some(&(replica_id(other), 5)));
    world.install_snapshot(lagging_replica);
    world.deliver_all();
    assert_eq!(world.leader(), Some(lagging_replica));
    world.submit(lagging_replica, 6);
    world.deliver_all();
    assert_eq!(world.decided_batch_numbers(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn candidate_fetches_slots_compacted_during_phase_1() {
    let old_ballot = ballot(1, 0);
    let setup = Setup { message_bytes_max: 1, ..Setup::with_voters(3) };
    let mut world = World::from_records(setup, vec![vec![], vec![], records(old_ballot, &[])]);
    world.crash(0, 0);
    world.campaign(2);
    world.deliver_all_but(|message| matches!(message, Message::Prepare { .. }));
    world.in_flight.clear();
    let leader_ballot = ballot(2, 2);
    let report = |slot| vec![SlotReport { slot, ballot: Some(old_ballot), value: batch(0, slot) }];
    receive(&mut world, 2, 1, Message::Promise { ballot: leader_ballot, from: 0, reports: report(0), next_slot: Some(1), base: 0 });
    assert_eq!(take_sent(&mut world), [Message::Prepare { ballot: leader_ballot, from: 1, is_transfer: false }]);
    receive(&mut world, 2, 1, Message::Promise { ballot: leader_ballot, from: 1, reports: report(7), next_slot: None, base: 6 });
    receive(&mut world, 2, 2, Message::Promise { ballot: leader_ballot, from: 0, reports: vec![], next_slot: None, base: 0 });
    assert_eq!((world.role(2), &world.nodes[2].snapshot_requests[..]), ("candidate", &[(replica_id(1), 6)][..]));
    world.step(2, Input::Installed(mark(6)));
    assert_eq!(world.role(2), "leader");
    let values: Vec<Message> = take_sent(&mut world).into_iter().filter(|message| matches!(message, Message::Accept { .. })).collect();
    let noop = Message::Accept { ballot: leader_ballot, first: 6, values: vec![Value::Noop], decided_below: 6 };
    assert_eq!(values, [noop.clone(), noop, accept(leader_ballot, 7, &[7], 6), accept(leader_ballot, 7, &[7], 6)]);
}

#[test]
fn promises_and_votes_are_durable_before_responses() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(ballot(1, 0), &[]); 3]);
    world.nodes[1].has_instant_sync = false;
    receive(&mut world, 1, 0, Message::Prepare { ballot: ballot(2, 0), from: 0, is_transfer: false });
    assert_eq!(world.in_flight.len(), 0, "the promise waits");
    world.sync(1);
    assert_eq!(world.in_flight.drain(..).count(), 1);
    receive(&mut world, 1, 0, accept(ballot(2, 0), 0, &[1], 0));
    assert_eq!(world.in_flight.len(), 0, "the vote waits");
    world.sync(1);
    assert_eq!(world.in_flight.drain(..).count(), 1);
    world.campaign(1);
    let grant = Message::PrePrepareResponse { attempt: 1, is_granted: true, round: 2, base: 0, decided_below: 0 };
    receive(&mut world, 1, 0, grant);
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::PrePrepare { .. })), "the candidacy waits");
    world.sync(1);
    assert!(world.in_flight.iter().any(|(.., message)| matches!(message, Message::Prepare { .. })));
}

#[test]
fn accept_does_not_wait_for_the_leaders_disk() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.nodes[leader].has_instant_sync = false;
    world.submit(leader, 1);
    assert_eq!(world.in_flight.len(), 2, "sent to both other replicas, and not to itself");
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::Accept { .. })));
}

#[test]
fn unacknowledged_accepts_are_retried_one_at_a_time() {
    let (mut world, leader) = world_with_leader(Setup { message_bytes_max: 1, ..Setup::with_voters(3) });
    world.isolate(&[leader]);
    for number in 1..5 {
        world.submit(leader, number);
    }
    assert_eq!(world.in_flight.len(), 8 + 4, "four pipelined messages to each other replica, plus its own votes");
    world.deliver_all();
    world.cut_links.clear();
    let until = world.now + MultiPaxos::ELECTION_TIMEOUT / 2;
    while world.fire_timer(until) && !world.in_flight.iter().any(|(.., message)| matches!(message, Message::Accept { .. })) {
        world.deliver_all();
    }
    let accepts = world.in_flight.iter().filter(|(.., message)| matches!(message, Message::Accept { .. }));
    assert_eq!(accepts.count(), 2, "one to each other replica");
    world.deliver_all();
    assert_eq!(world.decided_batch_numbers(), [1, 2, 3, 4]);
}

#[test]
fn follower_requests_decisions_whose_accept_was_lost() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let lagging_replica = (leader + 1) % 3;
    world.cut_links.insert((replica_id(leader), replica_id(lagging_replica)));
    world.submit(leader, 1);
    world.deliver_all();
    world.cut_links.clear();
    world.submit(leader, 2);
    world.deliver_all();
    assert_eq!(world.nodes[lagging_replica].applied_count(), 0);
    world.run_for_ms(250);
    assert_eq!(world.nodes[lagging_replica].applied_count(), 2);
    assert_eq!(world.note_count("learned by catch-up"), 1);
    // When execution is blocked, the request is sent immediately.
    world.cut_links.insert((replica_id(leader), replica_id(lagging_replica)));
    world.submit(leader, 3);
    world.deliver_all();
    world.cut_links.clear();
    world.step(lagging_replica, Input::Wanted(Instance::slot(2)));
    world.deliver_all();
    assert_eq!(world.nodes[lagging_replica].applied_count(), 3);
}

#[test]
fn decision_is_broadcast_immediately_if_nothing_is_pending() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (origin, third) = ((leader + 1) % 3, (leader + 2) % 3);
    world.step(leader, Input::Submit(batch(origin, 1)));
    world.deliver_all();
    assert_eq!((world.nodes[origin].applied_count(), world.nodes[third].applied_count()), (1, 1));
}

#[test]
fn undecided_batch_is_not_proposed_twice() {
    let (mut world, leader) = world_with_leader(Setup { window_max: 1, ..Setup::with_voters(3) });
    world.isolate(&[leader]);
    for number in 0..65 {
        world.submit(leader, number);
        world.submit(leader, number);
    }
    assert_eq!(world.nodes[leader].rejections.len(), 2);
    assert!(world.nodes[leader].rejections.iter().all(|&(_, reason)| reason == Refusal::Busy));
    // The new leader recovered none of these batches, so all are reported as lost, although nothing is proposed in their slots.
    world.run_for_ms(4_000);
    world.cut_links.clear();
    world.run_for_ms(1_000);
    assert!(world.leader().is_some_and(|next| next != leader));
    let lost_batches = world.nodes[leader].rejections.iter().filter(|&&(_, reason)| reason == Refusal::Lost);
    assert_eq!(lost_batches.count(), 64);
}

#[test]
fn batch_that_lost_its_slot_is_rejected() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.isolate(&[leader]);
    world.submit(leader, 1);
    world.run_for_ms(4_000);
    let next = world.leader().expect("a new leader is elected");
    world.submit(next, 2);
    world.deliver_all();
    assert_eq!(world.nodes[leader].rejections, []);
    world.cut_links.clear();
    world.run_for_ms(1_000);
    assert_eq!(world.nodes[leader].rejections, [(batch(leader, 1).id().expect("a batch has an id"), Refusal::Lost)]);
    assert_eq!(world.decided_batch_numbers(), [2]);
}

#[test]
fn leader_steps_down_when_a_snapshot_is_installed() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.isolate(&[leader]);
    world.submit(leader, 1);
    world.deliver_all();
    world.step(leader, Input::Installed(mark(1)));
    assert_eq!(world.role(leader), "follower");
    assert_eq!(world.nodes[leader].rejections, [(batch(leader, 1).id().expect("a batch has an id"), Refusal::Lost)]);
    // A leader also ignores values that another leader decided in its slots.
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.isolate(&[leader]);
    world.submit(leader, 1);
    let decisions = CatchUp::Decisions { first: 0, values: vec![batch(1, 9)], decided_below: 1 };
    receive(&mut world, leader, (leader + 1) % 3, Message::CatchUp(decisions));
    assert_eq!((world.role(leader), world.decided_end()), ("leader", 0));
}

#[test]
fn acceptor_acknowledges_accepts_for_decided_slots() {
    let (mut world, leader) = world_with_leader(Setup { retained_bytes_max: 0, ..Setup::with_voters(3) });
    world.submit(leader, 1);
    world.deliver_all();
    world.run_for_ms(200);
    let other = (leader + 1) % 3;
    world.compact(other);
    let leader_ballot = ballot(world.ballot(leader) / 64, leader);
    receive(
        &mut world,
        other,
        leader,
        Message::Accept { ballot: leader_ballot, first: 0, values: vec![batch(leader, 1)], decided_below: 0 },
    );
    assert_eq!(take_sent(&mut world), [Message::Accepted { ballot: leader_ballot, first: 0, count: 1 }]);
}

#[test]
fn read_index_waits_for_slots_recovered_in_phase_1() {
    let old_ballot = ballot(1, 0);
    let mut world = World::from_records(Setup::with_voters(3), vec![records(old_ballot, &[(0, old_ballot, 1), (1, old_ballot, 2)]); 3]);
    world.campaign(1);
    world.deliver_all_but(|message| matches!(message, Message::Accept { .. }));
    let id = world.read(1, 1);
    let accepts = std::mem::take(&mut world.in_flight);
    world.run_for_ms(100);
    assert_eq!((world.leader(), world.nodes[1].granted_reads.len()), (Some(1), 0));
    world.in_flight = accepts;
    world.deliver_all();
    assert_eq!(world.nodes[1].granted_reads, [(id, 2)]);
}

#[test]
fn read_needs_responses_to_a_later_heartbeat() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.run_for_ms(50);
    world.fire_timer(world.now + world::HEARTBEAT_INTERVAL * 2);
    let heartbeats = std::mem::take(&mut world.in_flight);
    let id = world.read(leader, 1);
    world.in_flight.clear();
    world.in_flight.extend(heartbeats);
    world.deliver_all();
    assert_eq!(world.nodes[leader].granted_reads, [], "responses to an older heartbeat do not count");
    world.run_for_ms(200);
    assert_eq!(world.nodes[leader].granted_reads, [(id, world.decided_end())]);
}

#[test]
fn read_needs_a_phase_2_quorum() {
    // Of four voters, phase 1 needs two and phase 2 needs three, so the other two may have promised a higher ballot.
    let mut world = World::new(Setup { quorums: flexible_quorums(4, 2, 3), ..Setup::with_voters(4) });
    world.run_for_ms(3_000);
    let leader = world.leader().expect("a leader is elected");
    world.isolate(&[leader, (leader + 1) % 4]);
    let id = world.read(leader, 1);
    world.deliver_all();
    assert_eq!(world.nodes[leader].granted_reads, []);
    world.cut_links.clear();
    world.run_for_ms(100);
    assert_eq!(world.nodes[leader].granted_reads, [(id, 0)]);
}

#[test]
fn follower_read_requests_frontier_from_leader() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let other = (leader + 1) % 3;
    world.submit(leader, 1);
    world.deliver_all();
    let id = world.read(other, 1);
    world.deliver_all();
    assert_eq!((world.nodes[other].granted_reads.clone(), world.nodes[other].applied_count()), (vec![(id, 1)], 1));
    // A deposed leader cannot confirm a read, so the follower gives up once the leader is gone.
    world.isolate(&[leader]);
    let lost_read = world.read(other, 2);
    let stale_read = world.read(leader, 1);
    world.run_for_ms(4_000);
    assert_eq!(world.nodes[other].rejected_reads, [(lost_read, Refusal::Lost)]);
    assert_eq!(world.nodes[leader].rejected_reads, [(stale_read, Refusal::Lost)]);
}

#[test]
fn single_voter_forms_a_group() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(1));
    world.nodes[0].has_instant_sync = false;
    world.submit(leader, 1);
    world.deliver_all();
    assert_eq!(world.decided_end(), 0, "nothing is decided before it is durable, even on a single node");
    world.sync(0);
    world.deliver_all();
    assert_eq!(world.decided_end(), 1);
    let id = world.read(0, 1);
    assert_eq!(world.nodes[0].granted_reads, [(id, 1)]);
    world.step(0, Input::Leave);
    assert_eq!(world.leader(), Some(0));
}

#[test]
fn messages_from_non_voters_are_ignored() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (initial_ballot, non_voter) = (world.ballot(leader), 9);
    for message in [
        Message::StaleBallot { ballot: ballot(99, 9) },
        Message::Prepare { ballot: ballot(99, 9), from: 0, is_transfer: true },
        accept(ballot(99, 9), 0, &[1], 0),
    ] {
        receive(&mut world, leader, non_voter, message);
    }
    assert_eq!((world.leader(), world.ballot(leader), world.in_flight.len()), (Some(leader), initial_ballot, 0));
    let mut world = World::new(Setup { observer_count: 1, ..Setup::with_voters(3) });
    assert!(world.nodes[3].timers.is_empty());
    world.submit(3, 1);
    let id = world.read(3, 1);
    receive(&mut world, 3, 0, Message::Prepare { ballot: ballot(1, 0), from: 0, is_transfer: false });
    assert_eq!(world.nodes[3].rejections, [(batch(3, 1).id().expect("a batch has an id"), Refusal::Redirect(None))]);
    assert_eq!(world.nodes[3].rejected_reads, [(id, Refusal::Redirect(None))]);
    assert_eq!((world.in_flight.len(), world.ballot(3)), (0, 0));
}

#[test]
fn malformed_messages_are_dropped() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let other = (leader + 1) % 3;
    let (leader_ballot, initial_ballot) = (ballot(world.ballot(leader) / 64, leader), world.ballot(other));
    let malformed_messages = [
        accept(leader_ballot, u64::MAX, &[1], 0),
        accept(leader_ballot, u64::MAX - 1, &[1], u64::MAX),
        accept(leader_ballot, 1 << 60, &[1], 0),
        accept(leader_ballot, 0, &[], 0),
        accept(ballot(99, other), 0, &[1], 0),
        accept(ballot(u64::MAX, leader), 0, &[1], 0),
        Message::Prepare { ballot: ballot(0, leader), from: 0, is_transfer: true },
        Message::Prepare { ballot: ballot(u64::MAX, leader), from: u64::MAX, is_transfer: true },
        Message::StaleBallot { ballot: ballot(u64::MAX, leader) },
        Message::PrePrepareResponse { attempt: 1, is_granted: false, round: u64::MAX, base: 0, decided_below: u64::MAX },
        Message::Heartbeat { ballot: ballot(99, other), round: 0, decided_below: 0, first_new_slot: 0 },
        Message::TimeoutNow { ballot: ballot(99, leader) },
        Message::CatchUp(CatchUp::Request { from: u64::MAX }),
    ];
    for message in malformed_messages {
        receive(&mut world, other, leader, message);
    }
    assert_eq!((world.ballot(other), world.decided_end()), (initial_ballot, 0));
    let promise = |reports, next_slot| Message::Promise { ballot: leader_ballot, from: 3, reports, next_slot, base: 0 };
    let report = |slot, vote_ballot| SlotReport { slot, ballot: vote_ballot, value: Value::Noop };
    for message in [
        promise(vec![report(2, None)], None),
        promise(vec![report(u64::MAX, None)], None),
        promise(vec![report(1 << 60, None)], None),
        promise(vec![report(4, None), report(4, None)], None),
        promise(vec![report(4, Some(leader_ballot))], None),
        promise(vec![], Some(3)),
        Message::Accepted { ballot: leader_ballot, first: u64::MAX, count: 2 },
        Message::Accepted { ballot: leader_ballot, first: 0, count: u64::MAX },
        Message::HeartbeatResponse { ballot: leader_ballot, round: u64::MAX, decided_below: u64::MAX },
    ] {
        receive(&mut world, leader, other, message);
    }
    assert_eq!((world.leader(), world.decided_end()), (Some(leader), 0));
    let heartbeat = Message::Heartbeat { ballot: leader_ballot, round: 0, decided_below: u64::MAX, first_new_slot: u64::MAX };
    receive(&mut world, other, leader, heartbeat);
    world.run_for_ms(1_000);
    world.submit(leader, 1);
    world.run_for_ms(1_000);
    assert_eq!(world.decided_end(), 1);
    world.step(other, Input::Expired(Timer::ReadRetry));
    for first in [u64::MAX - 1, u64::MAX] {
        let decisions = CatchUp::Decisions { first, values: vec![Value::Noop; 2], decided_below: u64::MAX };
        receive(&mut world, other, leader, Message::CatchUp(decisions));
    }
}
