//! Scenarios and random schedules of Raft.

mod random;
mod world;

use concur_core::*;
use concur_decision::raft::{Entry, LogPosition, Message, Raft, Record, Term};
use world::{Setup, World, batch, entries, mark, records, recover, replica_id};

fn point(term: u64, length: u64) -> LogPosition {
    LogPosition { term: Term(term), length }
}

/// Returns voters with a leader that has committed its no-op.
fn with_leader(setup: Setup) -> (World, usize) {
    let mut world = World::new(setup);
    world.run(3_000);
    let leader = world.leader().expect("a leader");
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
    world.settle();
    assert_eq!((world.leader(), world.term(0)), (Some(0), 8));
    for i in 0..7 {
        assert_eq!(world.log(i), [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 8], "replica {i}");
    }
    assert_eq!(world.decided(), 11);
    assert_eq!(world.note_count("suffix truncated"), 4);
}

/// Figure 8 of the Raft paper up to (c): the leader of term 4 has replicated its entry of term 2 to a majority, and its own no-op to no
/// follower.
fn figure_8() -> World {
    let per_replica = [(2, &[1, 2][..]), (2, &[1, 2]), (3, &[1]), (3, &[1]), (3, &[1, 3])];
    let setup = Setup { message_bytes_max: 1, ..Setup::with_voters(5) };
    let mut world = World::from_records(setup, per_replica.iter().map(|&(term, log)| records(term, log)).collect());
    world.crash(4, 0);
    for _ in 0..2 {
        world.campaign(0); // The first attempt only learns term 3 from the rejections.
        world.settle_until(|m| matches!(m, Message::Append { prev, .. } if prev.length == 2));
    }
    assert_eq!((world.leader(), world.term(0)), (Some(0), 4));
    // The probe with the no-op is rejected. The entry of term 2 is then sent on its own to the followers that lack it.
    world.cut_links.insert((replica_id(0), replica_id(1)));
    world.settle_until(|m| matches!(m, Message::Append { prev, .. } if prev.length == 1));
    world.settle_until(|m| matches!(m, Message::Append { prev, .. } if prev.length == 2));
    world
}

#[test]
fn figure_8_older_term_entry_is_not_committed_by_counting() {
    let mut world = figure_8();
    assert_eq!([world.log(0), world.log(2), world.log(3)], [vec![1, 2, 4], vec![1, 2], vec![1, 2]]);
    assert_eq!(world.decided(), 0);
    // (d): the entry can still be overwritten.
    world.crash(0, 0);
    world.in_flight.clear();
    world.cut_links.clear();
    world.start(4).expect("records");
    while world.leader().is_none() {
        world.campaign(4);
        world.settle();
    }
    assert_eq!(world.log(2), [1, 3, world.term(4)]);
    assert_eq!(world.orders[&1], Term(3));
}

#[test]
fn figure_8_current_term_entry_commits_earlier_entries() {
    let mut world = figure_8();
    world.settle();
    assert_eq!(world.decided(), 3);
    assert_eq!(world.orders[&1], Term(2));
}

#[test]
fn stale_append_truncates_nothing() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(2, &[1, 1, 2, 2]); 3]);
    let append = |prev, upto: usize, from: usize| {
        let entries: Vec<Entry> = entries(&[1, 1, 2, 2])[from..upto].to_vec();
        Input::Receive { from: replica_id(0), message: Message::Append { term: Term(2), prev, committed: 0, entries } }
    };
    world.input(1, append(point(0, 0), 1, 0));
    world.input(1, append(point(1, 1), 2, 1));
    world.input(1, append(point(1, 2), 2, 2));
    assert_eq!(world.log(1), [1, 1, 2, 2]);
    let responses: Vec<&Message> = world.in_flight.iter().map(|(.., message)| message).collect();
    let appended = |length| Message::AppendResponse { term: Term(2), length };
    assert_eq!(responses, [&appended(1), &appended(2), &appended(2)]);
}

