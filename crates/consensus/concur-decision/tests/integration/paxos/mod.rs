//! Tests of each rule of classic Paxos.

mod world;

use crate::common::{Setup, batch, mark, replica_id, sent_messages};
use concur_base::*;
use concur_decision::paxos::{self, BallotRange, Decision, Message, Paxos, Proposal, Record, ReportedVote};
use concur_decision::slots::{CatchUp, Vote};
use world::{SingleReplica, World, ballot};

fn ballot_ranges(first: u64, count: u64, ballot: Ballot) -> Vec<BallotRange> {
    vec![BallotRange { first, count, ballot }]
}

fn prepare(slot: u64, ballot: Ballot) -> Message {
    Message::Prepare { ranges: ballot_ranges(slot, 1, ballot) }
}

fn accept(slot: u64, ballot: Ballot, value: Value) -> Message {
    Message::Accept { noops: Vec::new(), proposals: vec![Proposal { slot, vote: Vote { ballot, value } }] }
}

fn promise(slot: u64, ballot: Ballot) -> Message {
    Message::Promise { promised_ranges: ballot_ranges(slot, 1, ballot), votes: Vec::new() }
}

fn promise_with_vote(slot: u64, ballot: Ballot, vote: Vote) -> Message {
    Message::Promise { promised_ranges: Vec::new(), votes: vec![ReportedVote { slot, ballot, vote }] }
}

fn rejection(slot: u64, requested_ballot: Ballot, promised_ballot: Ballot) -> Message {
    Message::Nack { rejections: vec![paxos::Rejection { slot, requested_ballot, promised_ballot }] }
}

/// The first of three replicas, with one pending value in slot 0.
fn proposer() -> SingleReplica {
    let mut replica = SingleReplica::new(&Setup::with_voters(3), 0, Vec::new());
    let effects = replica.step(Input::Submit(batch(0, 0)));
    assert!(matches!(&effects[0], Effect::Persist(Record::Promised { ranges }) if *ranges == ballot_ranges(0, 1, ballot(2, 0))));
    assert_eq!(sent_messages(&effects), [prepare(0, ballot(2, 0))]);
    replica
}

#[test]
fn vote_raises_the_promised_ballot() {
    let mut replica = SingleReplica::new(&Setup::with_voters(3), 0, Vec::new());
    let high_ballot = ballot(5, 1);
    assert_eq!(
        replica.responses_to(1, accept(0, high_ballot, batch(1, 0))),
        [Message::Accepted { accepted_ranges: ballot_ranges(0, 1, high_ballot) }]
    );
    let low_ballot = ballot(4, 2);
    assert_eq!(replica.responses_to(2, prepare(0, low_ballot)), [rejection(0, low_ballot, high_ballot)]);
    assert_eq!(replica.responses_to(2, accept(0, low_ballot, batch(2, 0))), [rejection(0, low_ballot, high_ballot)]);
}

#[test]
fn promise_is_binding_and_repeatable() {
    let mut replica = SingleReplica::new(&Setup::with_voters(3), 0, Vec::new());
    let (low_ballot, high_ballot) = (ballot(1, 1), ballot(1, 2));
    assert_eq!(replica.responses_to(1, prepare(0, low_ballot)), [promise(0, low_ballot)]);
    assert_eq!(replica.responses_to(2, prepare(0, high_ballot)), [promise(0, high_ballot)]);
    assert_eq!(replica.responses_to(1, accept(0, low_ballot, batch(1, 0))), [rejection(0, low_ballot, high_ballot)]);
    let repeat_effects = replica.receive(2, prepare(0, high_ballot));
    assert!(!repeat_effects.iter().any(|effect| matches!(effect, Effect::Persist(_))));
    assert_eq!(sent_messages(&repeat_effects), [promise(0, high_ballot)]);
}

