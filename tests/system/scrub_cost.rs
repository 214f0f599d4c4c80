//! Measures what a scrub costs a node that holds many keys of another namespace. No speed is asserted.
//!
//! `CONCUR_SCRUB_KEYS` is the number of keys.

use crate::binary;
use concur_client::kv::{Put, Txn};
use concur_client::{Options, Store};
use concur_testkit::{Cluster, CommandExt, Server, TIMEOUT, TempDir, env_number};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const VALUE: &[u8] = &[b'v'; 256];
const KEYS_PER_TXN: u64 = 100;
const WRITER_COUNT: u64 = 16;
const BASELINE_TIME: Duration = Duration::from_secs(5);

fn key(number: u64) -> String {
    format!("key/{number:012}")
}

/// The allocated size of the files below `path`.
fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => std::fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512),
    }
}

async fn load_keys(store: &Store, key_count: u64) {
    let loader = |writer: u64| {
        let store = store.clone();
        async move {
            for first in (writer * KEYS_PER_TXN..key_count).step_by((WRITER_COUNT * KEYS_PER_TXN) as usize) {
                let puts = (first..key_count.min(first + KEYS_PER_TXN)).map(|number| Put::new(key(number), VALUE));
                assert!(store.txn(Txn::default().then(puts)).await.unwrap().succeeded);
            }
        }
    };
    (0..WRITER_COUNT).map(loader).collect::<JoinSet<_>>().join_all().await;
}

/// Overwrites keys while `activity` runs, and prints the writers' figures.
async fn measure_writes(label: &str, store: &Store, key_count: u64, activity: impl Future<Output = ()>) {
    let (is_done, started_at) = (Arc::new(AtomicBool::new(false)), Instant::now());
    let writer = |writer: u64| {
        let (store, is_done) = (store.clone(), is_done.clone());
        async move {
            let mut writes = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                let sent_at = Instant::now();
                store.put(key((writes.len() as u64 * WRITER_COUNT + writer) * 7919 % key_count), VALUE).await.unwrap();
                writes.push((started_at.elapsed(), sent_at.elapsed()));
            }
            writes
        }
    };
    let writers: JoinSet<_> = (0..WRITER_COUNT).map(writer).collect();
    activity.await;
    is_done.store(true, Ordering::Relaxed);
    let (mut ends, mut latencies): (Vec<_>, Vec<_>) = writers.join_all().await.into_iter().flatten().unzip();
    ends.sort();
    latencies.sort();
    let (rate, p99) = (ends.len() as f64 / started_at.elapsed().as_secs_f64(), latencies[latencies.len() * 99 / 100]);
    let pause = ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    println!("{label}: {rate:.0} writes/s, p99 {p99:.1?}, slowest write {:.1?}, longest pause {pause:.1?}", latencies.last().unwrap());
}

#[tokio::test]
#[ignore = "takes minutes; `cargo xtask full scrub` runs it"]
async fn scrub_under_writes_is_measured() {
    let key_count = env_number("CONCUR_SCRUB_KEYS", 20_000);
    let cluster = Cluster::new(Server::Concur(binary().into()), TempDir::new("scrub-cost"), 1)
        .with_args(&["--log-segment-bytes", "32MiB"])
        .start_all();
    let open = |namespace: &str| {
        Store::open(Options {
            namespace: namespace.into(),
            timeout: TIMEOUT,
            retries_max: u32::MAX,
            ..Options::new(cluster.client_addresses())
        })
        .unwrap()
    };
    let store = open("default");
    load_keys(&store, key_count).await;
    cluster.cli().run("namespace create customers --replicas 1");
    open("customers").put("customer/1", "secret").await.unwrap();
    println!("{key_count} keys with values of {} bytes, {WRITER_COUNT} writers", VALUE.len());
    measure_writes("before", &store, key_count, tokio::time::sleep(BASELINE_TIME)).await;

    let (data_dir, started_at) = (cluster.data_dir(0), Instant::now());
    let (initial_bytes, mut peak_bytes) = (disk_bytes(&data_dir), 0);
    let erase = async {
        let mut erase = cluster.cli().command("erase customer/1 --yes --namespace customers");
        let process = tokio::task::spawn_blocking(move || drop(erase.env("CONCUR_WAIT_TIME", "30m").assert_success()));
        while !process.is_finished() {
            peak_bytes = peak_bytes.max(disk_bytes(&data_dir));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        process.await.unwrap();
    };
    measure_writes("during", &store, key_count, erase).await;
    println!("`concur erase` took {:.1?}", started_at.elapsed());
    println!("{}", cluster.log(0).lines().find(|line| line.contains("scrubbed the state file")).expect("the node logs its scrub"));
    println!("data directory: {} MiB before, at most {} MiB more", initial_bytes >> 20, peak_bytes.saturating_sub(initial_bytes) >> 20);
    assert_eq!(store.get_prefix("key/").count_only().await.unwrap().count, key_count);
}
