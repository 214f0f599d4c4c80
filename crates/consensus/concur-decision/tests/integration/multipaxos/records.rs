//! Tests of recovery from records, and of the contents of checkpoints.

use super::world::{Setup, World, ballot, batch, flexible_quorums, mark, records, recover, replica_id};
use super::world_with_leader;
use concur_base::*;
use concur_decision::multipaxos::{Message, MultiPaxos, Record, SlotReport};
use concur_decision::slots::{CatchUp, StoredSlot, Vote};

#[test]
fn recovery_accepts_every_prefix_of_the_records() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    for number in 0..20 {
        world.submit(leader, number);
        world.deliver_all();
    }
    world.crash(leader, 0);
    world.run_for_ms(4_000);
    let leader = world.leader().expect("a leader is elected");
    for number in 20..30 {
        world.submit(leader, number);
        world.deliver_all();
    }
    for i in 0..3 {
        let durable_records = world.nodes[i].disk.durable.clone();
        for n in 0..=durable_records.len() {
            let protocol = recover(&world.setup, i, durable_records[..n].to_vec(), 0).expect("a prefix is consistent");
            let recovered = recover(&world.setup, i, protocol.checkpoint(), 0).expect("a checkpoint is consistent");
            assert_eq!(recovered.checkpoint(), protocol.checkpoint());
        }
    }
}

#[test]
fn recovery_rejects_contradictory_records() {
    let promised_record = |round| Record::Promised { ballot: ballot(round, 0) };
    let vote = |round, first, number| Record::Accepted { ballot: ballot(round, 0), first, values: vec![batch(0, number)] };
    let slot_record = |slot, state| Record::Slot { slot, state };
    let decided_slot = |number| StoredSlot::Decided { value: batch(0, number) };
    let open_slot = |promised_round, voted_round| {
        let vote = Vote { ballot: ballot(voted_round, 0), value: batch(0, 1) };
        StoredSlot::Open { promised_ballot: ballot(promised_round, 0), vote: Some(vote) }
    };
    for contradictory_records in [
        vec![promised_record(2), promised_record(1)],
        vec![vote(1, 0, 1)],
        vec![promised_record(2), vote(1, 0, 1)],
        vec![promised_record(2), vote(2, 0, 1), vote(2, 0, 2)],
        vec![promised_record(2), vote(2, u64::MAX, 1)],
        vec![promised_record(2), slot_record(3, decided_slot(1)), slot_record(3, decided_slot(2))],
        vec![promised_record(2), slot_record(3, open_slot(1, 2))],
        vec![promised_record(2), slot_record(u64::MAX, decided_slot(1))],
    ] {
        assert!(recover(&Setup::with_voters(3), 0, contradictory_records.clone(), 0).is_err(), "{contradictory_records:?}");
    }
    let later_mark = Mark { frontier: Frontier::slots(Epoch(1), 0), orders: vec![] };
    let mut cx = World::new(Setup::with_voters(3)).nodes.swap_remove(0).cx;
    assert!(
        MultiPaxos::recover(Boot { records: vec![], mark: later_mark, first: None, fresh: false, boot: BootCount(1) }, &mut cx).is_err()
    );
}

#[test]
fn checkpoint_keeps_decisions_beyond_the_applied_state() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    for number in 1..4 {
        world.submit(leader, number);
    }
    world.deliver_all();
    world.compact(leader);
    world.nodes[leader].saved_mark = mark(1);
    world.crash(leader, 0);
    world.restart(leader).expect("the replica recovers from its records");
    assert_eq!(world.nodes[leader].applied_count(), 3, "the decisions beyond the mark are delivered again");
    let protocol = recover(&world.setup, leader, world.nodes[leader].disk.durable.clone(), 9)
        .expect("the replica recovers with a state ahead of its records");
    assert_eq!(protocol.checkpoint().last(), Some(&Record::Base { below: 9 }));
}

