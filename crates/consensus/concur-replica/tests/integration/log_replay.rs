//! What a forced recovery keeps of a survivor's log.

use crate::sum_machine::{SumMachine, decode_sum};
use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_base::Ordering;
use concur_replica::{RecoveredState, ReplayedLog, replay_log};
use std::time::Duration;

/// Replays a member's durable records.
fn replay(cluster: &TestCluster, index: usize) -> ReplayedLog<SumMachine> {
    let node = &cluster.nodes[index];
    let state_entries = Vec::from_iter(node.stored_state.clone());
    let recovered_state = RecoveredState { records: node.records[..node.durable_count].to_vec(), state_entries };
    let settings = cluster.replica(index).settings().clone();
    let machine = SumMachine::new(settings.order == Ordering::Total);
    replay_log(settings, recovered_state, None, machine).unwrap()
}

#[test]
fn each_member_of_the_quorum_keeps_a_write_as_soon_as_it_is_acknowledged() {
    for &strategy in concur_decision::registry() {
        let mut cluster = TestCluster::new(Setup::new(strategy, 3));
        cluster.isolate(2);
        for count in 1..=6 {
            let request_id = cluster.submit_command(count as usize % 2, None, &[1, 1]);
            cluster.await_ok(request_id);
            for survivor in [0, 1] {
                let kept_count = replay(&cluster, survivor).replica.machine().sums.get(&1).map_or(0, |&(count, _)| count);
                assert_eq!(kept_count, count, "{}, member {survivor}", strategy.traits.name);
            }
        }
    }
}

#[test]
fn proposals_of_a_cut_off_member_do_not_raise_its_rank() {
    for &strategy in concur_decision::registry().iter().filter(|strategy| !strategy.traits.has_leader) {
        let mut cluster = TestCluster::new(Setup::new(strategy, 3));
        cluster.isolate(2);
        for _ in 0..5 {
            cluster.submit_command(2, None, &[2, 1]);
            cluster.run_for(ELECTION_TIMEOUT / 10);
        }
        let request_id = cluster.submit_command(0, None, &[1, 1]);
        cluster.await_ok(request_id);
        cluster.run_for(ELECTION_TIMEOUT);
        let [in_majority, cut_off] = [1, 2].map(|index| replay(&cluster, index)).map(|log| (log.committed(), log.applied_count));
        assert!(in_majority > cut_off, "{}", strategy.traits.name);
    }
}

#[test]
fn unsent_epaxos_proposal_follows_a_write_that_the_lost_members_have_acknowledged() {
    for survivor in [0, 2] {
        let mut cluster = TestCluster::new(Setup::new(concur_decision::find("epaxos").unwrap(), 3));
        cluster.run_for(ELECTION_TIMEOUT);
        cluster.nodes[survivor].is_engine_paused = true;
        cluster.cut_links.extend((0..3).map(|receiver| (survivor, receiver)));
        cluster.submit_command(survivor, None, &[1, 7]);
        cluster.run_for(Duration::from_millis(5));

        let record_count = cluster.nodes[survivor].durable_count;
        let request_id = cluster.submit_command(1, None, &[1, 3]);
        let deadline = cluster.now + ELECTION_TIMEOUT;
        while cluster.nodes[survivor].durable_count == record_count && cluster.now < deadline {
            cluster.run_for(Duration::from_micros(100));
        }
        cluster.isolate(survivor);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 3);

        // A third write depends on both, so that a search from it could reach either first.
        cluster.heal_links();
        cluster.isolate(1);
        let record_count = cluster.nodes[survivor].durable_count;
        cluster.submit_command(2 - survivor, None, &[1, 5]);
        cluster.run_for(ELECTION_TIMEOUT);

        for durable_count in record_count..=cluster.nodes[survivor].durable_count {
            cluster.nodes[survivor].durable_count = durable_count;
            let amounts = replay(&cluster, survivor).replica.machine().amounts.clone();
            assert_eq!(amounts.first(), Some(&3), "member {survivor}, {durable_count} records: {amounts:?}");
        }
    }
}
