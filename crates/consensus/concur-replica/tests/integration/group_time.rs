//! Tests of group time, the replicated clock: it keeps up with real time, and never runs ahead by more than the tolerance added to
//! deadlines.

use crate::test_cluster::{Setup, TestCluster};
use concur_base::{DEADLINE_TOLERANCE_MS, Health, ReplicaId};
use concur_network::{Body, Envelope};
use concur_peers::{Change, Outcome};
use concur_replica::Event;
use std::time::Duration;

#[test]
fn group_time_is_not_counted_twice_after_a_snapshot() {
    for strategy in concur_decision::registry() {
        let name = strategy.traits.name;
        let absence_timeout = Some(Duration::from_secs(1));
        let mut cluster =
            TestCluster::new(Setup { has_deadlines: true, retained_bytes_max: 256, absence_timeout, ..Setup::new(*strategy, 3) });
        let request_id = cluster.submit_command(1, None, &[1, 1]);
        cluster.await_ok(request_id);
        let (started_at, initial_ms) = (cluster.now, cluster.replica(1).machine().elapsed_ms);
        for _ in 0..8 {
            // The others continue, and truncate the entries that this member lacks. In a leaderless group, this member proposes the first
            // tick.
            cluster.isolate(0);
            for _ in 0..60 {
                let request_id = cluster.submit_command(1, None, &[1, 1]);
                cluster.await_ok(request_id);
                cluster.run_for(Duration::from_millis(20));
            }
            cluster.trace_notes.remove("state installed");
            cluster.heal_links();
            cluster
                .run_until(&format!("{name}: the member installs a snapshot"), |cluster| cluster.trace_notes.contains("state installed"));
            cluster.run_for(Duration::from_millis(20));
        }
        cluster.run_for(Duration::from_secs(1));
        let real_ms = cluster.now.since(started_at).as_millis() as u64;
        let group_ms = cluster.replica(1).machine().elapsed_ms - initial_ms;
        assert!(group_ms <= real_ms + DEADLINE_TOLERANCE_MS, "{name}: group time advanced {group_ms} ms in {real_ms} ms");
        assert!(group_ms >= real_ms / 2, "{name}: group time advanced {group_ms} ms in {real_ms} ms");
    }
}

#[test]
fn group_time_ignores_jumps_of_the_wall_clocks() {
    for strategy in concur_decision::registry() {
        let mut cluster = TestCluster::new(Setup { has_deadlines: true, ..Setup::new(*strategy, 3) });
        cluster.run_for(Duration::from_secs(2));
        // The clocks jump back by an hour, and then forward again.
        for setback in [Duration::from_secs(3600), Duration::ZERO] {
            cluster.wall_clock_setback = setback;
            let initial_ms = cluster.replica(1).machine().elapsed_ms;
            cluster.run_for(Duration::from_secs(5));

            let group_ms = cluster.replica(1).machine().elapsed_ms - initial_ms;
            let name = strategy.traits.name;
            assert!(group_ms.abs_diff(5000) <= DEADLINE_TOLERANCE_MS, "{name}: group time advanced {group_ms} ms in 5 s");
        }
    }
}

#[test]
fn clock_that_was_ahead_dates_later_commands_only_below_level_9() {
    const DAY_MS: u64 = 86_400_000;
    for strategy in concur_decision::registry() {
        for feature_level in [concur_peers::SAFE_DEFAULTS_LEVEL - 1, concur_peers::SAFE_DEFAULTS_LEVEL] {
            let mut cluster = TestCluster::new(Setup { feature_level, ..Setup::new(*strategy, 3) });
            for (index, setback_ms) in [(0, 0), (1, 30 * DAY_MS)] {
                cluster.wall_clock_setback = Duration::from_millis(setback_ms);
                let request = cluster.submit_command(index, None, &[1, 1]);
                cluster.await_ok(request);
            }
            cluster.converge();

            let name = strategy.traits.name;
            let times_ms = &cluster.replica(0).machine().times_ms;
            let keeps_highest = feature_level < concur_peers::SAFE_DEFAULTS_LEVEL && strategy.traits.order == concur_base::Ordering::Total;
            assert_eq!(times_ms[1] + 29 * DAY_MS > times_ms[0], keeps_highest, "{name} at level {feature_level}: {times_ms:?}");
            for index in 1..3 {
                assert_eq!(&cluster.replica(index).machine().times_ms, times_ms, "{name} at level {feature_level}");
            }
        }
    }
}

