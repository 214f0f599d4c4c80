//! The term that clients see never decreases, and all members agree on it.

use crate::test_cluster::{Setup, TestCluster};
use concur_peers::{Change, Newcomer, Outcome};
use std::sync::Arc;
use std::time::Duration;

/// Waits until all members have applied the same entries and exchanged their terms, and returns their common term.
fn converged_term(cluster: &mut TestCluster) -> u64 {
    let request_id = cluster.submit_command(1, None, &[1, 1]);
    cluster.await_ok(request_id);
    cluster.converge();
    cluster.run_for(Duration::from_secs(1));
    let terms: Vec<u64> = (0..cluster.nodes.len()).map(|index| cluster.replica(index).term()).collect();
    assert!(terms.iter().all(|term| *term == terms[0]), "{}: {terms:?}", cluster.setup.strategy.traits.name);
    terms[0]
}

#[test]
fn term_is_monotonic_across_elections_learners_switches_and_restarts() {
    let registry = concur_decision::registry();
    for (strategy, next_strategy) in registry.iter().zip(registry.iter().cycle().skip(1)) {
        let mut cluster = TestCluster::new(Setup::new(*strategy, 3));
        let mut terms = vec![converged_term(&mut cluster)];
        let newcomer = Newcomer { name: "learner".into(), peer: "learner:1".into(), ..Newcomer::default() };
        let Outcome::Done(configuration) = cluster.request_change(0, Change::Add { newcomer, votes: false }) else {
            panic!("adding the learner was rejected")
        };
        cluster.start_joining_node(Arc::new(configuration));
        for index in [0, 2, 0] {
            cluster.isolate(index);
            cluster.run_for(Duration::from_secs(1));
            terms.push(converged_term(&mut cluster));
        }
        for change in [None, Some(Change::Switch { strategy: next_strategy.traits.name.into() })] {
            change.into_iter().for_each(|change| drop(cluster.request_change(1, change)));
            terms.push(converged_term(&mut cluster));
            (0..4).for_each(|index| cluster.crash(index));
            (0..4).for_each(|index| cluster.start(index));
            terms.push(converged_term(&mut cluster));
        }
        assert!(terms.is_sorted(), "{}: {terms:?}", strategy.traits.name);
    }
}
