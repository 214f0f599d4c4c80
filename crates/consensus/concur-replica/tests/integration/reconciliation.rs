//! Tests that states which diverged at feature level 0 are reconciled at feature level 1.

use crate::test_cluster::{Setup, TestCluster};
use concur_base::ReplicaId;
use concur_replica::{Event, stored_key};
use std::time::Duration;

#[test]
fn reconcile_makes_states_equal_and_loses_no_command() {
    for strategy in concur_decision::registry() {
        let name = strategy.traits.name;
        let mut cluster = TestCluster::new(Setup { feature_level: 0, reports_full_state: true, ..Setup::new(*strategy, 3) });
        for _ in 0..4 {
            let request_id = cluster.submit_command(0, None, &[1, 1]);
            cluster.await_ok(request_id);
        }
        cluster.converge();
        // One member resurrects a key that the others have deleted.
        cluster.crash(1);
        let resurrected_value = cluster.nodes[1].stored_state[&stored_key(&[1])].clone();
        cluster.nodes[1].stored_state.insert(stored_key(&[9]), resurrected_value);
        cluster.start(1);
        assert_eq!((cluster.applied_count(0, 9), cluster.applied_count(1, 9)), (0, 4), "{name}");
        for (receiver, subject) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            cluster.offer(receiver, Event::PeerFeatureLevel(ReplicaId(subject), 1));
        }
        // Clients keep writing.
        let mut request_ids = Vec::new();
        while cluster.replica(0).status().configuration.level == 0 || !cluster.trace_notes.contains("states reconciled") {
            assert!(request_ids.len() < 1000, "{name}: the states were not reconciled; notes: {:?}", cluster.trace_notes);
            request_ids.push(cluster.submit_command(request_ids.len() % 3, None, &[1, 1]));
            cluster.run_for(Duration::from_millis(10));
        }
        let command_count = 4 + request_ids.len() as u64;
        request_ids.into_iter().for_each(|request_id| drop(cluster.await_ok(request_id)));
        cluster.converge();
        assert!((0..3).all(|index| cluster.applied_count(index, 9) == cluster.applied_count(0, 9)), "{name}");
        assert!((0..3).all(|index| cluster.applied_count(index, 1) == command_count), "{name}");
        // The states stay equal when all members restart.
        (0..3).for_each(|index| cluster.crash(index));
        cluster.converge();
        cluster.run_for(Duration::from_secs(5));
        assert!(cluster.replicas_agree(), "{name}");
    }
}
