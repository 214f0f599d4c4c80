//! A namespace moves to another node while a client's pipeline is busy.

use super::Fleet;
use concur_client::{Options, Store};
use concur_testkit::{CommandExt, TIMEOUT};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use tokio::task::JoinSet;

/// Writes a key and checks its version, until one write has followed the move.
async fn write_until_moved(store: Store, key: String, has_moved: Arc<AtomicBool>) {
    for version in 1..i64::MAX {
        let is_last = has_moved.load(SeqCst);
        store.put(key.clone(), "").await.unwrap();
        assert_eq!(store.get(key.clone()).await.unwrap().unwrap().version, version);
        if is_last {
            return;
        }
    }
}

#[tokio::test]
async fn pipelined_writes_apply_once_while_their_namespace_moves() {
    let fleet = Fleet::start("pipeline-move", 3, [0, 1, 2]);
    fleet.retry("namespace create orders --members n0");
    let options = Options { namespace: "orders".into(), timeout: TIMEOUT, retries_max: 10_000, ..Options::new(fleet.endpoints()) };
    let (store, has_moved) = (Store::open(options).unwrap(), Arc::new(AtomicBool::new(false)));
    // The client opens its pipeline after 64 calls.
    for _ in 0..100 {
        store.get("a").await.unwrap();
    }
    let writers = JoinSet::from_iter((0..8).map(|index| write_until_moved(store.clone(), format!("key{index}"), has_moved.clone())));
    let mut command = fleet.command("namespace set orders --members n1 --allow tolerance:orders");
    tokio::task::spawn_blocking(move || command.assert_success()).await.unwrap();
    has_moved.store(true, SeqCst);
    writers.join_all().await;
}
