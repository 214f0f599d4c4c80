//! Membership and strategy changes while commands are being applied.

use crate::sum_machine::{SLOW_AMOUNT, decode_sum};
use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_base::{Epoch, Frontier, ReplicaId, Rng};
use concur_peers::{Change, ChangeError, Configuration, Newcomer, Outcome, Role};
use concur_replica::{Consistency, MemberState, Refused, Request};
use std::sync::Arc;
use std::time::Duration;

fn protocol_setups(replica_count: usize) -> impl Iterator<Item = Setup> {
    concur_decision::registry().iter().map(move |&strategy| Setup::new(strategy, replica_count))
}

fn start_ready_cluster(setup: Setup) -> TestCluster {
    let mut cluster = TestCluster::new(setup);
    let request_id = cluster.submit_command(0, None, &[255, 0]);
    cluster.await_ok(request_id);
    cluster
}

fn expect_committed(outcome: Outcome) -> Configuration {
    match outcome {
        Outcome::Done(configuration) => configuration,
        Outcome::Refused(error) => panic!("rejected: {error}"),
    }
}

fn configuration(cluster: &TestCluster, index: usize) -> Arc<Configuration> {
    cluster.replica(index).status().configuration
}

fn newcomer(name: &str) -> Newcomer {
    Newcomer { name: name.into(), peer: format!("{name}:1"), ..Newcomer::default() }
}

/// A change that keeps every member.
fn address_change(id: u8) -> Change {
    Change::Move { id: ReplicaId(id), peer: format!("n{id}:77"), client: String::new() }
}

/// Adds a member, which is promoted later if `should_vote`, and waits until it has the state. Returns its index.
fn add_observer(cluster: &mut TestCluster, name: &str, should_vote: bool) -> usize {
    let next = expect_committed(cluster.request_change(0, Change::Add { newcomer: newcomer(name), votes: should_vote }));
    let index = cluster.start_joining_node(Arc::new(next));
    cluster.run_until("the new member has the state", |cluster| cluster.replica(index).status().role != MemberState::Joining);
    index
}

#[test]
fn every_strategy_switch_succeeds_under_load() {
    for setup in protocol_setups(3) {
        let initial_strategy = setup.strategy.traits.name;
        let mut cluster = start_ready_cluster(setup);
        for (round, other_strategy) in
            concur_decision::registry().iter().map(|strategy| strategy.traits.name).filter(|&name| name != initial_strategy).enumerate()
        {
            for (contacted_index, name) in [(round % 3, other_strategy), ((round + 1) % 3, initial_strategy)] {
                let request_ids: Vec<_> = (0..30).map(|n| cluster.submit_command(n % 3, None, &[1, 1])).collect();
                let next = expect_committed(cluster.request_change(contacted_index, Change::Switch { strategy: name.into() }));
                assert_eq!(next.strategy, name);
                for request_id in request_ids {
                    cluster.await_ok(request_id);
                }
            }
        }
        cluster.converge();
        assert_eq!(cluster.applied_count(0, 1), 60 * (concur_decision::registry().len() as u64 - 1));
        assert_eq!(configuration(&cluster, 2).epoch, Epoch(2 * (concur_decision::registry().len() as u64 - 1)));
    }
}

#[test]
fn observer_follows_serves_reads_and_forwards_writes() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        let index = add_observer(&mut cluster, "n4", false);
        assert_eq!(cluster.replica(index).status().role, MemberState::Observer);
        let request_id = cluster.submit_command(index, None, &[7, 3]);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 3);
        let request_id = cluster.submit_command(1, None, &[7, 4]);
        cluster.await_ok(request_id);
        let request_id = cluster.submit_strong_read(index, 7);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 7);
        cluster.crash(index);
        cluster.start(index);
        let request_id = cluster.submit_strong_read(index, 7);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 7);
        cluster.converge();
    }
}

#[test]
fn learner_reports_catch_up_immediately() {
    let mut cluster = start_ready_cluster(protocol_setups(3).next().unwrap());
    let index = add_observer(&mut cluster, "n4", false);
    cluster.isolate(index);
    for _ in 0..300 {
        let request_id = cluster.submit_command(0, None, &[7, 1]);
        cluster.await_ok(request_id);
    }
    cluster.heal_links();
    cluster.run_until("the learner has caught up", |cluster| cluster.applied_count(index, 7) == 300);
    cluster.run_for(ELECTION_TIMEOUT / 100);
    assert_eq!(cluster.replica(0).status().peers.last().unwrap().1.lag, Some(0));
}

