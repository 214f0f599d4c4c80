//! Tests that every protocol must pass.

use crate::pump::{ELECTION, Pump, Setup};
use crate::tally::sum_of;
use bytes::Bytes;
use concur_core::{Ordering, Rng, SessionId};
use concur_replica::{InSession, Refused, Request};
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

fn place(number: u64) -> Option<InSession> {
    Some(InSession { session: SESSION, number, received_below: 0 })
}

/// A group in which some member can propose.
fn ready(setup: Setup) -> Pump {
    let mut pump = Pump::new(setup);
    let token = pump.command(0, None, &[255, 0]);
    pump.ok(token);
    pump
}

fn open(pump: &mut Pump, index: usize) {
    let token = pump.ask(index, Request::OpenSession { session: SESSION, timeout: Duration::from_secs(30) });
    pump.ok(token);
}

#[test]
fn single_replica_applies_and_replies() {
    for setup in setups(1) {
        let mut pump = ready(setup);
        let tokens: Vec<_> = (1..=20).map(|n| pump.command(0, None, &[9, n])).collect();
        let last = tokens.into_iter().map(|token| sum_of(&pump.ok(token).body)).max();
        assert_eq!(last, Some(210));
        let token = pump.strong(0, 9);
        assert_eq!(sum_of(&pump.ok(token).body), 210);
    }
}

#[test]
fn replies_wait_until_a_quorum_is_durable() {
    for setup in setups(3) {
        for asked in 0..3 {
            let mut pump = ready(setup.clone());
            pump.nodes.iter_mut().for_each(|node| node.holds_sync = true);
            let token = pump.command(asked, None, &[1, 1]);
            pump.run(ELECTION / 4);
            assert_eq!(pump.answers.get(&token), None, "nothing is durable yet");
            assert!((0..3).all(|index| pump.count(index, 1) == 0));
            pump.nodes[asked].holds_sync = false;
            pump.settle(asked);
            pump.run(ELECTION / 4);
            assert_eq!(pump.answers.get(&token), None, "one of three is not a quorum");
            assert!((0..3).all(|index| pump.count(index, 1) == 0));
            let other = (asked + 1) % 3;
            pump.nodes[other].holds_sync = false;
            pump.settle(other);
            assert_eq!(sum_of(&pump.ok(token).body), 1);
            pump.converge();
        }
    }
}

#[test]
fn session_command_sent_to_all_members_runs_once() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        open(&mut pump, 1);
        let tokens: Vec<_> = [0, 1, 2, 0, 2].into_iter().map(|index| pump.command(index, place(0), &[5, 3])).collect();
        for token in tokens {
            assert_eq!(sum_of(&pump.ok(token).body), 3);
        }
        pump.converge();
        assert!((0..3).all(|index| pump.count(index, 5) == 1));
        // Neither a restart nor a later command changes that.
        pump.crash(2);
        pump.start(2);
        let token = pump.command(0, place(1), &[5, 1]);
        assert_eq!(sum_of(&pump.ok(token).body), 4);
        let token = pump.command(2, place(0), &[5, 3]);
        assert_eq!(sum_of(&pump.ok(token).body), 3);
        // An unknown session is refused, and so is an expired one.
        let nobody = Some(InSession { session: SessionId(1), number: 0, received_below: 0 });
        let token = pump.command(1, nobody, &[5, 1]);
        assert_eq!(pump.answer(token), Err(Refused::NoSession));
        pump.converge();
        assert!((0..3).all(|index| pump.count(index, 5) == 2));
    }
}

#[test]
fn sessions_expire_by_logged_time() {
    for setup in setups(3) {
        let mut pump = ready(Setup { session_ttl: Duration::from_secs(4), ..setup });
        open(&mut pump, 0);
        for number in 0..3 {
            pump.run(Duration::from_secs(3));
            let token = pump.command(number as usize, place(number), &[5, 1]);
            pump.ok(token);
        }
        pump.run(Duration::from_secs(8));
        for index in 0..3 {
            let token = pump.command(index, place(9), &[5, 1]);
            assert_eq!(pump.answer(token), Err(Refused::NoSession));
        }
        pump.converge();
    }
}

