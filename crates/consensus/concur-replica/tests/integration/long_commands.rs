//! Commands that the state machine applies in many steps. The machine panics if its state is used in between.

use crate::sum_machine::{SLOW_AMOUNT, decode_sum};
use crate::test_cluster::{Setup, TestCluster};
use concur_base::{ReplicaId, Rng};
use concur_peers::Change;
use concur_replica::Request;
use std::time::Duration;

#[test]
fn long_command_causes_no_election_and_reads_see_all_of_it() {
    for strategy in concur_decision::registry() {
        let mut cluster = TestCluster::new(Setup { slow_step_count: 2000, ..Setup::new(*strategy, 3) });
        let first_request_id = cluster.submit_command(0, None, &[1, 1]);
        cluster.await_ok(first_request_id);
        let term = cluster.replica(0).term();
        let slow_request_id = cluster.submit_command(0, None, &[1, SLOW_AMOUNT]);
        cluster.run_until("all replicas are applying the command", |cluster| (0..3).all(|index| cluster.replica(index).is_applying()));
        let read_request_id = cluster.submit_strong_read(1, 1);
        assert_eq!(
            [slow_request_id, read_request_id].map(|request_id| decode_sum(&cluster.await_ok(request_id).body)),
            [1 + u64::from(SLOW_AMOUNT); 2]
        );
        assert_eq!(cluster.replica(0).term(), term, "{}", strategy.traits.name);
    }
}

#[test]
fn long_commands_survive_crashes_snapshots_and_reconfigurations() {
    for (strategy, seed) in concur_decision::registry().iter().flat_map(|strategy| (0..8).map(move |seed| (strategy, seed))) {
        let setup = Setup {
            slow_step_count: 30,
            has_deadlines: true,
            retained_bytes_max: 256,
            ack_before_apply: seed % 2 == 0,
            seed,
            ..Setup::new(*strategy, 3)
        };
        let (mut cluster, mut rng, mut request_ids) = (TestCluster::new(setup), Rng::new(seed), Vec::new());
        for round in 0..150 {
            let index = rng.below(3) as usize;
            match rng.below(30) {
                0 => {
                    cluster.crash(index);
                    cluster.start(index);
                }
                1 => {
                    cluster.heal_links();
                    cluster.isolate(index);
                }
                2 | 3 => cluster.heal_links(),
                4 => {
                    let change = Change::Move { id: ReplicaId(0), peer: format!("n0:{round}"), client: String::new() };
                    cluster.send_request(index, Request::Change { change, timeout: Duration::from_secs(5) });
                }
                5..10 => drop(cluster.submit_strong_read(index, 1)),
                choice => request_ids.push(cluster.submit_command(index, None, &[1, if choice % 3 == 0 { SLOW_AMOUNT } else { 1 }])),
            }
            cluster.run_for(Duration::from_millis(rng.below(40)));
        }
        cluster.converge();
        let acknowledged_count =
            request_ids.iter().filter(|request_id| matches!(cluster.replies.get(request_id), Some(Ok(_)))).count() as u64;
        let applied_count = cluster.applied_count(0, 1);
        assert!(
            acknowledged_count > 0 && (acknowledged_count..=request_ids.len() as u64).contains(&applied_count),
            "{} with seed {seed}: {applied_count} commands were applied and {acknowledged_count} acknowledged",
            strategy.traits.name
        );
    }
}
