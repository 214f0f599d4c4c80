//! Elections, check-quorum and leadership transfer.

use super::world::{Setup, World, batch_id, records, replica_id, world_led_by_first};
use concur_base::{Health, Input, Refusal};
use concur_decision::zab::{Message, Timer};

#[test]
fn current_epoch_outranks_the_last_zxid() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(3, 2, &[1, 2, 2]), records(3, 3, &[1]), records(3, 3, &[1])]);
    world.crash(2, 0);
    world.campaign(0);
    world.deliver_all();
    assert_eq!(world.leader(), Some(1), "the better replica stands as soon as it hears of the election");
    assert_eq!(world.history(0), [1]);
}

#[test]
fn simultaneous_candidates_agree_on_the_highest_id() {
    let mut world = World::from_records(Setup::with_voters(5), vec![records(1, 1, &[1]); 5]);
    (0..5).for_each(|i| world.campaign(i));
    world.deliver_all();
    assert_eq!((world.leader(), world.accepted_epoch(4)), (Some(4), 2));
    assert_eq!(world.note_count("elected"), 1);
}

#[test]
fn preferred_candidate_without_a_quorum_does_not_block_the_election() {
    let mut world = World::from_records(Setup::with_voters(5), vec![records(1, 1, &[1]); 5]);
    world.isolate(&[2]);
    world.isolate(&[3]);
    world.cut_links.extend([(replica_id(0), replica_id(4)), (replica_id(4), replica_id(0))]);
    [1, 4].into_iter().for_each(|i| world.campaign(i));
    world.deliver_all();
    assert_eq!((world.leader(), world.note_count("yielded to a better candidate")), (None, 1));
    world.run_for_ms(5_000);
    assert_eq!(world.leader(), Some(1));
}

#[test]
fn election_persists_nothing() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(1, 1, &[1]); 3]);
    world.campaign(0);
    world.deliver_all_but(|message| matches!(message, Message::FollowerInfo { .. }));
    assert_eq!(world.in_flight.len(), 2);
    assert!(world.nodes.iter().all(|node| node.disk.durable == records(1, 1, &[1])));
}

#[test]
fn rejoining_replica_does_not_disturb_the_leader() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.isolate(&[2]);
    world.run_for_ms(10_000);
    assert_eq!((world.inspect(2).role, world.accepted_epoch(2)), ("candidate", 1));
    world.cut_links.clear();
    world.step(2, Input::Expired(Timer::Election));
    world.run_for_ms(3_000);
    assert_eq!((world.leader(), world.accepted_epoch(0)), (Some(0), 1));
    assert_eq!(world.inspect(2).leader, Some(replica_id(0)));
}

#[test]
fn leader_without_a_quorum_steps_down() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.isolate(&[0]);
    world.run_for_ms(1_100);
    assert_eq!((world.inspect(0).role, world.note_count("stepped down without a quorum")), ("follower", 1));
}

#[test]
fn leader_with_a_stalled_disk_is_replaced() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.nodes[0].has_instant_sync = false;
    world.submit(0, 1);
    world.run_for_ms(8_000);
    assert!(world.leader().is_some_and(|leader| leader != 0));
}

#[test]
fn closed_connection_starts_an_election_within_a_heartbeat() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.crash(0, 0);
    [1, 2].into_iter().for_each(|i| world.step(i, Input::Peer(replica_id(0), Health::Down)));
    world.run_for_ms(100);
    assert!(world.leader().is_some());
}

#[test]
fn leaving_leader_hands_over_to_an_up_to_date_follower() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.submit(0, 1);
    world.step(0, Input::Leave);
    world.submit(0, 2);
    assert_eq!(world.nodes[0].rejections, [(batch_id(0, 2), Refusal::Redirect(None))]);
    world.deliver_all();
    assert_eq!((world.leader(), world.note_count("leadership transferred"), world.decided_end()), (Some(1), 1, 1));
}

#[test]
fn first_leader_needs_no_discovery_until_it_restarts() {
    let mut world = World::new(Setup { first_leader: Some(replica_id(2)), ..Setup::with_voters(3) });
    world.submit(0, 1);
    assert_eq!(world.nodes[0].rejections, [(batch_id(0, 1), Refusal::Redirect(Some(replica_id(2))))]);
    world.submit(2, 1);
    assert_eq!(world.history(2), [1]);
    world.deliver_all();
    assert_eq!(world.decided_end(), 1);
    world.reboot(2);
    assert_eq!(world.inspect(2).role, "follower");

    // The same holds if it crashes before any record is durable.
    let mut world = World::new(Setup { first_leader: Some(replica_id(2)), ..Setup::with_voters(3) });
    world.nodes[2].disk.durable.clear();
    world.reboot(2);
    assert_eq!((world.inspect(2).role, world.accepted_epoch(2)), ("follower", 1));
}