/// A tick conflicts with every command, so frequent ticks would make commands on different keys wait for each other.
#[test]
fn open_session_does_not_slow_commands_in_a_partial_order() {
    let is_fast = |setup: &Setup| setup.order == concur_core::Ordering::Partial && setup.strategy.traits.delay == concur_core::Delay::Fast;
    for setup in setups(3).filter(is_fast) {
        let one_way = Duration::from_millis(30);
        let mut pump = ready(Setup { one_way, timeout_factor: 5, keeps_time: false, ..setup });
        open(&mut pump, 0);
        pump.run(Duration::from_secs(1));
        for number in 0..40 {
            let (began, token) = (pump.now, pump.command(1, place(number), &[number as u8, 1]));
            pump.ok(token);
            assert!(pump.now.since(began) < one_way * 5 / 2, "command {number} took {:?}", pump.now.since(began));
        }
    }
}

/// The command that expires idle sessions waits behind a batch on a slow disk, and meanwhile the clock is set back. By the log's time no
/// session was idle.
#[test]
fn sessions_do_not_expire_early_when_a_clock_is_set_back() {
    for setup in setups(1) {
        let mut pump = ready(Setup { session_ttl: Duration::from_secs(4), ..setup });
        open(&mut pump, 0);
        pump.nodes[0].holds_sync = true;
        let slow = pump.command(0, None, &[1, 7]);
        pump.run(Duration::from_secs(6));
        pump.wall_back = Duration::from_secs(5);
        pump.nodes[0].holds_sync = false;
        pump.ok(slow);
        pump.run(Duration::from_secs(1));
        let token = pump.command(0, place(0), &[5, 1]);
        pump.ok(token);
    }
}

#[test]
fn batches_are_proposed_again_when_the_leader_dies() {
    for setup in setups(3) {
        for gone in 1..3 {
            let mut pump = ready(setup.clone());
            let token = pump.command(0, None, &[1, 7]);
            pump.run(Duration::from_micros(600 * gone as u64));
            pump.crash(gone);
            assert_eq!(sum_of(&pump.ok(token).body), 7);
            pump.converge();
            assert!((0..3).all(|index| pump.count(index, 1) == 1));
        }
    }
}

#[test]
fn strong_reads_see_acked_writes_despite_duplicate_messages() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        (pump.loss, pump.repeats) = (50_000, 200_000);
        let mut rng = Rng::new(5);
        let mut sum = 0;
        for _ in 0..30 {
            let (writer, reader) = (rng.below(3) as usize, rng.below(3) as usize);
            let token = pump.command(writer, None, &[4, 1]);
            sum += 1;
            assert_eq!(sum_of(&pump.ok(token).body), sum);
            let token = pump.strong(reader, 4);
            assert_eq!(sum_of(&pump.ok(token).body), sum);
        }
        pump.converge();
    }
}

/// Cuts a replica off, lets the others go on until they have truncated what it lacks, and restores the links.
fn lag(pump: &mut Pump, index: usize) {
    pump.isolate(index);
    for n in 0..60 {
        let at = (index + 1 + n as usize % 2) % 3;
        let token = pump.command(at, place(n), &[n as u8 % 7, 1]);
        pump.ok(token);
    }
    // Longer than the others wait for a silent voter.
    pump.run(ELECTION * 10);
    let token = pump.command((index + 1) % 3, None, &[8, 1]);
    pump.ok(token);
    pump.run(ELECTION * 10);
    pump.cut.clear();
}

#[test]
fn lagging_replica_installs_a_snapshot_with_sessions() {
    for setup in setups(3) {
        let mut pump = ready(Setup { retained_bytes_max: 0, ..setup });
        open(&mut pump, 0);
        lag(&mut pump, 2);
        pump.converge();
        assert!(pump.notes.contains("state installed"), "{:?}", pump.notes);
        // The replica knows the replies of the session, and continues from them.
        let token = pump.command(2, place(0), &[0, 1]);
        assert_eq!(sum_of(&pump.ok(token).body), 1);
        let token = pump.command(2, place(60), &[0, 1]);
        pump.ok(token);
        pump.converge();
        assert_eq!(pump.replica(2).machine().commands(), 63);
        // The replica has all of this on its own disk too.
        pump.crash(2);
        pump.start(2);
        pump.converge();
    }
}

