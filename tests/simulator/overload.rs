//! Floods, bursts, slow members and a cut-off follower, for every registered protocol. The run's checkers enforce the limits.

use crate::seed_search::options;
use concur_base::Strategy;
use concur_simulator::overload::{self, ClosedLoop, Degradation, Flood, Measurements, OverloadSchedule, Scope};
use concur_simulator::{Options, Outcome, Verdict};
use std::time::Duration;

const MBIT_BYTES: u64 = 125_000;
const ONE_FLOODED: &str = "reaches_all_members: false";
const ALL_FLOODED: &str = "reaches_all_members: true";
const SLOW_SYNC: Duration = Duration::from_millis(200);

fn strategies() -> impl Iterator<Item = Strategy> {
    concur_decision::registry().iter().copied()
}

fn leader_strategies() -> impl Iterator<Item = Strategy> {
    strategies().filter(|strategy| strategy.traits.has_leader)
}

/// Runs the schedule of each strategy, and reports all failures together.
fn run_all(strategies: impl Iterator<Item = Strategy>, schedule: impl Fn(Strategy) -> OverloadSchedule) -> Vec<(Outcome, Measurements)> {
    let run = |strategy: Strategy| {
        let (outcome, measurements) = overload::run(&schedule(strategy));
        println!("{}: {:?}, {measurements}", strategy.traits.name, outcome.verdict);
        (outcome, measurements)
    };
    let runs: Vec<_> = strategies.map(run).collect();
    assert!(runs.iter().all(|(outcome, _)| outcome.verdict == Verdict::Valid), "a run failed; the output lists them");
    runs
}

/// Runs a seed of `cargo xtask check --overload`. Its printed schedule must have each part of the situation, because seeds change their meaning.
fn run_seed(name: &str, seed: u64, situation: &[&str]) -> (Outcome, Measurements) {
    let schedule = OverloadSchedule::generate(&options(name), seed);
    assert!(situation.iter().all(|part| schedule.to_string().contains(part)), "seed {seed} no longer has {situation:?}:\n{schedule}");
    run_all([schedule.base.strategy].into_iter(), |_| schedule.clone()).remove(0)
}

/// A distant group that commits one small batch at a time, so that a light load at one follower is too much.
fn flooded_slow_group(strategy: Strategy, write_count: u32, timeout: Duration) -> OverloadSchedule {
    let mut schedule = OverloadSchedule::new(strategy, 3, Duration::from_secs(12), 1);
    schedule.set_one_way_delay(Duration::from_millis(30));
    (schedule.batch_bytes_max, schedule.base.tuning.batches_in_flight_max) = (4 << 10, 1);
    schedule.flood =
        Some(Flood { write_count, value_bytes: 3_000, timeout, attempts_max: 2, client_count: 80, reaches_all_members: false });
    schedule
}

/// Writes of 1 MB that arrive at all members at once.
fn burst(strategy: Strategy, write_count: u32, link_bytes_per_s: u64) -> OverloadSchedule {
    let (mut schedule, timeout) = (OverloadSchedule::new(strategy, 3, Duration::from_millis(18), 1), Duration::from_secs(7));
    schedule.link_bytes_per_s = link_bytes_per_s;
    schedule.flood =
        Some(Flood { write_count, value_bytes: 1_000_000, timeout, attempts_max: 1, client_count: 18, reaches_all_members: true });
    schedule
}

fn degraded_group(strategy: Strategy, duration_s: u64, degradation: Degradation) -> OverloadSchedule {
    let mut schedule = OverloadSchedule::new(strategy, 3, Duration::from_secs(duration_s), 1);
    schedule.degradation = Some(degradation);
    schedule
}

/// A flood that needs a link of 16 Mbit/s to each peer.
fn link_flood(schedule: &OverloadSchedule, reaches_all_members: bool) -> Flood {
    let write_count = 250 * schedule.disturbance_duration().as_secs() as u32;
    Flood { write_count, value_bytes: 8_000, timeout: Duration::from_secs(1), attempts_max: 1, client_count: 16, reaches_all_members }
}

/// Members with 2% of a core, and closed-loop clients.
fn cpu_limited_group(strategy: Strategy, client_count: u32, value_bytes: usize) -> OverloadSchedule {
    let (quota, period) = (Duration::from_millis(2), Duration::from_millis(100));
    let mut schedule = degraded_group(strategy, 4, Degradation::CpuQuota { scope: Scope::All, quota, period });
    (schedule.closed_loop, schedule.lease_ttl) = (Some(ClosedLoop::new(client_count, value_bytes)), Duration::from_secs(5));
    schedule
}

