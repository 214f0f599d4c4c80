//! Tests of each rule of classic Paxos.

mod world;

use concur_core::*;
use concur_decision::paxos::{self, BallotRange, Decision, Message, Paxos, Proposal, Record, ReportedVote};
use concur_decision::slots::{CatchUp, Vote};
use std::time::Duration;
use world::{ELECTION, HEARTBEAT, SingleCore, World, ballot, batch, boot, config, replica_id, sent};

fn stretch(first: u64, count: u64, ballot: Ballot) -> Vec<BallotRange> {
    vec![BallotRange { first, count, ballot }]
}

fn prepare(slot: u64, ballot: Ballot) -> Message {
    Message::Prepare { ranges: stretch(slot, 1, ballot) }
}

fn accept(slot: u64, ballot: Ballot, value: Value) -> Message {
    Message::Accept { noops: Vec::new(), proposals: vec![Proposal { slot, vote: Vote { ballot, value } }] }
}

fn promise(slot: u64, ballot: Ballot) -> Message {
    Message::Promise { promised: stretch(slot, 1, ballot), votes: Vec::new() }
}

fn promise_with(slot: u64, ballot: Ballot, vote: Vote) -> Message {
    Message::Promise { promised: Vec::new(), votes: vec![ReportedVote { slot, ballot, vote }] }
}

fn rejection(slot: u64, requested: Ballot, promised: Ballot) -> Message {
    Message::Nack { rejections: vec![paxos::Rejection { slot, requested, promised }] }
}

/// The first of three replicas, with one pending value in slot 0.
fn proposer() -> SingleCore {
    let mut replica = SingleCore::new(config(3, 0), boot(Vec::new(), 0));
    let effects = replica.step(Input::Submit(batch(0, 0)));
    assert!(matches!(&effects[0], Effect::Persist(Record::Promised { ranges }) if *ranges == stretch(0, 1, ballot(2, 0))));
    assert_eq!(sent(&effects), [prepare(0, ballot(2, 0))]);
    replica
}

#[test]
fn vote_raises_the_promised_ballot() {
    let mut replica = SingleCore::new(config(3, 0), boot(Vec::new(), 0));
    let high = ballot(5, 1);
    assert_eq!(replica.responses_to(1, accept(0, high, batch(1, 0))), [Message::Accepted { voted: stretch(0, 1, high) }]);
    let low = ballot(4, 2);
    assert_eq!(replica.responses_to(2, prepare(0, low)), [rejection(0, low, high)]);
    assert_eq!(replica.responses_to(2, accept(0, low, batch(2, 0))), [rejection(0, low, high)]);
}

#[test]
fn promise_is_binding_and_repeatable() {
    let mut replica = SingleCore::new(config(3, 0), boot(Vec::new(), 0));
    let (low, high) = (ballot(1, 1), ballot(1, 2));
    assert_eq!(replica.responses_to(1, prepare(0, low)), [promise(0, low)]);
    assert_eq!(replica.responses_to(2, prepare(0, high)), [promise(0, high)]);
    assert_eq!(replica.responses_to(1, accept(0, low, batch(1, 0))), [rejection(0, low, high)]);
    let repeated = replica.receive(2, prepare(0, high));
    assert!(!repeated.iter().any(|effect| matches!(effect, Effect::Persist(_))));
    assert_eq!(sent(&repeated), [promise(0, high)]);
}

