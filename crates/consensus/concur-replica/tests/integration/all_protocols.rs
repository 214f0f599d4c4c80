//! Tests that every protocol must pass.

use crate::sum_machine::decode_sum;
use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use bytes::Bytes;
use concur_base::{Ordering, Rng, SessionId};
use concur_replica::{Refused, Request, SessionPosition};
use std::time::Duration;

const SESSION: SessionId = SessionId(77);

/// Every protocol, with every order that it supports.
fn protocol_setups(replica_count: usize) -> impl Iterator<Item = Setup> {
    concur_decision::registry().iter().flat_map(move |&strategy| {
        let default_setup = Setup::new(strategy, replica_count);
        let total_order_setup =
            (default_setup.order == Ordering::Partial).then(|| Setup { order: Ordering::Total, ..default_setup.clone() });
        std::iter::once(default_setup).chain(total_order_setup)
    })
}

fn session_position(number: u64) -> Option<SessionPosition> {
    Some(SessionPosition { session: SESSION, number, received_below: 0 })
}

/// Starts a cluster and waits until it has committed a command.
fn start_ready_cluster(setup: Setup) -> TestCluster {
    let mut cluster = TestCluster::new(setup);
    let request_id = cluster.submit_command(0, None, &[255, 0]);
    cluster.await_ok(request_id);
    cluster
}

fn open_session(cluster: &mut TestCluster, index: usize) {
    let request_id = cluster.send_request(index, Request::OpenSession { session: SESSION, timeout: Duration::from_secs(30) });
    cluster.await_ok(request_id);
}

#[test]
fn single_replica_applies_and_replies() {
    for setup in protocol_setups(1) {
        let mut cluster = start_ready_cluster(setup);
        let request_ids: Vec<_> = (1..=20).map(|n| cluster.submit_command(0, None, &[9, n])).collect();
        let final_sum = request_ids.into_iter().map(|request_id| decode_sum(&cluster.await_ok(request_id).body)).max();
        assert_eq!(final_sum, Some(210));
        let request_id = cluster.submit_strong_read(0, 9);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 210);
    }
}

#[test]
fn replies_wait_until_a_quorum_is_durable() {
    for setup in protocol_setups(3) {
        for contacted_index in 0..3 {
            let mut cluster = start_ready_cluster(setup.clone());
            cluster.nodes.iter_mut().for_each(|node| node.is_sync_paused = true);
            let request_id = cluster.submit_command(contacted_index, None, &[1, 1]);
            cluster.run_for(ELECTION_TIMEOUT / 4);
            assert_eq!(cluster.replies.get(&request_id), None, "nothing is durable yet");
            assert!((0..3).all(|index| cluster.applied_count(index, 1) == 0));
            cluster.nodes[contacted_index].is_sync_paused = false;
            cluster.complete_pending_io(contacted_index);
            cluster.run_for(ELECTION_TIMEOUT / 4);
            assert_eq!(cluster.replies.get(&request_id), None, "one of three is not a quorum");
            assert!((0..3).all(|index| cluster.applied_count(index, 1) == 0));
            let other_index = (contacted_index + 1) % 3;
            cluster.nodes[other_index].is_sync_paused = false;
            cluster.complete_pending_io(other_index);
            assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 1);
            cluster.converge();
        }
    }
}

#[test]
fn session_command_sent_to_all_members_runs_once() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        open_session(&mut cluster, 1);
        let request_ids: Vec<_> =
            [0, 1, 2, 0, 2].into_iter().map(|index| cluster.submit_command(index, session_position(0), &[5, 3])).collect();
        for request_id in request_ids {
            assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 3);
        }
        cluster.converge();
        assert!((0..3).all(|index| cluster.applied_count(index, 5) == 1));
        // Neither a restart nor a later command makes the command run again.
        cluster.crash(2);
        cluster.start(2);
        let request_id = cluster.submit_command(0, session_position(1), &[5, 1]);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 4);
        let request_id = cluster.submit_command(2, session_position(0), &[5, 3]);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 3);
        // An unknown session is rejected, like an expired one.
        let unknown_session = Some(SessionPosition { session: SessionId(1), number: 0, received_below: 0 });
        let request_id = cluster.submit_command(1, unknown_session, &[5, 1]);
        assert_eq!(cluster.await_reply(request_id), Err(Refused::NoSession));
        cluster.converge();
        assert!((0..3).all(|index| cluster.applied_count(index, 5) == 2));
    }
}

