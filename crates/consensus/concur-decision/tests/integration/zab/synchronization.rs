//! Synchronization: `Diff`, `Trunc`, `Snap` and `NewLeader`, under reordering and crashes.

use super::world::{Setup, World, batch_id, records, replica_id, world_before_synchronization, world_led_by_first};
use concur_base::{Input, Refusal};
use concur_decision::zab::{Message, Timer};

fn is_diff(message: &Message) -> bool {
    matches!(message, Message::Diff { .. })
}

fn is_new_leader(message: &Message) -> bool {
    matches!(message, Message::NewLeader { .. })
}

#[test]
fn followers_adopt_the_leaders_history_without_a_noop() {
    let histories: [(u64, &[u64]); 7] = [
        (6, &[1, 1, 2, 2, 4, 6]),
        (6, &[1, 1, 2, 2, 4]),
        (0, &[]),
        (3, &[1, 1, 3, 3, 3]),
        (5, &[1, 1, 2, 2, 4, 5, 5, 5]),
        (1, &[1, 1, 1, 1, 1, 1, 1]),
        (6, &[1, 1, 2, 2, 4, 6, 6]),
    ];
    let stored = histories.iter().map(|&(current_epoch, epochs)| records(6, current_epoch, epochs)).collect();
    let mut world = World::from_records(Setup { message_bytes_max: 1, ..Setup::with_voters(7) }, stored);
    world.isolate(&[6]);
    world.campaign(0);
    world.deliver_all();
    assert_eq!((world.leader(), world.decided_end()), (Some(0), 6));
    world.cut_links.clear();
    world.step(0, Input::Expired(Timer::Heartbeat));
    world.deliver_all();
    assert_eq!(world.note_count("suffix truncated"), 4);
    for i in 0..7 {
        world.reboot(i);
        assert_eq!((world.history(i), world.current_epoch(i)), (histories[0].1.to_vec(), 7), "replica {i}");
    }
}

#[test]
fn initial_history_is_committed_only_by_synchronized_voters() {
    let mut world = world_before_synchronization();
    world.deliver_all_but(is_new_leader);
    world.step(0, Input::Expired(Timer::Heartbeat));
    world.submit(0, 1);
    let read = world.read(0, 1);
    world.deliver_all_but(is_new_leader);
    assert_eq!((world.history(0), world.history(1)), (vec![1, 1, 1], vec![1, 1, 1]), "nothing is proposed yet");
    assert_eq!((world.decided_end(), world.nodes[0].granted_reads.len()), (0, 0));
    world.deliver_all();
    assert_eq!(world.decided_end(), 4);
    assert_eq!(world.nodes[0].granted_reads, [(read, 3)]);
}

#[test]
fn queued_values_are_refused_if_synchronization_fails() {
    let mut world = world_before_synchronization();
    world.deliver_all_but(is_new_leader);
    world.submit(0, 1);
    world.isolate(&[0]);
    world.run_for_ms(1_100);
    assert_eq!(world.nodes[0].rejections, [(batch_id(0, 1), Refusal::Lost)]);
}

/// r0 and r2 may have committed three entries in epoch 1. Wherever r1's synchronization is interrupted, the next leader must have them.
#[test]
fn crash_during_synchronization_loses_no_committed_entry() {
    for surviving_records in 0..=3 {
        let mut world = world_before_synchronization();
        world.deliver_all_but(|message| matches!(message, Message::AckEpoch { .. }));
        world.nodes[1].has_instant_sync = false;
        world.deliver_all();
        world.crash(0, 0);
        world.crash(1, surviving_records);
        world.nodes[1].has_instant_sync = true;
        [1, 2].into_iter().for_each(|i| world.restart(i).expect("the replica recovers from its records"));
        world.campaign(1);
        world.deliver_all();
        assert_eq!(world.decided_end(), 3, "{surviving_records} records survived");
    }
}

#[test]
fn new_leader_is_acknowledged_only_once_it_is_durable() {
    let mut world = world_before_synchronization();
    world.deliver_all_but(|message| matches!(message, Message::AckEpoch { .. }));
    world.nodes[1].has_instant_sync = false;
    world.deliver_all();
    assert_eq!((world.current_epoch(1), world.decided_end()), (2, 0));
    world.sync(1);
    world.deliver_all();
    assert_eq!(world.decided_end(), 3);
}