#[test]
fn phase_2_takes_the_highest_vote_not_promise() {
    let mut records = vec![Record::Promised { ranges: stretch(0, 1, ballot(7, 0)) }];
    records.insert(0, Record::Accepted { slot: 0, vote: Vote { ballot: ballot(1, 0), value: batch(0, 9) } });
    let mut replica = SingleCore::new(config(5, 0), boot(records, 0));
    let mut requested = Vec::new();
    for _ in 0..20 {
        requested = sent(&replica.step(Input::Expired(concur_decision::paxos::Timer::Tick)));
        if matches!(requested.first(), Some(Message::Prepare { .. })) {
            break;
        }
    }
    let own_ballot = ballot(8, 0);
    assert_eq!(requested[0], prepare(0, own_ballot));
    let vote = |round, owner| Vote { ballot: ballot(round, owner), value: batch(owner, 9) };
    // Its own vote was at (1, 0). The others were at (3, 2) and (2, 1), and the latter voter had promised a higher ballot.
    assert!(replica.responses_to(0, promise_with(0, own_ballot, vote(1, 0))).is_empty());
    assert!(replica.responses_to(2, promise_with(0, own_ballot, vote(3, 2))).is_empty());
    let requests = replica.responses_to(1, promise_with(0, own_ballot, vote(2, 1)));
    assert_eq!(requests, [accept(0, own_ballot, batch(2, 9))]);
}

#[test]
fn single_write_takes_two_round_trips_anywhere() {
    for voters in [1, 2, 3, 5] {
        for site in 0..voters {
            let mut world = World::new(voters);
            for number in 0..10 {
                let start = world.now;
                world.submit(site, number);
                world.run(HEARTBEAT * 10);
                let (_, at) = world.nodes[site].decided.values().find(|(value, _)| *value == batch(site, number)).expect("decided");
                assert_eq!(at.since(start), Duration::from_millis(if voters == 1 { 0 } else { 4 }));
            }
            let noops = world.chosen.values().filter(|value| value.is_noop()).count();
            assert!(noops <= 4 * voters, "{noops} no-ops: a single proposer wastes no slots");
        }
    }
}

#[test]
fn concurrent_proposers_do_not_delay_each_other() {
    let mut world = World::new(3);
    for number in 0..20 {
        let start = world.now;
        (0..3).for_each(|site| world.submit(site, number));
        world.run(Duration::from_millis(4));
        for site in 0..3 {
            let (value, at) = world.nodes[site].decided.values().find(|(value, _)| *value == batch(site, number)).expect("decided");
            assert_eq!((world.times_decided(value), at.since(start)), (1, Duration::from_millis(4)));
        }
    }
    assert_eq!(world.notes.get("own value moved to another slot"), None);
    world.run(ELECTION * 3);
    assert!((0..60).all(|slot| world.chosen.contains_key(&slot)));
}

#[test]
fn busy_replica_does_not_wait_for_idle_or_dead_ones() {
    let mut world = World::new(5);
    world.crash(3);
    for number in 0..20 {
        world.submit(4, number);
        world.run(Duration::from_millis(4));
        let end = world.chosen.iter().find(|(_, value)| **value == batch(4, number)).map(|(&slot, _)| slot).expect("decided");
        assert!((0..=end).all(|slot| world.nodes[4].decided.contains_key(&slot)), "all earlier slots are decided too");
        if number % 5 == 0 {
            world.submit(0, number);
            world.run(Duration::from_millis(4));
        }
    }
}

#[test]
fn distant_replica_is_not_starved() {
    let mut world = World::new(3);
    world.delay = |from, to| Duration::from_millis(if from == replica_id(0) || to == replica_id(0) { 100 } else { 1 });
    world.submit(0, 0);
    for next in 0..1000 {
        for site in 1..3 {
            world.submit(site, next);
        }
        world.run(Duration::from_millis(4));
    }
    assert_eq!(world.times_decided(&batch(0, 0)), 1);
    assert!(world.notes["own value moved to another slot"] <= 12);
}

