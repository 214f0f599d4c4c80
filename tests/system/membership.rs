//! Membership and strategy changes under load. Five members are replaced one at a time, then the group switches through every strategy and
//! back to the first. No acknowledged write may be lost, no strong read may be stale, and a watch must have no gaps or duplicates.
//!
//! Members are real processes, and removed members exit on their own. `registers` describes the checks of the writers and readers. The
//! longest write pause around each change is printed but not asserted.

use crate::registers::{Api, Workload, stop_tasks, unique_key_range};
use crate::{SHORT_TIMEOUTS, cluster, concur};
use bytes::Bytes;
use concur_client::{Options, Store, Watch};
use concur_testkit::{Cluster, CommandExt, TIMEOUT, wait_until};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

const MEMBER_COUNT: usize = 5;
/// The number of acknowledged writes that counts as progress.
const PROGRESS_WRITES: u64 = 100;

/// The revisions and keys that the watch delivered.
type WatchedEvents = Rc<RefCell<Vec<(u64, Bytes)>>>;

#[tokio::test]
async fn all_members_are_replaced_and_all_strategies_cycled_under_load() {
    tokio::task::LocalSet::new().run_until(replace_members_and_switch_strategies()).await;
}

async fn replace_members_and_switch_strategies() {
    let strategies: Vec<&str> = concur::strategies().iter().map(|strategy| strategy.traits.name).collect();
    let mut cluster = cluster("membership", 2 * MEMBER_COUNT).with_args(&SHORT_TIMEOUTS).with_args(&["--initial-cluster-token", "members"]);
    cluster.set_initial_members(0..MEMBER_COUNT);
    (0..MEMBER_COUNT).for_each(|i| cluster.start_with(i, &["--strategy", strategies[0]]));
    let (mut workload, events) = (Workload::start(&cluster, Api::Etcd, 200).await, WatchedEvents::default());
    let watcher_task = tokio::task::spawn_local(run_watcher(cluster.client_addresses(), events.clone()));
    workload.wait_for_writes(&cluster, PROGRESS_WRITES).await;

    let mut changes = Vec::new();
    for (old_member, new_member) in (0..MEMBER_COUNT).zip(MEMBER_COUNT..) {
        cluster.set_initial_members(old_member + 1..=new_member);
        cluster.start_with(new_member, &["--initial-cluster-state", "existing"]);
        let replace = [
            "member",
            "replace",
            &format!("n{old_member}"),
            &format!("n{new_member}"),
            cluster.peer_address(new_member),
            "--client-url",
            cluster.client_address(new_member),
        ];
        changes.push(run_change(&cluster, &workload, &replace).await);
    }
    wait_until!(cluster, cluster.log(MEMBER_COUNT - 1).contains("this node was removed"));
    for strategy in strategies[1..].iter().chain(&strategies[..1]) {
        changes.push(run_change(&cluster, &workload, &["strategy", "switch", strategy]).await);
    }
    for i in 0..MEMBER_COUNT {
        wait_until!(cluster, cluster.process(i).exit_status().is_some());
        assert!(cluster.process(i).wait_for_exit().success(), "removed member n{i} exited with an error: {}", cluster.log_tails());
    }

    workload.stop_clients().await;
    let watched_keys = || events.borrow().iter().map(|(_, key)| key.clone()).collect::<BTreeSet<_>>();
    wait_until!(cluster, {
        let delivered_keys = watched_keys();
        workload.history.borrow().acknowledged_writes.iter().all(|(key, _)| delivered_keys.contains(key))
    });
    stop_tasks(vec![watcher_task]).await;
    workload.assert_no_lost_writes(&cluster, MEMBER_COUNT..2 * MEMBER_COUNT).await;
    let events = events.borrow();
    let out_of_order = events.windows(2).find(|pair| pair[0].0 >= pair[1].0);
    assert!(out_of_order.is_none(), "the watch went back or repeated a revision: {out_of_order:?}");
    assert_eq!(watched_keys().len(), events.len(), "the watch delivered a key twice");
    println!("{}, {} events watched", workload.summary(), events.len());
    print_pauses(changes);
}

/// Watches all of the writers' unique keys, failing over between members.
async fn run_watcher(addresses: Vec<String>, events: WatchedEvents) {
    let options = Options { timeout: TIMEOUT, retries_max: 1 << 20, ..Options::new(addresses) };
    let store = Store::open(options).unwrap();
    let (key, range_end) = unique_key_range();
    let watch = Watch::range(key, range_end).starting_at(concur_client::kv::Revision(1)).report_outages();
    let mut watcher = store.watch(watch).await.unwrap();
    loop {
        let changes = watcher.next_batch().await.unwrap().unwrap();
        events.borrow_mut().extend(changes.into_iter().map(|change| (change.revision.0.unsigned_abs(), change.key)));
    }
}

/// Runs a command under load. Returns its output and the longest time without an acknowledged write.
async fn run_change(cluster: &Cluster, workload: &Workload, arguments: &[&str]) -> (serde_json::Value, Duration) {
    let mut command = concur();
    command.args(arguments).args(["--endpoints", &cluster.client_addresses().join(",")]);
    let started_at = Instant::now();
    let output = tokio::task::spawn_blocking(move || command.json_output()).await.unwrap_or_else(|_| panic!("{}", cluster.log_tails()));
    workload.wait_for_writes(cluster, PROGRESS_WRITES).await;
    let acknowledgement_times: Vec<Instant> =
        workload.history.borrow().acknowledged_at.iter().copied().filter(|at| *at >= started_at).collect();
    (output, acknowledgement_times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default())
}

fn print_pauses(changes: Vec<(serde_json::Value, Duration)>) {
    for (output, pause) in &changes {
        let (description, epoch, server_pause_ms) = (&output["done"], &output["epoch"], &output["pause_ms"]);
        println!(
            "{description}: epoch {epoch}, {server_pause_ms} ms at the contacted member, {:.1} ms without an acknowledged write",
            millis(*pause)
        );
    }
    let mut pauses: Vec<Duration> = changes.iter().map(|(_, pause)| *pause).collect();
    pauses.sort_unstable();
    println!(
        "write pause around a change: median {:.1} ms, max {:.1} ms",
        millis(pauses[pauses.len() / 2]),
        millis(pauses[pauses.len() - 1])
    );
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