#[test]
fn phase_2_takes_the_highest_vote_not_promise() {
    let mut records = vec![Record::Promised { ranges: ballot_ranges(0, 1, ballot(7, 0)) }];
    records.insert(0, Record::Accepted { slot: 0, vote: Vote { ballot: ballot(1, 0), value: batch(0, 9) } });
    let mut replica = SingleReplica::new(&Setup::with_voters(5), 0, records);
    let mut sent_requests = Vec::new();
    for _ in 0..20 {
        sent_requests = sent_messages(&replica.step(Input::Expired(concur_decision::paxos::Timer::Tick)));
        if matches!(sent_requests.first(), Some(Message::Prepare { .. })) {
            break;
        }
    }
    let own_ballot = ballot(8, 0);
    assert_eq!(sent_requests[0], prepare(0, own_ballot));
    let vote = |round, owner| Vote { ballot: ballot(round, owner), value: batch(owner, 9) };
    // Its own vote was at (1, 0). The others were at (3, 2) and (2, 1), and the latter voter had promised a higher ballot.
    assert!(replica.responses_to(0, promise_with_vote(0, own_ballot, vote(1, 0))).is_empty());
    assert!(replica.responses_to(2, promise_with_vote(0, own_ballot, vote(3, 2))).is_empty());
    let requests = replica.responses_to(1, promise_with_vote(0, own_ballot, vote(2, 1)));
    assert_eq!(requests, [accept(0, own_ballot, batch(2, 9))]);
}

#[test]
fn single_write_takes_two_round_trips_anywhere() {
    for voters in [1, 2, 3, 5] {
        for site in 0..voters {
            let mut world = World::with_voters(voters);
            for number in 0..10 {
                world.submit(site, number);
                world.run_hops(3);
                assert_eq!(world.decision_count(&batch(site, number)), usize::from(voters == 1));
                world.run_hops(1);
                assert_eq!(world.decision_count(&batch(site, number)), 1);
                world.run_for_ms(1_000);
            }
            let noop_count = world.chosen_values.values().filter(|value| value.is_noop()).count();
            assert!(noop_count <= 4 * voters, "{noop_count} no-ops: a single proposer wastes no slots");
        }
    }
}

#[test]
fn concurrent_proposers_do_not_delay_each_other() {
    let mut world = World::with_voters(3);
    for number in 0..20 {
        (0..3).for_each(|site| world.submit(site, number));
        world.run_hops(4);
        assert!((0..3).all(|site| world.decision_count(&batch(site, number)) == 1));
    }
    assert_eq!(world.trace_note_counts.get("own value moved to another slot"), None);
    world.run_for_ms(3_000);
    assert!((0..60).all(|slot| world.chosen_values.contains_key(&slot)));
}

#[test]
fn busy_replica_does_not_wait_for_idle_or_dead_ones() {
    let mut world = World::with_voters(5);
    world.crash(3, 0);
    for number in 0..20 {
        world.submit(4, number);
        world.run_hops(4);
        let end =
            world.chosen_values.iter().find(|(_, value)| **value == batch(4, number)).map(|(&slot, _)| slot).expect("the batch is decided");
        assert!(world.nodes[4].applied_count() > end, "all earlier slots are decided too");
        if number % 5 == 0 {
            world.submit(0, number);
            world.run_hops(4);
        }
    }
}

#[test]
fn distant_replica_is_not_starved() {
    let mut world = World::with_voters(3);
    world.submit(0, 0);
    for next in 0..1000 {
        for site in 1..3 {
            world.submit(site, next);
        }
        // The links of replica 0 deliver once in 100 ms.
        (1..=4).for_each(|hop| world.run_hop_except(|from, to| (4 * next + hop) % 100 != 0 && [from, to].contains(&replica_id(0))));
    }
    assert_eq!(world.decision_count(&batch(0, 0)), 1);
    assert!(world.trace_note_counts["own value moved to another slot"] <= 12);
}