#[test]
fn idle_sessions_expire_on_every_member() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(Setup { session_ttl: Duration::from_secs(4), ..setup });
        open_session(&mut cluster, 0);
        for number in 0..3 {
            cluster.run_for(Duration::from_secs(3));
            let request_id = cluster.submit_command(number as usize, session_position(number), &[5, 1]);
            cluster.await_ok(request_id);
        }
        cluster.run_for(Duration::from_secs(8));
        for index in 0..3 {
            let request_id = cluster.submit_command(index, session_position(9), &[5, 1]);
            assert_eq!(cluster.await_reply(request_id), Err(Refused::NoSession));
        }
        cluster.converge();
    }
}

/// A time tick (the entry that advances group time) conflicts with every command, so frequent ticks would make commands on different keys
/// wait for each other.
#[test]
fn open_session_does_not_slow_commands_in_a_partial_order() {
    let has_fast_path =
        |setup: &Setup| setup.order == concur_base::Ordering::Partial && setup.strategy.traits.delay == concur_base::CommitPath::Fast;
    for setup in protocol_setups(3).filter(has_fast_path) {
        let one_way_delay = Duration::from_millis(30);
        let mut cluster = start_ready_cluster(Setup { one_way_delay, timeout_factor: 5, has_deadlines: false, ..setup });
        open_session(&mut cluster, 0);
        cluster.run_for(Duration::from_secs(1));
        for number in 0..40 {
            let (started_at, request_id) = (cluster.now, cluster.submit_command(1, session_position(number), &[number as u8, 1]));
            cluster.await_ok(request_id);
            assert!(cluster.now.since(started_at) < one_way_delay * 5 / 2, "command {number} took {:?}", cluster.now.since(started_at));
        }
    }
}

/// The command that expires idle sessions waits behind a batch on a slow disk while the clock is set back. By the batches' timestamps, no
/// session was idle.
#[test]
fn sessions_do_not_expire_early_when_a_clock_is_set_back() {
    for setup in protocol_setups(1) {
        let mut cluster = start_ready_cluster(Setup { session_ttl: Duration::from_secs(4), ..setup });
        open_session(&mut cluster, 0);
        cluster.nodes[0].is_sync_paused = true;
        let slow_request_id = cluster.submit_command(0, None, &[1, 7]);
        cluster.run_for(Duration::from_secs(6));
        cluster.wall_clock_setback = Duration::from_secs(5);
        cluster.nodes[0].is_sync_paused = false;
        cluster.await_ok(slow_request_id);
        cluster.run_for(Duration::from_secs(1));
        let request_id = cluster.submit_command(0, session_position(0), &[5, 1]);
        cluster.await_ok(request_id);
    }
}

#[test]
fn batches_are_reproposed_after_leader_failure() {
    for setup in protocol_setups(3) {
        for crashed_index in 1..3 {
            let mut cluster = start_ready_cluster(setup.clone());
            let request_id = cluster.submit_command(0, None, &[1, 7]);
            cluster.run_for(Duration::from_micros(600 * crashed_index as u64));
            cluster.crash(crashed_index);
            assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 7);
            cluster.converge();
            assert!((0..3).all(|index| cluster.applied_count(index, 1) == 1));
        }
    }
}

#[test]
fn strong_reads_see_acked_writes_despite_duplicate_messages() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        (cluster.loss_ppm, cluster.duplicate_ppm) = (50_000, 200_000);
        let mut rng = Rng::new(5);
        let mut sum = 0;
        for _ in 0..30 {
            let (writer, reader) = (rng.below(3) as usize, rng.below(3) as usize);
            let request_id = cluster.submit_command(writer, None, &[4, 1]);
            sum += 1;
            assert_eq!(decode_sum(&cluster.await_ok(request_id).body), sum);
            let request_id = cluster.submit_strong_read(reader, 4);
            assert_eq!(decode_sum(&cluster.await_ok(request_id).body), sum);
        }
        cluster.converge();
    }
}

