//! The membership and the strategy change under load: five members are replaced one at a time by five others, then the group decides by
//! every other strategy in turn and by the first again. Nothing acknowledged is lost, no strong read is stale, a watch has no gap and
//! nothing twice.
//!
//! Members are real processes; those who left end by themselves. Writers and readers check as
//! `registers` says. The longest time without an acknowledged write around each change is printed, and nothing about it asserted.

use crate::registers::{Api, Workload, own_keys, stop};
use crate::{SHORT_TIMEOUTS, cluster, concur};
use bytes::Bytes;
use concur_client::{Options, Store, Watch};
use concur_testkit::{Cluster, CommandExt, TIMEOUT, wait_until};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

const MEMBERS: usize = 5;
/// The number of acknowledged writes that counts as progress.
const PROGRESS: u64 = 100;

/// The revisions and keys that the watch delivered.
type Seen = Rc<RefCell<Vec<(u64, Bytes)>>>;

#[tokio::test]
async fn five_are_replaced_by_five_and_the_group_walks_through_every_strategy_under_load() {
    tokio::task::LocalSet::new().run_until(replace_members_and_switch_strategies()).await;
}

async fn replace_members_and_switch_strategies() {
    let strategies: Vec<&str> = concur::registry().iter().map(|strategy| strategy.traits.name).collect();
    let mut cluster = cluster("membership", 2 * MEMBERS).with_args(&SHORT_TIMEOUTS).with_args(&["--initial-cluster-token", "members"]);
    cluster.set_initial_members(0..MEMBERS);
    (0..MEMBERS).for_each(|i| cluster.start_with(i, &["--strategy", strategies[0]]));
    let (mut workload, seen) = (Workload::start(&cluster, Api::Etcd, 200).await, Seen::default());
    let watching = tokio::task::spawn_local(watcher(cluster.clients(), seen.clone()));
    workload.wait_for_writes(&cluster, PROGRESS).await;

    let mut changes = Vec::new();
    for (old, new) in (0..MEMBERS).zip(MEMBERS..) {
        cluster.set_initial_members(old + 1..=new);
        cluster.start_with(new, &["--initial-cluster-state", "existing"]);
        let replace = ["member", "replace", &format!("n{old}"), &format!("n{new}"), cluster.peer(new), "--client-url", cluster.client(new)];
        changes.push(change(&cluster, &workload, &replace).await);
    }
    wait_until!(cluster, cluster.log(MEMBERS - 1).contains("this node was removed"));
    for strategy in strategies[1..].iter().chain(&strategies[..1]) {
        changes.push(change(&cluster, &workload, &["strategy", "switch", strategy]).await);
    }
    for i in 0..MEMBERS {
        wait_until!(cluster, cluster.process(i).exit_status().is_some());
        assert!(cluster.process(i).wait_for_exit().success(), "n{i} left: {}", cluster.log_tails());
    }

    workload.stop().await;
    let watched_keys = || seen.borrow().iter().map(|(_, key)| key.clone()).collect::<BTreeSet<_>>();
    wait_until!(cluster, {
        let watched = watched_keys();
        workload.history.borrow().acknowledged.iter().all(|(key, _)| watched.contains(key))
    });
    stop(vec![watching]).await;
    workload.assert_held_by(&cluster, MEMBERS..2 * MEMBERS).await;
    let seen = seen.borrow();
    let disorder = seen.windows(2).find(|pair| pair[0].0 >= pair[1].0);
    assert!(disorder.is_none(), "the watch went back or repeated a revision: {disorder:?}");
    assert_eq!(watched_keys().len(), seen.len(), "the watch delivered a key twice");
    println!("{}, {} events watched", workload.summary(), seen.len());
    report(changes);
}

/// Follows every key of the writers' own, at whichever member is there.
async fn watcher(addresses: Vec<String>, seen: Seen) {
    let options = Options { timeout: TIMEOUT, retries_max: 1 << 20, ..Options::new(addresses) };
    let store = Store::open(options).unwrap();
    let (key, range_end) = own_keys();
    let watch = Watch { key, range_end, revision: 1, ..Watch::default() };
    let mut watching = store.watch(watch).await.unwrap();
    loop {
        let changes = watching.next().await.unwrap();
        seen.borrow_mut().extend(changes.into_iter().map(|change| (change.revision, change.key)));
    }
}

/// Runs a command under load. Returns its output and the longest time without an acknowledged write.
async fn change(cluster: &Cluster, workload: &Workload, arguments: &[&str]) -> (serde_json::Value, Duration) {
    let mut command = concur();
    command.args(arguments).args(["--timeout", "60s", "--endpoints", &cluster.clients().join(",")]);
    let began = Instant::now();
    let output = tokio::task::spawn_blocking(move || command.json()).await.unwrap_or_else(|_| panic!("{}", cluster.log_tails()));
    workload.wait_for_writes(cluster, PROGRESS).await;
    let times: Vec<Instant> = workload.history.borrow().times.iter().copied().filter(|at| *at >= began).collect();
    (output, times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default())
}

fn report(changes: Vec<(serde_json::Value, Duration)>) {
    for (said, pause) in &changes {
        let (done, epoch, own) = (&said["done"], &said["epoch"], &said["pause_ms"]);
        println!("{done}: epoch {epoch}, {own} ms at the member that was asked, {:.1} ms without an acknowledged write", millis(*pause));
    }
    let mut pauses: Vec<Duration> = changes.iter().map(|(_, pause)| *pause).collect();
    pauses.sort_unstable();
    println!(
        "without an acknowledged write around a change: median {:.1} ms, longest {:.1} ms",
        millis(pauses[pauses.len() / 2]),
        millis(pauses[pauses.len() - 1])
    );
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