#[test]
fn commit_index_counts_only_up_to_the_matching_prefix() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(2, &[1, 1, 1, 1]); 3]);
    let message = Message::Append { term: Term(2), prev: point(1, 1), committed: 4, entries: entries(&[1, 1])[1..].to_vec() };
    world.input(1, Input::Receive { from: replica_id(0), message });
    assert_eq!(world.decided(), 2, "the entries after the matching prefix may differ");
    let heartbeat = |committed| Message::Heartbeat { term: Term(2), round: 0, committed };
    world.input(1, Input::Receive { from: replica_id(0), message: heartbeat(point(2, 4)) });
    assert_eq!(world.decided(), 2, "the last entry has a different term");
    world.input(1, Input::Receive { from: replica_id(0), message: heartbeat(point(1, 4)) });
    assert_eq!(world.decided(), 4);
}

#[test]
fn longer_log_of_an_older_term_loses_the_election() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(3, &[1, 1, 1, 1]), records(3, &[1, 3]), records(3, &[1, 3])]);
    let vote_request = |last_log, term| Message::RequestVote { term: Term(term), last_log, transfer: false };
    world.input(1, Input::Receive { from: replica_id(0), message: vote_request(point(1, 4), 4) });
    world.input(1, Input::Receive { from: replica_id(2), message: vote_request(point(3, 2), 4) });
    let responses: Vec<(ReplicaId, Message)> = world.in_flight.drain(..).map(|(_, to, message)| (to, message)).collect();
    let voted = |granted| Message::VoteResponse { term: Term(4), granted };
    assert_eq!(responses, [(replica_id(0), voted(false)), (replica_id(2), voted(true))]);
    assert_eq!(world.note_count("vote rejected: log behind"), 1);
}

#[test]
fn terms_and_votes_are_durable_before_responses() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(1, &[1]); 3]);
    world.nodes[1].instant_sync = false;
    let vote = Message::RequestVote { term: Term(2), last_log: point(1, 1), transfer: false };
    world.input(1, Input::Receive { from: replica_id(0), message: vote });
    assert_eq!(world.in_flight.len(), 0, "the vote waits");
    world.sync(1);
    assert_eq!(world.in_flight.drain(..).count(), 1);
    let append = Message::Append { term: Term(2), prev: point(1, 1), committed: 0, entries: entries(&[1, 2])[1..].to_vec() };
    world.input(1, Input::Receive { from: replica_id(0), message: append });
    assert_eq!(world.in_flight.len(), 0, "the acknowledgement waits");
    world.sync(1);
    assert_eq!(world.in_flight.drain(..).count(), 1);
    world.campaign(1);
    world.input(
        1,
        Input::Receive { from: replica_id(0), message: Message::PreVoteResponse { requested_term: Term(3), granted: true, term: Term(2) } },
    );
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::PreVote { .. })), "the candidacy waits");
    world.sync(1);
    assert!(world.in_flight.iter().any(|(.., message)| matches!(message, Message::RequestVote { .. })));
}

#[test]
fn append_does_not_wait_for_the_leaders_disk() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.nodes[leader].instant_sync = false;
    world.submit(leader, 1);
    assert_eq!(world.in_flight.len(), 2, "sent to both followers, and not to itself");
    assert!(world.in_flight.iter().all(|(.., message)| matches!(message, Message::Append { .. })));
}

#[test]
fn rejoining_replica_does_not_disrupt_leader() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let (term, other) = (world.term(leader), (leader + 1) % 3);
    world.isolate(&[other]);
    world.run(20_000);
    assert_eq!(world.term(other), term);
    world.cut_links.clear();
    world.run(5_000);
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
}

#[test]
fn pre_vote_is_rejected_while_leader_is_reachable() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let (term, other) = (world.term(leader), (leader + 1) % 3);
    world.cut_links.extend([(replica_id(leader), replica_id(other)), (replica_id(other), replica_id(leader))]);
    world.run(20_000);
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
    assert!(world.note_count("pre-vote rejected") > 0);
    // A closed connection is only a hint, and the replicas that still reach the leader ignore it.
    world.input(other, Input::Peer(replica_id(leader), Health::Down));
    world.run(5_000);
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn leader_without_a_quorum_steps_down() {
    let (mut world, leader) = with_leader(Setup::with_voters(5));
    world.isolate(&[leader, (leader + 1) % 5]);
    world.run(1_200);
    assert_ne!(world.role(leader), "leader");
    assert_eq!(world.note_count("stepped down without a quorum"), 1);
    world.run(4_000);
    assert!(world.leader().is_some_and(|next| next != leader));
}

