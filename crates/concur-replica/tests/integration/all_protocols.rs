//! Tests that every protocol must pass.

use crate::sum_machine::decode_sum;
use crate::test_cluster::{ELECTION, Setup, TestCluster};
use bytes::Bytes;
use concur_core::{Ordering, Rng, SessionId};
use concur_replica::{Refused, Request, SessionPosition};
use std::time::Duration;

const SESSION: SessionId = SessionId(77);

/// Every protocol, with every order that it supports.
fn setups(replicas: usize) -> impl Iterator<Item = Setup> {
    concur_decision::registry().iter().flat_map(move |&strategy| {
        let own = Setup::new(strategy, replicas);
        let total = (own.order == Ordering::Partial).then(|| Setup { order: Ordering::Total, ..own.clone() });
        std::iter::once(own).chain(total)
    })
}

fn in_session(number: u64) -> Option<SessionPosition> {
    Some(SessionPosition { session: SESSION, number, received_below: 0 })
}

/// Starts a cluster and waits until it has committed a command.
fn ready_cluster(setup: Setup) -> TestCluster {
    let mut cluster = TestCluster::new(setup);
    let token = cluster.command(0, None, &[255, 0]);
    cluster.await_ok(token);
    cluster
}

fn open_session(cluster: &mut TestCluster, index: usize) {
    let token = cluster.send_request(index, Request::OpenSession { session: SESSION, timeout: Duration::from_secs(30) });
    cluster.await_ok(token);
}

#[test]
fn single_replica_applies_and_replies() {
    for setup in setups(1) {
        let mut cluster = ready_cluster(setup);
        let tokens: Vec<_> = (1..=20).map(|n| cluster.command(0, None, &[9, n])).collect();
        let last = tokens.into_iter().map(|token| decode_sum(&cluster.await_ok(token).body)).max();
        assert_eq!(last, Some(210));
        let token = cluster.strong_read(0, 9);
        assert_eq!(decode_sum(&cluster.await_ok(token).body), 210);
    }
}

#[test]
fn replies_wait_until_a_quorum_is_durable() {
    for setup in setups(3) {
        for target in 0..3 {
            let mut cluster = ready_cluster(setup.clone());
            cluster.nodes.iter_mut().for_each(|node| node.sync_paused = true);
            let token = cluster.command(target, None, &[1, 1]);
            cluster.run(ELECTION / 4);
            assert_eq!(cluster.replies.get(&token), None, "nothing is durable yet");
            assert!((0..3).all(|index| cluster.count(index, 1) == 0));
            cluster.nodes[target].sync_paused = false;
            cluster.settle(target);
            cluster.run(ELECTION / 4);
            assert_eq!(cluster.replies.get(&token), None, "one of three is not a quorum");
            assert!((0..3).all(|index| cluster.count(index, 1) == 0));
            let other = (target + 1) % 3;
            cluster.nodes[other].sync_paused = false;
            cluster.settle(other);
            assert_eq!(decode_sum(&cluster.await_ok(token).body), 1);
            cluster.converge();
        }
    }
}

#[test]
fn session_command_sent_to_all_members_runs_once() {
    for setup in setups(3) {
        let mut cluster = ready_cluster(setup);
        open_session(&mut cluster, 1);
        let tokens: Vec<_> = [0, 1, 2, 0, 2].into_iter().map(|index| cluster.command(index, in_session(0), &[5, 3])).collect();
        for token in tokens {
            assert_eq!(decode_sum(&cluster.await_ok(token).body), 3);
        }
        cluster.converge();
        assert!((0..3).all(|index| cluster.count(index, 5) == 1));
        // Neither a restart nor a later command changes that.
        cluster.crash(2);
        cluster.start(2);
        let token = cluster.command(0, in_session(1), &[5, 1]);
        assert_eq!(decode_sum(&cluster.await_ok(token).body), 4);
        let token = cluster.command(2, in_session(0), &[5, 3]);
        assert_eq!(decode_sum(&cluster.await_ok(token).body), 3);
        // An unknown session is rejected, like an expired one.
        let unknown_session = Some(SessionPosition { session: SessionId(1), number: 0, received_below: 0 });
        let token = cluster.command(1, unknown_session, &[5, 1]);
        assert_eq!(cluster.await_reply(token), Err(Refused::NoSession));
        cluster.converge();
        assert!((0..3).all(|index| cluster.count(index, 5) == 2));
    }
}