/// Isolates a replica until the others have truncated the entries that it lacks, then restores the links.
fn lag_behind_truncation(cluster: &mut TestCluster, index: usize) {
    cluster.isolate(index);
    for n in 0..60 {
        let contacted_index = (index + 1 + n as usize % 2) % 3;
        let request_id = cluster.submit_command(contacted_index, session_position(n), &[n as u8 % 7, 1]);
        cluster.await_ok(request_id);
    }
    // Wait until the others stop retaining entries for the unresponsive voter.
    cluster.run_for(ELECTION_TIMEOUT * 10);
    let request_id = cluster.submit_command((index + 1) % 3, None, &[8, 1]);
    cluster.await_ok(request_id);
    cluster.run_for(ELECTION_TIMEOUT * 10);
    cluster.cut_links.clear();
}

#[test]
fn idle_replicas_drop_retained_decisions_when_their_limit_falls() {
    for setup in protocol_setups(3).filter(|setup| setup.strategy.traits.order == Ordering::Total) {
        let (name, mut cluster) = (setup.strategy.traits.name, start_ready_cluster(setup));
        open_session(&mut cluster, 0);
        lag_behind_truncation(&mut cluster, 2);
        cluster.isolate(2);
        let retained_bytes = cluster.replica(0).inspect().retained_bytes;
        cluster.nodes.iter_mut().flat_map(|node| &mut node.replica).for_each(|replica| replica.trim_memory(0));
        cluster
            .run_until(&format!("{name} drops its decisions"), |cluster| cluster.replica(0).inspect().retained_bytes < retained_bytes / 10);
        cluster.heal_links();
        cluster.converge();
        assert!(cluster.trace_notes.contains("state installed"), "{name}: {:?}", cluster.trace_notes);
    }
}

#[test]
fn stored_decisions_leave_checkpoints_and_then_memory() {
    for setup in protocol_setups(3).filter(|setup| setup.strategy.traits.order == Ordering::Total) {
        let (name, mut cluster) = (setup.strategy.traits.name, start_ready_cluster(setup));
        let trim = |cluster: &mut TestCluster| {
            cluster.run_for(ELECTION_TIMEOUT * 4);
            cluster.nodes.iter_mut().flat_map(|node| &mut node.replica).for_each(|replica| replica.trim_memory(1 << 20));
            cluster.run_for(ELECTION_TIMEOUT);
            cluster.replica(0).inspect().retained_bytes
        };
        cluster.isolate(2);
        for _ in 0..8 {
            let request_id = cluster.submit_command(0, None, &[0; 100_000]);
            cluster.await_ok(request_id);
        }
        assert!(trim(&mut cluster) > 800_000, "{name} drops decisions that a member lacks");

        cluster.heal_links();
        cluster.converge();
        cluster.run_for(ELECTION_TIMEOUT * 4);
        let checkpoint = cluster.replica(1).checkpoint();
        assert!(checkpoint.concat().len() < 300_000, "{name}");
        assert!(trim(&mut cluster) < 300_000, "{name}");

        cluster.crash(1);
        (cluster.nodes[1].durable_count, cluster.nodes[1].records) = (checkpoint.len(), checkpoint);
        cluster.start(1);
        open_session(&mut cluster, 1);
        assert!(!cluster.trace_notes.contains("state installed"), "{name}");
    }
}

#[test]
fn reduced_retention_waits_for_a_member_that_lags_briefly() {
    for setup in protocol_setups(3).filter(|setup| ["raft", "multipaxos"].contains(&setup.strategy.traits.name)) {
        let mut cluster = start_ready_cluster(setup);
        cluster.run_for(ELECTION_TIMEOUT * 4);
        cluster.nodes.iter_mut().flat_map(|node| &mut node.replica).for_each(|replica| replica.trim_memory(0));
        let leader = usize::from(cluster.replica(0).inspect().leader.unwrap().0);
        cluster.isolate((leader + 1) % 3);
        let request_id = cluster.submit_command(leader, None, &[1, 1]);
        cluster.await_ok(request_id);
        let applied = cluster.replica(leader).status().applied_frontier;
        cluster.run_until("the command is stored", |cluster| cluster.replica(leader).status().durable_frontier.covers(&applied));
        cluster.run_for(ELECTION_TIMEOUT / 2);
        cluster.heal_links();
        cluster.converge();
        assert!(!cluster.trace_notes.contains("state installed"), "{:?}", cluster.trace_notes);
    }
}