#[test]
fn deadline_of_whole_seconds_is_reached_within_the_tolerance() {
    for strategy in concur_decision::registry() {
        let mut cluster = TestCluster::new(Setup { has_deadlines: true, ..Setup::new(*strategy, 3) });
        cluster.run_for(Duration::from_secs(2));
        for (ttl_s, phase_ms) in [1, 2, 3].into_iter().flat_map(|ttl_s| (0..350).step_by(50).map(move |phase_ms| (ttl_s, phase_ms))) {
            cluster.run_for(Duration::from_millis(phase_ms));
            let (started_at, deadline_ms) = (cluster.now, cluster.replica(1).machine().elapsed_ms + ttl_s * 1000 + DEADLINE_TOLERANCE_MS);
            cluster.run_until("the deadline is reached", |cluster| cluster.replica(1).machine().elapsed_ms >= deadline_ms);
            let delay = cluster.now.since(started_at).checked_sub(Duration::from_secs(ttl_s)).expect("a deadline is never early");
            // The test polls every 10 ms, and a commit takes a few milliseconds.
            assert!(
                delay.as_millis() as u64 <= DEADLINE_TOLERANCE_MS + 20,
                "{}: a deadline of {ttl_s} s fired {delay:?} late",
                strategy.traits.name
            );
        }
    }
}

/// A cluster with a node's default timeouts and this round-trip time between members.
fn wan_cluster(strategy: concur_base::Strategy, round_trip_ms: u64) -> TestCluster {
    let one_way_delay = Duration::from_millis(round_trip_ms / 2);
    let mut cluster = TestCluster::new(Setup {
        has_deadlines: true,
        tolerance_ms: Some(DEADLINE_TOLERANCE_MS),
        timeout_factor: 5,
        one_way_delay,
        ..Setup::new(strategy, 3)
    });
    cluster.has_fifo_links = true;
    cluster.run_for(Duration::from_secs(15));
    cluster
}

/// How late a deadline that is set now is reached at replica 1. Panics if it is early.
fn measure_deadline_delay(cluster: &mut TestCluster, ttl_s: u64, inject_fault: impl FnOnce(&mut TestCluster)) -> Duration {
    let machine = cluster.replica(1).machine();
    let (started_at, deadline_ms) = (cluster.now, machine.elapsed_ms + ttl_s * 1000 + machine.tolerance_ms.unwrap());
    inject_fault(cluster);
    cluster.run_until("the deadline is reached", |cluster| cluster.replica(1).machine().elapsed_ms >= deadline_ms);
    cluster.now.since(started_at).checked_sub(Duration::from_secs(ttl_s)).expect("a deadline is never early")
}

#[test]
fn deadline_is_reached_on_time_between_regions() {
    for (strategy, round_trip_ms) in concur_decision::registry().iter().flat_map(|strategy| [(strategy, 200), (strategy, 400)]) {
        let mut cluster = wan_cluster(*strategy, round_trip_ms);
        for phase_ms in [0, 110, 230] {
            cluster.run_for(Duration::from_millis(phase_ms));
            let delay = measure_deadline_delay(&mut cluster, 15, |_| {});
            assert!(
                delay <= Duration::from_millis(500 + 5 * round_trip_ms),
                "{} with a round trip of {round_trip_ms} ms: the deadline fired {delay:?} late",
                strategy.traits.name
            );
        }
    }
}

#[test]
fn deadline_is_reached_on_time_with_local_reads_whose_wait_exceeds_the_election_timeout() {
    let write_latency = Duration::from_millis(650);
    for strategy in concur_decision::registry() {
        let setup = Setup { has_deadlines: true, tolerance_ms: Some(DEADLINE_TOLERANCE_MS), ..Setup::new(*strategy, 3) };
        let mut cluster = TestCluster::new(setup);
        cluster.run_for(Duration::from_secs(1));
        let outcome = cluster.request_change(0, Change::LocalReads { lease_ms: Some(500) });
        assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");

        // The first deadline is set before the ticks have adapted to the wait.
        for ttl_s in [10, 20] {
            let delay = measure_deadline_delay(&mut cluster, ttl_s, |_| {});
            let name = strategy.traits.name;
            assert!(delay <= Duration::from_millis(2500) + 2 * write_latency, "{name}: a deadline of {ttl_s} s fired {delay:?} late");
        }
    }
}

#[test]
fn group_time_advances_while_a_member_is_partitioned() {
    for (strategy, isolated_index) in concur_decision::registry().iter().flat_map(|strategy| [(strategy, 0), (strategy, 2)]) {
        let mut cluster = wan_cluster(*strategy, 2);
        let delay = measure_deadline_delay(&mut cluster, 10, |cluster| cluster.isolate(isolated_index));
        assert!(
            delay <= Duration::from_secs(4),
            "{} with replica {isolated_index} isolated: the deadline fired {delay:?} late",
            strategy.traits.name
        );
        if !strategy.traits.has_leader {
            assert!(
                cluster.replica(1).unresponsive_members().contains(concur_base::ReplicaId(isolated_index as u8)),
                "{}",
                strategy.traits.name
            );
            assert!(
                cluster.replica(1).is_tick_proposer() || cluster.replica(2 - isolated_index).is_tick_proposer(),
                "{}",
                strategy.traits.name
            );
        }
    }
}

