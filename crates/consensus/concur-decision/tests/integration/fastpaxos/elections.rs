//! Tests of coordinator election and tenure.

use super::world::{HEARTBEAT_INTERVAL, Setup, World, batch, reconfig_entry, replica_id};
use super::{is_vote, non_coordinator};
use concur_base::*;
use concur_decision::fastpaxos::Message;
use concur_decision::slots::CatchUp;

#[test]
fn restarted_coordinator_takes_a_higher_ballot() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let initial_ballot = world.ballot(coordinator);
    let proposer = non_coordinator(coordinator, &world);
    world.submit(proposer, 1);
    world.deliver_all();
    world.crash(coordinator, 0);
    world.restart(coordinator).expect("the replica recovers from its durable records");
    world.run_for_ms(3_000);
    let new_coordinator = world.coordinator().expect("a coordinator is elected");
    assert!(world.ballot(new_coordinator) >= initial_ballot + 2);
    assert_eq!(world.note_count("restarted coordinator"), 1);
    world.submit(proposer, 2);
    world.deliver_all();
    assert_eq!(world.decided_end(), 2);
}

#[test]
fn slow_phase_1_finishes_while_it_makes_progress() {
    let setup = Setup { message_bytes_max: 1, window_max: 64, ..Setup::with_voters(3) };
    let (mut world, coordinator) = World::with_coordinator(setup);
    let i = non_coordinator(coordinator, &world);
    for number in 0..40 {
        world.submit(i, number);
    }
    world.deliver_all_except(|_, to, message| is_vote(message) || to == replica_id(coordinator));
    world.crash(coordinator, 0);
    world.in_flight.clear();
    world.step(i, Input::Peer(replica_id(coordinator), Health::Down));
    // Every response carries one slot and takes one heartbeat, so 40 slots take ten election timeouts.
    for _ in 0..200 {
        let in_flight_count = world.in_flight.len();
        world.now = world.now + HEARTBEAT_INTERVAL / 2;
        while world.fire_timer(world.now) {}
        (0..in_flight_count).for_each(|_| world.deliver(0));
    }
    assert_eq!(world.decided_end(), 40, "two of three voters are a classic quorum");
}

#[test]
fn coordinator_proposes_nothing_in_decided_slots() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    world.step(coordinator, Input::Submit(reconfig_entry(coordinator, 1)));
    world.deliver_all();
    assert_eq!(world.inspection_detail(coordinator, "fast from"), "-", "its ballot is classic");
    let next_slot = world.decided_end();
    let decisions = CatchUp::Decisions { first: next_slot, values: vec![batch(1, 9); 1], decided_below: next_slot };
    world
        .step(coordinator, Input::Receive { from: replica_id(non_coordinator(coordinator, &world)), message: Message::CatchUp(decisions) });
    world.submit(coordinator, 2);
    world.deliver_all();
    assert_eq!(world.chosen_values.get(&(next_slot + 1)), Some(&batch(coordinator, 2)));
}

#[test]
fn false_suspicion_does_not_depose_coordinator() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let (initial_ballot, i) = (world.ballot(coordinator), non_coordinator(coordinator, &world));
    world.submit(i, 1);
    world.deliver_all();
    world.step(i, Input::Peer(replica_id(coordinator), Health::Down));
    world.run_for_ms(5_000);
    assert_eq!((world.coordinator(), world.ballot(coordinator)), (Some(coordinator), initial_ballot));
}

#[test]
fn pre_vote_is_rejected_while_coordinator_is_reachable() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(5));
    let (initial_ballot, i, j) = (world.ballot(coordinator), non_coordinator(coordinator, &world), (coordinator + 2) % 5);
    world.cut_links.extend([(replica_id(coordinator), replica_id(i)), (replica_id(i), replica_id(coordinator))]);
    world.step(i, Input::Peer(replica_id(coordinator), Health::Down));
    for number in 0..50 {
        world.submit(j, number);
        world.run_for_ms(100);
    }
    assert_eq!((world.coordinator(), world.ballot(coordinator)), (Some(coordinator), initial_ballot));
    assert!(world.note_count("coordinator pre-vote rejected") > 0);
}

#[test]
fn dead_coordinator_is_replaced_when_needed() {
    for has_down_hint in [false, true] {
        let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
        let i = non_coordinator(coordinator, &world);
        world.crash(coordinator, 0);
        world.run_for_ms(10_000);
        assert_eq!(world.coordinator(), None, "an idle group needs no coordinator");
        if has_down_hint {
            for j in (0..3).filter(|&j| j != coordinator) {
                world.step(j, Input::Peer(replica_id(coordinator), Health::Down));
            }
            world.run_for_ms(600);
            assert!(world.coordinator().is_some());
        }
        world.submit(i, 1);
        world.run_for_ms(3_000);
        let rejections = world.nodes[i].rejections.clone();
        if let [(_, Refusal::Redirect(Some(to)))] = rejections[..] {
            world.step(usize::from(to.0), Input::Submit(batch(i, 1)));
        }
        world.run_for_ms(3_000);
        assert_eq!(world.decided_end(), 1, "two of three voters are a classic quorum: {rejections:?}");
    }
}

#[test]
fn coordinator_with_a_stalled_disk_steps_down() {
    // With three voters, fast rounds fail without its vote. It then cannot store the promise of a classic round, and is replaced sooner.
    for (voter_count, resigns) in [(3, false), (5, true)] {
        let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(voter_count));
        world.nodes[coordinator].has_instant_sync = false;
        world.submit(non_coordinator(coordinator, &world), 1);
        world.run_for_ms(300);
        assert_eq!(world.decided_end(), 1, "the others' disks are enough");
        for number in 2..90 {
            world.submit(non_coordinator(coordinator, &world), number);
            world.run_for_ms(100);
        }
        assert_eq!(world.note_count("coordinator resigned") > 0, resigns);
        assert_ne!(world.coordinator(), Some(coordinator));
        assert!(world.decided_end() >= 89, "every value is decided");
    }
}
