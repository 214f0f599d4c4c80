//! Preferred leaders: at startup, after a leader failure, and after an operator's override.

use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_base::ReplicaId;
use concur_peers::{Change, OPERATOR_CHANGE_LEVEL, Outcome};
use std::time::Duration;

/// The default hold-down period.
const HOLD_DOWN: Duration = Duration::from_millis(2_000);

/// Clusters of every leader-based protocol, with seeds that elect different leaders. The most preferred name matches no member.
fn clusters(replica_count: usize) -> impl Iterator<Item = TestCluster> {
    let strategies = concur_decision::registry().iter().filter(|strategy| strategy.traits.has_leader);
    let preferences = || ["elsewhere", "n2", "n3"].map(String::from).to_vec();
    strategies.flat_map(move |&strategy| {
        (1..=4).map(move |seed| TestCluster::new(Setup { preferred_leaders: preferences(), seed, ..Setup::new(strategy, replica_count) }))
    })
}

/// The leader, if all running replicas agree on one.
fn agreed_leader(cluster: &TestCluster) -> Option<usize> {
    let mut reported_leaders = cluster.nodes.iter().filter_map(|node| node.replica.as_ref()).map(|replica| replica.inspect().leader);
    let first_leader = reported_leaders.next()??;
    reported_leaders.all(|leader| leader == Some(first_leader)).then_some(usize::from(first_leader.0))
}

fn wait_for_leader(cluster: &mut TestCluster, index: usize) {
    cluster.run_until("the expected member leads", |cluster| agreed_leader(cluster) == Some(index));
}

fn transfer_leadership(cluster: &mut TestCluster, index: usize) {
    let outcome = cluster.request_change(index, Change::Lead { id: ReplicaId(index as u8) });
    assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
    wait_for_leader(cluster, index);
}

/// Crashes a replica and returns how long it takes after its restart until it leads again.
fn time_to_regain_leadership(cluster: &mut TestCluster, index: usize) -> Duration {
    cluster.crash(index);
    cluster.run_until("another member leads", |cluster| agreed_leader(cluster).is_some_and(|leader| leader != index));
    cluster.start(index);
    let restarted_at = cluster.now;
    wait_for_leader(cluster, index);
    cluster.now.since(restarted_at)
}

#[test]
fn preferred_voter_leads_soon_after_startup() {
    for mut cluster in clusters(3) {
        cluster.run_for(ELECTION_TIMEOUT * 6);
        assert_eq!(agreed_leader(&cluster), Some(1), "{}", cluster.setup.strategy.traits.name);
        // Leadership stays there, and the transfer is not an operator change, so the configuration file's addresses still apply.
        let epoch = cluster.replica(1).status().configuration.epoch;
        cluster.run_for(HOLD_DOWN * 3);
        assert_eq!((agreed_leader(&cluster), cluster.replica(1).status().configuration.epoch), (Some(1), epoch));
        assert_eq!(cluster.replica(1).status().configuration.asked.0, 0);
    }
}

#[test]
fn leadership_returns_after_a_doubling_hold_down() {
    for mut cluster in clusters(3) {
        wait_for_leader(&mut cluster, 1);
        cluster.run_for(HOLD_DOWN * 11);
        for period_count in [1, 2, 4] {
            let elapsed = time_to_regain_leadership(&mut cluster, 1);
            assert!(
                elapsed >= HOLD_DOWN * period_count && elapsed < HOLD_DOWN * period_count + ELECTION_TIMEOUT * 5,
                "regaining leadership took {elapsed:?}; expected {period_count} hold-down periods"
            );
        }
    }
}

