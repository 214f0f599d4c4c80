//! Scenarios and random schedules of Raft.

mod world;

use concur_base::*;
use concur_decision::raft::{Entry, LogPosition, Message, Raft, Record, Term};
use world::{Setup, World, batch, entries, mark, records, recover, replica_id};

fn log_position(term: u64, length: u64) -> LogPosition {
    LogPosition { term: Term(term), length }
}

/// Returns voters with a leader that has committed its no-op.
fn world_with_leader(setup: Setup) -> (World, usize) {
    let mut world = World::new(setup);
    world.run_for_ms(3_000);
    let leader = world.leader().expect("a leader is elected");
    (world, leader)
}

#[test]
fn figure_7_followers_converge_to_the_leaders_log() {
    let logs: [&[u64]; 7] = [
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1, 1, 4],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        &[1, 1, 1, 4, 4, 4, 4],
        &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ];
    let mut world = World::from_records(Setup::with_voters(7), logs.iter().map(|log| records(7, log)).collect());
    world.campaign(0);
    world.deliver_all();
    assert_eq!((world.leader(), world.term(0)), (Some(0), 8));
    for i in 0..7 {
        assert_eq!(world.log_terms(i), [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 8], "replica {i}");
    }
    assert_eq!(world.decided_end(), 11);
    assert_eq!(world.note_count("suffix truncated"), 4);
}

/// Figure 8 of the Raft paper up to (c): the leader of term 4 has replicated its entry of term 2 to a majority, and its own no-op to no
/// follower.
fn figure_8_world() -> World {
    let logs_per_replica = [(2, &[1, 2][..]), (2, &[1, 2]), (3, &[1]), (3, &[1]), (3, &[1, 3])];
    let setup = Setup { message_bytes_max: 1, ..Setup::with_voters(5) };
    let mut world = World::from_records(setup, logs_per_replica.iter().map(|&(term, log)| records(term, log)).collect());
    world.crash(4, 0);
    for _ in 0..2 {
        world.campaign(0); // The first attempt only learns term 3 from the rejections.
        world.deliver_all_but(|message| matches!(message, Message::Append { prev, .. } if prev.length == 2));
    }
    assert_eq!((world.leader(), world.term(0)), (Some(0), 4));
    // The probe with the no-op is rejected. The entry of term 2 is then sent on its own to the followers that lack it.
    world.cut_links.insert((replica_id(0), replica_id(1)));
    world.deliver_all_but(|message| matches!(message, Message::Append { prev, .. } if prev.length == 1));
    world.deliver_all_but(|message| matches!(message, Message::Append { prev, .. } if prev.length == 2));
    world
}

#[test]
fn figure_8_older_term_entry_is_not_committed_by_counting() {
    let mut world = figure_8_world();
    assert_eq!([world.log_terms(0), world.log_terms(2), world.log_terms(3)], [vec![1, 2, 4], vec![1, 2], vec![1, 2]]);
    assert_eq!(world.decided_end(), 0);
    // (d): the entry can still be overwritten.
    world.crash(0, 0);
    world.in_flight.clear();
    world.cut_links.clear();
    world.restart(4).expect("the replica recovers from its records");
    while world.leader().is_none() {
        world.campaign(4);
        world.deliver_all();
    }
    assert_eq!(world.log_terms(2), [1, 3, world.term(4)]);
    assert_eq!(world.decisions[&Instance::slot(1)].1, Term(3));
}

#[test]
fn figure_8_current_term_entry_commits_earlier_entries() {
    let mut world = figure_8_world();
    world.deliver_all();
    assert_eq!(world.decided_end(), 3);
    assert_eq!(world.decisions[&Instance::slot(1)].1, Term(2));
}

#[test]
fn stale_append_truncates_nothing() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(2, &[1, 1, 2, 2]); 3]);
    let append = |prev, end: usize, from: usize| {
        let entries: Vec<Entry> = entries(&[1, 1, 2, 2])[from..end].to_vec();
        Input::Receive { from: replica_id(0), message: Message::Append { term: Term(2), prev, commit_length: 0, entries } }
    };
    world.step(1, append(log_position(0, 0), 1, 0));
    world.step(1, append(log_position(1, 1), 2, 1));
    world.step(1, append(log_position(1, 2), 2, 2));
    assert_eq!(world.log_terms(1), [1, 1, 2, 2]);
    let responses: Vec<&Message> = world.in_flight.iter().map(|(.., message)| message).collect();
    let append_response = |length| Message::AppendResponse { term: Term(2), length };
    assert_eq!(responses, [&append_response(1), &append_response(2), &append_response(2)]);
}