#[test]
fn snapshot_transfer_survives_crashes_and_lossy_links() {
    for (case, setup) in setups(3).enumerate() {
        for (restarted, held) in [(0, false), (1, false), (2, false), (2, true)] {
            let mut pump = ready(Setup { retained_bytes_max: 0, transfer_bytes_max: 16, seed: 40 + case as u64, ..setup.clone() });
            open(&mut pump, 0);
            lag(&mut pump, 2);
            (pump.loss, pump.repeats) = (100_000, 300_000);
            pump.nodes[2].holds_engine = held;
            for _ in 0..200 {
                pump.run(Duration::from_millis(20));
                if pump.replica(2).status().fetching {
                    break;
                }
            }
            pump.run(if held { ELECTION * 10 } else { Duration::from_millis(30) });
            pump.crash(restarted);
            pump.start(restarted);
            let token = pump.command(2, None, &[9, 1]);
            pump.converge();
            assert!(pump.count(0, 9) <= 1);
            // If the snapshot had the command applied, its reply is unknown here; and a process that has stopped answers nobody.
            let answer = pump.answers.get(&token);
            assert!(answer.is_none_or(|answer| answer.is_ok() || *answer == Err(Refused::Unknown)), "{answer:?}");
            // In a graph, a restarted source still holds what others may lack, and sends it.
            let taught = setup.strategy.traits.order == Ordering::Partial && restarted != 2 && pump.notes.contains("learned by asking");
            assert!(taught || pump.notes.contains("state installed"), "{:?}", pump.notes);
            assert_eq!(pump.replica(0).machine().commands(), 62 + pump.count(0, 9));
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
            let mut pump = ready(Setup { seed, retained_bytes_max, ..setup.clone() });
            open(&mut pump, 0);
            (pump.loss, pump.repeats) = (30_000, 100_000);
            let mut asked = Vec::new();
            for number in 0..40 {
                let index = rng.below(3) as usize;
                let node = &mut pump.nodes[index];
                match rng.below(12) {
                    0 if node.replica.is_some() => pump.crash(index),
                    0..4 if node.replica.is_none() => pump.start(index),
                    4 => node.holds_sync = node.replica.is_some() && !node.holds_sync,
                    5 => node.holds_engine = node.replica.is_some() && !node.holds_engine,
                    6 => pump.isolate(index),
                    7 => pump.cut.clear(),
                    _ => {}
                }
                let at = rng.below(3) as usize;
                asked.push((number, pump.command(at, place(number), &[number as u8, 1])));
                pump.run(Duration::from_millis(rng.below(150)));
            }
            pump.converge();
            pump.run(ELECTION * 8);
            pump.converge();
            for (number, token) in asked {
                let count = pump.count(0, number as u8);
                match pump.answers.get(&token) {
                    Some(Ok(reply)) => assert_eq!((count, sum_of(&reply.body)), (1, 1), "{number} was acknowledged"),
                    Some(Err(Refused::Expired | Refused::Busy | Refused::NoSession)) => assert_eq!(count, 0, "{number} was refused"),
                    Some(Err(_)) | None => assert!(count <= 1, "{number} ran twice"),
                }
                // The same command gets the same answer, whichever member is asked.
                let token = pump.command(rng.below(3) as usize, place(number), &[number as u8, 1]);
                assert_eq!(sum_of(&pump.ok(token).body), 1);
            }
            pump.converge();
            assert!((0..40).all(|number| pump.count(0, number) == 1));
        }
    }
}

#[test]
fn session_commands_are_applied_after_the_session_opens() {
    for setup in setups(3) {
        let mut pump = ready(setup);
        pump.converge();
        // The member that opens the session reaches only one other.
        pump.cut.extend([(0, 2), (2, 0)]);
        open(&mut pump, 0);
        let token = pump.command(1, place(0), &[1, 1]);
        pump.ok(token);
        pump.run(Duration::from_millis(5));
        pump.converge();
        assert!((0..3).all(|index| pump.count(index, 1) == 1));
    }
}

