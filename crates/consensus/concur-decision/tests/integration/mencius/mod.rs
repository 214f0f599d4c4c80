//! Scenarios and random schedules of Mencius.

mod world;

use concur_base::*;
use concur_decision::mencius::{Mencius, Message, Record, SlotRange, SlotValues};
use world::{HEARTBEAT_INTERVAL, Setup, World, batch, batch_id, recover, replica_id};

fn records_of(world: &World, i: usize) -> Vec<Record> {
    world.nodes[i].disk.records().cloned().collect()
}

#[test]
fn single_write_makes_the_other_owners_skip() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(2, 1);
    world.run_for_ms(2_000);
    assert_eq!(world.decided_batches(), [(2, batch_id(2, 1))]);
    assert_eq!(world.chosen_values.len(), 3);
    assert!(world.nodes.iter().all(|node| node.applied_count() == 3));
    // The owner's next value goes after the other owners' slots.
    world.submit(2, 2);
    world.run_for_ms(2_000);
    assert_eq!(world.decided_batches()[1], (5, batch_id(2, 2)));
    assert_eq!(world.note_count("another's slots revoked"), 0);
}

#[test]
fn idle_group_sends_nothing() {
    let mut world = World::new(Setup::with_voters(5));
    assert!(world.is_idle(), "no messages have been sent yet");
    for i in 0..5 {
        world.submit(i, 1);
    }
    world.run_for_ms(3_000);
    assert!(world.is_idle());
    assert_eq!(world.decided_batches().len(), 5);
}

#[test]
fn proposal_is_sent_once_durable() {
    let mut world = World::new(Setup::with_voters(3));
    world.nodes[0].has_instant_sync = false;
    world.submit(0, 1);
    assert_eq!(world.in_flight.len(), 0, "the proposal waits");
    world.sync(0);
    assert!(world.in_flight.iter().any(|(.., message)| matches!(message, Message::Accept { slot: 0, .. })));
    world.in_flight.clear();
    world.crash(0, 0);
    world.restart(0).expect("the replica recovers from its records");
    world.submit(0, 2);
    world.sync(0);
    assert!(world.in_flight.iter().any(|(.., message)| matches!(message, Message::Accept { slot: 3, .. })));
    world.nodes[0].has_instant_sync = true;
    world.run_for_ms(5_000);
    // Only its owner knew the first value, and recovered it with phase 1.
    assert_eq!(world.decided_batches(), [(0, batch_id(0, 1)), (3, batch_id(0, 2))]);
    assert!(world.note_count("own slots finished by phase 1") > 0);
}

#[test]
fn votes_and_skips_are_durable_before_responses() {
    let mut world = World::new(Setup::with_voters(3));
    world.nodes[1].has_instant_sync = false;
    world.submit(2, 1);
    world.deliver_matching(|_, to, _| to == replica_id(1));
    assert!(world.in_flight.iter().all(|(from, ..)| *from != replica_id(1)), "vote and skip wait");
    world.sync(1);
    let response =
        world.in_flight.iter().find(|(from, to, _)| (*from, *to) == (replica_id(1), replica_id(2))).map(|(.., message)| message.clone());
    assert_eq!(response, Some(Message::Accepted { slot: 2, skipped_ranges: vec![SlotRange { from: 1, end: 4 }] }));
}

#[test]
fn skip_is_decided_once_durable_and_survives_a_crash() {
    let mut world = World::new(Setup::with_voters(3));
    world.nodes[0].has_instant_sync = false;
    world.submit(1, 1);
    world.deliver_matching(|from, to, _| from == replica_id(1) && to == replica_id(0));
    assert_eq!(world.chosen_values.len(), 0, "its own skip is not durable");
    world.sync(0);
    let records = records_of(&world, 0);
    assert!(records.iter().any(|record| matches!(record, Record::Skipped { spans } if *spans == [SlotRange { from: 0, end: 3 }])));
    let recovered = recover(&world.setup, 0, records, 0).expect("the replica recovers from its records");
    let details = recovered.inspect().details;
    assert_eq!(details.iter().find(|(name, _)| *name == "next own slot").map(|(_, next)| next.as_str()), Some("3"));
}