#[test]
fn learner_continues_its_feed_after_each_long_command() {
    for setup in protocol_setups(3) {
        let name = setup.strategy.traits.name;
        let mut cluster = start_ready_cluster(Setup { slow_step_count: 2, ..setup });
        let index = add_observer(&mut cluster, "n4", false);
        cluster.isolate(index);
        for _ in 0..50 {
            let request_id = cluster.submit_command(0, None, &[7, SLOW_AMOUNT]);
            cluster.await_ok(request_id);
        }
        cluster.heal_links();
        // These arrive while the learner applies the earlier ones.
        for _ in 0..30 {
            cluster.submit_command(0, None, &[7, SLOW_AMOUNT]);
            cluster.run_for(Duration::from_millis(10));
        }
        cluster.run_for(2 * ELECTION_TIMEOUT);
        assert_eq!(cluster.applied_count(index, 7), 80, "{name}");
        cluster.converge();
    }
}

#[test]
fn new_member_is_promoted_and_all_others_may_leave() {
    for setup in protocol_setups(1) {
        let mut cluster = start_ready_cluster(setup);
        for name in ["n2", "n3"] {
            let index = add_observer(&mut cluster, name, true);
            cluster.run_until("the member votes", |cluster| cluster.replica(index).status().role == MemberState::Voter);
        }
        let request_id = cluster.submit_command(2, None, &[5, 1]);
        cluster.await_ok(request_id);
        let next = expect_committed(cluster.request_change(1, Change::Remove { id: ReplicaId(0) }));
        assert_eq!(next.voters(), [ReplicaId(1), ReplicaId(2)].into_iter().collect());
        let request_id = cluster.submit_command(1, None, &[5, 1]);
        cluster.await_ok(request_id);
        cluster.run_until("the member is removed", |cluster| cluster.replica(0).status().role == MemberState::Removed);
        let request_id = cluster.submit_strong_read(2, 5);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 2);
        expect_committed(cluster.request_change(1, Change::Remove { id: ReplicaId(2) }));
        let request_id = cluster.submit_command(1, None, &[5, 1]);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 3);
        assert_eq!(
            cluster.request_change(1, Change::Remove { id: ReplicaId(1) }),
            Outcome::Refused(ChangeError::LastVoter { name: "n2".into() })
        );
    }
}

#[test]
fn learner_is_promoted_under_constant_load() {
    for setup in protocol_setups(3) {
        let name = setup.strategy.traits.name;
        let mut cluster = start_ready_cluster(Setup { caught_up_lag_max: 0, ..setup });
        // While the group is idle, every member learns the others' progress.
        cluster.run_for(Duration::from_secs(1));
        let next = expect_committed(cluster.request_change(0, Change::Add { newcomer: newcomer("n4"), votes: true }));
        let index = cluster.start_joining_node(Arc::new(next));
        let mut request_ids = Vec::new();
        while cluster.replica(index).status().role != MemberState::Voter {
            assert!(request_ids.len() < 3000, "{name}: the learner is not promoted after {:?}", Duration::from_millis(5) * 3000);
            request_ids.push(cluster.submit_command(request_ids.len() % 3, None, &[1, 1]));
            cluster.run_for(Duration::from_millis(5));
        }
        request_ids.into_iter().for_each(|request_id| drop(cluster.await_ok(request_id)));
    }
}

