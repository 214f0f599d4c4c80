//! Discovery: the choice of the epoch, and what a promise means.

use super::world::{Setup, World, records, replica_id, world_before_synchronization, world_led_by_first, zxid};
use concur_base::Input;
use concur_decision::zab::{HistoryRank, Message, Timer, ZabEpoch};

#[test]
fn new_epoch_exceeds_every_supporters_accepted_epoch() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(1, 1, &[1]), records(7, 1, &[1]), records(1, 1, &[1])]);
    world.crash(2, 0);
    world.campaign(0);
    world.deliver_all();
    assert_eq!((world.leader(), world.accepted_epoch(0), world.current_epoch(1)), (Some(0), 8, 8));
}

#[test]
fn epoch_is_durably_promised_to_one_prospective_leader() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(1, 1, &[1]); 3]);
    let new_epoch = Message::NewEpoch { epoch: ZabEpoch(2), is_handover: false };
    world.nodes[1].has_instant_sync = false;
    world.inject(0, 1, new_epoch.clone());
    assert!(world.in_flight.is_empty());
    world.sync(1);
    world.reboot(1);
    world.inject(2, 1, new_epoch.clone());
    world.inject(0, 1, new_epoch);
    let promise = Message::AckEpoch { epoch: ZabEpoch(2), rank: HistoryRank { current_epoch: ZabEpoch(1), last_zxid: zxid(1, 1) } };
    assert_eq!(world.in_flight, vec![(replica_id(1), replica_id(0), promise); 2]);
}

#[test]
fn promise_of_an_earlier_epoch_is_not_counted() {
    let mut world = world_before_synchronization();
    let is_promise = |message: &Message| matches!(message, Message::AckEpoch { .. });
    world.deliver_all_but(is_promise);
    let (from, to, old_promise) = world.in_flight.remove(0);
    world.campaign(0);
    world.deliver_all_but(is_promise);
    assert_eq!(world.accepted_epoch(0), 3);
    world.receive(from, to, &old_promise);
    assert_eq!(world.leader(), None);
    world.deliver_all();
    assert_eq!(world.leader(), Some(0));
}

/// r0 and r1 commit an entry of epoch 1 in epoch 3. r2 has a later zxid and promises epoch 4, but must still lose to r1.
#[test]
fn promise_does_not_raise_a_historys_rank() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(2, 1, &[1]), records(2, 1, &[]), records(2, 2, &[2])]);
    world.isolate(&[2]);
    world.campaign(0);
    world.deliver_all();
    assert_eq!((world.current_epoch(1), world.decided_end()), (3, 1));
    world.inject(0, 2, Message::NewEpoch { epoch: ZabEpoch(4), is_handover: false });
    world.crash(0, 0);
    world.reboot(1);
    world.cut_links.clear();
    world.campaign(2);
    world.deliver_all();
    assert_eq!((world.leader(), world.history(2)), (Some(1), vec![1]));
}

#[test]
fn proposal_of_an_old_epoch_is_ignored_after_the_promise() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.submit(0, 1);
    let proposals = std::mem::take(&mut world.in_flight);
    world.isolate(&[0]);
    world.campaign(2);
    world.deliver_all_but(|message| matches!(message, Message::AckEpoch { .. }));
    assert_eq!((world.accepted_epoch(1), world.current_epoch(1)), (2, 1));
    world.reboot(1);
    world.cut_links.clear();
    for (from, to, proposal) in proposals.into_iter().filter(|&(_, to, _)| to != replica_id(2)) {
        world.receive(from, to, &proposal);
    }
    assert_eq!(world.history(1), []);
    world.deliver_all();
    assert_eq!((world.leader(), world.decided_end()), (Some(2), 0));
}

/// r2, r3 and r4 all propose epoch 2. r2 establishes it, and r3 concedes to r4 before either has heard of that.
#[test]
fn concession_does_not_depose_an_established_leader() {
    let mut world = World::from_records(Setup::with_voters(5), vec![records(1, 1, &[1]); 5]);
    for candidate in 2..5 {
        world.campaign(candidate);
        world.deliver_all_but(|message| matches!(message, Message::NewEpoch { .. }));
    }
    world.isolate(&[3, 4]);
    world.deliver_all();
    assert_eq!((world.leader(), world.decided_end()), (Some(2), 1));

    world.cut_links.clear();
    world.step(4, Input::Expired(Timer::Heartbeat));
    world.deliver_all_but(|message| matches!(message, Message::Handover { .. }));
    assert_eq!(world.in_flight, [(replica_id(3), replica_id(4), Message::Handover { epoch: ZabEpoch(2) })]);

    world.run_for_ms(500);
    assert_eq!((world.leader(), world.current_epoch(4)), (Some(2), 2));
}

/// r1 supports r2, and then helps the old leader to commit an entry before it promises.
#[test]
fn prospective_leader_gives_way_to_a_better_history() {
    let mut world = world_led_by_first(Setup::with_voters(3));
    world.cut_links.extend([(replica_id(0), replica_id(2)), (replica_id(2), replica_id(0))]);
    world.campaign(2);
    let is_new_epoch = |message: &Message| matches!(message, Message::NewEpoch { .. });
    world.deliver_all_but(is_new_epoch);
    world.submit(0, 1);
    world.deliver_all_but(is_new_epoch);
    assert_eq!(world.decided_end(), 1);
    world.crash(0, 0);
    world.reboot(1);
    world.deliver_all();
    assert_eq!(world.accepted_epoch(1), 3, "r2 abandons epoch 2 and hands over without a timeout");
    assert_eq!((world.leader(), world.nodes[2].applied_count()), (Some(1), 1));
}