#[test]
fn commit_index_counts_only_up_to_the_matching_prefix() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(2, &[1, 1, 1, 1]); 3]);
    let message = Message::Append { term: Term(2), prev: log_position(1, 1), commit_length: 4, entries: entries(&[1, 1])[1..].to_vec() };
    world.step(1, Input::Receive { from: replica_id(0), message });
    assert_eq!(world.decided_end(), 2, "the entries after the matching prefix may differ");
    let heartbeat = |commit_position| Message::Heartbeat { term: Term(2), round: 0, commit_position };
    world.step(1, Input::Receive { from: replica_id(0), message: heartbeat(log_position(2, 4)) });
    assert_eq!(world.decided_end(), 2, "the last entry has a different term");
    world.step(1, Input::Receive { from: replica_id(0), message: heartbeat(log_position(1, 4)) });
    assert_eq!(world.decided_end(), 4);
}

#[test]
fn longer_log_of_an_older_term_loses_the_election() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(3, &[1, 1, 1, 1]), records(3, &[1, 3]), records(3, &[1, 3])]);
    let vote_request = |last_log, term| Message::RequestVote { term: Term(term), last_log, is_transfer: false };
    world.step(1, Input::Receive { from: replica_id(0), message: vote_request(log_position(1, 4), 4) });
    world.step(1, Input::Receive { from: replica_id(2), message: vote_request(log_position(3, 2), 4) });
    let responses: Vec<(ReplicaId, Message)> = world.in_flight.drain(..).map(|(_, to, message)| (to, message)).collect();
    let vote_response = |is_granted| Message::VoteResponse { term: Term(4), is_granted };
    assert_eq!(responses, [(replica_id(0), vote_response(false)), (replica_id(2), vote_response(true))]);
    assert_eq!(world.note_count("vote rejected: log behind"), 1);
}

#[test]
fn terms_and_votes_are_durable_before_responses() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(1, &[1]); 3]);
    world.nodes[1].has_instant_sync = false;
    let vote = Message::RequestVote { term: Term(2), last_log: log_position(1, 1), is_transfer: false };
    world.step(1, Input::Receive { from: replica_id(0), message: vote });
    assert_eq!(world.in_flight.len(), 0, "the vote waits");
    world.sync(1);
    assert_eq!(world.in_flight.drain(..).count(), 1);
    let append = Message::Append { term: Term(2), prev: log_position(1, 1), commit_length: 0, entries: entries(&[1, 2])[1..].to_vec() };
    world.step(1, Input::Receive { from: replica_id(0), message: append });
    assert_eq!(world.in_flight.len(), 0, "the acknowledgement waits");
    world.sync(1);
    assert_eq!(world.in_flight.drain(..).count(), 1);
    world.campaign(1);
    world.step(
        1,
        Input::Receive {
            from: replica_id(0),
            message: Message::PreVoteResponse { requested_term: Term(3), is_granted: true, term: Term(2) },
        },
    );
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::PreVote { .. })), "the candidacy waits");
    world.sync(1);
    assert!(world.in_flight.iter().any(|(.., message)| matches!(message, Message::RequestVote { .. })));
}

#[test]
fn append_does_not_wait_for_the_leaders_disk() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.nodes[leader].has_instant_sync = false;
    world.submit(leader, 1);
    assert_eq!(world.in_flight.len(), 2, "sent to both followers, and not to itself");
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::Append { .. })));
}

#[test]
fn rejoining_replica_does_not_disrupt_leader() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (term, other) = (world.term(leader), (leader + 1) % 3);
    world.isolate(&[other]);
    world.run_for_ms(20_000);
    assert_eq!(world.term(other), term);
    world.cut_links.clear();
    world.run_for_ms(5_000);
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
}

