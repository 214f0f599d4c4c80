//! The requests and the commands of transaction functions.

use crate::admin::start_sole_member;
use concur_client::kv::KvError;
use concur_client::{ClientError, Options, Store, TransactionView};
use concur_testkit::{TIMEOUT, http};
use futures_util::future::try_join_all;
use tokio::sync::Barrier;

fn open_store(endpoint: &str) -> Store {
    Store::open(Options { timeout: TIMEOUT, ..Options::new([endpoint]) }).unwrap()
}

/// Counts the commands of the default store.
async fn count_commands(endpoint: &str) -> u64 {
    let endpoint = endpoint.to_owned();
    let metrics = tokio::task::spawn_blocking(move || http::get(&endpoint, "/metrics")).await.unwrap();
    let series = metrics.lines().find(|line| line.starts_with("concur_acknowledged_commands_total{namespace=\"default\""));
    series.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn get_many_reads_a_batch_in_one_request() {
    let (cluster, _) = start_sole_member().await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    let store = open_store(&endpoint);
    store.put("1", "one").await.unwrap();

    // A function needs a command that validates its reads unless they took one request.
    for (key_count, validation_count) in [(100, 0), (130, 1)] {
        let earlier_count = count_commands(&endpoint).await;
        let values = store.run(|txn| async move { txn.get_many((0..key_count).map(|number| number.to_string())).await }).await.unwrap();
        assert_eq!(values, Vec::from_iter((0..key_count).map(|number| (number == 1).then(|| "one".into()))));
        assert_eq!(count_commands(&endpoint).await - earlier_count, validation_count, "{key_count} keys");
    }

    let read_own_writes = |txn: TransactionView| async move {
        txn.put("2", "own").await?;
        txn.get_many(["2", "1", "0", "1"]).await
    };
    assert_eq!(store.run(read_own_writes).await, Ok(vec![Some("own".into()), Some("one".into()), None, Some("one".into())]));
    let read_empty_key = |txn: TransactionView| async move { txn.get_many(["1", "2", ""]).await };
    assert_eq!(store.run(read_empty_key).await, Err(ClientError::Store(KvError::EmptyKey)));

    for (key_bytes, value_bytes) in [(3_000, 1), (1, 600_000)] {
        let (keys, value) = (&[vec![b'a'; key_bytes], vec![b'b'; key_bytes]], vec![0; value_bytes]);
        for key in keys {
            store.put(key.clone(), value.clone()).await.unwrap();
        }

        let earlier_count = count_commands(&endpoint).await;
        let values = store.run(|txn| async move { txn.get_many(keys.clone()).await }).await.unwrap();
        assert!(values == vec![Some(bytes::Bytes::from(value)); 2]);
        assert_eq!(count_commands(&endpoint).await - earlier_count, 1, "long keys and large values are read singly");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn functions_of_one_client_take_turns_without_wasted_commands() {
    const FUNCTION_COUNT: usize = 3;
    let (cluster, _) = start_sole_member().await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    let store = open_store(&endpoint);
    let first_reads = &Barrier::new(FUNCTION_COUNT);
    let append = |txn: TransactionView| async move {
        let tally = txn.get("tally").await?.unwrap_or_default();
        if tally.is_empty() {
            first_reads.wait().await;
        }
        txn.put("tally", [&tally[..], b"|"].concat()).await
    };

    // All functions read one value, so only a stall of the machine wastes a command.
    let count_rounds_commands = async || {
        store.delete("tally").await.unwrap();
        let earlier_count = count_commands(&endpoint).await;
        try_join_all((0..FUNCTION_COUNT).map(|_| store.run(append))).await.unwrap();
        assert_eq!(store.get("tally").await.unwrap().unwrap().value, "|||");
        count_commands(&endpoint).await - earlier_count
    };
    let best_round = async { while count_rounds_commands().await != FUNCTION_COUNT as u64 {} };
    tokio::time::timeout(TIMEOUT, best_round).await.expect("a round has one command for each function");
    cluster.stop().await.unwrap();
}