#[test]
fn cpu_quota_does_not_shrink_batches() {
    let [pipelined_count, single_count] = [64, 1].map(|batches_in_flight_max| {
        let schedule = |strategy| {
            let mut schedule = cpu_limited_group(strategy, 256, 256);
            schedule.base.tuning.batches_in_flight_max = batches_in_flight_max;
            schedule
        };
        let (outcome, measurements) = run_all(strategies().take(1), schedule).remove(0);
        assert!(outcome.met.contains("paused by the CPU quota"));
        measurements.closed_loop_write_count.unwrap()
    });
    assert!(pipelined_count * 10 >= single_count * 9, "{pipelined_count} writes, and {single_count} with one batch in flight");
}

#[test]
fn closed_loop_is_not_rejected_under_a_cpu_quota() {
    run_all(strategies().step_by(3), |strategy| cpu_limited_group(strategy, 64, 2_000));
    run_all(strategies().take(1), |strategy| cpu_limited_group(strategy, 16, 100_000));
}

#[test]
fn closed_loop_is_not_rejected_by_a_slow_disk_or_link() {
    for (disk_bytes_per_s, link_bytes_per_s) in [(1_000_000, 1000 * MBIT_BYTES), (100_000_000, 20 * MBIT_BYTES)] {
        for clients in [ClosedLoop::new(16, 100_000), ClosedLoop::new(256, 4_000)] {
            run_all(strategies().take(1), |strategy| {
                let mut schedule = OverloadSchedule::new(strategy, 3, Duration::from_secs(4), 1);
                (schedule.disk_bytes_per_s, schedule.link_bytes_per_s) = (disk_bytes_per_s, link_bytes_per_s);
                schedule.closed_loop = Some(clients);
                schedule
            });
        }
    }
}

/// A burst's first batches are pipelined, and small. They must not determine the congestion window.
#[test]
fn closed_loop_is_not_rejected_between_zones() {
    for (one_way_delay_ms, seed) in [(1, 2), (5, 1)] {
        run_all(strategies().take(1), |strategy| {
            let mut schedule = OverloadSchedule::new(strategy, 3, Duration::from_secs(4), seed);
            (schedule.disk_bytes_per_s, schedule.link_bytes_per_s) = (100_000_000, 20 * MBIT_BYTES);
            schedule.closed_loop = Some(ClosedLoop::new(256, 4_000));
            schedule.set_one_way_delay(Duration::from_millis(one_way_delay_ms));
            schedule
        });
    }
}

#[test]
fn lease_survives_behind_the_long_queue_of_a_closed_loop() {
    run_all(strategies().take(1), |strategy| {
        let mut schedule = flooded_slow_group(strategy, 0, Duration::ZERO);
        (schedule.flood, schedule.closed_loop) = (None, Some(ClosedLoop::new(105, 3_000)));
        schedule
    });
}

sample_and_matrix!(lease_survives_at_a_flooded_follower, strategies());
fn lease_survives_at_a_flooded_follower(strategies: impl Iterator<Item = Strategy>) {
    run_all(strategies, |strategy| flooded_slow_group(strategy, 2_400, Duration::from_secs(7)));
}

#[test]
fn goodput_survives_clients_with_short_deadlines() {
    for (outcome, _) in run_all(strategies(), |strategy| flooded_slow_group(strategy, 1_000, Duration::from_secs(1))) {
        assert!(outcome.met.contains("command rejected: overload"));
    }
}

sample_and_matrix!(burst_of_large_writes_does_not_outlast_its_data, strategies());
fn burst_of_large_writes_does_not_outlast_its_data(strategies: impl Iterator<Item = Strategy>) {
    run_all(strategies, |strategy| burst(strategy, 18, 20 * MBIT_BYTES));
}

#[test]
fn write_that_takes_longer_than_an_election_timeout_causes_no_election() {
    run_all(leader_strategies(), |strategy| burst(strategy, 1, 5 * MBIT_BYTES));
}

sample_and_matrix!(flood_at_one_follower_fills_the_links_and_spares_quiet_clients, strategies());
fn flood_at_one_follower_fills_the_links_and_spares_quiet_clients(strategies: impl Iterator<Item = Strategy>) {
    run_all(strategies, |strategy| {
        let mut schedule = OverloadSchedule::new(strategy, 3, Duration::from_secs(6), 1);
        (schedule.link_bytes_per_s, schedule.flood) = (10 * MBIT_BYTES, Some(link_flood(&schedule, false)));
        schedule
    });
}

#[test]
fn leader_with_a_slow_disk_transfers_its_leadership_once() {
    let schedule = |strategy| {
        let mut schedule = degraded_group(strategy, 30, Degradation::SlowSyncs { scope: Scope::Leader, latency: SLOW_SYNC });
        // The leader's own probe then returns before the others have reported anything to compare it with.
        schedule.set_one_way_delay(Duration::from_millis(10));
        schedule
    };
    for (outcome, measurements) in run_all(leader_strategies(), schedule) {
        assert!(outcome.met.contains("speed probe sent") && outcome.met.contains("transfer from slow leader proposed"));
        assert_eq!(measurements.transfer_count, Some(1));
    }
}