#[test]
fn two_voters_that_lack_each_others_commands_converge() {
    for setup in setups(3) {
        let mut pump = ready(Setup { retained_bytes_max: 0, ..setup.clone() });
        pump.converge();
        pump.cut.extend([(0, 1), (1, 0)]);
        let tokens = [pump.command(0, None, &[1, 1]), pump.command(1, None, &[2, 1])];
        let mut waited = 0;
        while tokens.iter().any(|token| !pump.answers.contains_key(token)) && waited < 300 {
            pump.run(Duration::from_millis(1));
            waited += 1;
        }
        pump.run(Duration::from_millis(2));
        pump.crash(2);
        pump.cut.clear();
        for token in tokens {
            let answer = pump.answer(token);
            // In a total order, a replica that lacks a truncated slot installs a snapshot, which does not tell what its command answered.
            let by_state = setup.order == Ordering::Total && answer == Err(Refused::Unknown);
            assert!(answer.is_ok() || by_state, "{answer:?}");
        }
        let token = pump.command(0, None, &[3, 1]);
        pump.ok(token);
        pump.run(Duration::from_secs(4));
        assert!(pump.agree());
        assert!([1, 2, 3].iter().all(|&key| pump.count(0, key) == 1));
        pump.converge();
    }
}

#[test]
fn snapshot_arrives_while_clients_keep_writing() {
    for setup in setups(3) {
        let mut pump = ready(Setup { retained_bytes_max: 0, transfer_bytes_max: 16, ..setup });
        open(&mut pump, 0);
        lag(&mut pump, 2);
        let mut waited = 0;
        while pump.count(2, 6) == 0 {
            for index in 0..3 {
                pump.command(index, None, &[100 + (waited % 50) as u8, 1]);
            }
            pump.run(Duration::from_millis(5));
            waited += 1;
            assert!(waited < 1000, "no state in five seconds: {:?}", pump.notes);
        }
        pump.converge();
    }
}

#[test]
fn multi_key_reads_per_key_are_decided_or_need_a_query() {
    for setup in setups(3).filter(|setup| setup.order == Ordering::Partial) {
        let mut pump = ready(setup);
        let several = |query: Option<Bytes>| Request::Read {
            consistency: concur_replica::Consistency::Strong,
            footprint: concur_core::Footprint::Everything,
            query,
            timeout: Duration::from_secs(5),
        };
        let token = pump.command(0, None, &[3, 3]);
        pump.ok(token);
        let token = pump.ask(1, several(None));
        assert_eq!(pump.answer(token), Err(Refused::NeedsQuery));
        let token = pump.ask(1, several(Some(Bytes::from_static(&[3]))));
        assert_eq!(sum_of(&pump.ok(token).body), 3);
    }
}

#[test]
fn commands_sent_without_waiting_keep_their_order() {
    let mut out_of_turn = false;
    for setup in setups(3) {
        let mut under_way = 0;
        for seed in 0..12 {
            let mut pump = ready(Setup { seed, batch_commands_max: 2, batch_spacing: Duration::ZERO, ..setup.clone() });
            (pump.loss, pump.repeats) = ([0, 0, 30_000][seed as usize % 3], 50_000);
            let mut rng = Rng::new(seed);
            let mut sent = [const { Vec::new() }; 3];
            for number in 0..60_u8 {
                match rng.below(20) {
                    0 => pump.isolate(rng.below(3) as usize),
                    1 | 2 => pump.cut.clear(),
                    _ => {}
                }
                // Each client writes a key of its own, and now and then something that conflicts with everything.
                for (index, tokens) in sent.iter_mut().enumerate() {
                    let whole = rng.chance(100_000);
                    let body = [index as u8, number, 0];
                    tokens.push((number, whole, pump.command(index, None, if whole { &body } else { &body[..2] })));
                    under_way = under_way.max(pump.replica(index).batches_in_flight());
                }
                pump.run(Duration::from_micros(rng.below(3_000)));
            }
            pump.converge();
            for (index, tokens) in sent.into_iter().enumerate() {
                let mut sum = 0;
                for (number, whole, token) in tokens {
                    let reply = pump.ok(token);
                    if !whole {
                        sum += u64::from(number);
                        assert_eq!(
                            sum_of(&reply.body),
                            sum,
                            "{} of {}, seed {seed}: {number} of r{index}",
                            setup.strategy.traits.name,
                            setup.replicas
                        );
                    }
                }
            }
            out_of_turn |= pump.notes.contains("batch out of turn");
        }
        assert!(under_way > 4, "{}: several batches are under way", setup.strategy.traits.name);
    }
    assert!(out_of_turn, "some batches are decided before one that they have to follow");
}
