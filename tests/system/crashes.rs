//! Crash tests: members are killed and paused under load. No acknowledged write may be lost and no strong read may be stale (see
//! `registers`).
//!
//! `CONCUR_KILL_ROUNDS` sets the number of faults per strategy, and `CONCUR_KILL_SEED` seeds them.

use crate::registers::{Api, PER_KEY_NAMESPACE, Workload};
use crate::{cluster, fault_config, test_each_strategy};
use concur_core::{Ordering, Rng};
use concur_testkit::env_number;

const MEMBERS: usize = 3;
/// The number of acknowledged writes that counts as progress.
const PROGRESS_WRITES: u64 = 40;
/// Large enough that a stopped member soon falls behind the retained log.
const VALUE_BYTES: usize = 2000;

test_each_strategy!(crashes_cause_no_lost_writes_or_stale_reads, check_total_order);

async fn check_total_order(strategy: &str) {
    check(strategy, Api::Etcd).await;
}

#[tokio::test]
async fn per_key_namespace_has_no_lost_writes_or_stale_reads() {
    for strategy in concur::registry().iter().filter(|strategy| strategy.traits.order == Ordering::Partial) {
        tokio::task::LocalSet::new().run_until(check(strategy.traits.name, Api::NativePerKey)).await;
    }
}

async fn check(strategy: &str, api: Api) {
    let (rounds, seed) = (env_number("CONCUR_KILL_ROUNDS", 6), env_number("CONCUR_KILL_SEED", 1));
    println!("CONCUR_KILL_SEED={seed} CONCUR_KILL_ROUNDS={rounds}");
    let config = fault_config(strategy) + &format!("[[namespace]]\nname = \"{PER_KEY_NAMESPACE}\"\norder = \"per-key\"\n");
    let mut cluster = cluster("crashes", MEMBERS).with_config(&config).started();
    let mut workload = Workload::start(&cluster, api, VALUE_BYTES).await;
    workload.wait_for_writes(&cluster, PROGRESS_WRITES).await;
    let mut rng = Rng::new(seed);
    for _ in 0..rounds {
        let (member, writes) = (rng.below(MEMBERS as u64) as usize, 1 + rng.below(PROGRESS_WRITES));
        if rng.below(3) < 2 {
            cluster.kill(member);
            workload.wait_for_writes(&cluster, writes).await;
            cluster.start(member);
        } else {
            cluster.pause(member);
            workload.wait_for_writes(&cluster, writes).await;
            cluster.resume(member);
        }
        workload.wait_for_writes(&cluster, PROGRESS_WRITES).await;
    }
    workload.stop().await;
    workload.assert_no_lost_writes(&cluster, 0..MEMBERS).await;
    println!("{strategy}, {api:?}: {rounds} rounds, {}", workload.summary());
}