#[test]
fn lagging_replica_installs_a_snapshot_with_sessions() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(Setup { retained_bytes_max: 0, ..setup });
        open_session(&mut cluster, 0);
        lag_behind_truncation(&mut cluster, 2);
        cluster.converge();
        assert!(cluster.trace_notes.contains("state installed"), "{:?}", cluster.trace_notes);
        // The replica has the session's replies, and continues from them.
        let request_id = cluster.submit_command(2, session_position(0), &[0, 1]);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 1);
        let request_id = cluster.submit_command(2, session_position(60), &[0, 1]);
        cluster.await_ok(request_id);
        cluster.converge();
        assert_eq!(cluster.replica(2).machine().command_count(), 63);
        // The replica has also stored the snapshot and the later commands on its own disk.
        cluster.crash(2);
        cluster.start(2);
        cluster.converge();
    }
}

#[test]
fn snapshot_transfer_survives_crashes_and_lossy_links() {
    for (case, setup) in protocol_setups(3).enumerate() {
        for (restarted_index, is_engine_paused) in [(0, false), (1, false), (2, false), (2, true)] {
            let mut cluster =
                start_ready_cluster(Setup { retained_bytes_max: 0, snapshot_chunk_bytes: 16, seed: 40 + case as u64, ..setup.clone() });
            open_session(&mut cluster, 0);
            lag_behind_truncation(&mut cluster, 2);
            (cluster.loss_ppm, cluster.duplicate_ppm) = (100_000, 300_000);
            cluster.nodes[2].is_engine_paused = is_engine_paused;
            for _ in 0..200 {
                cluster.run_for(Duration::from_millis(20));
                if cluster.replica(2).status().is_fetching_snapshot {
                    break;
                }
            }
            cluster.run_for(if is_engine_paused { ELECTION_TIMEOUT * 10 } else { Duration::from_millis(30) });
            cluster.crash(restarted_index);
            cluster.start(restarted_index);
            let request_id = cluster.submit_command(2, None, &[9, 1]);
            cluster.converge();
            assert!(cluster.applied_count(0, 9) <= 1);
            // If the snapshot includes the command, its reply is unknown here. A crashed process sends no reply.
            let reply = cluster.replies.get(&request_id);
            assert!(reply.is_none_or(|reply| reply.is_ok() || *reply == Err(Refused::Unknown)), "{reply:?}");
            // In a partial order, a restarted source still retains the instances that others may lack, and sends them.
            let has_learned_from_peer = setup.strategy.traits.order == Ordering::Partial
                && restarted_index != 2
                && cluster.trace_notes.contains("learned by catch-up");
            assert!(has_learned_from_peer || cluster.trace_notes.contains("state installed"), "{:?}", cluster.trace_notes);
            assert_eq!(cluster.replica(0).machine().command_count(), 62 + cluster.applied_count(0, 9));
        }
    }
}