#[test]
fn leader_with_a_stalled_disk_steps_down() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.nodes[leader].instant_sync = false;
    world.submit(leader, 1);
    world.run(300);
    assert_eq!(world.nodes[leader].executed, world.decided(), "the others' disks are enough");
    world.run(1_000);
    assert_ne!(world.role(leader), "leader");
    world.run(4_000);
    assert!(world.leader().is_some_and(|next| next != leader));
}

#[test]
fn broken_connection_to_the_leader_starts_an_election() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.crash(leader, 0);
    for i in (0..3).filter(|&i| i != leader) {
        world.input(i, Input::Peer(replica_id(leader), Health::Down));
    }
    world.run(2 * 100);
    assert!(world.leader().is_some());
}

#[test]
fn read_index_waits_for_an_entry_of_the_leaders_term() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(1, &[1, 1]); 3]);
    world.campaign(0);
    world.settle_until(|m| matches!(m, Message::Append { .. }));
    let id = world.read(0, 1);
    let appends = std::mem::take(&mut world.in_flight);
    world.run(100);
    assert_eq!((world.leader(), world.nodes[0].reads.len()), (Some(0), 0));
    world.in_flight = appends;
    world.settle();
    assert_eq!(world.nodes[0].reads, [(id, 3)]);
}

#[test]
fn read_needs_responses_to_a_later_heartbeat() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.run(50);
    world.fire_timer(world.now + world::HEARTBEAT * 2);
    let heartbeats = std::mem::take(&mut world.in_flight);
    let id = world.read(leader, 1);
    world.in_flight.clear();
    world.in_flight.extend(heartbeats);
    world.settle();
    assert_eq!(world.nodes[leader].reads, [], "responses to an older heartbeat do not count");
    world.run(200);
    assert_eq!(world.nodes[leader].reads, [(id, world.decided())]);
}

#[test]
fn follower_read_requests_frontier_from_leader() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let other = (leader + 1) % 3;
    world.submit(leader, 1);
    world.settle();
    let id = world.read(other, 1);
    world.settle();
    assert_eq!(world.nodes[other].reads, [(id, 2)]);
    assert_eq!(world.nodes[other].executed, 2);
    // A deposed leader cannot confirm a read, so the follower gives up once the leader is gone.
    world.isolate(&[leader]);
    let lost = world.read(other, 2);
    let stale = world.read(leader, 1);
    world.run(4_000);
    assert_eq!(world.nodes[other].refused_reads, [(lost, Refusal::Lost)]);
    assert_eq!(world.nodes[leader].refused_reads, [(stale, Refusal::Lost)]);
}

#[test]
fn recovery_accepts_every_prefix_of_the_records() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    for number in 0..20 {
        world.submit(leader, number);
        world.settle();
    }
    world.crash(leader, 0);
    world.run(4_000);
    let (leader, stored) = (world.leader().expect("a leader"), |world: &World, i: usize| world.nodes[i].disk.durable.clone());
    for number in 20..30 {
        world.submit(leader, number);
        world.settle();
    }
    for i in 0..3 {
        let all = stored(&world, i);
        for n in 0..=all.len() {
            let core = recover(&world.setup, i, all[..n].to_vec(), LogPosition::default()).expect("a prefix is consistent");
            let recovered = recover(&world.setup, i, core.checkpoint(), LogPosition::default()).expect("a checkpoint is consistent");
            assert_eq!(recovered.checkpoint(), core.checkpoint());
        }
    }
}

