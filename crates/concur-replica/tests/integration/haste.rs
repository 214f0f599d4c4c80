//! Which messages may wait for the next.

use crate::pump::{ELECTION, Pump, Setup};
use std::time::Duration;

const WRITES: usize = 60;

/// Groups under a leader, each with that leader.
fn led(replicas: usize) -> impl Iterator<Item = (Pump, usize)> {
    let strategies = concur_decision::registry().iter().filter(|strategy| ["raft", "multipaxos"].contains(&strategy.traits.name));
    strategies.map(move |&strategy| {
        let mut pump = Pump::new(Setup::new(strategy, replicas));
        pump.run(4 * ELECTION);
        let leader = usize::from(pump.replica(0).status().protocol.leader.expect("one leads").0);
        (pump, leader)
    })
}

/// Writes through a member. Returns for each member how many of the proposal and the decision could wait.
fn write(pump: &mut Pump, through: usize) -> Vec<usize> {
    pump.unhurried.clear();
    let token = pump.command(through, None, &[1, 1]);
    pump.run(Duration::from_millis(8));
    pump.ok(token);
    (0..pump.nodes.len()).map(|member| pump.unhurried.iter().filter(|to| **to == member).count()).collect()
}

#[test]
fn nothing_waits_for_the_member_at_which_a_client_does() {
    for (mut pump, leader) in led(3) {
        let (origin, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let waits: Vec<_> = (0..WRITES).map(|_| write(&mut pump, origin)).collect();
        assert!(waits.iter().all(|waits| waits[origin] == 0 && waits[other] > 0), "{waits:?}");
        assert!(waits.iter().any(|waits| waits[other] == 2), "{waits:?}");
    }
}

#[test]
fn proposal_goes_at_once_to_a_quorum_and_now_and_then_to_everybody() {
    for (mut pump, leader) in led(3).chain(led(5)) {
        let spared: Vec<_> = (0..WRITES).map(|_| write(&mut pump, leader).into_iter().filter(|waits| *waits == 2).count()).collect();
        let with = |count| spared[2..].iter().filter(|spared| **spared == count).count();
        assert_eq!(with(0) + with(pump.nodes.len() / 2), WRITES - 2, "{spared:?}");
        assert!((2..WRITES / 2).contains(&with(0)), "{spared:?}");
    }
}

#[test]
fn voter_that_falls_silent_delays_one_proposal_at_most() {
    for (silent, other) in [(1, 2), (2, 1)] {
        for (mut pump, leader) in led(3) {
            write(&mut pump, leader);
            write(&mut pump, leader);
            pump.isolate((leader + silent) % 3);
            write(&mut pump, leader);
            assert!((0..WRITES).all(|_| write(&mut pump, leader)[(leader + other) % 3] == 1));
        }
    }
}
