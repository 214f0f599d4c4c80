//! Voters that lose their leader at the same moment elect the next within a few round trips, however far apart they are.

use crate::common::{Setup, TestProtocol, World, replica_id};
use concur_base::{Health, Input, Rng, Time};
use concur_decision::{multipaxos::MultiPaxos, raft::Raft, zab::Zab};
use std::time::Duration;

/// Kills the leader, and returns the time until another voter leads. Round trips take up to a tenth of the election timeout.
fn failover_time<P: TestProtocol>(voter_count: usize, seed: u64) -> Duration {
    let mut world = World::<P>::new(Setup { seed, first_leader: Some(replica_id(0)), ..Setup::with_voters(voter_count) });
    world.run_for_ms(500);
    world.crash(0, 0);
    (1..voter_count).for_each(|voter| world.step(voter, Input::Peer(replica_id(0), Health::Down)));

    let one_way_delay = |from: u8, to: u8| {
        let link_seed = seed << 8 | 1 << from | 1 << to;
        Duration::from_millis(if from == to { 0 } else { Rng::new(link_seed).between(5, 50) })
    };
    let (killed_at, mut delayed) = (world.now, Vec::<(Time, _)>::new());
    while world.leader().is_none() && world.now.since(killed_at) < P::ELECTION_TIMEOUT {
        let now = world.now;
        delayed.extend(world.in_flight.drain(..).map(|sent| (now + one_way_delay(sent.0.0, sent.1.0), sent)));
        world.now = now + Duration::from_millis(1);
        while world.fire_timer(world.now) {}
        for (_, (from, to, message)) in delayed.extract_if(.., |(arrival, _)| *arrival <= now) {
            world.receive(from, to, &message);
        }
    }
    world.now.since(killed_at)
}

fn check_failovers<P: TestProtocol>() {
    // Two survivors need a heartbeat interval and two round trips. More may split their vote, but never wait for a timeout.
    for (voter_count, limit) in [(3, Duration::from_millis(310)), (5, P::ELECTION_TIMEOUT), (7, P::ELECTION_TIMEOUT)] {
        let slow_seeds: Vec<u64> = (0..200).filter(|&seed| failover_time::<P>(voter_count, seed) >= limit).collect();
        assert!(slow_seeds.is_empty(), "{voter_count} voters, seeds {slow_seeds:?}");
    }
}

#[test]
fn raft_fails_over_without_a_timeout() {
    check_failovers::<Raft>();
}

#[test]
fn multipaxos_fails_over_without_a_timeout() {
    check_failovers::<MultiPaxos>();
}

#[test]
fn zab_fails_over_without_a_timeout() {
    check_failovers::<Zab>();
}

#[test]
fn raft_stops_yielding_to_a_rival_that_receives_nothing() {
    for seed in 0..20 {
        let mut world = World::<Raft>::new(Setup { seed, ..Setup::with_voters(3) });
        world.cut_links.extend([(1, 0), (2, 0), (1, 2), (2, 1)].map(|(from, to)| (replica_id(from), replica_id(to))));
        world.run_for_ms(5_000);
        assert_eq!(world.leader(), None, "seed {seed}");

        world.cut_links.retain(|&(_, to)| to == replica_id(0));
        world.run_for_ms(2_100);
        assert!(world.leader().is_some(), "seed {seed}");
    }
}