#[test]
fn pre_vote_is_rejected_while_leader_is_reachable() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (term, other) = (world.term(leader), (leader + 1) % 3);
    world.cut_links.extend([(replica_id(leader), replica_id(other)), (replica_id(other), replica_id(leader))]);
    world.run_for_ms(20_000);
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
    assert!(world.note_count("pre-vote rejected") > 0);
    // A closed connection is only a hint, and the replicas that still reach the leader ignore it.
    world.step(other, Input::Peer(replica_id(leader), Health::Down));
    world.run_for_ms(5_000);
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn leader_without_a_quorum_steps_down() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(5));
    world.isolate(&[leader, (leader + 1) % 5]);
    world.run_for_ms(1_200);
    assert_ne!(world.role(leader), "leader");
    assert_eq!(world.note_count("stepped down without a quorum"), 1);
    world.run_for_ms(4_000);
    assert!(world.leader().is_some_and(|successor| successor != leader));
}

#[test]
fn leader_with_a_stalled_disk_steps_down() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.nodes[leader].has_instant_sync = false;
    world.submit(leader, 1);
    world.run_for_ms(300);
    assert_eq!(world.nodes[leader].applied_count(), world.decided_end(), "the others' disks are enough");
    world.run_for_ms(2_000);
    assert_eq!(world.role(leader), "leader", "a few slow syncs in a row are no stall");
    world.run_for_ms(1_000);
    assert_ne!(world.role(leader), "leader");
    world.run_for_ms(4_000);
    assert!(world.leader().is_some_and(|successor| successor != leader));
}

#[test]
fn broken_connection_to_the_leader_starts_an_election() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.crash(leader, 0);
    for i in (0..3).filter(|&i| i != leader) {
        world.step(i, Input::Peer(replica_id(leader), Health::Down));
    }
    world.run_for_ms(2 * 100);
    assert!(world.leader().is_some());
}

#[test]
fn read_index_waits_for_an_entry_of_the_leaders_term() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(1, &[1, 1]); 3]);
    world.campaign(0);
    world.deliver_all_but(|message| matches!(message, Message::Append { .. }));
    let id = world.read(0, 1);
    let appends = std::mem::take(&mut world.in_flight);
    world.run_for_ms(100);
    assert_eq!((world.leader(), world.nodes[0].granted_reads.len()), (Some(0), 0));
    world.in_flight = appends;
    world.deliver_all();
    assert_eq!(world.nodes[0].granted_reads, [(id, 3)]);
}

#[test]
fn read_needs_responses_to_a_later_heartbeat() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.run_for_ms(50);
    world.fire_timer(world.now + world::HEARTBEAT_INTERVAL * 2);
    let heartbeats = std::mem::take(&mut world.in_flight);
    let id = world.read(leader, 1);
    world.in_flight.clear();
    world.in_flight.extend(heartbeats);
    world.deliver_all();
    assert_eq!(world.nodes[leader].granted_reads, [], "responses to an older heartbeat do not count");
    world.run_for_ms(200);
    assert_eq!(world.nodes[leader].granted_reads, [(id, world.decided_end())]);
}

#[test]
fn follower_read_requests_frontier_from_leader() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let other = (leader + 1) % 3;
    world.submit(leader, 1);
    world.deliver_all();
    let id = world.read(other, 1);
    world.deliver_all();
    assert_eq!(world.nodes[other].granted_reads, [(id, 2)]);
    assert_eq!(world.nodes[other].applied_count(), 2);
    // A deposed leader cannot confirm a read, so the follower gives up once the leader is gone.
    world.isolate(&[leader]);
    let lost_read = world.read(other, 2);
    let stale_read = world.read(leader, 1);
    world.run_for_ms(4_000);
    assert_eq!(world.nodes[other].rejected_reads, [(lost_read, Refusal::Lost)]);
    assert_eq!(world.nodes[leader].rejected_reads, [(stale_read, Refusal::Lost)]);
}

#[test]
fn recovery_accepts_every_prefix_of_the_records() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    for number in 0..20 {
        world.submit(leader, number);
        world.deliver_all();
    }
    world.crash(leader, 0);
    world.run_for_ms(4_000);
    let (leader, records_of) =
        (world.leader().expect("a leader is elected"), |world: &World, i: usize| world.nodes[i].disk.durable.clone());
    for number in 20..30 {
        world.submit(leader, number);
        world.deliver_all();
    }
    for i in 0..3 {
        let durable_records = records_of(&world, i);
        for n in 0..=durable_records.len() {
            let protocol = recover(&world.setup, i, durable_records[..n].to_vec(), LogPosition::default()).expect("a prefix is consistent");
            let recovered = recover(&world.setup, i, protocol.checkpoint(), LogPosition::default()).expect("a checkpoint is consistent");
            assert_eq!(recovered.checkpoint(), protocol.checkpoint());
        }
    }
}