#[test]
fn rejected_value_moves_unless_phase_2_has_started() {
    let (own_ballot, other_ballot) = (ballot(2, 0), ballot(3, 1));
    let mut replica = proposer();
    assert!(replica.responses_to(1, rejection(0, own_ballot, other_ballot)).is_empty(), "a quorum is still possible without this voter");
    let moved = replica.responses_to(2, rejection(0, own_ballot, other_ballot));
    assert!(matches!(&moved[0], Message::Prepare { ranges } if ranges.last().is_some_and(|last| last.first > 0)));

    let mut replica = proposer();
    replica.responses_to(0, promise(0, own_ballot));
    assert_eq!(replica.responses_to(1, promise(0, own_ballot)), [accept(0, own_ballot, batch(0, 0))]);
    assert!(replica.responses_to(1, rejection(0, own_ballot, other_ballot)).is_empty());
    assert!(replica.responses_to(2, rejection(0, own_ballot, other_ballot)).is_empty(), "the value may still be chosen in its slot");
    // The value moves once the slot is known to have another.
    let learned = replica.responses_to(1, Message::Decided { chosen: Vec::new(), values: vec![Decision { slot: 0, value: batch(1, 0) }] });
    assert!(matches!(&learned[0], Message::Prepare { ranges } if ranges.last().is_some_and(|last| last.first > 0)));
}

#[test]
fn prepare_is_sent_once_the_ballot_is_durable() {
    let mut world = World::new(3);
    world.nodes[0].stalled = true;
    world.submit(0, 0);
    world.run(HEARTBEAT * 3);
    assert!(world.nodes[1].disk.durable.is_empty() && world.chosen.is_empty());
    world.sync(0);
    world.run(HEARTBEAT);
    assert_eq!(world.times_decided(&batch(0, 0)), 1);
}

#[test]
fn ballots_are_not_reused_after_a_restart() {
    let mut world = World::new(3);
    world.isolated.insert(replica_id(0));
    world.submit(0, 0);
    world.run(HEARTBEAT / 2);
    for _ in 0..3 {
        let ballots = |records: &[Record]| -> Vec<Ballot> {
            let stretches = records.iter().filter_map(|record| match record {
                Record::Promised { ranges } => Some(ranges.clone()),
                _ => None,
            });
            stretches
                .flatten()
                .filter(|stretch| (stretch.first..stretch.first + stretch.count).contains(&0))
                .map(|stretch| stretch.ballot)
                .collect()
        };
        let before = ballots(&world.nodes[0].disk.durable);
        world.crash(0);
        world.restart(0);
        world.run(ELECTION * 20);
        let after = ballots(&world.nodes[0].disk.durable);
        assert!(after.len() > before.len());
        assert!(after.windows(2).all(|pair| pair[0] < pair[1]), "{after:?}");
    }
}

#[test]
fn slots_of_a_dead_proposer_are_finished() {
    // The proposer prepared the slot, but no replica voted: the slot becomes a no-op.
    let mut world = World::new(3);
    world.submit(2, 0);
    world.run(Duration::from_millis(1));
    world.crash(2);
    world.run(ELECTION * 5);
    assert!(world.chosen[&2].is_noop());
    assert!(world.notes["hole finished with a no-op"] > 0);
    // One other replica voted: the slot gets that value.
    let mut world = World::new(3);
    world.submit(2, 0);
    world.run(Duration::from_millis(2));
    world.isolated.insert(replica_id(1));
    world.run(Duration::from_millis(1));
    world.crash(2);
    world.isolated.clear();
    world.run(ELECTION * 5);
    assert_eq!(world.chosen[&2], batch(2, 0));
    assert!(world.notes["hole finished with a value"] > 0);
}

#[test]
fn read_waits_for_slots_with_votes_of_a_quorum() {
    let mut world = World::new(3);
    world.submit(0, 0);
    world.run(HEARTBEAT * 5);
    let id = ReadId { boot: BootCount(1), number: 0 };
    world.step(2, Input::Read { id, footprint: Footprint::Everything });
    world.run(HEARTBEAT);
    assert_eq!(world.nodes[2].reads, [(id, Frontier::slots(Epoch(0), 1))]);
}

#[test]
fn idle_group_sends_nothing() {
    let mut world = World::new(3);
    for number in 0..5 {
        (0..3).for_each(|site| world.submit(site, number));
        world.run(HEARTBEAT);
    }
    world.run(ELECTION * 5);
    assert!(world.nodes.iter().all(|node| node.timers.is_empty()));
    let all = world.nodes[0].decided.len();
    assert!(world.nodes.iter().all(|node| node.decided.len() == all));
}