/// A member that lags beyond the feed would need a snapshot, which has later writes. It is told of its removal instead.
#[test]
fn removed_member_rejects_requests_and_gets_no_later_write() {
    for (setup, lag) in protocol_setups(3).flat_map(|setup| [(setup.clone(), 0), (setup.clone(), 3), (setup, 200)]) {
        let mut cluster = start_ready_cluster(Setup { retained_bytes_max: 2000, ..setup });
        cluster.converge();
        if lag > 0 {
            cluster.isolate(2);
        }
        let write = |cluster: &mut TestCluster, key: u8| {
            let request_id = cluster.submit_command(0, None, &[key, 1]);
            cluster.await_ok(request_id);
        };
        (0..lag).for_each(|_| write(&mut cluster, 4));
        expect_committed(cluster.request_change(0, Change::Remove { id: ReplicaId(2) }));
        write(&mut cluster, 5);
        cluster.heal_links();
        cluster.run_until("the member is removed", |cluster| cluster.replica(2).status().role == MemberState::Removed);
        write(&mut cluster, 5);
        cluster.run_for(ELECTION_TIMEOUT * 2);
        assert_eq!(cluster.applied_count(2, 5), 0);
        for request_id in [cluster.submit_command(2, None, &[6, 1]), cluster.submit_strong_read(2, 5)] {
            assert_eq!(cluster.await_reply(request_id), Err(Refused::Stopping));
        }
    }
}

/// An observer promoted with its lost disk's incarnation could never vote. It is promoted with its new disk, once that has the state.
#[test]
fn observer_with_a_new_disk_is_promoted_only_with_state() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        let index = add_observer(&mut cluster, "n4", false);
        let id = ReplicaId(index as u8);
        cluster.run_until("all voters know the observer's progress", |cluster| {
            (0..3).all(|n| cluster.replica(n).status().peers.iter().any(|peer| peer.0 == id))
        });
        let current_configuration = configuration(&cluster, 0);
        cluster.cut_links.extend((0..3).map(|from| (from, index)));
        cluster.replace_disk(index, current_configuration);
        cluster.run_for(ELECTION_TIMEOUT);
        let promotion = Change::Promote { id, incarnation: 0 };
        for contacted_index in 0..3 {
            let outcome = cluster.request_change(contacted_index, promotion.clone());
            assert!(matches!(outcome, Outcome::Refused(ChangeError::Behind { .. })), "{outcome:?}");
        }
        cluster.cut_links.clear();
        cluster.run_until("the observer has the state again", |cluster| cluster.replica(index).status().role == MemberState::Observer);
        cluster.run_for(ELECTION_TIMEOUT);
        let next = expect_committed(cluster.request_change(0, promotion));
        assert!(next.may_vote(id, cluster.replica(index).settings().incarnation));
        cluster.run_until("the member votes", |cluster| cluster.replica(index).status().role == MemberState::Voter);
        cluster.converge();
    }
}

/// A member's promises are in its log. If its state is missing or was restored from a backup, it must not vote as if it had promised
/// nothing.
#[test]
fn member_whose_engine_was_lost_or_restored_does_not_start() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        let index = add_observer(&mut cluster, "n4", false);
        let stale_state = cluster.nodes[index].stored_state.clone();
        let id = ReplicaId(index as u8);
        let incarnation = cluster.replica(index).settings().incarnation;
        expect_committed(cluster.request_change(0, Change::Promote { id, incarnation }));
        cluster.run_until("the member votes", |cluster| cluster.replica(index).status().role == MemberState::Voter);
        let request_id = cluster.submit_command(index, None, &[7, 1]);
        cluster.await_ok(request_id);
        cluster.converge();
        cluster.crash(index);
        assert!(!cluster.nodes[index].records.is_empty());
        let intact_state = std::mem::take(&mut cluster.nodes[index].stored_state);
        let error = cluster.try_start(index).expect_err("a replica without its state must not start");
        assert!(error.to_string().contains("the applied state is missing"), "{error}");
        cluster.nodes[index].stored_state = stale_state;
        let error = cluster.try_start(index).expect_err("a replica with a stale state must not start");
        assert!(error.to_string().contains("a later epoch than the applied state"), "{error}");
        cluster.nodes[index].stored_state = intact_state;
        cluster.start(index);
        cluster.converge();
    }
}

#[test]
fn voter_that_missed_the_epoch_change_catches_up() {
    for setup in protocol_setups(3) {
        for uses_feed in [true, false] {
            let mut cluster = start_ready_cluster(Setup { retained_bytes_max: 4 << 10, ..setup.clone() });
            cluster.converge();
            cluster.isolate(2);
            let write_count = if uses_feed { 3 } else { 1_000 };
            for n in 0..write_count {
                let request_id = cluster.submit_command(0, None, &[(n % 7) as u8, 1]);
                if n % 500 == 0 {
                    cluster.await_ok(request_id);
                }
            }
            let last_request_id = cluster.submit_command(0, None, &[9, 1]);
            cluster.await_ok(last_request_id);
            expect_committed(cluster.request_change(0, address_change(2)));
            cluster.converge();
            assert_eq!(configuration(&cluster, 2).epoch, Epoch(1));
            assert_eq!(cluster.trace_notes.contains("state installed"), !uses_feed, "{}", setup.strategy.traits.name);
        }
    }
}