/// A cluster whose deadlines are an hour away, at the start of a skip.
fn skipping_cluster(strategy: concur_base::Strategy) -> TestCluster {
    let mut cluster =
        TestCluster::new(Setup { has_deadlines: true, skippable_ms: 3_600_000, timeout_factor: 5, ..Setup::new(strategy, 3) });
    cluster.run_for(Duration::from_secs(60));
    measure_lag_ms(&mut cluster, 0);
    cluster
}

/// Sets a deadline, which ends the skip, and returns how far the committed group time then lags the cluster's clock.
fn measure_lag_ms(cluster: &mut TestCluster, index: usize) -> i64 {
    let request_id = cluster.submit_command(index, None, &[1, 1]);
    cluster.await_ok(request_id);
    cluster.run_for(Duration::from_millis(400));
    (cluster.now.0 / 1_000_000) as i64 - cluster.replica(index).machine().elapsed_ms as i64
}

#[test]
fn distant_deadline_takes_one_tick_a_minute() {
    for strategy in concur_decision::registry() {
        let mut cluster = skipping_cluster(*strategy);
        let initial_ms = cluster.replica(1).machine().elapsed_ms;
        cluster.run_for(Duration::from_secs(90));
        cluster.step(1);

        let machine = cluster.replica(1).machine();
        assert_eq!(((machine.elapsed_ms - initial_ms) / 1000, machine.pending_skip_ms / 1000), (60, 30), "{}", strategy.traits.name);
    }
}

#[test]
fn skip_counts_the_time_with_a_quorum() {
    fn restart(cluster: &mut TestCluster, index: usize) {
        let others = [(index + 1) % 3, (index + 2) % 3];
        cluster.crash(index);
        others.iter().for_each(|&other| cluster.offer(other, Event::PeerHealth(ReplicaId(index as u8), Health::Down)));
        cluster.start(index);
        others.iter().for_each(|&other| cluster.offer(other, Event::PeerHealth(ReplicaId(index as u8), Health::Up)));
    }
    /// Each member resumes with the others' messages in its buffers.
    fn pause_all(cluster: &mut TestCluster, _: usize) {
        cluster.now = cluster.now + Duration::from_secs(20);
        for (index, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            let replica = cluster.nodes[index].replica.as_mut().unwrap();
            let (group, epoch) = (replica.settings().config.group, replica.settings().config.epoch);
            let bytes = Envelope { group, epoch, body: Body::DiskSpace { is_full: false } }.encode();
            replica.offer(Event::Message { from: ReplicaId(other), bytes });
        }
    }
    type Fault = fn(&mut TestCluster, usize);
    let faults: [(_, Fault, _); 5] = [
        ("no fault", |_, _| {}, -20..20),
        ("restart", restart, -20..3000),
        ("isolation", TestCluster::isolate, -20..3000),
        ("pause", pause_all, 19_500..25_000),
        ("outage", |cluster, _| (0..3).for_each(|index| cluster.isolate(index)), 19_500..25_000),
    ];

    for strategy in concur_decision::registry() {
        for (fault, inject_fault, expected_loss_ms) in faults.clone() {
            let mut cluster = skipping_cluster(*strategy);
            let proposer = (0..3).find(|&index| cluster.replica(index).is_tick_proposer()).expect("a tick was applied");
            let survivor = (proposer + 1) % 3;
            cluster.run_for(Duration::from_secs(1));
            let initial_lag_ms = measure_lag_ms(&mut cluster, survivor);
            cluster.run_for(Duration::from_secs(20));

            inject_fault(&mut cluster, proposer);
            cluster.run_for(Duration::from_secs(20));
            cluster.heal_links();
            cluster.run_for(Duration::from_secs(10));

            let loss_ms = measure_lag_ms(&mut cluster, survivor) - initial_lag_ms;
            assert!(expected_loss_ms.contains(&loss_ms), "{}, {fault}: {loss_ms} ms were not counted", strategy.traits.name);
        }
    }
}

#[test]
fn recovered_skip_is_counted_once_after_all_members_crash() {
    for strategy in concur_decision::registry() {
        let [plain_lag_ms, recovered_lag_ms] = [false, true].map(|recovers| {
            let mut cluster = skipping_cluster(*strategy);
            cluster.run_for(Duration::from_secs(20));
            let skips = [0, 1, 2].map(|index| cluster.replica(index).measured_skip().filter(|_| recovers));

            (0..3).for_each(|index| cluster.crash(index));
            for (index, skip) in skips.into_iter().enumerate() {
                cluster.start(index);
                cluster.nodes[index].replica.as_mut().unwrap().recover_skip(skip);
            }
            cluster.run_for(Duration::from_secs(10));
            measure_lag_ms(&mut cluster, 0)
        });

        let gain_ms = plain_lag_ms - recovered_lag_ms;
        assert!((19_500..20_500).contains(&gain_ms), "{}: {gain_ms} ms", strategy.traits.name);
    }
}