#[test]
fn recovery_rejects_contradictory_records() {
    let hard_state = |term, vote: Option<u8>| Record::HardState { term: Term(term), voted_for: vote.map(ReplicaId) };
    let append = |first_position, terms: &[u64]| Record::Append { first_position, entries: entries(terms) };
    let base = |term, length| Record::Base { position: log_position(term, length) };
    for contradictory_records in [
        vec![hard_state(2, None), hard_state(1, None)],
        vec![hard_state(2, Some(0)), hard_state(2, Some(1))],
        vec![hard_state(1, None), append(1, &[1])],
        vec![hard_state(1, None), append(0, &[2])],
        vec![hard_state(2, None), append(0, &[2, 1])],
        vec![hard_state(2, None), append(0, &[0])],
        vec![hard_state(2, None), base(3, 9)],
        vec![hard_state(2, None), base(2, 9), base(2, 8)],
        vec![hard_state(2, None), base(2, 9), append(8, &[2])],
    ] {
        assert!(
            recover(&Setup::with_voters(3), 0, contradictory_records.clone(), LogPosition::default()).is_err(),
            "{contradictory_records:?}"
        );
    }
    let records_with_base = vec![hard_state(2, None), base(2, 9)];
    assert!(recover(&Setup::with_voters(3), 0, records_with_base.clone(), log_position(1, 9)).is_err(), "the state contradicts the base");
    assert!(recover(&Setup::with_voters(3), 0, records_with_base, log_position(2, 9)).is_ok());
}

#[test]
fn snapshot_ahead_of_the_log_becomes_its_base() {
    let stored_records = records(3, &[1, 1, 3, 3]);
    let checkpoint_after = |applied_position| {
        recover(&Setup::with_voters(3), 0, stored_records.clone(), applied_position)
            .expect("the records and the applied state are consistent")
            .checkpoint()
    };
    assert_eq!(checkpoint_after(log_position(3, 3)), stored_records, "the state agrees with the log");
    let base = |term, length| Record::Base { position: log_position(term, length) };
    assert!(checkpoint_after(log_position(3, 9)).contains(&base(3, 9)), "the state is beyond the log");
    assert!(checkpoint_after(log_position(2, 3)).contains(&base(2, 3)), "the log holds entries that were never committed");
    assert_eq!(checkpoint_after(log_position(5, 9))[0], Record::HardState { term: Term(5), voted_for: None });
}

#[test]
fn snapshot_keeps_only_a_matching_suffix() {
    for (applied_position, log) in [
        (log_position(1, 2), vec![1, 1, 2, 2]),
        (log_position(2, 4), vec![1, 1, 2, 2]),
        (log_position(3, 3), vec![]),
        (log_position(2, 6), vec![]),
    ] {
        let mut world = World::from_records(Setup::with_voters(3), vec![records(3, &[1, 1, 2, 2]); 3]);
        world.step(1, Input::Installed(mark(applied_position)));
        assert_eq!(world.log_terms(1), log, "{applied_position:?}");
        let recovered = recover(&world.setup, 1, world.nodes[1].disk.durable.clone(), applied_position)
            .expect("the records and the applied state are consistent");
        assert_eq!(recovered.checkpoint(), world.nodes[1].protocol.as_ref().expect("the replica is running").checkpoint());
    }
}

#[test]
fn follower_behind_the_base_gets_a_snapshot_then_appends() {
    let (mut world, leader) = world_with_leader(Setup { retained_bytes_max: 0, ..Setup::with_voters(3) });
    let other = (leader + 1) % 3;
    world.isolate(&[other]);
    for number in 0..10 {
        world.submit(leader, number);
        world.deliver_all();
    }
    world.compact(leader);
    assert_eq!(world.log_terms(leader), []);
    world.submit(leader, 10);
    world.cut_links.clear();
    world.run_for_ms(1_000);
    assert_eq!(world.nodes[other].snapshot_requests.first(), Some(&(replica_id(leader), 11)));
    world.install_snapshot(other);
    world.run_for_ms(1_000);
    assert_eq!(world.nodes[other].applied_count(), 12);
    world.submit(leader, 11);
    world.run_for_ms(200);
    assert_eq!(world.nodes[other].applied_count(), 13);
}