#[test]
fn skips_may_arrive_reordered_and_repeated() {
    let mut world = World::new(Setup::with_voters(3));
    let skip_input = |from: u64, end: u64| {
        let slot_values = SlotValues { owner: replica_id(1), noops: vec![SlotRange { from, end }], values: vec![] };
        Input::Receive { from: replica_id(1), message: Message::Decisions { slot_values } }
    };
    world.step(0, skip_input(7, 13));
    world.step(0, skip_input(1, 4));
    world.step(0, skip_input(7, 13));
    world.step(0, skip_input(1, 10));
    assert_eq!(world.nodes[0].protocol.as_ref().map(|protocol| protocol.inspect().undecided), Some(0), "none of these slots is used");
    assert_eq!(world.chosen_values.len(), 0);
    world.submit(2, 1);
    world.run_for_ms(1_000);
    assert_eq!(world.nodes[0].applied_count(), 3);
}

#[test]
fn dead_owner_is_revoked_far_ahead() {
    let mut world = World::new(Setup::with_voters(3));
    world.run_for_ms(500);
    world.crash(1, 0);
    world.submit(2, 1);
    world.run_for_ms(300);
    assert_eq!(world.nodes[2].applied_count(), 1, "slot 1 is missing");
    world.run_for_ms(3_000);
    assert_eq!(world.nodes[2].applied_count(), 3);
    assert_eq!(world.note_count("another's slots revoked"), 1);
    // From here on no write waits, and the revoked range is renewed before it runs out.
    for number in 2..400 {
        world.submit(2, number);
        world.deliver_all();
        assert_eq!(world.nodes[2].applied_count(), 3 * number, "{number}");
    }
    assert!(world.note_count("revocation renewed") >= 2);
    assert_eq!(world.note_count("another's slots revoked"), 1);
    let (renewal_count, used_below) = (world.note_count("revocation renewed"), world.numeric_detail(0, "used below"));
    world.run_for_ms(20_000);
    assert_eq!(
        (world.note_count("revocation renewed"), world.numeric_detail(0, "used below")),
        (renewal_count, used_below),
        "nothing grows when idle"
    );
}

#[test]
fn broken_connection_leads_to_an_early_revocation() {
    let mut world = World::new(Setup::with_voters(3));
    world.crash(0, 0);
    for i in 1..3 {
        world.step(i, Input::Peer(replica_id(0), Health::Down));
    }
    world.submit(1, 1);
    world.run_for_ms(6 * HEARTBEAT_INTERVAL.as_millis() as u64);
    assert_eq!(world.nodes[1].applied_count(), 2);
}

#[test]
fn revocation_proposes_the_values_that_it_finds() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(0, 1);
    // Only replica 1 receives the proposal, and the proposer crashes.
    world.deliver_matching(|from, to, message| (from, to) == (replica_id(0), replica_id(1)) && matches!(message, Message::Accept { .. }));
    world.crash(0, 0);
    world.in_flight.clear();
    world.submit(2, 1);
    world.run_for_ms(5_000);
    assert_eq!(world.decided_batches(), [(0, batch_id(0, 1)), (2, batch_id(2, 1))]);
    assert!(world.note_count("revocation finished with a value") > 0);
}