#[test]
fn operator_chosen_leader_stays_until_it_fails() {
    for mut cluster in clusters(3) {
        wait_for_leader(&mut cluster, 1);
        transfer_leadership(&mut cluster, 0);
        cluster.run_for(HOLD_DOWN * 3);
        assert_eq!(agreed_leader(&cluster), Some(0));
        assert_eq!(
            cluster.replica(0).status().pending_leader_transfer.as_deref(),
            Some("the transfer to n2 waits for an operator, who chose the current leader")
        );
        // Another change does not cancel the operator's choice.
        let address_change = Change::Move { id: ReplicaId(2), peer: "elsewhere:1".into(), client: String::new() };
        assert!(matches!(cluster.request_change(2, address_change), Outcome::Done(_)));
        cluster.run_for(HOLD_DOWN * 3);
        assert_eq!(agreed_leader(&cluster), Some(0));
        cluster.crash(0);
        cluster.run_until("another member leads", |cluster| agreed_leader(cluster).is_some_and(|leader| leader != 0));
        cluster.start(0);
        wait_for_leader(&mut cluster, 1);
    }
}

#[test]
fn leadership_is_not_transferred_while_a_voter_is_down() {
    for mut cluster in clusters(5) {
        wait_for_leader(&mut cluster, 1);
        cluster.crash(1);
        cluster.crash(4);
        cluster.run_until("another member leads", |cluster| agreed_leader(cluster).is_some_and(|leader| leader != 1));
        cluster.start(1);
        cluster.run_for(HOLD_DOWN * 5);
        let current_leader = agreed_leader(&cluster).expect("a quorum is available");
        assert_ne!(current_leader, 1);
        let pending_transfer = cluster.replica(current_leader).status().pending_leader_transfer;
        let expected = "the transfer to n2 waits for all voters to be healthy, and n5 is unreachable or has not caught up";
        assert_eq!(pending_transfer.as_deref(), Some(expected));
        cluster.start(4);
        wait_for_leader(&mut cluster, 1);
    }
}

#[test]
fn absent_voter_is_not_named_as_the_target_of_a_transfer() {
    for mut cluster in clusters(5).take(1) {
        wait_for_leader(&mut cluster, 1);
        cluster.crash(1);
        cluster.run_until("another member leads", |cluster| agreed_leader(cluster).is_some_and(|leader| leader != 1));
        cluster.run_for(HOLD_DOWN * 5);

        let current_leader = agreed_leader(&cluster).expect("a quorum is available");
        let expected = "the transfer to a preferred voter waits for all voters to be healthy, and n2 is unreachable or has not caught up";
        assert_eq!(cluster.replica(current_leader).status().pending_leader_transfer.as_deref(), Some(expected));
    }
}

#[test]
fn conflicting_preferences_back_off_transfers() {
    check_backoff(clusters(3).take(1));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn conflicting_preferences_back_off_transfers_matrix() {
    check_backoff(clusters(3).skip(1));
}

fn check_backoff(clusters: impl Iterator<Item = TestCluster>) {
    for mut cluster in clusters {
        wait_for_leader(&mut cluster, 1);
        // From now on n2 prefers n1, which prefers n2.
        cluster.crash(1);
        cluster.setup.preferred_leaders = vec!["n1".into()];
        cluster.start(1);
        let epoch = |cluster: &TestCluster| cluster.replica(2).status().configuration.epoch.0;
        let initial_epoch = epoch(&cluster);
        cluster.run_for(HOLD_DOWN * 100);
        let transfer_count = epoch(&cluster) - initial_epoch;
        assert!((5..=14).contains(&transfer_count), "leadership was transferred {transfer_count} times");
    }
}

#[test]
fn leadership_transfer_requires_its_feature_level() {
    for mut cluster in clusters(3) {
        let setup = Setup { feature_level: OPERATOR_CHANGE_LEVEL - 1, ..cluster.setup.clone() };
        cluster = TestCluster::new(setup);
        cluster.run_until("a leader is elected", |cluster| agreed_leader(cluster).is_some());
        let first_leader = agreed_leader(&cluster);
        cluster.run_for(HOLD_DOWN * 3);
        assert_eq!(agreed_leader(&cluster), first_leader);
    }
}