#[test]
fn rejected_value_moves_unless_phase_2_has_started() {
    let (own_ballot, other_ballot) = (ballot(2, 0), ballot(3, 1));
    let mut replica = proposer();
    assert!(replica.responses_to(1, rejection(0, own_ballot, other_ballot)).is_empty(), "a quorum is still possible without this voter");
    let responses = replica.responses_to(2, rejection(0, own_ballot, other_ballot));
    assert!(matches!(&responses[0], Message::Prepare { ranges } if ranges.last().is_some_and(|last| last.first > 0)));

    let mut replica = proposer();
    replica.responses_to(0, promise(0, own_ballot));
    assert_eq!(replica.responses_to(1, promise(0, own_ballot)), [accept(0, own_ballot, batch(0, 0))]);
    assert!(replica.responses_to(1, rejection(0, own_ballot, other_ballot)).is_empty());
    assert!(replica.responses_to(2, rejection(0, own_ballot, other_ballot)).is_empty(), "the value may still be chosen in its slot");
    // The value moves once the slot is known to have another.
    let responses_to_decision =
        replica.responses_to(1, Message::Decided { decided_ranges: Vec::new(), values: vec![Decision { slot: 0, value: batch(1, 0) }] });
    assert!(matches!(&responses_to_decision[0], Message::Prepare { ranges } if ranges.last().is_some_and(|last| last.first > 0)));
}

#[test]
fn prepare_is_sent_once_the_ballot_is_durable() {
    let mut world = World::with_voters(3);
    world.nodes[0].has_instant_sync = false;
    world.submit(0, 0);
    world.run_for_ms(300);
    assert!(world.nodes[1].disk.durable.is_empty() && world.chosen_values.is_empty());
    world.nodes[0].has_instant_sync = true;
    world.sync(0);
    world.run_for_ms(100);
    assert_eq!(world.decision_count(&batch(0, 0)), 1);
}

#[test]
fn ballots_are_not_reused_after_a_restart() {
    let mut world = World::with_voters(3);
    world.isolate(&[0]);
    world.submit(0, 0);
    world.run_for_ms(50);
    for _ in 0..3 {
        let ballots = |records: &[Record]| -> Vec<Ballot> {
            let ranges_per_record = records.iter().filter_map(|record| match record {
                Record::Promised { ranges } => Some(ranges.clone()),
                _ => None,
            });
            ranges_per_record
                .flatten()
                .filter(|range| (range.first..range.first + range.count).contains(&0))
                .map(|range| range.ballot)
                .collect()
        };
        let ballots_before = ballots(&world.nodes[0].disk.durable);
        world.crash(0, 0);
        world.restart(0).unwrap();
        world.run_for_ms(20_000);
        let ballots_after = ballots(&world.nodes[0].disk.durable);
        assert!(ballots_after.len() > ballots_before.len());
        assert!(ballots_after.windows(2).all(|pair| pair[0] < pair[1]), "{ballots_after:?}");
    }
}

#[test]
fn slots_of_a_crashed_proposer_are_recovered() {
    // The proposer prepared the slot, but no replica voted: the slot becomes a no-op.
    let mut world = World::with_voters(3);
    world.submit(2, 0);
    world.run_hops(1);
    world.crash(2, 0);
    world.run_for_ms(5_000);
    assert!(world.chosen_values[&2].is_noop());
    assert!(world.trace_note_counts["hole filled with a no-op"] > 0);
    // One other replica voted: the slot gets that value.
    let mut world = World::with_voters(3);
    world.submit(2, 0);
    world.run_hops(2);
    world.isolate(&[1]);
    world.run_hops(1);
    world.crash(2, 0);
    world.cut_links.clear();
    world.run_for_ms(5_000);
    assert_eq!(world.chosen_values[&2], batch(2, 0));
    assert!(world.trace_note_counts["hole recovered with a value"] > 0);
}

#[test]
fn read_waits_for_slots_with_votes_of_a_quorum() {
    let mut world = World::with_voters(3);
    world.submit(0, 0);
    world.run_for_ms(500);
    let id = world.read(2, 0);
    world.run_for_ms(100);
    assert_eq!(world.nodes[2].granted_reads, [(id, 1)]);
}

#[test]
fn idle_group_sends_nothing() {
    let mut world = World::with_voters(3);
    for number in 0..5 {
        (0..3).for_each(|site| world.submit(site, number));
        world.run_for_ms(100);
    }
    world.run_for_ms(5_000);
    assert!(world.nodes.iter().all(|node| node.timers.is_empty()));
    let decision_count = world.nodes[0].applied_count();
    assert!(world.nodes.iter().all(|node| node.applied_count() == decision_count));
}