#[test]
fn owner_does_not_use_slots_promised_to_a_revoker() {
    let mut world = World::new(Setup::with_voters(3));
    let ballot = Ballot { round: 1, owner: replica_id(1) };
    let message = Message::Prepare { owner: replica_id(0), span: SlotRange { from: 0, end: 30 }, ballot };
    world.step(0, Input::Receive { from: replica_id(1), message });
    world.in_flight.clear();
    world.submit(0, 1);
    let proposed_slot =
        world.in_flight.iter().find_map(|(.., message)| if let Message::Accept { slot, .. } = message { Some(*slot) } else { None });
    assert_eq!(proposed_slot, Some(30));
    assert!(records_of(&world, 0).iter().all(|record| !matches!(record, Record::Skipped { .. })));
    // The same holds after a restart.
    world.crash(0, 0);
    world.restart(0).expect("the replica recovers from its records");
    assert_eq!(world.numeric_detail(0, "next own slot"), 33);
}

#[test]
fn suspected_owner_continues_after_its_revoked_slots() {
    let mut world = World::new(Setup::with_voters(3));
    world.isolate(&[0]);
    world.submit(0, 1);
    world.submit(1, 1);
    world.run_for_ms(5_000);
    assert_eq!(world.decided_batches(), [(1, batch_id(1, 1))]);
    world.cut_links.clear();
    world.run_for_ms(3_000);
    assert_eq!(world.nodes[0].rejections, [(batch_id(0, 1), Refusal::Lost)]);
    let next = world.numeric_detail(0, "next own slot");
    assert!(next > 500, "{next}");
    world.submit(0, 2);
    world.run_for_ms(3_000);
    assert_eq!(world.decided_batches(), [(1, batch_id(1, 1)), (next, batch_id(0, 2))]);
    assert!(world.nodes.iter().all(|node| node.applied_count() == next + 1));
    assert!(world.is_idle());
}

#[test]
fn revocation_keeps_a_value_chosen_before() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(0, 1);
    world.deliver_matching(|from, to, _| (from, to) == (replica_id(0), replica_id(1)));
    // Replica 1 and the owner have voted, so the value is chosen, but no replica knows that. Then the owner is partitioned.
    world.in_flight.clear();
    world.isolate(&[0]);
    world.submit(2, 1);
    world.run_for_ms(5_000);
    assert_eq!(world.decided_batches()[0], (0, batch_id(0, 1)));
}

#[test]
fn two_revokers_both_finish() {
    for seed in 1..30 {
        let mut world = World::new(Setup { seed, ..Setup::with_voters(5) });
        world.crash(0, 0);
        for i in 1..5 {
            world.submit(i, 1);
        }
        world.run_for_ms(10_000);
        assert!(world.nodes[1..].iter().all(|node| node.applied_count() == 5), "seed {seed}");
    }
}

#[test]
fn lower_ballot_is_rejected_and_stale_promises_are_ignored() {
    let mut world = World::new(Setup::with_voters(3));
    let span = SlotRange { from: 0, end: 30 };
    let prepare = |round, owner| Message::Prepare { owner: replica_id(0), span, ballot: Ballot { round, owner } };
    world.step(2, Input::Receive { from: replica_id(1), message: prepare(5, replica_id(1)) });
    world.step(2, Input::Receive { from: replica_id(0), message: prepare(4, replica_id(0)) });
    let responses: Vec<Message> = world.in_flight.drain(..).map(|(.., message)| message).collect();
    assert!(matches!(responses[0], Message::Promise { end: 30, .. }));
    assert_eq!(responses[1], Message::Nack { owner: replica_id(0), span, ballot: Ballot { round: 5, owner: replica_id(1) } });
    let accept = Message::Accept { slot: 0, value: batch(0, 1), skipped_ranges: vec![] };
    world.step(2, Input::Receive { from: replica_id(0), message: accept });
    assert!(matches!(world.in_flight[0].2, Message::Nack { .. }));
}