#[test]
fn replica_with_state_behind_its_log_fetches_a_snapshot() {
    let stored = vec![Record::HardState { term: Term(1), voted_for: None }, Record::Base { position: log_position(1, 5) }];
    let mut world = World::from_records(Setup::with_voters(3), vec![stored; 3]);
    for i in [0, 1] {
        world.nodes[i].saved_mark = mark(log_position(1, 5));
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
    assert_eq!(world.nodes[2].applied_count(), world.decided_end());
}

#[test]
fn single_voter_forms_a_group() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(1));
    world.nodes[0].has_instant_sync = false;
    world.submit(leader, 1);
    world.deliver_all();
    assert_eq!(world.decided_end(), 1, "nothing is committed before it is durable, even on a single node");
    world.sync(0);
    world.deliver_all();
    assert_eq!(world.decided_end(), 2);
    let id = world.read(0, 1);
    assert_eq!(world.nodes[0].granted_reads, [(id, 2)]);
    world.step(0, Input::Leave);
    assert_eq!(world.leader(), Some(0));
}

#[test]
fn first_leader_needs_no_votes_on_first_boot() {
    let mut world = World::new(Setup { first_leader: Some(replica_id(2)), ..Setup::with_voters(3) });
    assert_eq!((world.leader(), world.term(2)), (Some(2), 1));
    world.submit(0, 1);
    assert_eq!(world.nodes[0].rejections, [(batch(0, 1).id().expect("a batch has an id"), Refusal::Redirect(Some(replica_id(2))))]);
    world.deliver_all();
    assert_eq!(world.decided_end(), 1);
    world.crash(2, 0);
    world.restart(2).expect("the replica recovers from its records");
    assert_eq!(world.role(2), "follower");

    // The same holds if it crashes before any record is durable.
    let mut world = World::new(Setup { first_leader: Some(replica_id(2)), ..Setup::with_voters(3) });
    world.crash(2, 0);
    world.nodes[2].disk.durable.clear();
    world.restart(2).expect("the replica recovers from its records");
    assert_eq!((world.role(2), world.term(2)), ("follower", 1));
}

#[test]
fn leaving_leader_transfers_to_an_up_to_date_follower() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    world.submit(leader, 1);
    world.step(leader, Input::Leave);
    world.submit(leader, 2);
    assert_eq!(world.nodes[leader].rejections, [(batch(leader, 2).id().expect("a batch has an id"), Refusal::Redirect(None))]);
    world.deliver_all();
    assert!(world.leader().is_some_and(|successor| successor != leader));
    assert_eq!(world.note_count("leadership transferred"), 1);
    assert_eq!(world.decided_end(), 3);
}

#[test]
fn commit_is_broadcast_immediately_if_no_entry_follows() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (origin, third) = ((leader + 1) % 3, (leader + 2) % 3);
    world.step(leader, Input::Submit(batch(origin, 1)));
    world.deliver_all();
    assert_eq!(world.nodes[origin].applied_count(), 2);
    assert_eq!(world.nodes[third].applied_count(), 2);
}

#[test]
fn uncommitted_batch_is_not_appended_twice() {
    let (mut world, leader) = world_with_leader(Setup { window_max: 1, ..Setup::with_voters(3) });
    world.isolate(&[leader]);
    for number in 0..65 {
        world.submit(leader, number);
        world.submit(leader, number);
    }
    assert_eq!(world.log_terms(leader).len(), 65);
    assert_eq!(world.nodes[leader].rejections.len(), 2);
    assert!(world.nodes[leader].rejections.iter().all(|&(_, reason)| reason == Refusal::Busy));
    // Another leader takes over, and the truncated batches are reported as lost.
    world.run_for_ms(4_000);
    world.cut_links.clear();
    world.run_for_ms(4_000);
    let lost_batches = world.nodes[leader].rejections.iter().filter(|&&(_, reason)| reason == Refusal::Lost);
    assert_eq!(lost_batches.count(), 64);
}

#[test]
fn messages_from_non_voters_are_ignored() {
    let (mut world, leader) = world_with_leader(Setup::with_voters(3));
    let (term, non_voter) = (world.term(leader), replica_id(9));
    for message in [
        Message::StaleTerm { term: Term(99) },
        Message::RequestVote { term: Term(99), last_log: log_position(99, 99), is_transfer: true },
        Message::Append { term: Term(99), prev: log_position(0, 0), commit_length: 0, entries: entries(&[99]) },
    ] {
        world.step(leader, Input::Receive { from: non_voter, message });
    }
    assert_eq!((world.leader(), world.term(leader), world.in_flight.len()), (Some(leader), term, 0));
}