#[test]
fn sessions_expire_by_logged_time() {
    for setup in setups(3) {
        let mut cluster = ready_cluster(Setup { session_ttl: Duration::from_secs(4), ..setup });
        open_session(&mut cluster, 0);
        for number in 0..3 {
            cluster.run(Duration::from_secs(3));
            let token = cluster.command(number as usize, in_session(number), &[5, 1]);
            cluster.await_ok(token);
        }
        cluster.run(Duration::from_secs(8));
        for index in 0..3 {
            let token = cluster.command(index, in_session(9), &[5, 1]);
            assert_eq!(cluster.await_reply(token), Err(Refused::NoSession));
        }
        cluster.converge();
    }
}

/// A tick conflicts with every command, so frequent ticks would make commands on different keys wait for each other.
#[test]
fn open_session_does_not_slow_commands_in_a_partial_order() {
    let is_fast = |setup: &Setup| setup.order == concur_core::Ordering::Partial && setup.strategy.traits.delay == concur_core::Delay::Fast;
    for setup in setups(3).filter(is_fast) {
        let one_way_delay = Duration::from_millis(30);
        let mut cluster = ready_cluster(Setup { one_way_delay, timeout_factor: 5, has_deadlines: false, ..setup });
        open_session(&mut cluster, 0);
        cluster.run(Duration::from_secs(1));
        for number in 0..40 {
            let (began, token) = (cluster.now, cluster.command(1, in_session(number), &[number as u8, 1]));
            cluster.await_ok(token);
            assert!(cluster.now.since(began) < one_way_delay * 5 / 2, "command {number} took {:?}", cluster.now.since(began));
        }
    }
}

/// The command that expires idle sessions waits behind a batch on a slow disk while the clock is set back. By logged time, no session was
/// idle.
#[test]
fn sessions_do_not_expire_early_when_a_clock_is_set_back() {
    for setup in setups(1) {
        let mut cluster = ready_cluster(Setup { session_ttl: Duration::from_secs(4), ..setup });
        open_session(&mut cluster, 0);
        cluster.nodes[0].sync_paused = true;
        let slow = cluster.command(0, None, &[1, 7]);
        cluster.run(Duration::from_secs(6));
        cluster.wall_clock_setback = Duration::from_secs(5);
        cluster.nodes[0].sync_paused = false;
        cluster.await_ok(slow);
        cluster.run(Duration::from_secs(1));
        let token = cluster.command(0, in_session(0), &[5, 1]);
        cluster.await_ok(token);
    }
}

#[test]
fn batches_are_reproposed_after_leader_failure() {
    for setup in setups(3) {
        for crashed in 1..3 {
            let mut cluster = ready_cluster(setup.clone());
            let token = cluster.command(0, None, &[1, 7]);
            cluster.run(Duration::from_micros(600 * crashed as u64));
            cluster.crash(crashed);
            assert_eq!(decode_sum(&cluster.await_ok(token).body), 7);
            cluster.converge();
            assert!((0..3).all(|index| cluster.count(index, 1) == 1));
        }
    }
}

#[test]
fn strong_reads_see_acked_writes_despite_duplicate_messages() {
    for setup in setups(3) {
        let mut cluster = ready_cluster(setup);
        (cluster.loss_ppm, cluster.duplicate_ppm) = (50_000, 200_000);
        let mut rng = Rng::new(5);
        let mut sum = 0;
        for _ in 0..30 {
            let (writer, reader) = (rng.below(3) as usize, rng.below(3) as usize);
            let token = cluster.command(writer, None, &[4, 1]);
            sum += 1;
            assert_eq!(decode_sum(&cluster.await_ok(token).body), sum);
            let token = cluster.strong_read(reader, 4);
            assert_eq!(decode_sum(&cluster.await_ok(token).body), sum);
        }
        cluster.converge();
    }
}