#[test]
fn late_proposal_gets_no_vote_against_a_decision() {
    let mut world = World::new(Setup::with_voters(3));
    let slot_values = SlotValues { owner: replica_id(0), noops: vec![SlotRange { from: 0, end: 3 }], values: vec![] };
    world.step(1, Input::Receive { from: replica_id(2), message: Message::Decisions { slot_values } });
    let late_proposal = |value: Option<Value>| {
        let (noops, values) = match value {
            Some(value) => (vec![], vec![(0, value)]),
            None => (vec![SlotRange { from: 0, end: 3 }], vec![]),
        };
        let ballot = Ballot { round: 1, owner: replica_id(0) };
        let slot_values = SlotValues { owner: replica_id(0), noops, values };
        Input::Receive { from: replica_id(0), message: Message::Propose { span: SlotRange { from: 0, end: 3 }, ballot, slot_values } }
    };
    world.step(1, late_proposal(Some(batch(0, 1))));
    world.step(1, late_proposal(None));
    let responses: Vec<Message> = world.in_flight.drain(..).map(|(.., message)| message).collect();
    assert!(matches!(responses[..], [Message::Decisions { .. }, Message::ProposeOk { .. }]), "{responses:?}");
}

#[test]
fn revoker_with_a_late_proposal_starts_again() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(0, 1);
    // Only replica 1 receives the proposal. It runs phase 1, and its phase 2 is lost; replica 2 has promised but knows nothing else.
    world.deliver_matching(|from, to, message| (from, to) == (replica_id(0), replica_id(1)) && matches!(message, Message::Accept { .. }));
    world.crash(0, 0);
    world.in_flight.clear();
    world.step(1, Input::Peer(replica_id(0), Health::Down));
    world.submit(1, 1);
    let until = world.now + HEARTBEAT_INTERVAL * 8;
    while world.fire_timer(until) {
        world.deliver_matching(|_, _, message| !matches!(message, Message::Propose { .. }));
    }
    assert!(world.note_count("another's slots revoked") > 0);
    world.in_flight.clear();
    // Meanwhile slot 0 alone is decided as a no-op at a higher ballot, and replica 2 learns that.
    let slot_values = SlotValues { owner: replica_id(0), noops: vec![SlotRange { from: 0, end: 3 }], values: vec![] };
    world.step(2, Input::Receive { from: replica_id(0), message: Message::Decisions { slot_values } });
    world.run_for_ms(10_000);
    assert_eq!(world.note_count("revocation preempted"), 1);
    assert_eq!(world.decided_batches(), [(1, batch_id(1, 1))]);
    assert!(world.nodes[1].applied_count() >= 2);
}

#[test]
fn revoker_continues_after_compacted_slots() {
    let mut world = World::new(Setup::with_voters(3));
    world.crash(0, 0);
    world.step(1, Input::Peer(replica_id(0), Health::Down));
    world.submit(1, 1);
    let until = world.now + HEARTBEAT_INTERVAL * 8;
    while world.fire_timer(until) {
        world.deliver_matching(|_, _, message| !matches!(message, Message::Prepare { .. }));
    }
    world.in_flight.clear();
    // Meanwhile slot 0 is decided and replica 2 compacts it, so it no longer promises for any range that includes slot 0.
    let slot_values = SlotValues { owner: replica_id(0), noops: vec![SlotRange { from: 0, end: 3 }], values: vec![] };
    world.step(1, Input::Receive { from: replica_id(2), message: Message::Decisions { slot_values } });
    let catch_up = concur_decision::slots::CatchUp::Compacted { below: 2 };
    let compacted_notice = Message::CatchUp { catch_up, next_free_slot: 2, floor: 2 };
    world.step(1, Input::Receive { from: replica_id(2), message: compacted_notice.clone() });
    let prepared_slots = |world: &World| {
        let spans =
            world.in_flight.iter().filter_map(|(.., message)| if let Message::Prepare { span, .. } = message { Some(*span) } else { None });
        spans.map(|span| span.from).collect::<Vec<_>>()
    };
    assert_eq!(prepared_slots(&world), [3, 3], "sent to both other replicas");
    world.in_flight.clear();
    world.step(1, Input::Receive { from: replica_id(2), message: compacted_notice });
    assert!(prepared_slots(&world).is_empty(), "a duplicate causes no second prepare");
}

