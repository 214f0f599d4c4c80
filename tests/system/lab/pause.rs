//! Compares the lab's pause with the longest gap between acknowledged writes on real processes.
//!
//! A lost region is silent, so its member is frozen. A killed one would close its sockets, and the others would react at once.

use super::{cluster, start_recommended_system};
use concur::Scenario;
use concur_client::{Options, Store};
use concur_lab::Evaluation;
use std::time::{Duration, Instant};

const LOST_REGION: &str = "virginia";
/// Election timers are random, so both sides take the longest of this many runs.
const RUNS: usize = 3;
/// The time between two writes of a client, which is also the lab's.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const HEALTHY_TIME: Duration = Duration::from_secs(1);
const FROZEN_TIME: Duration = Duration::from_secs(5);
/// A gap this short is the clients' pace and one write, and not a pause.
const ORDINARY_GAP_MAX_MS: f64 = 300.0;
/// The largest ratio between the two pauses. An election timer alone varies by a factor of two.
const RATIO_MAX: f64 = 1.6;

/// The times at which the writes of one client were acknowledged.
async fn write_until(store: Store, key: String, deadline: Instant) -> Vec<Instant> {
    let mut acknowledgements = Vec::new();
    while Instant::now() < deadline {
        let next_at = Instant::now() + WRITE_INTERVAL;
        if let Ok(Ok(_)) = tokio::time::timeout_at(deadline.into(), store.put(key.clone(), "value")).await {
            acknowledgements.push(Instant::now());
        }
        tokio::time::sleep_until(next_at.into()).await;
    }
    acknowledgements
}

/// Starts a system, freezes one member, and returns the longest gap between the writes through the others.
async fn measure_gap_ms(system: &concur::System) -> f64 {
    let mut cluster = cluster(system.members.len());
    start_recommended_system(&mut cluster, system.clone());
    let lost = system.members.iter().position(|member| member.region == LOST_REGION).unwrap();
    let open = |member: usize| Store::open(Options { prefer_nearest: false, ..Options::new([cluster.client_address(member)]) }).unwrap();
    let stores = Vec::from_iter((0..cluster.size()).map(open));
    for store in &stores {
        cluster.retry(async || store.put("ready", "yes").await).await;
    }
    if system.decision_making.0.traits.has_leader {
        let is_leader = async || {
            let status = stores[lost].client().status().await.remove(0).1.map_err(|error| error.to_string())?;
            if status.groups.iter().all(|group| group.leader == status.node) { Ok(()) } else { Err("another member leads".to_owned()) }
        };
        cluster.retry(is_leader).await;
    }

    let deadline = Instant::now() + HEALTHY_TIME + FROZEN_TIME;
    let survivors = stores.into_iter().enumerate().filter(|(member, _)| *member != lost);
    let writers = Vec::from_iter(survivors.map(|(member, store)| tokio::spawn(write_until(store, format!("key{member}"), deadline))));
    tokio::time::sleep(HEALTHY_TIME).await;
    let frozen_at = Instant::now();
    cluster.pause(lost);

    let mut times = vec![deadline];
    for writer in writers {
        times.extend(writer.await.unwrap());
    }
    cluster.resume(lost);
    times.sort_unstable();
    assert!(times[0] < frozen_at, "no write succeeded before the loss");
    times.windows(2).filter(|pair| pair[1] > frozen_at).map(|pair| (pair[1] - pair[0]).as_secs_f64() * 1e3).fold(0.0, f64::max)
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn predicted_pause_matches_the_longest_gap_between_writes() {
    // EPaxos has no pause, and Mencius waits for the slots of the lost member.
    for (strategy, has_pause) in [("'raft', leader = 'virginia'", true), ("'epaxos'", false), ("'mencius'", true)] {
        let text = format!(
            "clients = {{ ohio = 1, montreal = 1 }}\nworkload = {{ clients = 2, reads = 0.9 }}\n\
             baseline = {{ strategy = {strategy}, regions = ['virginia', 'ohio', 'montreal'] }}"
        );
        let scenario = Scenario::from_toml(&text).unwrap();
        let evaluation = Evaluation::new(&scenario).unwrap();
        let system = evaluation.system().unwrap();
        let losses = Evaluation::compare(vec![(strategy.into(), evaluation)], 1, RUNS, &[], |_| {}).unwrap().loss_matrix().losses;
        let predicted_ms = losses.iter().find(|loss| loss.name == LOST_REGION).unwrap().outcomes[0].pause_ms;

        let mut gaps_ms = Vec::new();
        for _ in 0..RUNS {
            gaps_ms.push(measure_gap_ms(&system).await);
        }
        let measured_ms = gaps_ms.iter().copied().fold(0.0, f64::max);
        println!("{strategy}: predicted a pause of {predicted_ms:.0} ms, measured gaps of {gaps_ms:.0?} ms");

        assert_eq!(predicted_ms > 0.0, has_pause);
        if has_pause {
            assert!((1.0 / RATIO_MAX..RATIO_MAX).contains(&(measured_ms / predicted_ms)), "the pause is mispredicted");
        } else {
            assert!(measured_ms < ORDINARY_GAP_MAX_MS, "writes paused");
        }
    }
}
