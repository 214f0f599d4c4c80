//! Three sites 100 ms apart use links of limited bandwidth evenly, and do not fill them with copies of values that are in transit.

use concur_decision::find;
use concur_simulator::load::{Clients, Cost, Load, LoadResult, run};
use std::time::Duration;

const SITE_COUNT: usize = 3;

/// Closed-loop writers at each site, with a node's default timeouts.
fn distant_writers(strategy: &str, clients_per_site: usize, value_bytes: usize, link_bytes_per_s: u64) -> Load {
    let strategy = find(strategy).expect("the strategy is registered");
    Load {
        leader: Some(0),
        clients: (0..SITE_COUNT).map(|site| Clients::at(site, clients_per_site)).collect(),
        value_bytes,
        cost: Cost::machine(),
        bandwidths: between_sites(link_bytes_per_s),
        election: Duration::from_secs(1),
        heartbeat: Duration::from_millis(100),
        jitter: Duration::from_millis(1),
        warm_up: Duration::from_millis(1200),
        lasts: Duration::from_secs(3),
        ..Load::new(strategy, between_sites(Duration::from_millis(100)))
    }
}

/// A table with this value between different sites, and zero within each.
fn between_sites<T: Copy + Default>(value: T) -> Vec<Vec<T>> {
    let row = |from| (0..SITE_COUNT).map(|to| if from == to { T::default() } else { value }).collect();
    (0..SITE_COUNT).map(row).collect()
}

/// How often each value crossed a link between sites. Two copies are necessary, and a third if a follower forwards it.
fn copies_per_write(load: &Load, result: &LoadResult) -> f64 {
    let all_bytes: u64 = result.bytes.iter().flatten().sum();
    let local_bytes: u64 = (0..SITE_COUNT).map(|site| result.bytes[site][site]).sum();
    let write_count = result.throughput * result.lasted.as_secs_f64();
    (all_bytes - local_bytes) as f64 / (write_count * load.value_bytes as f64)
}

#[test]
fn saturated_links_are_not_filled_with_retransmissions() {
    // One link carries 133 values per second. The lab scales large workloads down to such sizes.
    for (strategy, throughput_min) in [("multipaxos", 110.0), ("fastpaxos", 95.0), ("epaxos", 280.0), ("mencius", 270.0)] {
        let load = distant_writers(strategy, 21, 2048, 273_000);
        let result = run(&load).expect("the load is valid");

        let copies = copies_per_write(&load, &result);
        assert!(copies < 3.2, "{strategy}: {copies} copies of each value");
        assert!(result.throughput > throughput_min, "{strategy}: {} writes per second", result.throughput);
    }
}

#[test]
fn mencius_sites_share_saturated_links_equally_with_any_seed() {
    for seed in 1..=3 {
        let load = Load { seed, ..distant_writers("mencius", 100, 4000, 2_500_000) };
        let result = run(&load).expect("the load is valid");

        assert!(result.throughput > 1000.0, "seed {seed}: {} writes per second", result.throughput);
        for site in 0..SITE_COUNT {
            let write_count = result.answers.iter().filter(|answer| answer.place == site).count();
            let total = result.answers.len();
            assert!(write_count > total / 4, "seed {seed}: site {site} has {write_count} of {total} writes");
        }
    }
}

#[test]
fn mencius_sends_a_large_value_once_over_each_idle_link() {
    let mut load = distant_writers("mencius", 1, 50_000, 0);
    for clients in &mut load.clients {
        clients.rate = Some(5.0);
    }
    let result = run(&load).expect("the load is valid");

    let copies = copies_per_write(&load, &result);
    assert!(copies < 2.3, "{copies} copies of each value");
}