#[test]
fn owner_finishes_slots_of_a_dead_revoker() {
    let mut world = World::new(Setup::with_voters(2));
    world.submit(0, 1);
    world.in_flight.clear();
    let prepare =
        Message::Prepare { owner: replica_id(0), span: SlotRange { from: 0, end: 30 }, ballot: Ballot { round: 1, owner: replica_id(1) } };
    world.step(0, Input::Receive { from: replica_id(1), message: prepare });
    world.in_flight.clear();
    world.run_for_ms(1_500);
    assert_eq!(world.decided_batches(), [(0, batch_id(0, 1))]);
    assert_eq!((world.note_count("own slots finished by phase 1"), world.note_count("another's slots revoked")), (1, 0));
}

#[test]
fn rejected_owner_continues_after_its_revoked_slots() {
    let mut world = World::new(Setup::with_voters(3));
    let prepare =
        Message::Prepare { owner: replica_id(0), span: SlotRange { from: 0, end: 300 }, ballot: Ballot { round: 1, owner: replica_id(2) } };
    for i in [1, 2] {
        world.step(i, Input::Receive { from: replica_id(2), message: prepare.clone() });
    }
    // The revoker has stopped. Only the voters' promises to its ballot remain.
    world.in_flight.clear();
    for number in 1..=5 {
        world.submit(0, number);
        world.run_for_ms(10);
    }
    world.run_for_ms(1_500);
    assert_eq!(world.decided_batches().len(), 5);
    assert_eq!((world.note_count("own slots finished by phase 1"), world.note_count("another's slots revoked")), (1, 0));
    for number in 6..=9 {
        world.submit(0, number);
        world.run_for_ms(50);
    }
    assert_eq!((world.decided_batches().len(), world.note_count("own slots finished by phase 1")), (9, 1), "ballot zero is used again");
}

/// The third voter could still vote at ballot zero, but it is down and must not be counted.
#[test]
fn owner_abandons_slots_without_a_possible_quorum() {
    let mut world = World::new(Setup::with_voters(3));
    let prepare =
        Message::Prepare { owner: replica_id(0), span: SlotRange { from: 0, end: 300 }, ballot: Ballot { round: 1, owner: replica_id(2) } };
    world.step(1, Input::Receive { from: replica_id(2), message: prepare });
    world.in_flight.clear();
    world.crash(2, 0);
    for number in 1..=9 {
        world.submit(0, number);
        world.run_for_ms(1_500);
    }
    assert_eq!(world.decided_batches().len(), 9);
    let recovery_count = world.note_count("own slots finished by phase 1");
    assert!(recovery_count <= 2, "each of {recovery_count} rounds costs a timeout");
}

/// A rejection names one ballot, but covers all promised slots from there on, whatever their ballots.
#[test]
fn rejected_owner_keeps_its_later_promises() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(0, 1);
    world.in_flight.clear();
    let higher_ballot = Ballot { round: 2, owner: replica_id(1) };
    world.step(
        0,
        Input::Receive {
            from: replica_id(1),
            message: Message::Prepare { owner: replica_id(0), span: SlotRange { from: 6, end: 12 }, ballot: higher_ballot },
        },
    );
    let nack =
        Message::Nack { owner: replica_id(0), span: SlotRange { from: 0, end: 12 }, ballot: Ballot { round: 1, owner: replica_id(2) } };
    for from in [1, 2] {
        world.step(0, Input::Receive { from: replica_id(from), message: nack.clone() });
    }
    world.run_for_ms(5_000);
    assert_eq!(world.decided_batches(), [(0, batch_id(0, 1))]);
}