#[test]
fn lost_disk_does_not_vote_until_its_member_is_rebuilt() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        // The reconfiguration entry records the reported incarnations.
        expect_committed(cluster.request_change(0, address_change(1)));
        cluster.converge();
        let current = configuration(&cluster, 0);
        assert!(current.members.iter().all(|member| member.incarnation != 0), "{current:?}");
        cluster.replace_disk(2, current);
        cluster.run_until("the member has the state", |cluster| cluster.applied_count(2, 255) == 1);
        assert_ne!(cluster.replica(2).status().role, MemberState::Voter);
        expect_committed(cluster.request_change(0, Change::Rebuild { id: ReplicaId(2) }));
        cluster.run_until("the member votes", |cluster| cluster.replica(2).status().role == MemberState::Voter);
        let request_id = cluster.submit_command(2, None, &[5, 1]);
        cluster.await_ok(request_id);
        cluster.converge();
    }
}

#[test]
fn observer_follows_new_members_after_all_old_ones_left() {
    for setup in protocol_setups(1) {
        let mut cluster = start_ready_cluster(setup);
        let isolated_observer = add_observer(&mut cluster, "n2", false);
        cluster.isolate(isolated_observer);
        for name in ["n3", "n4"] {
            let index = add_observer(&mut cluster, name, true);
            cluster.run_until("the member votes", |cluster| cluster.replica(index).status().role == MemberState::Voter);
        }
        cluster.run_until("one new member knows that the other has stored its state", |cluster| {
            let status = cluster.replica(2).status();
            status.peers.iter().any(|(id, peer)| *id == ReplicaId(3) && peer.durable_frontier.epoch == status.applied_frontier.epoch)
        });
        let next = expect_committed(cluster.request_change(2, Change::Remove { id: ReplicaId(0) }));
        cluster.run_until("the member is removed", |cluster| cluster.replica(0).status().role == MemberState::Removed);
        let request_id = cluster.submit_command(2, None, &[5, 1]);
        cluster.await_ok(request_id);
        cluster.heal_links();
        cluster.crash(0);
        cluster.run_until("the observer follows", |cluster| {
            configuration(cluster, isolated_observer).epoch == next.epoch && cluster.applied_count(isolated_observer, 5) == 1
        });
    }
}

#[test]
fn slow_snapshot_starts_once_despite_repeated_requests() {
    for setup in protocol_setups(1) {
        let mut cluster = start_ready_cluster(setup);
        let next = expect_committed(cluster.request_change(0, Change::Add { newcomer: newcomer("n2"), votes: true }));
        cluster.nodes[0].are_views_paused = true;
        let index = cluster.start_joining_node(Arc::new(next));
        cluster.run_for(Duration::from_secs(5));
        assert_eq!((cluster.nodes[0].open_views.len(), cluster.replica(index).has_state()), (1, false));
        let request_id = cluster.submit_command(0, None, &[5, 1]);
        cluster.await_ok(request_id);
        cluster.nodes[0].are_views_paused = false;
        cluster.complete_pending_io(0);
        cluster.run_until("the member votes", |cluster| {
            cluster.replica(index).status().role == MemberState::Voter && cluster.applied_count(index, 5) == 1
        });
        assert_eq!(cluster.nodes[0].open_views.len(), 1);
    }
}

