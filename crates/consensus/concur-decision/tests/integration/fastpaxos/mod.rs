//! Scenarios and random schedules of Fast Paxos.

mod elections;
mod world;

use concur_base::*;
use concur_decision::fastpaxos::{FastPaxos, Message, Progress, Record, SlotReport};
use concur_decision::slots::{CatchUp, StoredSlot, Vote};
use world::{HEARTBEAT_INTERVAL, Setup, World, batch, batch_id, reconfig_entry, replica_id};

fn is_vote(message: &Message) -> bool {
    matches!(message, Message::Accepted { .. })
}

/// Returns a replica other than the coordinator.
fn non_coordinator(coordinator: usize, world: &World) -> usize {
    (coordinator + 1) % world.nodes.len()
}

#[test]
fn fast_decision_needs_three_quarters_of_the_voters() {
    for voters in 1..=7 {
        let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(voters));
        let (proposer, fast_size) = (non_coordinator(coordinator, &world), world.setup.quorums.size(Phase::Fast));
        world.submit(proposer, 1);
        // Deliver one vote fewer than a fast quorum.
        world.deliver_all_except(|from, _, message| is_vote(message) && usize::from(from.0) + 1 >= fast_size);
        assert_eq!(world.decided_end(), 0, "{voters} voters: {} votes are too few", fast_size - 1);
        world.deliver_all_except(|from, _, message| is_vote(message) && usize::from(from.0) >= fast_size);
        assert_eq!(world.chosen_values.get(&0), Some(&batch(proposer, 1)), "{voters} voters");
        world.run_for_ms(2_000);
        assert_eq!((world.note_count("fast decision"), world.note_count("classic decision")), (1, 0));
        for node in &world.nodes {
            assert_eq!((node.applied_count(), node.timers.len()), (1, 0), "{voters} voters: all have learned the value and are idle");
        }
    }
}

#[test]
fn fast_round_continues_without_its_coordinator() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(4));
    let proposer = non_coordinator(coordinator, &world);
    world.crash(coordinator, 0);
    for number in 0..3 {
        world.submit(proposer, number);
        world.deliver_all();
    }
    assert_eq!((world.decided_end(), world.note_count("fast decision")), (3, 3));
}

/// Two replicas propose concurrently, and each receives its own proposal first.
fn propose_colliding_values(world: &mut World, [a, b]: [usize; 2], number: u64) {
    world.submit(a, number);
    world.submit(b, number);
    world.deliver_all_except(|from, to, message| matches!(message, Message::Propose { .. }) && from != to);
    world.deliver_all();
}

#[test]
fn collision_picks_one_value_and_retries_the_other() {
    for voters in 2..=7 {
        let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(voters));
        let pair = [coordinator, non_coordinator(coordinator, &world)];
        propose_colliding_values(&mut world, pair, 1);
        world.run_for_ms(2_000);
        let mut decided_ids: Vec<_> = world.chosen_values.values().filter_map(Value::id).collect();
        decided_ids.sort();
        let mut expected_ids: Vec<_> = pair.iter().map(|&i| batch_id(i, 1)).collect();
        expected_ids.sort();
        assert_eq!(decided_ids, expected_ids, "{voters} voters");
        // With many voters, a fast quorum may receive the same value first, so that there is no collision.
        if voters <= 3 {
            assert!(world.note_count("collision") > 0 && world.note_count("coordinated recovery") > 0, "{voters} voters");
        }
        assert!(world.note_count("value proposed again after losing its slot") > 0);
    }
}

#[test]
fn collision_takes_two_more_message_delays() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let pair = [coordinator, non_coordinator(coordinator, &world)];
    // No time passes: the votes themselves serve as the next round's promises.
    propose_colliding_values(&mut world, pair, 1);
    assert_eq!(world.decided_end(), 2);
    assert!(world.nodes.iter().all(|node| node.disk.durable.iter().all(|record| !matches!(record, Record::SlotPromised { .. }))));
}

