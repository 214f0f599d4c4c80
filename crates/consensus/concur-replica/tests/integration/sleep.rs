//! Idle groups sleep, and behave as if they had stayed awake.

use crate::sum_machine::SumMachine;
use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_base::{Footprint, ReplicaId, ReplicaSet, Strategy};
use concur_replica::{Consistency, Event, RecoveredState, Refused, Request, SLEEP_LEVEL, replay_log};
use std::time::Duration;

const ONE_WAY_DELAY: Duration = Duration::from_millis(20);

fn setups() -> impl Iterator<Item = Setup> {
    let setup = |strategy: &Strategy| Setup { sleep_after: Some(ELECTION_TIMEOUT), feature_level: SLEEP_LEVEL, ..Setup::new(*strategy, 3) };
    concur_decision::registry().iter().map(setup)
}

fn idle_cluster(setup: Setup) -> TestCluster {
    println!("{}", setup.strategy.traits.name);
    let mut cluster = TestCluster::new(setup);
    report_responsive(&mut cluster, ReplicaSet::first(3));
    time_write(&mut cluster, 1);
    cluster.run_for(ELECTION_TIMEOUT * 40);
    cluster
}

fn report_responsive(cluster: &mut TestCluster, members: ReplicaSet) {
    for id in members.iter() {
        cluster.offer(id.0.into(), Event::ResponsiveMembers(members.without(id)));
        cluster.offer(id.0.into(), Event::Wake);
    }
}

fn time_write(cluster: &mut TestCluster, index: usize) -> Duration {
    let (started_at, request_id) = (cluster.now, cluster.submit_command(index, None, &[1, 1]));
    cluster.await_ok(request_id);
    cluster.now.since(started_at)
}

fn sleeper_count(cluster: &TestCluster) -> usize {
    (0..3).filter(|&index| cluster.replica(index).is_asleep()).count()
}

#[test]
fn idle_group_sends_nothing_and_wakes_without_an_extra_round_trip() {
    for mut cluster in setups().map(|setup| idle_cluster(Setup { one_way_delay: ONE_WAY_DELAY, ..setup })) {
        cluster.captured_messages = Some(Vec::new());
        cluster.run_for(ELECTION_TIMEOUT * 40);
        assert_eq!(cluster.captured_messages.take(), Some(Vec::new()));

        let first_latency = time_write(&mut cluster, 2);
        assert_eq!(sleeper_count(&cluster), 0);
        assert!(first_latency < time_write(&mut cluster, 2) + ONE_WAY_DELAY);
    }
}

#[test]
fn group_compares_digests_before_it_sleeps_but_at_most_once_per_interval() {
    let comparison_count = |cluster: &TestCluster| cluster.replica(0).status().digest_comparison_count;
    for setup in setups() {
        println!("{}", setup.strategy.traits.name);
        let mut cluster = TestCluster::new(Setup { digest_version: Some(1), ..setup });
        report_responsive(&mut cluster, ReplicaSet::first(3));
        let write_and_sleep = |cluster: &mut TestCluster| {
            time_write(cluster, 1);
            cluster.run_until("all sleep", |cluster| sleeper_count(cluster) == 3);
        };

        write_and_sleep(&mut cluster);
        assert_eq!(comparison_count(&cluster), 1);
        cluster.captured_messages = Some(Vec::new());
        cluster.run_for(ELECTION_TIMEOUT * 40);
        assert_eq!(cluster.captured_messages.take(), Some(Vec::new()), "no comparison wakes the group");

        write_and_sleep(&mut cluster);
        write_and_sleep(&mut cluster);
        assert_eq!(comparison_count(&cluster), 2, "the last write waits for the interval");
        cluster.run_for(ELECTION_TIMEOUT * 40);
        assert_eq!(comparison_count(&cluster), 3);
    }
}

#[test]
fn group_of_an_earlier_level_stays_awake() {
    assert!(setups().all(|setup| sleeper_count(&idle_cluster(Setup { feature_level: SLEEP_LEVEL - 1, ..setup })) == 0));
}

#[test]
fn group_sleeps_without_a_silent_leader_which_catches_up_when_it_returns() {
    for mut cluster in setups().map(idle_cluster) {
        let leader = cluster.replica(0).inspect().leader.unwrap_or(ReplicaId(0));
        cluster.isolate(leader.0.into());
        report_responsive(&mut cluster, ReplicaSet::one(leader));
        report_responsive(&mut cluster, ReplicaSet::first(3).without(leader));
        let latency = time_write(&mut cluster, usize::from(leader.0 + 1) % 3);
        assert!(latency <= ELECTION_TIMEOUT * 3 / 2 || !cluster.setup.strategy.traits.has_leader, "{latency:?}");
        cluster.run_until("the majority sleeps", |cluster| sleeper_count(cluster) == 2);

        cluster.heal_links();
        report_responsive(&mut cluster, ReplicaSet::first(3));
        cluster.run_until("all sleep", |cluster| sleeper_count(cluster) == 3);
        assert!(cluster.replicas_agree());
    }
}

#[test]
fn candidate_wakes_members_that_have_not_noticed_its_restart() {
    for mut cluster in setups().filter(|setup| setup.strategy.traits.has_leader).map(idle_cluster) {
        let leader = cluster.replica(0).inspect().leader.unwrap().0.into();
        cluster.crash(leader);
        cluster.start(leader);
        cluster.run_for(ELECTION_TIMEOUT * 4);
        assert_eq!(sleeper_count(&cluster), 2, "a start waits for its turn");
        time_write(&mut cluster, leader);
    }
}

#[test]
fn read_barrier_ages_during_sleep() {
    for mut cluster in setups().map(idle_cluster) {
        let consistency = Consistency::Bounded(ELECTION_TIMEOUT * 10);
        let read = Request::Read { consistency, footprint: Footprint::Everything, query: None, timeout: ELECTION_TIMEOUT };
        let request_id = cluster.send_request(0, read.clone());
        cluster.await_ok(request_id);
        cluster.run_for(ELECTION_TIMEOUT * 20);

        cluster.isolate(0);
        let request_id = cluster.send_request(0, read);
        assert_eq!(cluster.await_reply(request_id), Err(Refused::Expired));
    }
}

#[test]
fn replay_applies_the_log_of_a_group_that_can_sleep() {
    let cluster = idle_cluster(setups().find(|setup| setup.strategy.traits.name == "raft").unwrap());
    let recovered_state = RecoveredState { records: cluster.nodes[0].records.clone(), state_entries: Vec::new() };
    let log = replay_log(cluster.replica(0).settings().clone(), recovered_state, None, SumMachine::new(true)).unwrap();
    assert!(log.replica.mark().frontier.covers(&cluster.replica(0).mark().frontier));
}

#[test]
fn group_time_advances_during_sleep() {
    for mut cluster in setups().map(|setup| idle_cluster(Setup { has_deadlines: true, sleep_after: Some(ELECTION_TIMEOUT / 4), ..setup })) {
        cluster.run_until("all sleep", |cluster| sleeper_count(cluster) == 3);
        let initial_ms = cluster.replica(0).machine().elapsed_ms;
        cluster.run_for(Duration::from_secs(10));
        assert!((cluster.replica(0).machine().elapsed_ms - initial_ms).abs_diff(10_000) <= concur_base::DEADLINE_TOLERANCE_MS);
    }
}