/// Isolates a replica until the others have truncated the entries that it lacks, then restores the links.
fn lag_behind_truncation(cluster: &mut TestCluster, index: usize) {
    cluster.isolate(index);
    for n in 0..60 {
        let at = (index + 1 + n as usize % 2) % 3;
        let token = cluster.command(at, in_session(n), &[n as u8 % 7, 1]);
        cluster.await_ok(token);
    }
    // Longer than the others wait for a silent voter.
    cluster.run(ELECTION * 10);
    let token = cluster.command((index + 1) % 3, None, &[8, 1]);
    cluster.await_ok(token);
    cluster.run(ELECTION * 10);
    cluster.cut_links.clear();
}

#[test]
fn lagging_replica_installs_a_snapshot_with_sessions() {
    for setup in setups(3) {
        let mut cluster = ready_cluster(Setup { retained_bytes_max: 0, ..setup });
        open_session(&mut cluster, 0);
        lag_behind_truncation(&mut cluster, 2);
        cluster.converge();
        assert!(cluster.notes.contains("state installed"), "{:?}", cluster.notes);
        // The replica has the session's replies, and continues from them.
        let token = cluster.command(2, in_session(0), &[0, 1]);
        assert_eq!(decode_sum(&cluster.await_ok(token).body), 1);
        let token = cluster.command(2, in_session(60), &[0, 1]);
        cluster.await_ok(token);
        cluster.converge();
        assert_eq!(cluster.replica(2).machine().commands(), 63);
        // The replica has also stored all of this on its own disk.
        cluster.crash(2);
        cluster.start(2);
        cluster.converge();
    }
}

#[test]
fn snapshot_transfer_survives_crashes_and_lossy_links() {
    for (case, setup) in setups(3).enumerate() {
        for (restarted, engine_paused) in [(0, false), (1, false), (2, false), (2, true)] {
            let mut cluster =
                ready_cluster(Setup { retained_bytes_max: 0, transfer_bytes_max: 16, seed: 40 + case as u64, ..setup.clone() });
            open_session(&mut cluster, 0);
            lag_behind_truncation(&mut cluster, 2);
            (cluster.loss_ppm, cluster.duplicate_ppm) = (100_000, 300_000);
            cluster.nodes[2].engine_paused = engine_paused;
            for _ in 0..200 {
                cluster.run(Duration::from_millis(20));
                if cluster.replica(2).status().fetching {
                    break;
                }
            }
            cluster.run(if engine_paused { ELECTION * 10 } else { Duration::from_millis(30) });
            cluster.crash(restarted);
            cluster.start(restarted);
            let token = cluster.command(2, None, &[9, 1]);
            cluster.converge();
            assert!(cluster.count(0, 9) <= 1);
            // If the snapshot includes the command, its reply is unknown here. A crashed process sends no reply.
            let reply = cluster.replies.get(&token);
            assert!(reply.is_none_or(|reply| reply.is_ok() || *reply == Err(Refused::Unknown)), "{reply:?}");
            // In a partial order, a restarted source still retains the instances that others may lack, and sends them.
            let learned_from_peer =
                setup.strategy.traits.order == Ordering::Partial && restarted != 2 && cluster.notes.contains("learned by catch-up");
            assert!(learned_from_peer || cluster.notes.contains("state installed"), "{:?}", cluster.notes);
            assert_eq!(cluster.replica(0).machine().commands(), 62 + cluster.count(0, 9));
        }
    }
}

