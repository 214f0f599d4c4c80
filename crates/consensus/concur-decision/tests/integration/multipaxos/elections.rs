//! Tests of leader election.

use super::world::{Setup, World, ballot, batch, records, replica_id};
use super::{receive, world_with_leader};
use crate::common::TestProtocol;
use concur_base::*;
use concur_decision::multipaxos::{Message, MultiPaxos};

#[test]
fn rejoining_replica_does_not_disrupt_leader() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (initial_ballot, other) = (world.ballot(leader), (leader + 1) % 3);
    world.isolate(&[other]);
    world.run_for_ms(20_000);
    assert_eq!(world.ballot(other), initial_ballot);
    world.cut_links.clear();
    world.run_for_ms(5_000);
    assert_eq!((world.leader(), world.ballot(leader)), (Some(leader), initial_ballot));
}

#[test]
fn partially_partitioned_replica_is_rejected_and_catches_up() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (initial_ballot, other) = (world.ballot(leader), (leader + 1) % 3);
    world.cut_links.extend([(replica_id(leader), replica_id(other)), (replica_id(other), replica_id(leader))]);
    world.submit(leader, 1);
    world.run_for_ms(20_000);
    assert_eq!((world.leader(), world.ballot(leader)), (Some(leader), initial_ballot));
    assert!(world.note_count("pre-prepare rejected") > 0);
    assert_eq!(world.nodes[other].applied_count(), 1, "decisions are routed around the broken link");
    // A closed connection is only a hint, and the replicas that still reach the leader ignore it.
    world.step(other, Input::Peer(replica_id(leader), Health::Down));
    world.run_for_ms(5_000);
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn only_replica_that_reaches_a_quorum_becomes_the_leader() {
    // Every replica reaches only replica 1 (the quorum-loss partition).
    let (mut world, mut leader) = world_with_leader(Setup::with_voters(5));
    while leader == 1 {
        world.campaign(0);
        world.run_for_ms(3_000);
        leader = world.leader().expect("a leader is elected");
    }
    for (a, b) in (0..5).flat_map(|a| (0..5).map(move |b| (a, b))).filter(|&(a, b)| a != b && a != 1 && b != 1) {
        world.cut_links.insert((replica_id(a), replica_id(b)));
    }
    world.run_for_ms(10_000);
    assert_eq!(world.leader(), Some(1));
    let initial_ballot = world.ballot(1);
    world.submit(1, 1);
    world.run_for_ms(10_000);
    assert_eq!((world.leader(), world.ballot(1), world.decided_batch_numbers()), (Some(1), initial_ballot, vec![1]));
}

#[test]
fn pre_prepare_grant_can_be_withdrawn() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(5));
    let others: Vec<usize> = (0..5).filter(|&i| i != leader).collect();
    let (initial_ballot, candidate) = (world.ballot(others[0]), others[0]);
    let response = |is_granted| Message::PrePrepareResponse { attempt: 1, is_granted, round: 0, base: 0, decided_below: 0 };
    world.isolate(&[candidate]);
    world.campaign(candidate);
    world.deliver_all();
    receive(&mut world, candidate, others[1], response(true));
    receive(&mut world, candidate, others[1], response(false));
    receive(&mut world, candidate, others[2], response(true));
    assert_eq!(world.ballot(candidate), initial_ballot, "only two of five have granted the pre-prepare");
    receive(&mut world, candidate, others[3], response(true));
    assert!(world.ballot(candidate) > initial_ballot);
}

#[test]
fn leader_without_a_quorum_steps_down() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(5));
    world.isolate(&[leader, (leader + 1) % 5]);
    world.run_for_ms(1_200);
    assert_ne!(world.role(leader), "leader");
    assert_eq!(world.note_count("stepped down without a quorum"), 1);
    world.run_for_ms(4_000);
    assert!(world.leader().is_some_and(|successor| successor != leader));
}

#[test]
fn leader_without_incoming_messages_steps_down() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    for other in (0..3).filter(|&other| other != leader) {
        world.cut_links.insert((replica_id(other), replica_id(leader)));
    }
    world.run_for_ms(1_200);
    assert_ne!(world.role(leader), "leader");
    world.run_for_ms(6_000);
    assert!(world.leader().is_some_and(|successor| successor != leader));
}

#[test]
fn leader_with_a_stalled_disk_steps_down() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.nodes[leader].has_instant_sync = false;
    world.submit(leader, 1);
    world.run_for_ms(300);
    assert_eq!((world.nodes[leader].applied_count(), world.decided_end()), (1, 1), "the others' disks are enough");
    world.run_for_ms(2_000);
    assert_eq!(world.role(leader), "leader", "a few slow syncs in a row are no stall");
    world.run_for_ms(1_000);
    assert_ne!(world.role(leader), "leader");
    world.run_for_ms(4_000);
    assert!(world.leader().is_some_and(|successor| successor != leader));
}

