//! Tests that members compare digests, and that a diverged member is isolated and rebuilt.

use crate::test_cluster::{Setup, TestCluster};
use concur_base::{ReplicaId, ReplicaSet, Strategy};
use concur_peers::{Change, Outcome};
use concur_replica::{DIGEST_COMPARISON_KEY, Divergence, MemberState, Refused, is_diverged, stored_key};
use std::time::Duration;

/// Longer than the interval between rounds.
const ROUND_TIME: Duration = Duration::from_secs(7);

fn setup(strategy: Strategy, replica_count: usize) -> Setup {
    Setup { digest_version: Some(1), retained_bytes_max: 256, ..Setup::new(strategy, replica_count) }
}

fn start_cluster(setup: Setup) -> TestCluster {
    let mut cluster = TestCluster::new(setup);
    write(&mut cluster, 0);
    cluster.converge();
    cluster
}

fn write(cluster: &mut TestCluster, index: usize) {
    let request_id = cluster.submit_command(index, None, &[1, 1]);
    cluster.await_ok(request_id);
}

/// Restarts a member with a key that no command has written.
fn corrupt(cluster: &mut TestCluster, index: usize) {
    cluster.crash(index);
    cluster.nodes[index].stored_state.insert(stored_key(&[10 + index as u8]), vec![1; 16].into());
    cluster.start(index);
}

fn verdict(cluster: &TestCluster, index: usize) -> Divergence {
    cluster.replica(index).status().divergence
}

#[test]
fn diverged_member_votes_but_serves_nothing_until_it_is_rebuilt() {
    for &strategy in concur_decision::registry() {
        let (name, mut cluster) = (strategy.traits.name, start_cluster(setup(strategy, 3)));
        corrupt(&mut cluster, 2);
        cluster.run_until("all name it", |it| (0..3).all(|index| verdict(it, index).diverged_members == ReplicaSet::one(ReplicaId(2))));
        let is_marked = |index: usize| is_diverged(&Vec::from_iter(cluster.nodes[index].stored_state.clone())).unwrap();
        assert_eq!([0, 1, 2].map(is_marked), [false, false, true], "{name}");
        assert!(cluster.nodes[2].stored_state.contains_key(DIGEST_COMPARISON_KEY), "{name}");
        cluster.crash(2);
        cluster.start(2);
        for request_id in [cluster.submit_strong_read(2, 1), cluster.submit_command(2, None, &[1, 1])] {
            assert_eq!(cluster.await_reply(request_id), Err(Refused::Stopping), "{name}");
        }
        cluster.crash(1);
        write(&mut cluster, 0);
        cluster.start(1);
        cluster.run_for(ROUND_TIME);
        assert_ne!(cluster.applied_count(2, 12), 0, "{name}: its state is kept");
        assert!(matches!(cluster.request_change(0, Change::Rebuild { id: ReplicaId(2) }), Outcome::Done(_)), "{name}");
        cluster.run_until("it votes again", |it| !it.replica(2).is_diverged() && it.replica(2).role() == MemberState::Voter);
        write(&mut cluster, 2);
        cluster.run_for(ROUND_TIME);
        assert!(cluster.replicas_agree() && (0..3).all(|index| verdict(&cluster, index) == Divergence::default()), "{name}");
    }
}

#[test]
fn diverged_member_neither_leads_nor_sends_snapshots() {
    for &strategy in concur_decision::registry() {
        let (name, mut cluster) = (strategy.traits.name, start_cluster(setup(strategy, 3)));
        corrupt(&mut cluster, 0);
        if strategy.traits.has_leader {
            cluster.run_for(Duration::from_secs(1));
            cluster.request_change(1, Change::Lead { id: ReplicaId(0) });
            cluster.run_until("it leads", |it| it.replica(0).inspect().is_leader());
        }
        cluster.run_until("it has diverged", |it| it.replica(0).is_diverged());
        if strategy.traits.has_leader {
            cluster.run_until("another member leads", |it| (1..3).any(|index| it.replica(index).inspect().is_leader()));
            cluster.run_for(Duration::from_secs(1));
            let outcome = cluster.request_change(1, Change::Lead { id: ReplicaId(0) });
            assert!(matches!(outcome, Outcome::Refused(error) if error.to_string().contains("has diverged")), "{name}");
        }
        cluster.crash(2);
        (0..30).for_each(|_| write(&mut cluster, 1));
        cluster.run_for(Duration::from_secs(3));
        cluster.cut_links.extend([(1, 2), (2, 1)]);
        cluster.start(2);
        cluster.run_for(Duration::from_secs(2));
        cluster.heal_links();
        cluster.run_until("the third member has caught up", |it| it.applied_count(2, 1) == 31);
        assert!(cluster.nodes[0].open_views.is_empty() && cluster.applied_count(2, 10) == 0, "{name}");
    }
}

#[test]
fn without_a_majority_all_are_named_and_none_stops() {
    let mut cluster = start_cluster(setup(concur_decision::registry()[0], 3));
    (1..3).for_each(|index| corrupt(&mut cluster, index));
    cluster.run_until("all are named", |it| (0..3).all(|index| verdict(it, index).disputed_members == ReplicaSet::first(3)));
    (0..3).for_each(|index| write(&mut cluster, index));
}

#[test]
fn idle_group_logs_nothing_after_its_last_round() {
    for &strategy in concur_decision::registry() {
        let mut cluster = start_cluster(setup(strategy, 3));
        cluster.run_for(ROUND_TIME);
        let record_count = cluster.nodes[0].records.len();
        cluster.run_for(2 * ROUND_TIME);
        let counts = (cluster.replica(0).status().digest_comparison_count, cluster.nodes[0].records.len());
        assert_eq!(counts, (1, record_count), "{}", strategy.traits.name);
    }
}

#[test]
fn comparison_needs_a_digest_version_and_the_feature_level() {
    let base = setup(concur_decision::registry()[0], 3);
    for setup in [Setup { digest_version: None, ..base.clone() }, Setup { feature_level: 4, ..base }] {
        let mut cluster = start_cluster(setup);
        let applied_frontier = cluster.replica(0).status().applied_frontier;
        cluster.run_for(ROUND_TIME);
        assert_eq!(cluster.replica(0).status().applied_frontier, applied_frontier);
    }
}