#[test]
fn restarted_voter_keeps_its_vote() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let [a, b] = [non_coordinator(coordinator, &world), (coordinator + 2) % 3];
    world.submit(a, 1);
    world.deliver_all_except(|_, to, message| is_vote(message) || to == replica_id(coordinator));
    world.in_flight.clear();
    world.crash(b, 0);
    world.restart(b).expect("the replica recovers from its durable records");
    // The restarted voter has received no message about the slot, and now a different value arrives for it.
    let (ballot, value) = (Ballot { round: world.ballot(b), owner: replica_id(coordinator) }, batch(a, 2));
    world.step(b, Input::Receive { from: replica_id(a), message: Message::Propose { ballot, first_fast_slot: 0, slot: 0, value } });
    let responses: Vec<&Message> =
        world.in_flight.iter().filter(|(from, ..)| *from == replica_id(b)).map(|(.., message)| message).collect();
    assert_eq!(responses, [&Message::Accepted { ballot, slot: 0, id: Some(batch_id(a, 1)) }; 2], "to the proposer and the coordinator");
}

#[test]
fn fast_vote_promises_the_recovery_round() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let [a, b] = [non_coordinator(coordinator, &world), (coordinator + 2) % 3];
    world.submit(a, 1);
    world.deliver_all_except(|_, _, message| is_vote(message));
    world.in_flight.clear();
    let round = world.ballot(b);
    world.crash(b, 0);
    world.restart(b).expect("the replica recovers from its durable records");
    // A ballot between the fast round and the next one is rejected, even after a restart.
    let intermediate_ballot = Ballot { round, owner: replica_id(a) };
    assert!(intermediate_ballot > Ballot { round, owner: replica_id(coordinator) }, "the coordinator has the lowest id");
    world.step(b, Input::Receive { from: replica_id(a), message: Message::Prepare { ballot: intermediate_ballot, from: 0 } });
    let nack = Message::Nack { ballot: Ballot { round: round + 1, owner: replica_id(coordinator) } };
    assert_eq!(world.in_flight, [(replica_id(b), replica_id(a), nack)]);
}

#[test]
fn reconfig_entry_closes_the_fast_round() {
    for is_at_coordinator in [true, false] {
        let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
        let i = if is_at_coordinator { coordinator } else { non_coordinator(coordinator, &world) };
        world.step(i, Input::Submit(reconfig_entry(i, 1)));
        if !is_at_coordinator {
            assert_eq!(world.nodes[i].rejections, [(batch_id(i, 1), Refusal::Redirect(Some(replica_id(coordinator))))]);
            world.step(coordinator, Input::Submit(reconfig_entry(i, 1)));
        }
        while !world.in_flight.is_empty() {
            let is_fast_reconfig = |message: &Message| matches!(message, Message::Propose { value, .. } if value.is_reconfig());
            assert!(world.in_flight.iter().all(|(.., message)| !is_fast_reconfig(message)));
            world.deliver(0);
        }
        assert_eq!(world.chosen_values.get(&0), Some(&reconfig_entry(i, 1)));
        world.run_for_ms(5_000);
        assert_eq!(world.inspection_detail(coordinator, "fast from"), "-", "no fast round opens after a reconfiguration entry");
    }
}

#[test]
fn voter_drops_reconfig_entry_in_a_fast_round() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let ballot = Ballot { round: world.ballot(0), owner: replica_id(coordinator) };
    let message = Message::Propose { ballot, first_fast_slot: 0, slot: 0, value: reconfig_entry(0, 1) };
    world.step(1, Input::Receive { from: replica_id(0), message });
    assert_eq!(world.in_flight, []);
}

#[test]
fn slots_of_a_crashed_proposer_are_recovered_or_filled() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(4));
    let proposer = non_coordinator(coordinator, &world);
    world.submit(proposer, 1);
    world.in_flight.clear(); // No replica receives the first proposal.
    world.submit(proposer, 2);
    let voter = (coordinator + 2) % 4;
    world.deliver_all_except(|_, to, message| matches!(message, Message::Propose { .. }) && to != replica_id(voter));
    world.crash(proposer, 0);
    world.in_flight.clear(); // Only one voter receives the second.
    world.run_for_ms(5_000);
    assert_eq!(world.chosen_values, [(0, Value::Noop), (1, batch(proposer, 2))].into());
    assert!(world.note_count("hole filled") > 0);
}