#[test]
fn snapshot_transfer_restarts_at_the_retention_limit() {
    for setup in protocol_setups(1) {
        let mut cluster = start_ready_cluster(Setup { transfer_retained_bytes_max: 400, ..setup });
        let next = expect_committed(cluster.request_change(0, Change::Add { newcomer: newcomer("n2"), votes: true }));
        cluster.nodes[0].are_views_paused = true;
        let index = cluster.start_joining_node(Arc::new(next));
        cluster.run_until("a view is opened", |cluster| !cluster.nodes[0].open_views.is_empty());
        let first_view = *cluster.nodes[0].open_views.keys().next().expect("a view is open");
        assert!(cluster.replica(0).needs_view(first_view));
        for _ in 0..40 {
            let request_id = cluster.submit_command(0, None, &[5, 1]);
            cluster.await_ok(request_id);
        }
        cluster.run_until("the view is closed", |cluster| !cluster.replica(0).needs_view(first_view));
        cluster.nodes[0].are_views_paused = false;
        cluster.complete_pending_io(0);
        cluster.run_until("the member votes", |cluster| {
            cluster.replica(index).status().role == MemberState::Voter && cluster.applied_count(index, 5) == 40
        });
    }
}

#[test]
fn replacement_swaps_two_members_in_one_epoch_change() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        let next = expect_committed(cluster.request_change(1, Change::Replace { id: ReplicaId(0), newcomer: newcomer("n4") }));
        assert_eq!(next.member(ReplicaId(3)).unwrap().role, Role::Promised { replaces: Some(ReplicaId(0)) });
        let index = cluster.start_joining_node(Arc::new(next));
        cluster.run_until("the member votes", |cluster| cluster.replica(index).status().role == MemberState::Voter);
        let voters = configuration(&cluster, 3).voters();
        assert_eq!(voters, [1, 2, 3].map(ReplicaId).into_iter().collect());
        let request_id = cluster.submit_command(3, None, &[5, 1]);
        cluster.await_ok(request_id);
    }
}

#[test]
fn concurrent_changes_have_one_winner() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        let request_change =
            |at: usize| cluster.send_request(at, Request::Change { change: address_change(at as u8), timeout: Duration::from_secs(30) });
        let request_ids = [0, 1, 1].map(request_change);
        let outcomes: Vec<Outcome> =
            request_ids.iter().map(|&request_id| concur_base::Wire::from_bytes(&cluster.await_ok(request_id).body).unwrap()).collect();
        let committed_count = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done(_))).count();
        assert!(committed_count >= 1, "{outcomes:?}");
        let is_expected = |outcome: &Outcome| match outcome {
            Outcome::Done(_) => true,
            Outcome::Refused(error) => matches!(error, ChangeError::UnderWay { .. } | ChangeError::Superseded { .. }),
        };
        assert!(outcomes.iter().all(is_expected), "{outcomes:?}");
        cluster.converge();
        assert_eq!(configuration(&cluster, 2).epoch, Epoch(committed_count as u64));
    }
}

#[test]
fn changes_without_a_quorum_are_rejected() {
    for setup in protocol_setups(3) {
        let mut cluster = start_ready_cluster(setup);
        cluster.converge();
        let initial_configuration = configuration(&cluster, 0);
        cluster.crash(1);
        cluster.crash(2);
        cluster.run_for(ELECTION_TIMEOUT * 60);
        let outcome = cluster.request_change(0, address_change(2));
        assert!(matches!(outcome, Outcome::Refused(ChangeError::NoQuorum { .. })), "{outcome:?}");
        cluster.converge();
        assert_eq!(configuration(&cluster, 1), initial_configuration);
        let request = Request::Read {
            consistency: Consistency::Eventual,
            footprint: concur_base::Footprint::Everything,
            query: None,
            timeout: ELECTION_TIMEOUT,
        };
        let request_id = cluster.send_request(1, request);
        cluster.await_ok(request_id);
    }
}

#[test]
fn absent_voter_is_demoted_and_promoted_when_back() {
    for setup in protocol_setups(3).filter(|setup| !setup.strategy.traits.has_leader) {
        let mut cluster =
            start_ready_cluster(Setup { absence_timeout: Some(ELECTION_TIMEOUT * 20), retained_bytes_max: 1 << 10, ..setup.clone() });
        cluster.converge();
        cluster.crash(2);
        // The remaining members have had no contact with it since they restarted.
        for index in [0, 1] {
            cluster.crash(index);
            cluster.start(index);
        }
        for n in 0..600 {
            let request_id = cluster.submit_command(n % 2, None, &[(n % 9) as u8, 1]);
            cluster.await_ok(request_id);
            cluster.run_for(Duration::from_millis(10));
        }
        let after_demotion = configuration(&cluster, 0);
        assert_eq!(after_demotion.voters(), [0, 1].map(ReplicaId).into_iter().collect());
        assert_eq!(after_demotion.member(ReplicaId(2)).unwrap().role, Role::Promised { replaces: None });
        let retained_count = cluster.replica(0).status().protocol.retained;
        assert!(retained_count < 100, "{}: {retained_count} instances are retained, but no member needs them", setup.strategy.traits.name);
        cluster.start(2);
        cluster.run_until("the member votes again", |cluster| {
            cluster.replica(2).status().role == MemberState::Voter && configuration(cluster, 2).voters().len() == 3
        });
        cluster.converge();
    }
}