#[test]
fn recovery_rejects_contradictory_records() {
    let ballot = |term, vote: Option<u8>| Record::HardState { term: Term(term), vote: vote.map(ReplicaId) };
    let append = |at, terms: &[u64]| Record::Append { at, entries: entries(terms) };
    let base = |term, length| Record::Base { position: point(term, length) };
    for contradictory in [
        vec![ballot(2, None), ballot(1, None)],
        vec![ballot(2, Some(0)), ballot(2, Some(1))],
        vec![ballot(1, None), append(1, &[1])],
        vec![ballot(1, None), append(0, &[2])],
        vec![ballot(2, None), append(0, &[2, 1])],
        vec![ballot(2, None), append(0, &[0])],
        vec![ballot(2, None), base(3, 9)],
        vec![ballot(2, None), base(2, 9), base(2, 8)],
        vec![ballot(2, None), base(2, 9), append(8, &[2])],
    ] {
        assert!(recover(&Setup::with_voters(3), 0, contradictory.clone(), LogPosition::default()).is_err(), "{contradictory:?}");
    }
    let based = vec![ballot(2, None), base(2, 9)];
    assert!(recover(&Setup::with_voters(3), 0, based.clone(), point(1, 9)).is_err(), "the state contradicts the base");
    assert!(recover(&Setup::with_voters(3), 0, based, point(2, 9)).is_ok());
}

#[test]
fn installed_state_ahead_of_the_log_becomes_its_base() {
    let stored = records(3, &[1, 1, 3, 3]);
    let after = |executed| recover(&Setup::with_voters(3), 0, stored.clone(), executed).expect("consistent").checkpoint();
    assert_eq!(after(point(3, 3)), stored, "the state agrees with the log");
    let base = |term, length| Record::Base { position: point(term, length) };
    assert!(after(point(3, 9)).contains(&base(3, 9)), "the state is beyond the log");
    assert!(after(point(2, 3)).contains(&base(2, 3)), "the log holds entries that were never committed");
    assert_eq!(after(point(5, 9))[0], Record::HardState { term: Term(5), vote: None });
}

#[test]
fn installed_state_keeps_only_a_matching_suffix() {
    for (executed, log) in [(point(1, 2), vec![1, 1, 2, 2]), (point(2, 4), vec![1, 1, 2, 2]), (point(3, 3), vec![]), (point(2, 6), vec![])]
    {
        let mut world = World::from_records(Setup::with_voters(3), vec![records(3, &[1, 1, 2, 2]); 3]);
        world.input(1, Input::Installed(mark(executed)));
        assert_eq!(world.log(1), log, "{executed:?}");
        let recovered = recover(&world.setup, 1, world.nodes[1].disk.durable.clone(), executed).expect("consistent");
        assert_eq!(recovered.checkpoint(), world.nodes[1].core.as_ref().expect("running").checkpoint());
    }
}

#[test]
fn follower_behind_the_base_gets_a_snapshot_then_appends() {
    let (mut world, leader) = with_leader(Setup { retained_bytes_max: 0, ..Setup::with_voters(3) });
    let other = (leader + 1) % 3;
    world.isolate(&[other]);
    for number in 0..10 {
        world.submit(leader, number);
        world.settle();
    }
    world.compact(leader);
    assert_eq!(world.log(leader), []);
    world.submit(leader, 10);
    world.cut_links.clear();
    world.run(1_000);
    assert_eq!(world.nodes[other].fetches.first(), Some(&(replica_id(leader), 11)));
    world.install(other);
    world.run(1_000);
    assert_eq!(world.nodes[other].executed, 12);
    world.submit(leader, 11);
    world.run(200);
    assert_eq!(world.nodes[other].executed, 13);
}

#[test]
fn replica_with_state_behind_its_log_fetches_a_snapshot() {
    let stored = vec![Record::HardState { term: Term(1), vote: None }, Record::Base { position: point(1, 5) }];
    let mut world = World::from_records(Setup::with_voters(3), vec![stored; 3]);
    for i in [0, 1] {
        world.nodes[i].saved_mark = mark(point(1, 5));
        world.crash(i, 0);
        world.start(i).expect("records");
    }
    for i in [0, 2] {
        // As a follower, then as the leader.
        world.campaign(i);
        world.run(500);
        assert_eq!(world.leader(), Some(i));
        assert!(world.nodes[2].fetches.iter().all(|&(from, length)| from != replica_id(2) && length == 5));
        assert!(!world.nodes[2].fetches.is_empty());
        world.nodes[2].fetches.truncate(1);
        if i == 0 {
            world.crash(0, 0);
            world.start(0).expect("records");
        }
    }
    world.install(2);
    world.run(500);
    assert_eq!(world.nodes[2].executed, world.decided());
}