#[test]
fn vote_for_a_lost_value_blocks_nothing() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(5));
    let proposer = non_coordinator(coordinator, &world);
    world.submit(proposer, 1);
    // Only the proposer has the value and votes for it, and the coordinator receives that vote.
    world.deliver_all_except(|from, to, message| matches!(message, Message::Propose { .. }) && from != to);
    world.crash(proposer, 0);
    world.in_flight.clear();
    world.run_for_ms(5_000);
    world.submit(coordinator, 2);
    world.run_for_ms(5_000);
    assert_eq!(world.chosen_values.values().filter_map(Value::id).collect::<Vec<_>>(), [batch_id(coordinator, 2)]);
    assert!(world.nodes.iter().filter(|node| node.protocol.is_some()).all(|node| node.applied_count() == world.decided_end()));
}

#[test]
fn decision_known_only_to_a_dead_replica_is_recovered() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(5));
    let proposer = non_coordinator(coordinator, &world);
    world.submit(proposer, 1);
    // All replicas vote, but only the proposer receives the votes and decides.
    world.deliver_all_except(|from, to, message| from != to && to != replica_id(proposer) && !matches!(message, Message::Propose { .. }));
    assert_eq!(world.decided_end(), 1);
    world.in_flight.clear();
    // The next coordinator learns that the slot is decided, but never its value.
    world.crash(coordinator, 0);
    world.restart(coordinator).expect("the replica recovers from its durable records");
    let until = world.now + HEARTBEAT_INTERVAL * 100;
    while world.coordinator().is_none() && world.fire_timer(until) {
        world.deliver_all_except(|_, _, message| matches!(message, Message::CatchUp(_)));
    }
    assert!(world.coordinator().is_some_and(|leader| leader != proposer));
    world.crash(proposer, 0);
    world.in_flight.clear();
    world.run_for_ms(10_000);
    assert!(world.nodes.iter().filter(|node| node.protocol.is_some()).all(|node| node.applied_count() == 1));
}

#[test]
fn promises_and_votes_are_durable_before_responses() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let (proposer, voter) = (non_coordinator(coordinator, &world), (coordinator + 2) % 3);
    let sent_by_voter = |world: &World| world.in_flight.iter().filter(|(from, ..)| *from == replica_id(voter)).count();
    world.nodes[voter].has_instant_sync = false;
    let main_ballot = Ballot { round: world.ballot(voter), owner: replica_id(coordinator) };
    let recovery_ballot = Ballot { round: main_ballot.round + 1, ..main_ballot };
    let next_ballot = Ballot { round: main_ballot.round + 2, ..main_ballot };
    let requests = [
        (proposer, Message::Propose { ballot: main_ballot, first_fast_slot: 0, slot: 0, value: batch(proposer, 1) }),
        (coordinator, Message::PrepareSlot { ballot: recovery_ballot, slot: 1 }),
        (coordinator, Message::Accept { ballot: recovery_ballot, slot: 2, value: batch(proposer, 3) }),
        (coordinator, Message::Prepare { ballot: next_ballot, from: 0 }),
        (
            coordinator,
            Message::Lead {
                ballot: next_ballot,
                first_fast_slot: Some(3),
                progress: Progress { decided_below: 0, known_below: 0, floor: 0 },
            },
        ),
    ];
    for (from, message) in requests {
        world.step(voter, Input::Receive { from: replica_id(from), message: message.clone() });
        assert_eq!(sent_by_voter(&world), 0, "{message:?}");
        world.sync(voter);
        assert!(sent_by_voter(&world) > 0, "{message:?}");
        world.in_flight.clear();
    }
    // A proposal makes no promise, so it does not wait for the disk.
    world.submit(voter, 9);
    assert_eq!(sent_by_voter(&world), 3);
}