#[test]
fn checkpoint_is_equivalent_to_all_records() {
    let mut world = World::new(3);
    for number in 0..30 {
        (0..3).filter(|&site| (number + site as u64).is_multiple_of(2)).for_each(|site| world.submit(site, number));
        let i = (number % 3) as usize;
        if number % 4 == 1 {
            world.crash(i);
        }
        world.run(HEARTBEAT / 50);
        if number % 4 == 3 {
            world.restart((number as usize + 1) % 3);
        }
        for node in world.nodes.iter().filter(|node| node.core.is_some()) {
            let kept = node.core.as_ref().expect("lives").checkpoint();
            let recover = |records| SingleCore::new(config(3, 0), boot(records, 0)).core.checkpoint();
            assert_eq!(recover(node.disk.durable.clone()), recover(kept.clone()));
            assert_eq!(recover(kept.clone()), kept);
        }
        let dead: Vec<usize> = (0..3).filter(|&i| world.nodes[i].core.is_none()).collect();
        dead.into_iter().for_each(|i| world.restart(i));
    }
}

#[test]
fn recovery_rejects_contradictory_records() {
    let joined = |round| Record::Promised { ranges: stretch(3, 1, ballot(round, 1)) };
    let vote = |round| Record::Accepted { slot: 3, vote: Vote { ballot: ballot(round, 1), value: batch(1, 0) } };
    for records in [
        vec![joined(2), joined(1)],
        vec![joined(2), vote(1)],
        vec![Record::Chosen { slot: 3 }],
        vec![vote(1), Record::Chosen { slot: 3 }, vote(2)],
        vec![vote(1), Record::Chosen { slot: 3 }, Record::Decided { slot: 3, value: Value::Noop }],
        vec![Record::Promised { ranges: stretch(u64::MAX, 2, ballot(1, 1)) }],
    ] {
        let mut cx = Context::<Paxos>::new(Time(0), Rng::new(1), std::sync::Arc::new(config(3, 0)));
        assert!(Paxos::recover(boot(records, 0), &mut cx).is_err());
    }
}

#[test]
fn lagging_replica_fetches_a_snapshot() {
    let decided = |slot| Record::Decided { slot, value: batch(1, slot) };
    let mut up_to_date = SingleCore::new(Config { retained_bytes_max: 0, ..config(3, 0) }, boot((0..10).map(decided).collect(), 0));
    up_to_date.step(Input::Floor(Frontier::slots(Epoch(0), 8)));
    let forgotten = Message::CatchUp(CatchUp::Compacted { below: 8 });
    assert_eq!(up_to_date.responses_to(1, prepare(2, ballot(3, 1))), std::slice::from_ref(&forgotten));
    assert_eq!(up_to_date.responses_to(1, Message::CatchUp(CatchUp::Request { from: 2 })), std::slice::from_ref(&forgotten));

    let mut lagging = SingleCore::new(config(3, 1), boot(Vec::new(), 0));
    let id = batch(1, 77).id().expect("a batch");
    lagging.step(Input::Submit(batch(1, 77)));
    let effects = lagging.receive(0, forgotten);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Fetch { from, .. } if *from == replica_id(0))));
    let mark = Mark { frontier: Frontier::slots(Epoch(0), 8), orders: Vec::new() };
    let effects = lagging.step(Input::Installed(mark));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Refuse { id: lost, reason: Refusal::Lost } if *lost == id)));
    assert_eq!(lagging.core.inspect().undecided, 0);
}

#[test]
fn responses_are_split_at_the_message_size() {
    let decided = |slot| Record::Decided { slot, value: batch(1, slot) };
    let limited = Config { message_bytes_max: 2 * batch(1, 0).size_bytes(), ..config(3, 0) };
    let mut replica = SingleCore::new(limited, boot((0..5).map(decided).collect(), 0));
    let responses = replica.responses_to(1, Message::Prepare { ranges: stretch(0, 6, ballot(3, 1)) });
    let values = |message: &Message| if let Message::Decided { values, .. } = message { values.len() } else { 0 };
    assert_eq!(responses.iter().map(values).filter(|&count| count > 0).collect::<Vec<_>>(), [2, 2, 1]);
    assert!(responses.contains(&promise(5, ballot(3, 1))));
}

