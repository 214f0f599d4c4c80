//! States that diverged under the first release are reconciled at feature level 1.

use crate::test_cluster::{Setup, TestCluster};
use concur_core::ReplicaId;
use concur_replica::{Event, stored_key};
use std::time::Duration;

#[test]
fn reconcile_makes_states_equal_and_loses_no_command() {
    for strategy in concur_decision::registry() {
        let name = strategy.traits.name;
        let mut cluster = TestCluster::new(Setup { level: 0, reports_full_state: true, ..Setup::new(*strategy, 3) });
        for _ in 0..4 {
            let token = cluster.command(0, None, &[1, 1]);
            cluster.await_ok(token);
        }
        cluster.converge();
        // One member resurrects a key that the others have deleted.
        cluster.crash(1);
        let removed = cluster.nodes[1].stored_state[&stored_key(&[1])].clone();
        cluster.nodes[1].stored_state.insert(stored_key(&[9]), removed);
        cluster.start(1);
        assert_eq!((cluster.count(0, 9), cluster.count(1, 9)), (0, 4), "{name}");
        for (at, about) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            cluster.offer(at, Event::Level(ReplicaId(about), 1));
        }
        // Clients keep writing.
        let mut tokens = Vec::new();
        while cluster.replica(0).status().configuration.level == 0 || !cluster.notes.contains("states reconciled") {
            assert!(tokens.len() < 1000, "{name}: the states were not reconciled; notes: {:?}", cluster.notes);
            tokens.push(cluster.command(tokens.len() % 3, None, &[1, 1]));
            cluster.run(Duration::from_millis(10));
        }
        let commands = 4 + tokens.len() as u64;
        tokens.into_iter().for_each(|token| drop(cluster.await_ok(token)));
        cluster.converge();
        assert!((0..3).all(|index| cluster.count(index, 9) == cluster.count(0, 9)), "{name}");
        assert!((0..3).all(|index| cluster.count(index, 1) == commands), "{name}");
        // The states stay equal when all members restart.
        (0..3).for_each(|index| cluster.crash(index));
        cluster.converge();
        cluster.run(Duration::from_secs(5));
        assert!(cluster.replicas_agree(), "{name}");
    }
}