#[test]
fn malformed_messages_are_dropped() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(3, &[1, 1]); 3]);
    let append = |prev, commit_length, terms: &[u64]| Message::Append { term: Term(3), prev, commit_length, entries: entries(terms) };
    for message in [
        append(log_position(1, u64::MAX), 0, &[3]),
        append(log_position(1, 2), 0, &[3, 2]),
        append(log_position(1, 2), 0, &[4]),
        append(log_position(1, 2), 0, &[0]),
    ] {
        world.step(1, Input::Receive { from: replica_id(0), message });
    }
    world.step(1, Input::Receive { from: replica_id(0), message: append(log_position(1, u64::MAX - 1), u64::MAX, &[3]) });
    let highest_term = Term(u64::MAX);
    for message in [
        Message::StaleTerm { term: highest_term },
        Message::PreVoteResponse { requested_term: Term(4), is_granted: false, term: highest_term },
        Message::RequestVote { term: highest_term, last_log: log_position(1, 2), is_transfer: true },
        Message::Heartbeat { term: Term(3), round: 0, commit_position: LogPosition { term: highest_term, length: 1 } },
    ] {
        world.step(1, Input::Receive { from: replica_id(0), message });
    }
    assert_eq!(world.log_terms(1), [1, 1]);
    world.campaign(2);
    world.deliver_all();
    for message in
        [Message::AppendResponse { term: Term(4), length: u64::MAX }, Message::HeartbeatResponse { term: Term(4), round: u64::MAX }]
    {
        world.step(2, Input::Receive { from: replica_id(0), message });
    }
    world.step(
        2,
        Input::Receive { from: replica_id(0), message: Message::AppendRejected { term: Term(4), prev_length: 0, hint: u64::MAX } },
    );
    assert_eq!(world.leader(), Some(2));
}

#[test]
fn recovery_rejects_quorums_that_could_elect_two_leaders() {
    let voters = ReplicaSet::first(4);
    let can_start = |prepare, accept| {
        let quorums = QuorumSystem { voters, rule: QuorumRule::Counts { prepare, accept, fast: 4 } };
        let mut config = (*World::new(Setup::with_voters(4)).nodes[0].cx.config).clone();
        config.quorums = quorums;
        let mut cx = Context::new(Time(0), Rng::new(0), config.into());
        Raft::recover(Boot { records: vec![], mark: mark(LogPosition::default()), first: None, fresh: true, boot: BootCount(1) }, &mut cx)
            .is_ok()
    };
    assert!(can_start(3, 2));
    assert!(!can_start(2, 3), "two election quorums need not intersect");
    assert!(!can_start(3, 1), "an election quorum and an append quorum need not intersect");
}

#[test]
fn messages_and_records_round_trip() {
    let id = ReadId { boot: BootCount(3), number: 4 };
    let (term, at) = (Term(7), log_position(6, 5));
    for message in [
        Message::PreVote { term, last_log: at },
        Message::PreVoteResponse { requested_term: term, is_granted: true, term },
        Message::RequestVote { term, last_log: at, is_transfer: true },
        Message::VoteResponse { term, is_granted: false },
        Message::StaleTerm { term },
        Message::TimeoutNow { term },
        Message::Append { term, prev: at, commit_length: 3, entries: entries(&[6, 7]) },
        Message::AppendResponse { term, length: 9 },
        Message::AppendRejected { term, prev_length: 5, hint: 2 },
        Message::SnapshotRequired { term, base: 8 },
        Message::Heartbeat { term, round: 2, commit_position: at },
        Message::HeartbeatResponse { term, round: 2 },
        Message::Commit { term, commit_position: at },
        Message::ReadIndexRequest { id },
        Message::ReadIndexResponse { id, commit_position: at },
        Message::ReadIndexRejected { id },
    ] {
        assert_eq!(Message::from_bytes(&message.to_bytes()), Ok(message));
    }
    for record in records(3, &[1, 2]).into_iter().chain([Record::Base { position: at }]) {
        assert_eq!(Record::from_bytes(&record.to_bytes()), Ok(record));
    }
}