#[test]
fn absent_voter_is_not_demoted_without_a_remaining_quorum() {
    for replica_count in [2, 4] {
        for setup in protocol_setups(replica_count).filter(|setup| !setup.strategy.traits.has_leader) {
            let mut cluster = start_ready_cluster(Setup { absence_timeout: Some(ELECTION_TIMEOUT * 20), ..setup.clone() });
            cluster.converge();
            let absent_members = replica_count / 2..replica_count;
            absent_members.clone().for_each(|index| cluster.crash(index));
            cluster.run_for(ELECTION_TIMEOUT * 40);
            assert!(
                !cluster.trace_notes.contains("absent voter demoted"),
                "{} with {replica_count} replicas demoted a voter",
                setup.strategy.traits.name
            );
            absent_members.for_each(|index| cluster.start(index));
            let request_id = cluster.submit_command(0, None, &[1, 1]);
            cluster.await_ok(request_id);
            cluster.converge();
            // With four voters, the first to return completes a quorum, which may demote the other.
            assert!(replica_count == 4 || configuration(&cluster, 0).epoch == Epoch(0), "{}", setup.strategy.traits.name);
        }
    }
}

#[test]
fn epoch_change_delays_commands_by_a_few_round_trips() {
    for setup in protocol_setups(3) {
        for contacted_index in 0..3 {
            let mut cluster = start_ready_cluster(setup.clone());
            cluster.converge();
            let request = Request::Change { change: address_change(1), timeout: Duration::from_secs(30) };
            let change = cluster.send_request(contacted_index, request);
            let mut longest_latency = Duration::ZERO;
            for n in 0..60 {
                let (sent_at, request_id) = (cluster.now, cluster.submit_command(n % 3, None, &[n as u8, 1]));
                while !cluster.replies.contains_key(&request_id) {
                    cluster.run_for(Duration::from_micros(100));
                }
                longest_latency = longest_latency.max(cluster.now.since(sent_at));
            }
            assert!(matches!(cluster.replies.get(&change), Some(Ok(_))));
            assert_eq!(configuration(&cluster, 0).epoch, Epoch(1));
            println!("{} {contacted_index}: {longest_latency:?}", setup.strategy.traits.name);
            // A message takes at most 1.5 ms, and a heartbeat comes every 20 ms.
            assert!(longest_latency < Duration::from_millis(18), "{longest_latency:?}");
        }
    }
}

/// The state of one random run.
struct RandomRun {
    cluster: TestCluster,
    rng: Rng,
    /// The newest configuration that any member entered.
    newest_configuration: Arc<Configuration>,
    /// The commands that were sent, by key; each key is written once.
    sent_commands: Vec<(concur_replica::RequestId, u8)>,
    name_counter: usize,
}

impl RandomRun {
    fn new(setup: Setup, seed: u64) -> Self {
        let mut cluster = start_ready_cluster(Setup { seed, retained_bytes_max: 2000, ..setup });
        cluster.converge();
        let newest_configuration = configuration(&cluster, 0);
        Self { cluster, rng: Rng::new(seed), newest_configuration, sent_commands: Vec::new(), name_counter: 10 }
    }

    fn random_index(&mut self, n: usize) -> usize {
        self.rng.below(n as u64) as usize
    }

    fn update_newest_configuration(&mut self) {
        for node in self.cluster.nodes.iter().filter_map(|node| node.replica.as_ref()) {
            let configuration = node.status().configuration;
            if configuration.epoch > self.newest_configuration.epoch {
                self.newest_configuration = configuration;
            }
        }
        let next = self.cluster.nodes.len();
        if self.newest_configuration.member(ReplicaId(next as u8)).is_some() {
            self.cluster.start_joining_node(self.newest_configuration.clone());
        }
    }