#[test]
fn diff_with_a_hole_is_rejected() {
    let mut world = world_before_synchronization();
    world.deliver_all_but(|message| is_diff(message) || is_new_leader(message));
    world.in_flight.retain(|(_, _, message)| !matches!(message, Message::Diff { prev, .. } if prev.length == 1));
    world.deliver_all_but(|message| matches!(message, Message::Nack { .. }));
    assert_eq!((world.history(1), world.current_epoch(1)), (vec![1], 1));
    world.deliver_all();
    assert_eq!((world.nodes[1].applied_count(), world.current_epoch(1)), (3, 2));
}

#[test]
fn new_leader_that_overtakes_the_diff_is_sent_again() {
    let mut world = world_before_synchronization();
    world.deliver_all_but(|message| is_diff(message) || matches!(message, Message::Nack { .. }));
    assert_eq!(world.current_epoch(1), 1);
    world.deliver_all_but(|message| matches!(message, Message::Nack { .. }));
    world.deliver_all();
    assert_eq!(world.decided_end(), 3);
}

/// r0 has established epoch 2 with r2, and proposed one entry to r1 alone. The `NewLeader` for r1 is still in flight.
fn world_with_late_new_leader() -> World {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(1, 1, &[1]); 3]);
    world.campaign(0);
    world.deliver_all_except(|_, to, message| to == replica_id(1) && is_new_leader(message));
    world.crash(2, 0);
    world.submit(0, 1);
    assert_eq!((world.decided_end(), world.current_epoch(1)), (1, 1));
    world
}

#[test]
fn proposal_that_overtakes_new_leader_is_kept() {
    let mut world = world_with_late_new_leader();
    world.deliver_all_but(is_new_leader);
    assert_eq!(world.decided_end(), 1, "a follower counts only once it is synchronized");
    world.deliver_all();
    assert_eq!((world.decided_end(), world.history(1)), (2, vec![1, 2]));
}

#[test]
fn acknowledgement_may_overtake_that_of_new_leader() {
    let mut world = world_with_late_new_leader();
    world.deliver_all_but(|message| matches!(message, Message::Ack { last_zxid, .. } if last_zxid.length == 1));
    assert_eq!((world.leader(), world.decided_end(), world.in_flight.len()), (Some(0), 2, 1));
    world.deliver_all();
    assert_eq!((world.leader(), world.accepted_epoch(0)), (Some(0), 2));
}

#[test]
fn delayed_trunc_removes_nothing() {
    let mut world =
        World::from_records(Setup::with_voters(3), vec![records(2, 2, &[1, 2, 2]), records(2, 1, &[1, 1]), records(2, 2, &[1])]);
    world.crash(2, 0);
    world.campaign(0);
    world.deliver_all_but(|message| matches!(message, Message::Trunc { .. }));
    let (from, to, trunc) = world.in_flight[0].clone();
    world.deliver_all_but(is_new_leader);
    world.receive(from, to, &trunc);
    assert_eq!(world.history(1), [1, 2, 2]);
    assert_eq!(world.nodes[1].rejections, [(batch_id(0, 1001), Refusal::Lost)]);
}

#[test]
fn follower_behind_the_base_is_synchronized_by_a_snapshot() {
    for has_divergent_suffix in [false, true] {
        let mut world = world_led_by_first(Setup { retained_bytes_max: 0, ..Setup::with_voters(3) });
        world.isolate(&[0]);
        (0..5).filter(|_| has_divergent_suffix).for_each(|number| world.submit(0, number));
        world.campaign(1);
        world.deliver_all();
        (0..3).for_each(|number| world.submit(1, number));
        world.deliver_all();
        world.compact(1);
        world.cut_links.clear();
        world.run_for_ms(100);
        assert_eq!((world.nodes[0].snapshot_requests[0], world.current_epoch(0)), ((replica_id(1), 3), 1));
        world.install_snapshot(0);
        world.submit(1, 3);
        world.deliver_all();
        assert_eq!((world.nodes[0].applied_count(), world.current_epoch(0), world.history(0)), (4, 2, vec![2]));
    }
}