/// A revoker that receives nothing, and keeps resending a proposal that all have voted for, does not stop the others from finishing.
#[test]
fn revoker_gets_no_more_time_for_repeated_messages() {
    let mut world = World::new(Setup::with_voters(3));
    let (span, ballot) = (SlotRange { from: 0, end: 3 }, Ballot { round: 1, owner: replica_id(2) });
    let slot_values = SlotValues { owner: replica_id(0), noops: vec![span], values: vec![] };
    let propose = Message::Propose { span, ballot, slot_values };
    world.cut_links.extend([(replica_id(0), replica_id(2)), (replica_id(1), replica_id(2))]);
    world.step(1, Input::Receive { from: replica_id(2), message: propose.clone() });
    let record_count = records_of(&world, 1).len();
    world.submit(1, 1);
    for _ in 0..200 {
        world.step(1, Input::Receive { from: replica_id(2), message: propose.clone() });
        world.run_for_ms(50);
    }
    assert_eq!(world.decided_batches(), [(1, batch_id(1, 1))]);
    assert!(world.nodes[1].applied_count() >= 2);
    let is_revocation_vote =
        |record: &&Record| matches!(record, Record::RevocationAccepted { ballot: vote_ballot, .. } if *vote_ballot == ballot);
    assert_eq!((record_count, records_of(&world, 1).iter().filter(is_revocation_vote).count()), (1, 1), "the replica votes only once");
}

#[test]
fn read_waits_only_for_used_slots() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(1, 1);
    world.run_for_ms(2_000);
    let id = world.read(0, 1);
    world.deliver_all();
    assert_eq!(world.nodes[0].granted_reads, [(id, 2)]);
    assert_eq!(world.nodes[0].applied_count(), 2);
    world.run_for_ms(2_000);
    assert!(world.is_idle());
    // The read does not wait for slots that were revoked in advance.
    world.crash(2, 0);
    world.submit(0, 2);
    world.run_for_ms(5_000);
    let id = world.read(0, 2);
    world.deliver_all();
    assert_eq!(world.nodes[0].granted_reads[1], (id, 4));
}

#[test]
fn read_requests_missing_slots_from_owners() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(2, 1);
    world.deliver_matching(|from, to, _| from == replica_id(2) || to == replica_id(2));
    let applied_count = world.nodes[0].applied_count();
    assert!(applied_count < 3, "replica 1 has reported its skip only to replica 2");
    let id = world.read(0, 1);
    world.deliver_all();
    assert_eq!((world.nodes[0].granted_reads.as_slice(), world.nodes[0].applied_count()), ([(id, 3)].as_slice(), 3), "no timer was needed");
}

#[test]
fn read_waits_for_slot_known_only_from_a_vote() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(0, 1);
    world.deliver_matching(|from, to, message| (from, to) == (replica_id(0), replica_id(1)) && matches!(message, Message::Accept { .. }));
    // The value is chosen, and replica 0 may have responded to its client. Replica 1 knows only its own vote.
    world.cut_links.extend([
        (replica_id(0), replica_id(1)),
        (replica_id(1), replica_id(0)),
        (replica_id(0), replica_id(2)),
        (replica_id(2), replica_id(0)),
    ]);
    let id = world.read(2, 1);
    world.deliver_all();
    assert!(world.nodes[2].granted_reads.iter().all(|&(read, below)| read == id && below > 0), "{:?}", world.nodes[2].granted_reads);
    world.run_for_ms(5_000);
    assert!(!world.nodes[2].granted_reads.is_empty());
}

#[test]
fn leaving_owner_skips_its_slots() {
    let mut world = World::new(Setup::with_voters(3));
    world.step(0, Input::Leave);
    world.deliver_all();
    world.submit(0, 1);
    assert_eq!(world.nodes[0].rejections, [(batch_id(0, 1), Refusal::Busy)]);
    world.crash(0, 0);
    for number in 1..50 {
        world.submit(1, number);
        world.deliver_all();
        assert!(world.nodes[1].applied_count() >= 3 * number - 1, "{number}");
    }
    assert_eq!(world.note_count("another's slots revoked"), 0);
}