    fn random_change(&mut self) -> Change {
        let members = self.newest_configuration.members.len();
        let at = self.random_index(members);
        let id = self.newest_configuration.members[at].id;
        self.name_counter += 1;
        let newcomer = newcomer(&format!("n{}", self.name_counter));
        match self.random_index(9) {
            0 | 1 if members < 6 => Change::Add { newcomer, votes: self.rng.chance(700_000) },
            2 if members > 3 => Change::Remove { id },
            3 => Change::Promote { id, incarnation: 0 },
            4 => Change::Rebuild { id },
            5 if members < 6 => Change::Replace { id, newcomer },
            6 => Change::Lead { id },
            7 => Change::Move { id, peer: format!("moved{}:1", self.name_counter), client: String::new() },
            _ => {
                let strategies = concur_decision::registry();
                Change::Switch { strategy: strategies[self.random_index(strategies.len())].traits.name.into() }
            }
        }
    }

    fn random_step(&mut self) {
        let index = self.random_index(self.cluster.nodes.len());
        match self.random_index(20) {
            0..=9 if self.sent_commands.len() < 200 => {
                let key = self.sent_commands.len() as u8;
                let request_id = self.cluster.submit_command(index, None, &[key, 1]);
                self.sent_commands.push((request_id, key));
            }
            10..=12 => {
                let change = self.random_change();
                self.cluster.send_request(index, Request::Change { change, timeout: Duration::from_secs(5) });
            }
            13 if self.cluster.nodes[index].replica.is_some() => self.cluster.crash(index),
            14 | 15 => {
                if self.cluster.nodes[index].replica.is_none() {
                    self.cluster.start(index);
                }
            }
            16 => self.cluster.isolate(index),
            17 => self.cluster.cut_links.clear(),
            18 => self.cluster.nodes[index].is_engine_paused ^= true,
            _ => self.cluster.loss_ppm = if self.rng.chance(500_000) { 100_000 } else { 0 },
        }
        let duration_ms_max = if self.rng.chance(100_000) { 3_000 } else { 60 };
        let duration_ms = self.rng.below(duration_ms_max);
        self.cluster.run_for(Duration::from_millis(duration_ms));
        self.update_newest_configuration();
    }

    /// Ends all faults. The members of the newest configuration must reach one state, with every acknowledged command.
    fn finish(mut self) {
        (self.cluster.cut_links, self.cluster.loss_ppm) = Default::default();
        for index in 0..self.cluster.nodes.len() {
            (self.cluster.nodes[index].is_sync_paused, self.cluster.nodes[index].is_engine_paused) = (false, false);
            if self.cluster.nodes[index].replica.is_none() {
                self.cluster.start(index);
            }
            self.cluster.complete_pending_io(index);
        }
        let mut stable_poll_count = 0;
        for _ in 0..600 {
            self.cluster.run_for(Duration::from_millis(200));
            self.update_newest_configuration();
            let members = self.newest_configuration.replica_ids();
            let is_member = |index: &usize| members.contains(ReplicaId(*index as u8));
            let states = (0..self.cluster.nodes.len()).filter(is_member).map(|index| {
                let replica = self.cluster.replica(index);
                (replica.status().applied_frontier, replica.digest(), replica.status().role)
            });
            let states: Vec<_> = states.collect();
            // Before anything is applied in an epoch, a frontier may or may not list its lane.
            let are_equal = |a: &Frontier, b: &Frontier| a.covers(b) && b.covers(a);
            let has_converged = states.iter().all(|state| {
                are_equal(&state.0, &states[0].0)
                    && state.1 == states[0].1
                    && state.2 != MemberState::Joining
                    && state.2 != MemberState::ChangingEpoch
            });
            stable_poll_count = if has_converged { stable_poll_count + 1 } else { 0 };
            if stable_poll_count > 20 {
                return self.assert_commands_applied_once(members);
            }
        }
        let status = |node: &crate::test_cluster::Node| node.replica.as_ref().map(|replica| replica.status());
        for node in self.cluster.nodes.iter().filter_map(|node| node.replica.as_ref()) {
            println!("{} {} {:?}", node.settings().config.me, node.digest(), node.machine().sums);
        }
        panic!("the members did not converge: {:#?}", self.cluster.nodes.iter().map(status).collect::<Vec<_>>());
    }