#[test]
fn broken_connection_to_the_leader_starts_an_election() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.crash(leader, 0);
    for i in (0..3).filter(|&i| i != leader) {
        world.step(i, Input::Peer(replica_id(leader), Health::Down));
    }
    world.run_for_ms(2 * 100);
    assert!(world.leader().is_some());
}

#[test]
fn delayed_prepare_does_not_depose_leader() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let initial_ballot = world.ballot(leader);
    let other = (leader + 1) % 3;
    for i in 0..3 {
        receive(&mut world, i, other, Message::Prepare { ballot: ballot(50, other), from: 0, is_transfer: false });
    }
    world.run_for_ms(1_000);
    assert_eq!((world.leader(), world.ballot(leader)), (Some(leader), initial_ballot));
}

#[test]
fn restarted_candidate_never_reuses_its_ballot() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let initial_ballot = world.ballot(leader);
    // No other replica votes for this value, and the leader's own vote is lost.
    world.isolate(&[leader]);
    world.nodes[leader].has_instant_sync = false;
    world.submit(leader, 1);
    world.crash(leader, 0);
    world.restart(leader).expect("the replica recovers from its records");
    world.nodes[leader].has_instant_sync = true;
    world.cut_links.clear();
    assert_eq!(world.role(leader), "follower");
    world.campaign(leader);
    world.run_for_ms(3_000);
    assert!(world.leader().is_some_and(|successor| world.ballot(successor) > initial_ballot));
}

#[test]
fn first_leader_needs_no_phase_1_on_first_boot() {
    let mut world = World::new(Setup { first_leader: Some(replica_id(2)), ..Setup::with_voters(3) });
    assert_eq!((world.leader(), world.ballot(2)), (Some(2), 66));
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::Heartbeat { .. })));
    world.submit(0, 1);
    assert_eq!(world.nodes[0].rejections, [(batch(0, 1).id().expect("a batch has an id"), Refusal::Redirect(Some(replica_id(2))))]);
    world.submit(2, 2);
    world.deliver_all();
    assert_eq!(world.decided_end(), 1);
    world.crash(2, 0);
    world.restart(2).expect("the replica recovers from its records");
    assert_eq!(world.role(2), "follower");

    // The same holds if it crashes before any record is durable.
    let mut world = World::new(Setup { first_leader: Some(replica_id(2)), ..Setup::with_voters(3) });
    world.crash(2, 0);
    world.nodes[2].disk.durable.clear();
    world.restart(2).expect("the replica recovers from its records");
    assert_eq!((world.role(2), world.ballot(2)), ("follower", 66));
}

#[test]
fn leaving_leader_transfers_leadership() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.submit(leader, 1);
    world.step(leader, Input::Leave);
    world.submit(leader, 2);
    assert_eq!(world.nodes[leader].rejections, [(batch(leader, 2).id().expect("a batch has an id"), Refusal::Redirect(None))]);
    world.deliver_all();
    assert!(world.leader().is_some_and(|successor| successor != leader));
    assert_eq!(world.note_count("leadership transferred"), 1);
    assert_eq!(world.decided_batch_numbers(), [1]);
    // The transfer fails, and the group still ends up with a leader.
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.step(leader, Input::Leave);
    world.in_flight.clear();
    world.cut_links =
        (0..3).flat_map(|a| (0..3).map(move |b| (replica_id(a), replica_id(b)))).filter(|(from, _)| *from == replica_id(leader)).collect();
    world.run_for_ms(MultiPaxos::ELECTION_TIMEOUT.as_millis() as u64 / 2);
    world.cut_links.clear();
    world.run_for_ms(5_000);
    assert!(world.leader().is_some());
}

#[test]
fn slow_phase_1_with_progress_is_not_preempted() {
    // Two live replicas have many votes to report, one slot per message, and every message takes almost half an election timeout. With five
    // voters, a third replica has nothing to report and waits longer than an election timeout without another request.
    let votes = |slots: std::ops::Range<u64>| records(ballot(1, 0), &slots.map(|slot| (slot, ballot(1, 0), slot + 10)).collect::<Vec<_>>());
    for replica_count in [3, 5] {
        let mut records_per_replica = vec![Vec::new(); replica_count];
        (records_per_replica[1], records_per_replica[2]) = (votes(0..12), votes(12..24));
        let mut world = World::from_records(Setup { message_bytes_max: 1, ..Setup::with_voters(replica_count) }, records_per_replica);
        world.crash(0, 0);
        if replica_count == 5 {
            world.crash(3, 0);
        }
        world.campaign(2);
        world.deliver_all_but(|message| matches!(message, Message::Prepare { .. }));
        for _ in 0..80 {
            let in_flight_count = world.in_flight.len();
            let until = world.now + MultiPaxos::ELECTION_TIMEOUT * 2 / 5;
            while world.fire_timer(until) {}
            world.now = until;
            for _ in 0..in_flight_count {
                world.deliver(0);
            }
        }
        assert_eq!(world.leader(), Some(2));
        assert_eq!(world.decided_batch_numbers(), (10..34).collect::<Vec<_>>());
    }
}