#[test]
fn full_window_rejects_proposals() {
    let mut world = World::new(Setup { window_max: 2, ..Setup::with_voters(3) });
    for number in 1..4 {
        world.submit(0, number);
    }
    assert_eq!(world.nodes[0].rejections, [(batch_id(0, 3), Refusal::Busy)]);
    world.submit(0, 2);
    assert_eq!(world.nodes[0].rejections.len(), 1, "a pending value is not proposed again");
}

#[test]
fn revocation_takes_values_one_message_at_a_time() {
    let mut world = World::new(Setup { message_bytes_max: 1, ..Setup::with_voters(3) });
    for number in 1..6 {
        world.submit(0, number);
    }
    world.deliver_matching(|from, to, message| (from, to) == (replica_id(0), replica_id(1)) && matches!(message, Message::Accept { .. }));
    world.crash(0, 0);
    world.in_flight.clear();
    world.submit(2, 1);
    world.run_for_ms(8_000);
    let values: Vec<BatchId> = world.decided_batches().into_iter().map(|(_, id)| id).collect();
    assert_eq!(values[..2], [batch_id(0, 1), batch_id(2, 1)]);
    assert_eq!(values.len(), 6);
}

#[test]
fn recovery_accepts_every_prefix_of_the_records() {
    let mut world = World::new(Setup::with_voters(3));
    for number in 1..8 {
        world.submit((number % 3) as usize, number);
        world.run_for_ms(150);
    }
    world.crash(1, 0);
    world.submit(0, 20);
    world.run_for_ms(4_000);
    world.restart(1).expect("the replica recovers from its records");
    world.submit(1, 21);
    world.run_for_ms(4_000);
    for i in 0..3 {
        let durable_records = world.nodes[i].disk.durable.clone();
        for n in 0..=durable_records.len() {
            let protocol = recover(&world.setup, i, durable_records[..n].to_vec(), 0).expect("a prefix is consistent");
            // Slots skipped at startup are decided only once their record is durable, as it is in a checkpoint.
            let recovered = recover(&world.setup, i, protocol.checkpoint(), 0).expect("a checkpoint is consistent");
            let recovered_twice = recover(&world.setup, i, recovered.checkpoint(), 0).expect("a checkpoint of a checkpoint is consistent");
            assert_eq!(recovered_twice.checkpoint(), recovered.checkpoint());
        }
    }
}

#[test]
fn recovery_rejects_contradictory_records() {
    let accepted_record = |slot, number| Record::Accepted { slot, value: batch(0, number) };
    let promised_record = |round| Record::Promised {
        owner: replica_id(0),
        span: SlotRange { from: 0, end: 30 },
        ballot: Ballot { round, owner: replica_id(2) },
    };
    let skipped_record = |from, end| Record::Skipped { spans: vec![SlotRange { from, end }] };
    for contradictory_records in [
        vec![accepted_record(0, 1), accepted_record(0, 2)],
        vec![promised_record(1), accepted_record(0, 1)],
        vec![promised_record(1), skipped_record(0, 3)],
        vec![accepted_record(3, 1), skipped_record(0, 6)],
        vec![Record::Promised {
            owner: replica_id(9),
            span: SlotRange { from: 0, end: 3 },
            ballot: Ballot { round: 1, owner: replica_id(2) },
        }],
    ] {
        assert!(recover(&Setup::with_voters(3), 0, contradictory_records.clone(), 0).is_err(), "{contradictory_records:?}");
    }
}