#[test]
fn fast_rounds_need_the_o4_quorum_intersection() {
    let rules = [
        QuorumRule::Weighted { weights: vec![2, 1, 1, 1] },
        QuorumRule::Counts { prepare: 3, accept: 2, fast: 2 },
        QuorumRule::Counts { prepare: 2, accept: 3, fast: 3 },
    ];
    for rule in rules {
        let quorums = QuorumSystem { voters: ReplicaSet::first(4), rule };
        let (mut world, coordinator) = World::with_coordinator(Setup { quorums, ..Setup::with_voters(4) });
        let i = non_coordinator(coordinator, &world);
        world.submit(i, 1);
        assert_eq!(world.nodes[i].rejections, [(batch_id(i, 1), Refusal::Redirect(Some(replica_id(coordinator))))]);
        world.step(coordinator, Input::Submit(batch(i, 1)));
        world.run_for_ms(2_000);
        assert_eq!((world.decided_end(), world.note_count("classic decision"), world.note_count("fast decision")), (1, 1, 0));
        assert_eq!(world.inspection_detail(i, "fast from"), "-");
    }
    let disjoint_rule = QuorumRule::Counts { prepare: 1, accept: 3, fast: 4 };
    let quorums = QuorumSystem { voters: ReplicaSet::first(4), rule: disjoint_rule };
    assert!(world::recover(&Setup { quorums, ..Setup::with_voters(4) }, 0, Vec::new(), 0).is_err());
}

#[test]
fn fast_round_closes_on_collisions_and_reopens() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let pair = [non_coordinator(coordinator, &world), (coordinator + 2) % 3];
    let mut collision_count = 0;
    while world.note_count("fell back to classic") == 0 {
        propose_colliding_values(&mut world, pair, collision_count);
        collision_count += 1;
        assert!(collision_count < 12, "the fallback does not wait for a heartbeat");
    }
    // Proposals that are in flight at that point are redirected to the coordinator.
    let rejection_count: usize = pair.iter().map(|&i| world.nodes[i].rejections.len()).sum();
    world.run_for_ms(250);
    assert_eq!(world.inspection_detail(pair[0], "fast from"), "-");
    world.submit(pair[0], 100);
    assert_eq!(world.nodes[pair[0]].rejections.last(), Some(&(batch_id(pair[0], 100), Refusal::Redirect(Some(replica_id(coordinator))))));
    world.run_for_ms(5_000);
    assert_eq!(world.note_count("returned to fast"), 1);
    let fast_decisions_before = world.note_count("fast decision");
    world.submit(pair[0], 101);
    world.deliver_all();
    assert_eq!(world.note_count("fast decision"), fast_decisions_before + 1);
    assert_eq!(world.chosen_values.values().filter_map(Value::id).count(), 2 * collision_count as usize - rejection_count + 1);
}

#[test]
fn absent_replica_catches_up_by_log_and_snapshot() {
    for retained_bytes_max in [0, 1 << 20] {
        let (mut world, coordinator) =
            World::with_coordinator(Setup { retained_bytes_max, message_bytes_max: 100, ..Setup::with_voters(4) });
        let (i, absent_replica) = (non_coordinator(coordinator, &world), (coordinator + 2) % 4);
        world.isolate(&[absent_replica]);
        for number in 0..9 {
            world.submit(i, number);
            world.deliver_all();
        }
        for j in (0..4).filter(|&j| j != absent_replica) {
            world.compact(j);
        }
        world.cut_links.clear();
        // The absent replica even becomes the next coordinator. The slots that it missed must not be voted on again.
        world.crash(coordinator, 0);
        world.step(absent_replica, Input::Peer(replica_id(coordinator), Health::Down));
        world.run_for_ms(500);
        for _ in 0..4 {
            world.install_snapshot(absent_replica);
            world.run_for_ms(1_000);
        }
        assert_eq!(world.nodes[absent_replica].applied_count(), 9);
        assert_eq!(world.decided_end(), 9);
        assert_eq!(world.note_count("snapshot fetched for compacted slots") > 0, retained_bytes_max == 0);
    }
}

#[test]
fn read_covers_fast_votes_and_finishes_gaps() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let (writer, reader) = (non_coordinator(coordinator, &world), (coordinator + 2) % 3);
    world.submit(writer, 1);
    world.in_flight.clear();
    world.submit(writer, 2);
    world.deliver_all();
    assert_eq!(world.decided_end(), 2, "the second is decided; the first was never received");
    let id = world.read(reader, 1);
    world.deliver_all();
    assert_eq!(world.nodes[reader].granted_reads, [(id, 2)]);
    world.run_for_ms(3_000);
    assert!(world.nodes[reader].applied_count() >= 2);
}