#[test]
fn replica_with_state_behind_its_base_fetches_a_snapshot() {
    let stored_records = vec![Record::Promised { ballot: ballot(1, 0) }, Record::Base { below: 5 }];
    let mut world = World::from_records(Setup::with_voters(3), vec![stored_records; 3]);
    for i in [0, 1] {
        world.nodes[i].saved_mark = mark(5);
        world.crash(i, 0);
        world.restart(i).expect("the replica recovers from its records");
    }
    for i in [0, 2] {
        // As a follower, then as the leader.
        world.campaign(i);
        world.run_for_ms(500);
        assert_eq!(world.leader(), Some(i));
        assert!(world.nodes[2].snapshot_requests.iter().all(|&(from, length)| from != replica_id(2) && length == 5));
        assert!(!world.nodes[2].snapshot_requests.is_empty());
        world.nodes[2].snapshot_requests.truncate(1);
        if i == 0 {
            world.crash(0, 0);
            world.restart(0).expect("the replica recovers from its records");
        }
    }
    world.install_snapshot(2);
    world.run_for_ms(500);
    assert_eq!(world.nodes[2].applied_count(), 5);
    world.nodes[2].snapshot_requests.clear();
    world.run_for_ms(500);
    assert!(world.nodes[2].snapshot_requests.is_empty());
}

#[test]
fn recovery_rejects_non_intersecting_quorums() {
    let can_start = |prepare, accept| {
        let setup = Setup { quorums: flexible_quorums(4, prepare, accept), ..Setup::with_voters(4) };
        recover(&setup, 0, vec![], 0).is_ok()
    };
    assert!(can_start(3, 2));
    assert!(can_start(2, 3), "two phase 1 quorums need not intersect");
    assert!(!can_start(2, 2));
}

#[test]
fn messages_and_records_round_trip() {
    let id = ReadId { boot: BootCount(3), number: 4 };
    let leader_ballot = ballot(7, 2);
    let values = vec![batch(1, 5), Value::Noop];
    let reports = vec![
        SlotReport { slot: 3, ballot: Some(leader_ballot), value: Value::Noop },
        SlotReport { slot: 4, ballot: None, value: batch(0, 1) },
    ];
    for message in [
        Message::PrePrepare { attempt: 1 },
        Message::PrePrepareResponse { attempt: 1, is_granted: true, round: 2, base: 3, decided_below: 4 },
        Message::Prepare { ballot: leader_ballot, from: 3, is_transfer: true },
        Message::Promise { ballot: leader_ballot, from: 3, reports, next_slot: Some(9), base: 2 },
        Message::StaleBallot { ballot: leader_ballot },
        Message::TimeoutNow { ballot: leader_ballot },
        Message::Accept { ballot: leader_ballot, first: 4, values: values.clone(), decided_below: 3 },
        Message::Accepted { ballot: leader_ballot, first: 4, count: 2 },
        Message::Heartbeat { ballot: leader_ballot, round: 2, decided_below: 5, first_new_slot: 6 },
        Message::HeartbeatResponse { ballot: leader_ballot, round: 2, decided_below: 5 },
        Message::Decided { ballot: leader_ballot, decided_below: 5 },
        Message::ReadIndexRequest { id },
        Message::ReadIndexResponse { id, ballot: leader_ballot, decided_below: 5 },
        Message::ReadIndexRejected { id },
        Message::CatchUp(CatchUp::Request { from: 3 }),
    ] {
        assert_eq!(Message::from_bytes(&message.to_bytes()), Ok(message));
    }
    let base = Record::Base { below: 3 };
    let slot = Record::Slot { slot: 3, state: StoredSlot::Decided { value: Value::Noop } };
    let votes = Record::Accepted { ballot: leader_ballot, first: 4, values };
    for record in records(leader_ballot, &[(2, leader_ballot, 1)]).into_iter().chain([base, slot, votes]) {
        assert_eq!(Record::from_bytes(&record.to_bytes()), Ok(record));
    }
    assert_eq!(Mark::<()>::from_bytes(&mark(3).to_bytes()), Ok(mark(3)));
}