#[test]
fn single_voter_forms_a_group() {
    let (mut world, leader) = with_leader(Setup::with_voters(1));
    world.nodes[0].instant_sync = false;
    world.submit(leader, 1);
    world.settle();
    assert_eq!(world.decided(), 1, "nothing is committed before it is durable, even on a single node");
    world.sync(0);
    world.settle();
    assert_eq!(world.decided(), 2);
    let id = world.read(0, 1);
    assert_eq!(world.nodes[0].reads, [(id, 2)]);
    world.input(0, Input::Leave);
    assert_eq!(world.leader(), Some(0));
}

#[test]
fn first_leader_needs_no_votes_in_its_first_run() {
    let mut world = World::new(Setup { first_leader: Some(replica_id(2)), ..Setup::with_voters(3) });
    assert_eq!((world.leader(), world.term(2)), (Some(2), 1));
    world.submit(0, 1);
    assert_eq!(world.nodes[0].refused, [(batch(0, 1).id().expect("named"), Refusal::Redirect(Some(replica_id(2))))]);
    world.settle();
    assert_eq!(world.decided(), 1);
    world.crash(2, 0);
    world.start(2).expect("records");
    assert_eq!(world.role(2), "follower");

    // The same holds if it crashes before any record is durable.
    let mut world = World::new(Setup { first_leader: Some(replica_id(2)), ..Setup::with_voters(3) });
    world.crash(2, 0);
    world.nodes[2].disk.durable.clear();
    world.start(2).expect("records");
    assert_eq!((world.role(2), world.term(2)), ("follower", 1));
}

#[test]
fn leaving_leader_transfers_to_an_up_to_date_follower() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    world.submit(leader, 1);
    world.input(leader, Input::Leave);
    world.submit(leader, 2);
    assert_eq!(world.nodes[leader].refused, [(batch(leader, 2).id().expect("named"), Refusal::Redirect(None))]);
    world.settle();
    assert!(world.leader().is_some_and(|next| next != leader));
    assert_eq!(world.note_count("leadership transferred"), 1);
    assert_eq!(world.decided(), 3);
}

#[test]
fn commit_is_broadcast_immediately_if_no_entry_follows() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let (origin, third) = ((leader + 1) % 3, (leader + 2) % 3);
    world.input(leader, Input::Submit(batch(origin, 1)));
    world.settle();
    assert_eq!(world.nodes[origin].executed, 2);
    assert_eq!(world.nodes[third].executed, 2);
}

#[test]
fn uncommitted_batch_is_not_appended_twice() {
    let (mut world, leader) = with_leader(Setup { window_max: 1, ..Setup::with_voters(3) });
    world.isolate(&[leader]);
    for number in 0..65 {
        world.submit(leader, number);
        world.submit(leader, number);
    }
    assert_eq!(world.log(leader).len(), 65);
    assert_eq!(world.nodes[leader].refused.len(), 2);
    assert!(world.nodes[leader].refused.iter().all(|&(_, reason)| reason == Refusal::Busy));
    // Another leader takes over, and the truncated batches are reported as lost.
    world.run(4_000);
    world.cut_links.clear();
    world.run(4_000);
    let lost = world.nodes[leader].refused.iter().filter(|&&(_, reason)| reason == Refusal::Lost);
    assert_eq!(lost.count(), 64);
}

#[test]
fn messages_from_non_voters_are_ignored() {
    let (mut world, leader) = with_leader(Setup::with_voters(3));
    let (term, non_voter) = (world.term(leader), replica_id(9));
    for message in [
        Message::StaleTerm { term: Term(99) },
        Message::RequestVote { term: Term(99), last_log: point(99, 99), transfer: true },
        Message::Append { term: Term(99), prev: point(0, 0), committed: 0, entries: entries(&[99]) },
    ] {
        world.input(leader, Input::Receive { from: non_voter, message });
    }
    assert_eq!((world.leader(), world.term(leader), world.in_flight.len()), (Some(leader), term, 0));
}