#[test]
fn checkpoint_is_equivalent_to_all_records() {
    let mut world = World::with_voters(3);
    for number in 0..30 {
        (0..3).filter(|&site| (number + site as u64).is_multiple_of(2)).for_each(|site| world.submit(site, number));
        let i = (number % 3) as usize;
        if number % 4 == 1 {
            world.crash(i, 0);
        }
        world.run_hops(2);
        if number % 4 == 3 {
            world.crash((i + 1) % 3, 0);
            world.restart((i + 1) % 3).unwrap();
        }
        for node in world.nodes.iter().filter(|node| node.protocol.is_some()) {
            let checkpoint = node.protocol.as_ref().expect("the replica is running").checkpoint();
            let recover = |records| SingleReplica::new(&Setup::with_voters(3), 0, records).protocol.checkpoint();
            assert_eq!(recover(node.disk.durable.clone()), recover(checkpoint.clone()));
            assert_eq!(recover(checkpoint.clone()), checkpoint);
        }
        let crashed_replicas: Vec<usize> = (0..3).filter(|&i| world.nodes[i].protocol.is_none()).collect();
        crashed_replicas.into_iter().for_each(|i| world.restart(i).unwrap());
    }
}

#[test]
fn recovery_rejects_contradictory_records() {
    let promised_record = |round| Record::Promised { ranges: ballot_ranges(3, 1, ballot(round, 1)) };
    let vote = |round| Record::Accepted { slot: 3, vote: Vote { ballot: ballot(round, 1), value: batch(1, 0) } };
    for records in [
        vec![promised_record(2), promised_record(1)],
        vec![promised_record(2), vote(1)],
        vec![Record::Chosen { slot: 3 }],
        vec![vote(1), Record::Chosen { slot: 3 }, vote(2)],
        vec![vote(1), Record::Chosen { slot: 3 }, Record::Decided { slot: 3, value: Value::Noop }],
        vec![Record::Promised { ranges: ballot_ranges(u64::MAX, 2, ballot(1, 1)) }],
    ] {
        assert!(World::recover(&Setup::with_voters(3), 0, records, mark(0, ())).is_err());
    }
}

#[test]
fn lagging_replica_fetches_a_snapshot() {
    let decided_record = |slot| Record::Decided { slot, value: batch(1, slot) };
    let mut current_replica =
        SingleReplica::new(&Setup { retained_bytes_max: 0, ..Setup::with_voters(3) }, 0, (0..10).map(decided_record).collect());
    current_replica.step(Input::Floor(Frontier::slots(Epoch(0), 8)));
    let compacted_notice = Message::CatchUp(CatchUp::Compacted { below: 8 });
    assert_eq!(current_replica.responses_to(1, prepare(2, ballot(3, 1))), std::slice::from_ref(&compacted_notice));
    assert_eq!(current_replica.responses_to(1, Message::CatchUp(CatchUp::Request { from: 2 })), std::slice::from_ref(&compacted_notice));

    let mut lagging_replica = SingleReplica::new(&Setup::with_voters(3), 1, Vec::new());
    let id = batch(1, 77).id().expect("a batch has an id");
    lagging_replica.step(Input::Submit(batch(1, 77)));
    let effects = lagging_replica.receive(0, compacted_notice);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Fetch { from, .. } if *from == replica_id(0))));
    let mark = Mark { frontier: Frontier::slots(Epoch(0), 8), orders: Vec::new() };
    let effects = lagging_replica.step(Input::Installed(mark));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Refuse { id: lost_id, reason: Refusal::Lost } if *lost_id == id)));
    assert_eq!(lagging_replica.protocol.inspect().undecided, 0);
}

#[test]
fn responses_are_split_at_the_message_size() {
    let decided_record = |slot| Record::Decided { slot, value: batch(1, slot) };
    let setup = Setup { message_bytes_max: 2 * batch(1, 0).size_bytes(), ..Setup::with_voters(3) };
    let mut replica = SingleReplica::new(&setup, 0, (0..5).map(decided_record).collect());
    let responses = replica.responses_to(1, Message::Prepare { ranges: ballot_ranges(0, 6, ballot(3, 1)) });
    let values = |message: &Message| if let Message::Decided { values, .. } = message { values.len() } else { 0 };
    assert_eq!(responses.iter().map(values).filter(|&count| count > 0).collect::<Vec<_>>(), [2, 2, 1]);
    assert!(responses.contains(&promise(5, ballot(3, 1))));
}

