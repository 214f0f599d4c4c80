//! Commands that the state machine applies in many steps. The machine panics if its state is used in between.

use crate::pump::{Pump, Setup};
use crate::tally::{SLOW, sum_of};
use concur_core::{ReplicaId, Rng};
use concur_peers::Change;
use concur_replica::Request;
use std::time::Duration;

#[test]
fn long_command_causes_no_election_and_reads_see_all_of_it() {
    for strategy in concur_decision::registry() {
        let mut pump = Pump::new(Setup { slow_steps: 2000, ..Setup::new(*strategy, 3) });
        let first = pump.command(0, None, &[1, 1]);
        pump.ok(first);
        let term = pump.replica(0).term();
        let slow = pump.command(0, None, &[1, SLOW]);
        pump.until("all apply it", |pump| (0..3).all(|index| pump.replica(index).is_applying()));
        let read = pump.strong(1, 1);
        assert_eq!([slow, read].map(|token| sum_of(&pump.ok(token).body)), [1 + u64::from(SLOW); 2]);
        assert_eq!(pump.replica(0).term(), term, "{}", strategy.traits.name);
    }
}

#[test]
fn long_commands_survive_crashes_snapshots_and_reconfigurations() {
    for (strategy, seed) in concur_decision::registry().iter().flat_map(|strategy| (0..8).map(move |seed| (strategy, seed))) {
        let setup = Setup {
            slow_steps: 30,
            keeps_time: true,
            retained_bytes_max: 256,
            votes_first: seed % 2 == 0,
            seed,
            ..Setup::new(*strategy, 3)
        };
        let (mut pump, mut rng, mut sent) = (Pump::new(setup), Rng::new(seed), Vec::new());
        for round in 0..150 {
            let index = rng.below(3) as usize;
            match rng.below(30) {
                0 => {
                    pump.crash(index);
                    pump.start(index);
                }
                1 => {
                    pump.mend();
                    pump.isolate(index);
                }
                2 | 3 => pump.mend(),
                4 => {
                    let change = Change::Move { id: ReplicaId(0), peer: format!("n0:{round}"), client: String::new() };
                    pump.ask(index, Request::Change { change, timeout: Duration::from_secs(5) });
                }
                5..10 => drop(pump.strong(index, 1)),
                other => sent.push(pump.command(index, None, &[1, if other % 3 == 0 { SLOW } else { 1 }])),
            }
            pump.run(Duration::from_millis(rng.below(40)));
        }
        pump.converge();
        let acknowledged = sent.iter().filter(|token| matches!(pump.answers.get(token), Some(Ok(_)))).count() as u64;
        let applied = pump.count(0, 1);
        assert!(
            acknowledged > 0 && (acknowledged..=sent.len() as u64).contains(&applied),
            "{} seed {seed}: {applied} of {acknowledged}",
            strategy.traits.name
        );
    }
}