#[test]
fn equally_slow_members_keep_their_leader() {
    let degradation = Degradation::SlowSyncs { scope: Scope::All, latency: SLOW_SYNC };
    for (outcome, measurements) in run_all(leader_strategies(), |strategy| degraded_group(strategy, 30, degradation)) {
        assert!(outcome.met.contains("speed probe sent"));
        assert_eq!(measurements.transfer_count, Some(0));
    }
}

#[test]
fn follower_that_is_cut_off_from_the_leader_serves_writes_and_reads() {
    let schedule = |strategy| {
        let mut schedule = degraded_group(strategy, 12, Degradation::CutFromLeader);
        schedule.lease_ttl = Duration::from_secs(5);
        schedule
    };
    for (outcome, measurements) in run_all(leader_strategies(), schedule) {
        assert!(outcome.met.contains("relay to the leader chosen") && outcome.met.contains("batch relayed to the leader"));
        assert_eq!(measurements.quiet_success_percent, Some(100));
    }
}

#[test]
fn leaderless_member_with_one_cut_link_serves_writes_and_reads() {
    for replicas in [3, 5] {
        let schedule = |strategy| {
            let mut schedule = OverloadSchedule::new(strategy, replicas, Duration::from_secs(12), 1);
            (schedule.degradation, schedule.lease_ttl) = (Some(Degradation::CutFromLeader), Duration::from_secs(5));
            schedule
        };
        run_all(strategies().filter(|strategy| !strategy.traits.has_leader), schedule);
    }
}

#[test]
fn lease_survives_at_a_member_that_is_cut_off_from_the_coordinator() {
    for seed in [3, 4] {
        assert!(run_seed("fastpaxos", seed, &["CutFromLeader"]).0.met.contains("relay to the leader chosen"));
    }
}

#[test]
fn relayed_member_gets_entries_that_exceed_the_feed_window() {
    assert!(run_seed("raft", 4, &["CutFromLeader", "delay of 9ms"]).1.quiet_success_percent >= Some(90));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_follower_keeps_a_source_whose_first_chunk_is_slow() {
    assert!(run_seed("zab", 1_000_030, &[ONE_FLOODED, "lost-segment", "AddVoter"]).1.recovery_time.is_some());
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_flooded_fast_paxos_member_renews_through_the_coordinator() {
    assert!(run_seed("fastpaxos", 1_000_002, &[ONE_FLOODED, "a lease of 2s"]).1.recovery_time.is_some());
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_backlog_of_an_outage_does_not_delay_recovery() {
    for (name, seed) in [("zab", 16), ("raft", 105)] {
        let recovery_time = run_seed(name, seed, &["Flood", "power-loss"]).1.recovery_time;
        assert!(recovery_time.is_some_and(|time| time < Duration::from_secs(10)), "{name}: {recovery_time:?}");
    }
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_goodput_survives_lost_slots_when_all_members_are_flooded() {
    assert!(run_seed("paxos", 14, &[ALL_FLOODED]).0.met.contains("own value moved to another slot"));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_small_writes_pass_a_flood_from_many_slow_clients() {
    assert!(run_seed("raft", 1_000_039, &["SlowLinks", "client_count: 64"]).1.quiet_success_percent >= Some(90));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_window_fills_links_on_which_one_value_is_already_late() {
    assert!(run_seed("raft", 1_000_088, &["5 replicas", "links of 1375000", "value_bytes: 10802"]).1.goodput_percent >= Some(90));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_paced_batches_keep_a_slow_disk_busy() {
    assert!(run_seed("epaxos", 1_000_043, &[ALL_FLOODED, "disks of 1470183"]).1.goodput_percent >= Some(80));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_onset_of_a_flood_does_not_stall_fast_paxos() {
    assert!(run_seed("fastpaxos", 124, &[ALL_FLOODED, "delay of 9ms"]).1.quiet_success_percent >= Some(90));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_speed_probes_end_on_slow_links() {
    let (outcome, measurements) = run_seed("paxos", 1_000_000, &[ONE_FLOODED, "links of 1500000"]);
    assert!(outcome.met.contains("speed probe sent"));
    assert!(measurements.recovery_time.is_some_and(|time| time < Duration::from_secs(10)));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_lagging_mencius_member_does_not_flood_its_peer_with_requests() {
    assert!(run_seed("mencius", 1_000_063, &[ALL_FLOODED, "links of 2375000"]).1.goodput_percent >= Some(80));
}

#[test]
fn same_seed_gives_same_overload_run() {
    let schedule = OverloadSchedule::generate(&Options::new(concur_decision::registry()[0]), 4);
    let [(first, first_measurements), (second, second_measurements)] = [(); 2].map(|()| overload::run(&schedule));
    assert_eq!((first.fingerprint, first_measurements), (second.fingerprint, second_measurements));
}