#[test]
fn proposals_beyond_the_window_are_rejected() {
    let mut replica = SingleCore::new(config(3, 0), boot(Vec::new(), 0));
    let refusal = |effects: Vec<Effect<Paxos>>| {
        effects.into_iter().find_map(|effect| if let Effect::Refuse { reason, .. } = effect { Some(reason) } else { None })
    };
    for number in 0..8 {
        assert_eq!(refusal(replica.step(Input::Submit(batch(0, number)))), None);
    }
    assert_eq!(refusal(replica.step(Input::Submit(batch(0, 8)))), Some(Refusal::Busy));
    assert_eq!(refusal(replica.step(Input::Submit(batch(0, 7)))), None, "the batch is already pending");
    let mut observer = SingleCore::new(Config { me: replica_id(7), ..config(3, 0) }, boot(Vec::new(), 0));
    assert_eq!(refusal(observer.step(Input::Submit(batch(7, 0)))), Some(Refusal::Redirect(None)));
    assert!(observer.receive(0, prepare(0, ballot(1, 0))).is_empty());
}

#[test]
fn malformed_messages_are_dropped() {
    let mut replica = proposer();
    let (huge, own_ballot) = (u64::MAX, ballot(2, 0));
    let learn = [
        CatchUp::Summary { decided: huge, known: huge },
        CatchUp::Summary { decided: 9, known: 3 },
        CatchUp::Decisions { first: huge, values: vec![Value::Noop; 3], decided: huge },
        CatchUp::Compacted { below: huge },
        CatchUp::Request { from: huge },
    ];
    let messages = [
        prepare(huge, ballot(1, 1)),
        prepare(3, ballot(1, 2)),
        prepare(3, ballot(0, 1)),
        prepare(3, ballot(huge, 1)),
        Message::Prepare { ranges: stretch(3, huge, ballot(1, 1)) },
        Message::Prepare { ranges: vec![BallotRange { first: 3, count: 4096, ballot: ballot(1, 1) }; 3] },
        Message::Prepare { ranges: stretch(3, 0, ballot(1, 1)) },
        Message::Promise { promised: stretch(0, huge, own_ballot), votes: Vec::new() },
        promise_with(huge, own_ballot, Vote { ballot: ballot(1, 1), value: Value::Noop }),
        promise_with(0, own_ballot, Vote { ballot: ballot(9, 1), value: Value::Noop }),
        accept(huge, ballot(1, 1), batch(1, 0)),
        accept(3, ballot(4, 2), batch(1, 0)),
        Message::Accept { noops: stretch(huge, 2, ballot(1, 1)), proposals: Vec::new() },
        Message::Accepted { voted: stretch(huge - 1, 9, own_ballot) },
        rejection(0, own_ballot, ballot(huge, 1)),
        Message::Decided { chosen: stretch(huge, 9, own_ballot), values: Vec::new() },
        Message::Decided { chosen: Vec::new(), values: vec![Decision { slot: huge, value: Value::Noop }] },
        Message::ValueRequest { chosen: stretch(huge, 9, own_ballot) },
        Message::ReadResponse { id: ReadId { boot: BootCount(1), number: 1 }, voted: huge },
    ];
    let before = replica.core.checkpoint();
    for message in messages.into_iter().chain(learn.map(Message::CatchUp)) {
        assert!(replica.receive(1, message.clone()).is_empty(), "{message:?}");
    }
    assert!(replica.receive(9, prepare(3, ballot(1, 9))).is_empty(), "from a non-member");
    assert_eq!(replica.core.checkpoint(), before);
    // No correct proposer sends two values at one ballot; the first vote stands.
    replica.receive(1, accept(3, ballot(4, 1), batch(1, 0)));
    assert!(sent(&replica.receive(1, accept(3, ballot(4, 1), batch(1, 1)))).is_empty());
}