#[test]
fn proposals_beyond_the_window_are_rejected() {
    let mut replica = SingleReplica::new(&Setup::with_voters(3), 0, Vec::new());
    let rejection_in = |effects: Vec<Effect<Paxos>>| {
        effects.into_iter().find_map(|effect| if let Effect::Refuse { reason, .. } = effect { Some(reason) } else { None })
    };
    for number in 0..8 {
        assert_eq!(rejection_in(replica.step(Input::Submit(batch(0, number)))), None);
    }
    assert_eq!(rejection_in(replica.step(Input::Submit(batch(0, 8)))), Some(Refusal::Busy));
    assert_eq!(rejection_in(replica.step(Input::Submit(batch(0, 7)))), None, "the batch is already pending");
    let mut observer = SingleReplica::new(&Setup::with_voters(3), 7, Vec::new());
    assert_eq!(rejection_in(observer.step(Input::Submit(batch(7, 0)))), Some(Refusal::Redirect(None)));
    assert!(observer.receive(0, prepare(0, ballot(1, 0))).is_empty());
}

#[test]
fn malformed_messages_are_dropped() {
    let mut replica = proposer();
    let (huge, own_ballot) = (u64::MAX, ballot(2, 0));
    let catch_up_messages = [
        CatchUp::Summary { decided_below: huge, known_below: huge },
        CatchUp::Summary { decided_below: 9, known_below: 3 },
        CatchUp::Decisions { first: huge, values: vec![Value::Noop; 3], decided_below: huge },
        CatchUp::Compacted { below: huge },
        CatchUp::Request { from: huge },
    ];
    let messages = [
        prepare(huge, ballot(1, 1)),
        prepare(3, ballot(1, 2)),
        prepare(3, ballot(0, 1)),
        prepare(3, ballot(huge, 1)),
        Message::Prepare { ranges: ballot_ranges(3, huge, ballot(1, 1)) },
        Message::Prepare { ranges: vec![BallotRange { first: 3, count: 4096, ballot: ballot(1, 1) }; 3] },
        Message::Prepare { ranges: ballot_ranges(3, 0, ballot(1, 1)) },
        Message::Promise { promised_ranges: ballot_ranges(0, huge, own_ballot), votes: Vec::new() },
        promise_with_vote(huge, own_ballot, Vote { ballot: ballot(1, 1), value: Value::Noop }),
        promise_with_vote(0, own_ballot, Vote { ballot: ballot(9, 1), value: Value::Noop }),
        accept(huge, ballot(1, 1), batch(1, 0)),
        accept(3, ballot(4, 2), batch(1, 0)),
        Message::Accept { noops: ballot_ranges(huge, 2, ballot(1, 1)), proposals: Vec::new() },
        Message::Accepted { accepted_ranges: ballot_ranges(huge - 1, 9, own_ballot) },
        rejection(0, own_ballot, ballot(huge, 1)),
        Message::Decided { decided_ranges: ballot_ranges(huge, 9, own_ballot), values: Vec::new() },
        Message::Decided { decided_ranges: Vec::new(), values: vec![Decision { slot: huge, value: Value::Noop }] },
        Message::ValueRequest { decided_ranges: ballot_ranges(huge, 9, own_ballot) },
        Message::ReadResponse { id: ReadId { boot: BootCount(1), number: 1 }, voted_below: huge },
    ];
    let checkpoint_before = replica.protocol.checkpoint();
    for message in messages.into_iter().chain(catch_up_messages.map(Message::CatchUp)) {
        assert!(replica.receive(1, message.clone()).is_empty(), "{message:?}");
    }
    assert!(replica.receive(9, prepare(3, ballot(1, 9))).is_empty(), "from a non-member");
    assert_eq!(replica.protocol.checkpoint(), checkpoint_before);
    // No correct proposer sends two values at one ballot; the first vote stands.
    replica.receive(1, accept(3, ballot(4, 1), batch(1, 0)));
    assert!(sent_messages(&replica.receive(1, accept(3, ballot(4, 1), batch(1, 1)))).is_empty());
}