    fn assert_commands_applied_once(&self, members: concur_base::ReplicaSet) {
        for index in members.iter().map(|id| usize::from(id.0)) {
            for &(request_id, key) in &self.sent_commands {
                let count = self.cluster.applied_count(index, key);
                let is_acknowledged = matches!(self.cluster.replies.get(&request_id), Some(Ok(_)));
                assert!(
                    count <= 1 && (!is_acknowledged || count == 1),
                    "the command on key {key} was applied {count} times; acknowledged: {is_acknowledged}"
                );
            }
        }
    }
}

#[test]
fn random_changes_and_faults_apply_acked_commands_once() {
    check_random_runs(0..2);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn random_changes_and_faults_apply_acked_commands_once_matrix() {
    let run_count = std::env::var("CONCUR_RANDOM_RUNS").ok().and_then(|run_count| run_count.parse().ok()).unwrap_or(40);
    let first_seed = std::env::var("CONCUR_RANDOM_FIRST").ok().and_then(|first_seed| first_seed.parse().ok()).unwrap_or(0);
    check_random_runs(first_seed..first_seed + run_count);
}

fn check_random_runs(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        for setup in protocol_setups(3) {
            println!("seed {seed} {}", setup.strategy.traits.name);
            let mut random_run = RandomRun::new(setup, seed);
            for _ in 0..200 {
                random_run.random_step();
            }
            random_run.finish();
        }
    }
}

#[test]
fn listed_voter_without_state_does_not_vote() {
    for strategy in concur_decision::registry() {
        let mut cluster = start_ready_cluster(Setup::new(*strategy, 3));
        // The group considers this disk caught up, and has made it a voter.
        let mut configuration = Configuration::clone(&configuration(&cluster, 0));
        configuration.members[2].incarnation = (cluster.nodes[2].incarnation + 1) << 8 | 2;
        cluster.isolate(2);
        cluster.replace_disk(2, configuration.into());
        cluster.run_for(ELECTION_TIMEOUT * 4);
        assert_ne!(cluster.replica(2).role(), MemberState::Voter, "{}", strategy.traits.name);
        assert!(cluster.nodes[2].records.is_empty(), "{}: the replica must promise nothing", strategy.traits.name);
    }
}

#[test]
fn checkpoint_between_epochs_keeps_the_old_records() {
    for strategy in concur_decision::registry() {
        let mut cluster = start_ready_cluster(Setup::new(*strategy, 3));
        let request_id = cluster.submit_command(0, None, &[1, 1]);
        cluster.await_ok(request_id);
        cluster.converge();
        cluster.nodes[2].is_engine_paused = true;
        cluster.request_change(0, address_change(0));
        cluster.run_until("the last replica has left its epoch", |cluster| cluster.replica(2).role() == MemberState::ChangingEpoch);
        assert!(!cluster.nodes[2].replica.as_mut().expect("the replica is running").checkpoint().is_empty(), "{}", strategy.traits.name);
    }
}

#[test]
fn no_epoch_begins_while_a_quorum_verifies_its_engines() {
    for mut cluster in protocol_setups(3).map(start_ready_cluster) {
        let set_verifying = |cluster: &mut TestCluster, index: usize, set_verifying| {
            cluster.nodes[index].replica.as_mut().expect("the replica is running").set_engine_verifying(set_verifying);
            cluster.run_for(ELECTION_TIMEOUT);
        };
        cluster.run_for(ELECTION_TIMEOUT);
        (1..3).for_each(|index| set_verifying(&mut cluster, index, true));
        assert!(matches!(cluster.request_change(0, address_change(0)), Outcome::Refused(ChangeError::NoQuorum { .. })));
        assert!(matches!(cluster.request_change(1, address_change(0)), Outcome::Refused(ChangeError::UnderWay { .. })));
        let request_id = cluster.submit_command(1, None, &[1, 1]);
        cluster.await_ok(request_id);
        set_verifying(&mut cluster, 1, false);
        expect_committed(cluster.request_change(0, address_change(0)));
    }
}
