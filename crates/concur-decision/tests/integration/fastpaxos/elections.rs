//! Tests of coordinator election and tenure.

use super::world::{HEARTBEAT, Setup, World, batch, reconfig_entry, replica_id};
use super::{is_vote, non_coordinator};
use concur_core::*;
use concur_decision::fastpaxos::Message;
use concur_decision::slots::CatchUp;

#[test]
fn restarted_coordinator_takes_a_higher_ballot() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let before = world.ballot(coordinator);
    let proposer = non_coordinator(coordinator, &world);
    world.submit(proposer, 1);
    world.settle();
    world.crash(coordinator, 0);
    world.start(coordinator).expect("consistent records");
    world.run(3_000);
    let after = world.coordinator().expect("a coordinator");
    assert!(world.ballot(after) >= before + 2);
    assert_eq!(world.note_count("restarted coordinator"), 1);
    world.submit(proposer, 2);
    world.settle();
    assert_eq!(world.decided(), 2);
}

#[test]
fn slow_phase_1_finishes_while_it_makes_progress() {
    let setup = Setup { message_bytes_max: 1, window_max: 64, ..Setup::with_voters(3) };
    let (mut world, coordinator) = World::with_coordinator(setup);
    let i = non_coordinator(coordinator, &world);
    for number in 0..40 {
        world.submit(i, number);
    }
    world.settle_except(|_, to, message| is_vote(message) || to == replica_id(coordinator));
    world.crash(coordinator, 0);
    world.in_flight.clear();
    world.input(i, Input::Peer(replica_id(coordinator), Health::Down));
    // Every response carries one slot and takes one heartbeat, so 40 slots take ten election timeouts.
    for _ in 0..200 {
        let in_flight_count = world.in_flight.len();
        world.now = world.now + HEARTBEAT / 2;
        while world.fire_timer(world.now) {}
        (0..in_flight_count).for_each(|_| world.deliver(0));
    }
    assert_eq!(world.decided(), 40, "two of three voters are a classic quorum");
}

#[test]
fn coordinator_proposes_nothing_in_decided_slots() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    world.input(coordinator, Input::Submit(reconfig_entry(coordinator, 1)));
    world.settle();
    assert_eq!(world.detail(coordinator, "fast from"), "-", "its ballot is classic");
    let next = world.decided();
    let learned = CatchUp::Decisions { first: next, values: vec![batch(1, 9); 1], decided: next };
    world.input(coordinator, Input::Receive { from: replica_id(non_coordinator(coordinator, &world)), message: Message::CatchUp(learned) });
    world.submit(coordinator, 2);
    world.settle();
    assert_eq!(world.chosen.get(&(next + 1)), Some(&batch(coordinator, 2)));
}

#[test]
fn false_suspicion_does_not_depose_coordinator() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let (before, i) = (world.ballot(coordinator), non_coordinator(coordinator, &world));
    world.submit(i, 1);
    world.settle();
    world.input(i, Input::Peer(replica_id(coordinator), Health::Down));
    world.run(5_000);
    assert_eq!((world.coordinator(), world.ballot(coordinator)), (Some(coordinator), before));
}

#[test]
fn pre_vote_is_rejected_while_coordinator_is_reachable() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(5));
    let (before, i, j) = (world.ballot(coordinator), non_coordinator(coordinator, &world), (coordinator + 2) % 5);
    world.cut_links.extend([(replica_id(coordinator), replica_id(i)), (replica_id(i), replica_id(coordinator))]);
    world.input(i, Input::Peer(replica_id(coordinator), Health::Down));
    for number in 0..50 {
        world.submit(j, number);
        world.run(100);
    }
    assert_eq!((world.coordinator(), world.ballot(coordinator)), (Some(coordinator), before));
    assert!(world.note_count("coordinator pre-vote rejected") > 0);
}

#[test]
fn dead_coordinator_is_replaced_when_needed() {
    for hint in [false, true] {
        let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
        let i = non_coordinator(coordinator, &world);
        world.crash(coordinator, 0);
        world.run(10_000);
        assert_eq!(world.coordinator(), None, "an idle group needs no coordinator");
        if hint {
            for j in (0..3).filter(|&j| j != coordinator) {
                world.input(j, Input::Peer(replica_id(coordinator), Health::Down));
            }
            world.run(600);
            assert!(world.coordinator().is_some());
        }
        world.submit(i, 1);
        world.run(3_000);
        let refused = world.nodes[i].refused.clone();
        if let [(_, Refusal::Redirect(Some(to)))] = refused[..] {
            world.input(usize::from(to.0), Input::Submit(batch(i, 1)));
        }
        world.run(3_000);
        assert_eq!(world.decided(), 1, "two of three voters are a classic quorum: {refused:?}");
    }
}

#[test]
fn coordinator_with_a_stalled_disk_steps_down() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    world.nodes[coordinator].instant_sync = false;
    world.submit(non_coordinator(coordinator, &world), 1);
    world.run(300);
    assert_eq!(world.decided(), 1, "two of three disks are enough for a classic round");
    for number in 2..30 {
        world.submit(non_coordinator(coordinator, &world), number);
        world.run(100);
    }
    assert!(world.note_count("coordinator resigned") > 0);
    assert!(world.coordinator().is_some_and(|next| next != coordinator));
}