#[test]
fn malformed_messages_are_dropped() {
    let mut world = World::from_records(Setup::with_voters(3), vec![records(3, &[1, 1]); 3]);
    let append = |prev, committed, terms: &[u64]| Message::Append { term: Term(3), prev, committed, entries: entries(terms) };
    for message in
        [append(point(1, u64::MAX), 0, &[3]), append(point(1, 2), 0, &[3, 2]), append(point(1, 2), 0, &[4]), append(point(1, 2), 0, &[0])]
    {
        world.input(1, Input::Receive { from: replica_id(0), message });
    }
    world.input(1, Input::Receive { from: replica_id(0), message: append(point(1, u64::MAX - 1), u64::MAX, &[3]) });
    let newest = Term(u64::MAX);
    for message in [
        Message::StaleTerm { term: newest },
        Message::PreVoteResponse { requested_term: Term(4), granted: false, term: newest },
        Message::RequestVote { term: newest, last_log: point(1, 2), transfer: true },
        Message::Heartbeat { term: Term(3), round: 0, committed: LogPosition { term: newest, length: 1 } },
    ] {
        world.input(1, Input::Receive { from: replica_id(0), message });
    }
    assert_eq!(world.log(1), [1, 1]);
    world.campaign(2);
    world.settle();
    for message in
        [Message::AppendResponse { term: Term(4), length: u64::MAX }, Message::HeartbeatResponse { term: Term(4), round: u64::MAX }]
    {
        world.input(2, Input::Receive { from: replica_id(0), message });
    }
    world.input(2, Input::Receive { from: replica_id(0), message: Message::AppendRejected { term: Term(4), at: 0, hint: u64::MAX } });
    assert_eq!(world.leader(), Some(2));
}

#[test]
fn recovery_rejects_quorums_that_could_elect_two_leaders() {
    let voters = ReplicaSet::first(4);
    let start = |prepare, accept| {
        let quorums = QuorumSystem { voters, rule: QuorumRule::Counts { prepare, accept, fast: 4 } };
        let mut config = (*World::new(Setup::with_voters(4)).nodes[0].cx.config).clone();
        config.quorums = quorums;
        let mut cx = Context::new(Time(0), Rng::new(0), config.into());
        Raft::recover(Boot { records: vec![], mark: mark(LogPosition::default()), first: None, fresh: true, boot: BootCount(1) }, &mut cx)
            .is_ok()
    };
    assert!(start(3, 2));
    assert!(!start(2, 3), "two election quorums need not intersect");
    assert!(!start(3, 1), "an election quorum and an append quorum need not intersect");
}

#[test]
fn messages_and_records_round_trip() {
    let id = ReadId { boot: BootCount(3), number: 4 };
    let (term, at) = (Term(7), point(6, 5));
    for message in [
        Message::PreVote { term, last_log: at },
        Message::PreVoteResponse { requested_term: term, granted: true, term },
        Message::RequestVote { term, last_log: at, transfer: true },
        Message::VoteResponse { term, granted: false },
        Message::StaleTerm { term },
        Message::TimeoutNow { term },
        Message::Append { term, prev: at, committed: 3, entries: entries(&[6, 7]) },
        Message::AppendResponse { term, length: 9 },
        Message::AppendRejected { term, at: 5, hint: 2 },
        Message::SnapshotRequired { term, base: 8 },
        Message::Heartbeat { term, round: 2, committed: at },
        Message::HeartbeatResponse { term, round: 2 },
        Message::Commit { term, committed: at },
        Message::ReadIndexRequest { id },
        Message::ReadIndexResponse { id, committed: at },
        Message::ReadIndexRejected { id },
    ] {
        assert_eq!(Message::from_bytes(&message.to_bytes()), Ok(message));
    }
    for record in records(3, &[1, 2]).into_iter().chain([Record::Base { position: at }]) {
        assert_eq!(Record::from_bytes(&record.to_bytes()), Ok(record));
    }
}