#[test]
fn malformed_messages_are_dropped() {
    let mut world = World::new(Setup::with_voters(3));
    world.submit(0, 1);
    world.run_for_ms(500);
    let huge_range = SlotRange { from: u64::MAX - 1, end: u64::MAX };
    let max_ballot = Ballot { round: u64::MAX, owner: replica_id(1) };
    let slot_values_of = |owner, noops, values| SlotValues { owner, noops, values };
    let catch_up_message = |catch_up| Message::CatchUp { catch_up, next_free_slot: u64::MAX, floor: u64::MAX };
    use concur_decision::slots::CatchUp;
    for message in [
        Message::Accept { slot: u64::MAX, value: batch(0, 9), skipped_ranges: vec![huge_range] },
        Message::Accept { slot: 1, value: Value::Noop, skipped_ranges: vec![] },
        Message::Accept { slot: 2, value: batch(0, 9), skipped_ranges: vec![] },
        Message::Accepted { slot: u64::MAX, skipped_ranges: vec![huge_range, SlotRange { from: 9, end: 3 }] },
        Message::Commit { slot: u64::MAX },
        Message::Decisions { slot_values: slot_values_of(replica_id(9), vec![huge_range], vec![]) },
        Message::Decisions { slot_values: slot_values_of(replica_id(2), vec![huge_range], vec![(u64::MAX - 1, batch(0, 9))]) },
        Message::Prepare { owner: replica_id(9), span: huge_range, ballot: max_ballot },
        Message::Prepare { owner: replica_id(2), span: huge_range, ballot: Ballot { round: 1, owner: replica_id(1) } },
        Message::Prepare { owner: replica_id(2), span: SlotRange { from: 5, end: 5 }, ballot: Ballot { round: 1, owner: replica_id(1) } },
        Message::Promise { owner: replica_id(2), span: huge_range, ballot: max_ballot, end: 0, reports: vec![] },
        Message::Propose {
            span: huge_range,
            ballot: Ballot { round: 1, owner: replica_id(1) },
            slot_values: slot_values_of(replica_id(2), vec![huge_range], vec![]),
        },
        Message::ProposeOk { owner: replica_id(9), span: huge_range, ballot: max_ballot },
        Message::Nack { owner: replica_id(0), span: huge_range, ballot: max_ballot },
        Message::SlotRequest { owner: replica_id(0), span: huge_range },
        Message::ReadResponse { id: ReadId { boot: BootCount(9), number: 9 }, used_below: u64::MAX },
        catch_up_message(CatchUp::Decisions { first: u64::MAX, values: vec![Value::Noop; 3], decided_below: 0 }),
        catch_up_message(CatchUp::Decisions { first: 1, values: vec![], decided_below: u64::MAX }),
        catch_up_message(CatchUp::Request { from: u64::MAX }),
        catch_up_message(CatchUp::Compacted { below: u64::MAX }),
        catch_up_message(CatchUp::Summary { decided_below: u64::MAX, known_below: 4 }),
    ] {
        world.step(0, Input::Receive { from: replica_id(1), message: message.clone() });
        world.step(0, Input::Receive { from: replica_id(7), message });
    }
    assert_eq!(world.decided_batches(), [(0, batch_id(0, 1))]);
}

#[test]
fn observer_does_not_participate() {
    let voters = QuorumSystem::majority(ReplicaSet::first(3));
    let mut world = World::new(Setup::with_voters(3));
    let config = Config { me: replica_id(9), quorums: voters, ..(*world.nodes[0].cx.config).clone() };
    let mut cx = Context::<Mencius>::new(world.now, Rng::new(1), std::sync::Arc::new(config));
    let boot = Boot { records: vec![], mark: world::mark(0), first: None, fresh: true, boot: BootCount(1) };
    let mut protocol = Mencius::recover(boot, &mut cx).expect("an observer starts without records");
    world.submit(1, 1);
    let messages = std::mem::take(&mut world.in_flight);
    for (from, _, message) in messages {
        protocol.step(Input::Receive { from, message }, &mut cx);
    }
    assert!(cx.take_effects().is_empty());
    protocol.step(Input::Submit(batch(9, 1)), &mut cx);
    let effects = cx.take_effects();
    assert!(matches!(effects[..], [Effect::Refuse { reason: Refusal::Redirect(None), .. }]));
}