#[test]
fn crashes_lose_no_acked_command_and_run_none_twice() {
    for setup in setups(3) {
        // Seed 162: an overtaken coordinator, whose fast commit waits for a slow disk, still applies it.
        for seed in (0..10).chain([162]) {
            let mut rng = Rng::new(seed);
            let retained_bytes_max = if seed % 2 == 0 { 0 } else { 1 << 20 };
            let mut cluster = ready_cluster(Setup { seed, retained_bytes_max, ..setup.clone() });
            open_session(&mut cluster, 0);
            (cluster.loss_ppm, cluster.duplicate_ppm) = (30_000, 100_000);
            let mut target = Vec::new();
            for number in 0..40 {
                let index = rng.below(3) as usize;
                let node = &mut cluster.nodes[index];
                match rng.below(12) {
                    0 if node.replica.is_some() => cluster.crash(index),
                    0..4 if node.replica.is_none() => cluster.start(index),
                    4 => node.sync_paused = node.replica.is_some() && !node.sync_paused,
                    5 => node.engine_paused = node.replica.is_some() && !node.engine_paused,
                    6 => cluster.isolate(index),
                    7 => cluster.cut_links.clear(),
                    _ => {}
                }
                let at = rng.below(3) as usize;
                target.push((number, cluster.command(at, in_session(number), &[number as u8, 1])));
                cluster.run(Duration::from_millis(rng.below(150)));
            }
            cluster.converge();
            cluster.run(ELECTION * 8);
            cluster.converge();
            for (number, token) in target {
                let count = cluster.count(0, number as u8);
                match cluster.replies.get(&token) {
                    Some(Ok(reply)) => assert_eq!((count, decode_sum(&reply.body)), (1, 1), "{number} was acknowledged"),
                    Some(Err(Refused::Expired | Refused::Busy | Refused::NoSession)) => assert_eq!(count, 0, "{number} was rejected"),
                    Some(Err(_)) | None => assert!(count <= 1, "{number} ran twice"),
                }
                // The same command gets the same reply from every member.
                let token = cluster.command(rng.below(3) as usize, in_session(number), &[number as u8, 1]);
                assert_eq!(decode_sum(&cluster.await_ok(token).body), 1);
            }
            cluster.converge();
            assert!((0..40).all(|number| cluster.count(0, number) == 1));
        }
    }
}

#[test]
fn session_commands_are_applied_after_the_session_opens() {
    for setup in setups(3) {
        let mut cluster = ready_cluster(setup);
        cluster.converge();
        // The member that opens the session reaches only one other.
        cluster.cut_links.extend([(0, 2), (2, 0)]);
        open_session(&mut cluster, 0);
        let token = cluster.command(1, in_session(0), &[1, 1]);
        cluster.await_ok(token);
        cluster.run(Duration::from_millis(5));
        cluster.converge();
        assert!((0..3).all(|index| cluster.count(index, 1) == 1));
    }
}

#[test]
fn mutually_partitioned_voters_converge() {
    for setup in setups(3) {
        let mut cluster = ready_cluster(Setup { retained_bytes_max: 0, ..setup.clone() });
        cluster.converge();
        cluster.cut_links.extend([(0, 1), (1, 0)]);
        let tokens = [cluster.command(0, None, &[1, 1]), cluster.command(1, None, &[2, 1])];
        let mut waited = 0;
        while tokens.iter().any(|token| !cluster.replies.contains_key(token)) && waited < 300 {
            cluster.run(Duration::from_millis(1));
            waited += 1;
        }
        cluster.run(Duration::from_millis(2));
        cluster.crash(2);
        cluster.cut_links.clear();
        for token in tokens {
            let reply = cluster.await_reply(token);
            // In a total order, a replica that lacks a truncated slot installs a snapshot, which does not include its command's reply.
            let by_snapshot = setup.order == Ordering::Total && reply == Err(Refused::Unknown);
            assert!(reply.is_ok() || by_snapshot, "{reply:?}");
        }
        let token = cluster.command(0, None, &[3, 1]);
        cluster.await_ok(token);
        cluster.run(Duration::from_secs(4));
        assert!(cluster.replicas_agree());
        assert!([1, 2, 3].iter().all(|&key| cluster.count(0, key) == 1));
        cluster.converge();
    }
}

