//! The term that clients see never falls, and all members agree on it.

use crate::pump::{Pump, Setup};
use concur_peers::{Change, Newcomer, Outcome};
use std::sync::Arc;
use std::time::Duration;

/// Lets the group settle, and returns the term of all its members.
fn settled_term(pump: &mut Pump) -> u64 {
    let token = pump.command(1, None, &[1, 1]);
    pump.ok(token);
    pump.converge();
    pump.run(Duration::from_secs(1));
    let terms: Vec<u64> = (0..pump.nodes.len()).map(|index| pump.replica(index).term()).collect();
    assert!(terms.iter().all(|term| *term == terms[0]), "{}: {terms:?}", pump.setup.strategy.traits.name);
    terms[0]
}

#[test]
fn term_never_falls_across_elections_learners_switches_and_restarts() {
    let registry = concur_decision::registry();
    for (strategy, next) in registry.iter().zip(registry.iter().cycle().skip(1)) {
        let mut pump = Pump::new(Setup::new(*strategy, 3));
        let mut terms = vec![settled_term(&mut pump)];
        let newcomer = Newcomer { name: "learner".into(), peer: "learner:1".into(), ..Newcomer::default() };
        let Outcome::Done(configuration) = pump.change(0, Change::Add { newcomer, votes: false }) else { panic!("the learner is refused") };
        pump.join(Arc::new(configuration));
        for index in [0, 2, 0] {
            pump.isolate(index);
            pump.run(Duration::from_secs(1));
            terms.push(settled_term(&mut pump));
        }
        for change in [None, Some(Change::Switch { strategy: next.traits.name.into() })] {
            change.into_iter().for_each(|change| drop(pump.change(1, change)));
            terms.push(settled_term(&mut pump));
            (0..4).for_each(|index| pump.crash(index));
            (0..4).for_each(|index| pump.start(index));
            terms.push(settled_term(&mut pump));
        }
        assert!(terms.is_sorted(), "{}: {terms:?}", strategy.traits.name);
    }
}