#[test]
fn crashes_lose_no_acked_command_and_run_none_twice() {
    check_crashes(1..2);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn crashes_lose_no_acked_command_and_run_none_twice_matrix() {
    check_crashes(0..10);
}

fn check_crashes(seeds: std::ops::Range<u64>) {
    for setup in protocol_setups(3) {
        // Seed 162: a coordinator is preempted by a higher ballot while its fast commit waits for a slow disk, and still applies the
        // command.
        for seed in seeds.clone().chain([162]) {
            let mut rng = Rng::new(seed);
            let retained_bytes_max = if seed % 2 == 0 { 0 } else { 1 << 20 };
            let mut cluster = start_ready_cluster(Setup { seed, retained_bytes_max, ..setup.clone() });
            open_session(&mut cluster, 0);
            (cluster.loss_ppm, cluster.duplicate_ppm) = (30_000, 100_000);
            let mut submitted_commands = Vec::new();
            for number in 0..40 {
                let index = rng.below(3) as usize;
                let node = &mut cluster.nodes[index];
                match rng.below(12) {
                    0 if node.replica.is_some() => cluster.crash(index),
                    0..4 if node.replica.is_none() => cluster.start(index),
                    4 => node.is_sync_paused = node.replica.is_some() && !node.is_sync_paused,
                    5 => node.is_engine_paused = node.replica.is_some() && !node.is_engine_paused,
                    6 => cluster.isolate(index),
                    7 => cluster.cut_links.clear(),
                    _ => {}
                }
                let contacted_index = rng.below(3) as usize;
                submitted_commands.push((number, cluster.submit_command(contacted_index, session_position(number), &[number as u8, 1])));
                cluster.run_for(Duration::from_millis(rng.below(150)));
            }
            cluster.converge();
            cluster.run_for(ELECTION_TIMEOUT * 8);
            cluster.converge();
            for (number, request_id) in submitted_commands {
                let applied_count = cluster.applied_count(0, number as u8);
                match cluster.replies.get(&request_id) {
                    Some(Ok(reply)) => assert_eq!(
                        (applied_count, decode_sum(&reply.body)),
                        (1, 1),
                        "command {number} was acknowledged, so it must be applied once"
                    ),
                    Some(Err(Refused::Expired | Refused::Busy | Refused::NoSession)) => {
                        assert_eq!(applied_count, 0, "command {number} was rejected, so it must not be applied")
                    }
                    Some(Err(_)) | None => assert!(applied_count <= 1, "command {number} was applied twice"),
                }
                // The same command gets the same reply from every member.
                let index = rng.below(3) as usize;
                cluster.trace_notes.clear();
                let mut request_id = cluster.submit_command(index, session_position(number), &[number as u8, 1]);
                // If no entries are retained, one overtaken message costs a snapshot, which hides the outcome of the batches in it.
                if matches!(cluster.await_reply(request_id), Err(Refused::Unknown)) && cluster.trace_notes.contains("state installed") {
                    request_id = cluster.submit_command(index, session_position(number), &[number as u8, 1]);
                }
                assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 1);
            }
            cluster.converge();
            assert!((0..40).all(|number| cluster.applied_count(0, number) == 1));
        }
    }
}

#[test]
fn session_commands_are_applied_after_the_session_opens() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        cluster.converge();
        // The member that opens the session reaches only one other.
        cluster.cut_links.extend([(0, 2), (2, 0)]);
        open_session(&mut cluster, 0);
        let request_id = cluster.submit_command(1, session_position(0), &[1, 1]);
        cluster.await_ok(request_id);
        cluster.run_for(Duration::from_millis(5));
        cluster.converge();
        assert!((0..3).all(|index| cluster.applied_count(index, 1) == 1));
    }
}

#[test]
fn mutually_partitioned_voters_converge() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(Setup { retained_bytes_max: 0, ..setup.clone() });
        cluster.converge();
        cluster.cut_links.extend([(0, 1), (1, 0)]);
        let request_ids = [cluster.submit_command(0, None, &[1, 1]), cluster.submit_command(1, None, &[2, 1])];
        let mut poll_count = 0;
        while request_ids.iter().any(|request_id| !cluster.replies.contains_key(request_id)) && poll_count < 300 {
            cluster.run_for(Duration::from_millis(1));
            poll_count += 1;
        }
        cluster.run_for(Duration::from_millis(2));
        cluster.crash(2);
        cluster.cut_links.clear();
        for request_id in request_ids {
            let reply = cluster.await_reply(request_id);
            // In a total order, a replica that lacks a truncated slot installs a snapshot, which does not include its command's reply.
            let is_covered_by_snapshot = setup.order == Ordering::Total && reply == Err(Refused::Unknown);
            assert!(reply.is_ok() || is_covered_by_snapshot, "{reply:?}");
        }
        let request_id = cluster.submit_command(0, None, &[3, 1]);
        cluster.await_ok(request_id);
        cluster.run_for(Duration::from_secs(4));
        assert!(cluster.replicas_agree());
        assert!([1, 2, 3].iter().all(|&key| cluster.applied_count(0, key) == 1));
        cluster.converge();
    }
}

#[test]
fn snapshot_arrives_while_clients_keep_writing() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(Setup { retained_bytes_max: 0, snapshot_chunk_bytes: 16, ..setup });
        open_session(&mut cluster, 0);
        lag_behind_truncation(&mut cluster, 2);
        let mut poll_count = 0;
        while cluster.applied_count(2, 6) == 0 {
            for index in 0..3 {
                cluster.submit_command(index, None, &[100 + (poll_count % 50) as u8, 1]);
            }
            cluster.run_for(Duration::from_millis(5));
            poll_count += 1;
            assert!(poll_count < 1000, "no snapshot within five seconds: {:?}", cluster.trace_notes);
        }
        cluster.converge();
    }
}

