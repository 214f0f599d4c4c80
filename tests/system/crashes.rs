//! Crash tests: members are killed and paused under load. No acknowledged write may be lost and no strong read may be stale (see
//! `registers`).
//!
//! `CONCUR_KILL_ROUNDS` sets the number of faults per strategy, and `CONCUR_KILL_SEED` seeds them.

use crate::registers::{Api, PER_KEY_NAMESPACE, Workload};
use crate::{cluster, fault_config, test_each_strategy};
use concur_base::{Ordering, Rng};
use concur_testkit::env_number;

const MEMBER_COUNT: usize = 3;
/// The number of acknowledged writes that counts as progress.
const PROGRESS_WRITES: u64 = 40;
/// Large enough that a stopped member soon falls behind the retained log.
const VALUE_BYTES: usize = 2000;

test_each_strategy!(crashes_cause_no_lost_writes_or_stale_reads, check_total_order, sample = "raft");

async fn check_total_order(strategy: &str) {
    check_under_crashes(strategy, Api::Etcd).await;
}

#[tokio::test]
async fn per_key_namespace_has_no_lost_writes_or_stale_reads() {
    for strategy in concur::strategies().iter().filter(|strategy| strategy.traits.order == Ordering::Partial) {
        tokio::task::LocalSet::new().run_until(check_under_crashes(strategy.traits.name, Api::NativePerKey)).await;
    }
}

async fn check_under_crashes(strategy: &str, api: Api) {
    let (round_count, seed) = (env_number("CONCUR_KILL_ROUNDS", 6), env_number("CONCUR_KILL_SEED", 1));
    println!("CONCUR_KILL_SEED={seed} CONCUR_KILL_ROUNDS={round_count}");
    let config = fault_config(strategy) + &format!("[[namespace]]\nname = \"{PER_KEY_NAMESPACE}\"\norder = \"per-key\"\n");
    let mut cluster = cluster("crashes", MEMBER_COUNT).with_config(&config).start_all();
    let mut workload = Workload::start(&cluster, api, VALUE_BYTES).await;
    workload.wait_for_writes(&cluster, PROGRESS_WRITES).await;
    let mut rng = Rng::new(seed);
    for _ in 0..round_count {
        let (member, write_count) = (rng.below(MEMBER_COUNT as u64) as usize, 1 + rng.below(PROGRESS_WRITES));
        if rng.below(3) < 2 {
            cluster.kill(member);
            workload.wait_for_writes(&cluster, write_count).await;
            cluster.start(member);
        } else {
            cluster.pause(member);
            workload.wait_for_writes(&cluster, write_count).await;
            cluster.resume(member);
        }
        workload.wait_for_writes(&cluster, PROGRESS_WRITES).await;
    }
    workload.stop_clients().await;
    workload.assert_no_lost_writes(&cluster, 0..MEMBER_COUNT).await;
    println!("{strategy}, {api:?}: {round_count} rounds, {}", workload.summary());
}
