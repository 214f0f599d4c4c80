//! Commands that the state machine applies in many steps. The machine panics if its state is used in between.

use crate::sum_machine::{SLOW_AMOUNT, decode_sum};
use crate::test_cluster::{Setup, TestCluster};
use concur_core::{ReplicaId, Rng};
use concur_peers::Change;
use concur_replica::Request;
use std::time::Duration;

#[test]
fn long_command_causes_no_election_and_reads_see_all_of_it() {
    for strategy in concur_decision::registry() {
        let mut cluster = TestCluster::new(Setup { slow_steps: 2000, ..Setup::new(*strategy, 3) });
        let first = cluster.command(0, None, &[1, 1]);
        cluster.await_ok(first);
        let term = cluster.replica(0).term();
        let slow = cluster.command(0, None, &[1, SLOW_AMOUNT]);
        cluster.run_until("all replicas are applying the command", |cluster| (0..3).all(|index| cluster.replica(index).is_applying()));
        let read = cluster.strong_read(1, 1);
        assert_eq!([slow, read].map(|token| decode_sum(&cluster.await_ok(token).body)), [1 + u64::from(SLOW_AMOUNT); 2]);
        assert_eq!(cluster.replica(0).term(), term, "{}", strategy.traits.name);
    }
}

#[test]
fn long_commands_survive_crashes_snapshots_and_reconfigurations() {
    for (strategy, seed) in concur_decision::registry().iter().flat_map(|strategy| (0..8).map(move |seed| (strategy, seed))) {
        let setup = Setup {
            slow_steps: 30,
            has_deadlines: true,
            retained_bytes_max: 256,
            ack_before_apply: seed % 2 == 0,
            seed,
            ..Setup::new(*strategy, 3)
        };
        let (mut cluster, mut rng, mut sent) = (TestCluster::new(setup), Rng::new(seed), Vec::new());
        for round in 0..150 {
            let index = rng.below(3) as usize;
            match rng.below(30) {
                0 => {
                    cluster.crash(index);
                    cluster.start(index);
                }
                1 => {
                    cluster.heal();
                    cluster.isolate(index);
                }
                2 | 3 => cluster.heal(),
                4 => {
                    let change = Change::Move { id: ReplicaId(0), peer: format!("n0:{round}"), client: String::new() };
                    cluster.send_request(index, Request::Change { change, timeout: Duration::from_secs(5) });
                }
                5..10 => drop(cluster.strong_read(index, 1)),
                other => sent.push(cluster.command(index, None, &[1, if other % 3 == 0 { SLOW_AMOUNT } else { 1 }])),
            }
            cluster.run(Duration::from_millis(rng.below(40)));
        }
        cluster.converge();
        let acknowledged = sent.iter().filter(|token| matches!(cluster.replies.get(token), Some(Ok(_)))).count() as u64;
        let applied = cluster.count(0, 1);
        assert!(
            acknowledged > 0 && (acknowledged..=sent.len() as u64).contains(&applied),
            "{} seed {seed}: {applied} of {acknowledged}",
            strategy.traits.name
        );
    }
}