#[test]
fn multi_key_reads_in_a_partial_order_must_carry_a_query_to_commit() {
    for setup in protocol_setups(3).filter(|setup| setup.order == Ordering::Partial) {
        let mut cluster = start_ready_cluster(setup);
        let multi_key_read = |query: Option<Bytes>| Request::Read {
            consistency: concur_replica::Consistency::Strong,
            footprint: concur_base::Footprint::Everything,
            query,
            timeout: Duration::from_secs(5),
        };
        let request_id = cluster.submit_command(0, None, &[3, 3]);
        cluster.await_ok(request_id);
        let request_id = cluster.send_request(1, multi_key_read(None));
        assert_eq!(cluster.await_reply(request_id), Err(Refused::NeedsQuery));
        let request_id = cluster.send_request(1, multi_key_read(Some(Bytes::from_static(&[3]))));
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 3);
    }
}

#[test]
fn pipelined_commands_keep_their_order() {
    check_pipelined_order(2..3);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn pipelined_commands_keep_their_order_matrix() {
    check_pipelined_order(0..12);
}

fn check_pipelined_order(seeds: std::ops::Range<u64>) {
    let mut has_out_of_order_commit = false;
    for setup in protocol_setups(3) {
        let mut peak_batches_in_flight = 0;
        for seed in seeds.clone() {
            let mut cluster = start_ready_cluster(Setup { seed, batch_commands_max: 2, batch_spacing: Duration::ZERO, ..setup.clone() });
            (cluster.loss_ppm, cluster.duplicate_ppm) = ([0, 0, 30_000][seed as usize % 3], 50_000);
            let mut rng = Rng::new(seed);
            let mut sent_commands = [const { Vec::new() }; 3];
            for number in 0..60_u8 {
                match rng.below(20) {
                    0 => cluster.isolate(rng.below(3) as usize),
                    1 | 2 => cluster.cut_links.clear(),
                    _ => {}
                }
                // Each client writes its own key, and occasionally sends a command that conflicts with everything.
                for (index, request_ids) in sent_commands.iter_mut().enumerate() {
                    let conflicts_with_all = rng.chance(100_000);
                    let body = [index as u8, number, 0];
                    request_ids.push((
                        number,
                        conflicts_with_all,
                        cluster.submit_command(index, None, if conflicts_with_all { &body } else { &body[..2] }),
                    ));
                    peak_batches_in_flight = peak_batches_in_flight.max(cluster.replica(index).batches_in_flight());
                }
                cluster.run_for(Duration::from_micros(rng.below(3_000)));
            }
            cluster.converge();
            for (index, request_ids) in sent_commands.into_iter().enumerate() {
                let mut sum = 0;
                for (number, conflicts_with_all, request_id) in request_ids {
                    let reply = cluster.await_ok(request_id);
                    if !conflicts_with_all {
                        sum += u64::from(number);
                        assert_eq!(
                            decode_sum(&reply.body),
                            sum,
                            "{} with {} replicas, seed {seed}: command {number} of r{index} was applied out of order",
                            setup.strategy.traits.name,
                            setup.replica_count
                        );
                    }
                }
            }
            has_out_of_order_commit |= cluster.trace_notes.contains("batch committed out of order");
        }
        assert!(peak_batches_in_flight > 4, "{}: several batches must be in flight", setup.strategy.traits.name);
    }
    assert!(has_out_of_order_commit, "some batches must commit before their predecessors");
}

#[test]
fn lone_command_awaits_no_sync_of_its_decision_under_raft_and_paxos() {
    for (name, expected_count) in [("raft", 1), ("paxos", 2)] {
        let mut cluster = TestCluster::new(Setup::new(concur_decision::find(name).expect("the strategy is registered"), 3));
        cluster.run_for(Duration::from_secs(2));
        cluster.nodes[0].is_sync_paused = true;
        let request_id = cluster.submit_command(0, None, &[1, 1]);

        let mut sync_count = 0;
        for _ in 0..500 {
            if cluster.replica(0).awaited_ticket().is_some() {
                sync_count += 1;
                cluster.offer(0, concur_replica::Event::RecordsDurable(cluster.nodes[0].last_ticket));
            }
            cluster.run_for(Duration::from_micros(100));
        }

        cluster.await_ok(request_id);
        assert_eq!(sync_count, expected_count, "{name}");
    }
}