#[test]
fn snapshot_arrives_while_clients_keep_writing() {
    for setup in setups(3) {
        let mut cluster = ready_cluster(Setup { retained_bytes_max: 0, transfer_bytes_max: 16, ..setup });
        open_session(&mut cluster, 0);
        lag_behind_truncation(&mut cluster, 2);
        let mut waited = 0;
        while cluster.count(2, 6) == 0 {
            for index in 0..3 {
                cluster.command(index, None, &[100 + (waited % 50) as u8, 1]);
            }
            cluster.run(Duration::from_millis(5));
            waited += 1;
            assert!(waited < 1000, "no snapshot within five seconds: {:?}", cluster.notes);
        }
        cluster.converge();
    }
}

#[test]
fn multi_key_reads_in_a_partial_order_need_a_query() {
    for setup in setups(3).filter(|setup| setup.order == Ordering::Partial) {
        let mut cluster = ready_cluster(setup);
        let multi_key_read = |query: Option<Bytes>| Request::Read {
            consistency: concur_replica::Consistency::Strong,
            footprint: concur_core::Footprint::Everything,
            query,
            timeout: Duration::from_secs(5),
        };
        let token = cluster.command(0, None, &[3, 3]);
        cluster.await_ok(token);
        let token = cluster.send_request(1, multi_key_read(None));
        assert_eq!(cluster.await_reply(token), Err(Refused::NeedsQuery));
        let token = cluster.send_request(1, multi_key_read(Some(Bytes::from_static(&[3]))));
        assert_eq!(decode_sum(&cluster.await_ok(token).body), 3);
    }
}

#[test]
fn pipelined_commands_keep_their_order() {
    let mut out_of_order = false;
    for setup in setups(3) {
        let mut in_flight = 0;
        for seed in 0..12 {
            let mut cluster = ready_cluster(Setup { seed, batch_commands_max: 2, batch_spacing: Duration::ZERO, ..setup.clone() });
            (cluster.loss_ppm, cluster.duplicate_ppm) = ([0, 0, 30_000][seed as usize % 3], 50_000);
            let mut rng = Rng::new(seed);
            let mut sent = [const { Vec::new() }; 3];
            for number in 0..60_u8 {
                match rng.below(20) {
                    0 => cluster.isolate(rng.below(3) as usize),
                    1 | 2 => cluster.cut_links.clear(),
                    _ => {}
                }
                // Each client writes its own key, and occasionally sends a command that conflicts with everything.
                for (index, tokens) in sent.iter_mut().enumerate() {
                    let conflicts_with_all = rng.chance(100_000);
                    let body = [index as u8, number, 0];
                    tokens.push((
                        number,
                        conflicts_with_all,
                        cluster.command(index, None, if conflicts_with_all { &body } else { &body[..2] }),
                    ));
                    in_flight = in_flight.max(cluster.replica(index).batches_in_flight());
                }
                cluster.run(Duration::from_micros(rng.below(3_000)));
            }
            cluster.converge();
            for (index, tokens) in sent.into_iter().enumerate() {
                let mut sum = 0;
                for (number, conflicts_with_all, token) in tokens {
                    let reply = cluster.await_ok(token);
                    if !conflicts_with_all {
                        sum += u64::from(number);
                        assert_eq!(
                            decode_sum(&reply.body),
                            sum,
                            "{} of {}, seed {seed}: {number} of r{index}",
                            setup.strategy.traits.name,
                            setup.replicas
                        );
                    }
                }
            }
            out_of_order |= cluster.notes.contains("batch committed out of order");
        }
        assert!(in_flight > 4, "{}: several batches must be in flight", setup.strategy.traits.name);
    }
    assert!(out_of_order, "some batches must commit before their predecessors");
}