#[test]
fn window_limits_each_origin() {
    let (mut world, coordinator) = World::with_coordinator(Setup { window_max: 2, ..Setup::with_voters(3) });
    let i = non_coordinator(coordinator, &world);
    world.isolate(&[i]);
    for number in 0..4 {
        world.submit(i, number);
    }
    assert_eq!(world.nodes[i].rejections, [(batch_id(i, 2), Refusal::Busy), (batch_id(i, 3), Refusal::Busy)]);
    world.cut_links.clear();
    world.run_for_ms(5_000);
    assert_eq!(world.chosen_values.values().filter_map(Value::id).count(), 2);
}

#[test]
fn observer_does_not_participate() {
    let (mut world, _) = World::with_coordinator(Setup::with_voters(3));
    let mut setup = world.setup.clone();
    setup.quorums.voters = ReplicaSet(0b110);
    world.setup = setup;
    world.restart(0).expect("the replica recovers from its durable records");
    world.submit(0, 1);
    world.read(0, 1);
    world.run_for_ms(1_000);
    assert_eq!(world.nodes[0].rejections, [(batch_id(0, 1), Refusal::Redirect(None))]);
    assert!(world.nodes[0].timers.is_empty() && world.pending_reads.is_empty());
}

#[test]
fn malformed_messages_have_no_effect() {
    let (mut world, coordinator) = World::with_coordinator(Setup::with_voters(3));
    let me = non_coordinator(coordinator, &world);
    let initial_protocol = world.nodes[me].protocol.clone();
    let numbers = [0, 1, 2, 3, 1 << 40, (1 << 62) - 1, 1 << 62, u64::MAX - 1, u64::MAX];
    for (round, slot) in numbers.iter().flat_map(|&round| numbers.iter().map(move |&slot| (round, slot))) {
        for owner in [replica_id(0), replica_id(1), replica_id(2), replica_id(63)] {
            let ballot = Ballot { round, owner };
            let value = batch(0, 1);
            let state = StoredSlot::Open { promised_ballot: ballot, vote: Some(Vote { ballot, value: value.clone() }) };
            let messages = [
                Message::PreVote { ballot },
                Message::PreVoteResponse { ballot, is_granted: true, round: slot },
                Message::Prepare { ballot, from: slot },
                Message::Promise { ballot, from: slot, decided_below: slot, to: round, slots: vec![SlotReport { slot, state }] },
                Message::Nack { ballot },
                Message::Propose { ballot, first_fast_slot: round, slot, value: value.clone() },
                Message::Accept { ballot, slot, value: Value::Noop },
                Message::Accepted { ballot, slot, id: None },
                Message::PrepareSlot { ballot, slot },
                Message::PromiseSlot { ballot, slot, vote: Some(Vote { ballot, value: value.clone() }) },
                Message::Lead { ballot, first_fast_slot: Some(slot), progress: Progress { decided_below: 0, known_below: 0, floor: slot } },
                Message::LeadResponse {
                    ballot,
                    first_fast_slot: Some(slot),
                    progress: Progress { decided_below: 0, known_below: 0, floor: slot },
                },
                Message::TimeoutNow { ballot },
                Message::DiskProbe { ballot },
                Message::CatchUp(CatchUp::Request { from: slot }),
                Message::CatchUp(CatchUp::Decisions { first: slot.max(1 << 40), values: vec![Value::Noop; 2], decided_below: 0 }),
            ];
            for message in messages {
                for at in [me, coordinator] {
                    world.step(at, Input::Receive { from: replica_id(0), message: message.clone() });
                    world.step(at, Input::Receive { from: replica_id(9), message: message.clone() });
                }
                world.in_flight.clear();
            }
        }
    }
    let ballot_of = |protocol: &Option<FastPaxos>| protocol.as_ref().map(|protocol| protocol.inspect().ballot);
    assert!(ballot_of(&world.nodes[me].protocol) >= ballot_of(&initial_protocol), "no replica panicked, and promises never decreased");
}
