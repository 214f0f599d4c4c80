//! Transaction functions and snapshots, through the Rust client.

use super::Fleet;
use concur_client::kv::{Op, Put, RangeQuery, SortOrder, Txn};
use concur_client::{ClientError, Keyspace, Options, Store, Transaction, TransactionView};
use concur_testkit::TIMEOUT;
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;
use tokio::task::JoinSet;

type Outcome<T = ()> = Result<T, ClientError>;

fn options(fleet: &Fleet, namespace: &str) -> Options {
    Options { namespace: namespace.into(), timeout: TIMEOUT, ..Options::new(fleet.endpoints()) }
}

fn start_bank(name: &str) -> (Fleet, [Store; 3]) {
    let fleet = Fleet::start(name, 3, [0, 1, 2]);
    fleet.retry("namespace create eu --members n0 --txn-scope bank");
    fleet.run("namespace create us --members n1 --strategy epaxos --order per-key --txn-scope bank");
    let stores = ["default", "eu", "us"].map(|name| Store::open(options(&fleet, name)).unwrap());
    (fleet, stores)
}

async fn append(txn: &TransactionView, key: &'static str) -> Outcome {
    let old = txn.get(key).await?.unwrap_or_default();
    txn.put(key, [&old[..], b"x"].concat()).await
}

#[tokio::test]
async fn function_runs_again_after_a_key_of_its_range_is_replaced_or_deleted() {
    let (_fleet, [unscoped, eu, us]) = &start_bank("functions");
    for (written, read) in [(unscoped, unscoped), (eu, us), (us, eu)] {
        read.put("shift/ada", "").await.unwrap();
        let runs = &Cell::new(0);
        let count_shifts = |txn: TransactionView| async move {
            let shifts = txn.store(read).get_prefix("shift/").await?;
            let other_client = read.clone();
            tokio::spawn(async move { other_client.delete_prefix("shift/").await }).await.unwrap()?;
            if runs.replace(runs.get() + 1) == 0 {
                read.put("shift/bob", "").await?;
            }
            append(&txn, "log").await.map(|()| shifts.len())
        };
        assert_eq!(written.run(count_shifts).await, Ok(0));
        assert_eq!(written.get("log").await.unwrap().unwrap().value, "x");
    }

    // The first error rests on reads that never coexisted, and neither run's write counts.
    let fail = |txn: TransactionView| async move {
        let had_log = txn.get("log").await?.is_some();
        eu.delete("log").await?;
        append(&txn.store(us), "log").await?;
        Outcome::<()>::Err(ClientError::Options(had_log.to_string()))
    };
    assert_eq!(eu.run(fail).await, Err(ClientError::Options("false".into())));
    assert_eq!(us.get("log").await.unwrap().unwrap().value, "x");
}

#[tokio::test]
async fn keyspace_has_functions_and_snapshots_with_leased_keys() {
    let fleet = Fleet::start("keyspace-functions", 3, [0, 1, 2]);
    fleet.retry("keyspace create k");
    ["eu/", "us/"].iter().for_each(|route| drop(fleet.run(&format!("keyspace add-route k {route} --shards 1 --replicas 1"))));
    let keyspace = Keyspace::open("k", options(&fleet, "")).unwrap();
    let append_both = |txn: TransactionView| async move { append(&txn, "eu/n").await.and(append(&txn, "us/n").await) };
    let clients = JoinSet::from_iter(vec![keyspace.clone(); 8].into_iter().map(|keyspace| async move { keyspace.run(append_both).await }));
    assert_eq!(clients.join_all().await, vec![Ok(()); 8]);

    let lease = keyspace.shard("us/").await.unwrap().lease(TIMEOUT * 10).await.unwrap();
    let lease_id = lease.id();
    let fill = |txn: TransactionView| async move {
        assert_eq!(txn.get_many(["eu/n", "us/n"]).await?, vec![Some("xxxxxxxx".into()); 2]);
        for number in 10..60 {
            txn.put_leased(format!("us/p{number}"), vec![0; 1000], lease_id).await?;
        }
        txn.delete("us/n").await?;
        txn.range("us/", "us0", 1).await.map(|first| assert!(first.keys().eq(["us/p10"])))?;
        append(&txn, "eu/n").await
    };
    keyspace.run(fill).await.unwrap();

    for (limit, sort_order) in [(0, SortOrder::None), (20, SortOrder::Ascend), (40, SortOrder::Descend)] {
        let query = RangeQuery { key: "a".into(), range_end: "z".into(), limit, sort_order, ..RangeQuery::default() };
        let read = keyspace.range("a", "z").limit(limit as usize);
        let read = if sort_order == SortOrder::Descend { read.descending() } else { read };
        assert_eq!(keyspace.range_atomic(query).await.unwrap(), read.await.unwrap());
    }
    let write_after_wide_read = |txn: TransactionView| async move { txn.get_prefix("").await.and(txn.delete("eu/n").await) };
    assert!(keyspace.run(write_after_wide_read).await.unwrap_err().to_string().contains("beyond one route"));
}

#[tokio::test]
async fn commit_that_is_never_sent_leaves_no_lock() {
    let (mut fleet, [_, eu, _]) = start_bank("unsent-commit");
    let us = Store::open(Options { timeout: Duration::from_secs(2), ..options(&fleet, "us") }).unwrap();
    let put = Txn { success: vec![Op::Put(Put { key: "k".into(), ..Put::default() })], ..Txn::default() };
    let transaction = Transaction::new().part(&eu, put.clone()).part(&us, put).home(&us);
    tokio::time::timeout(TIMEOUT, async { while transaction.commit().await.is_err() {} }).await.unwrap();
    eu.put("k", "free").await.unwrap();

    fleet.cluster.kill(1);
    // A commit on a connection that still seems open might have arrived.
    us.get("k").await.unwrap_err();
    assert!(matches!(transaction.commit().await, Err(ClientError::NotDone(_))));
    assert_eq!(fleet.json("txn list -n eu")["parts"], json!([]));
}

#[tokio::test]
#[ignore = "run by `cargo xtask full matrix`"]
async fn matrix_slow_function_keeps_its_turn_against_a_fast_one() {
    let (_fleet, [store, ..]) = start_bank("slow-function");
    let append_in =
        |seconds| store.run(move |txn| async move { tokio::join!(append(&txn, "k"), tokio::time::sleep(Duration::from_secs(seconds))).0 });
    tokio::select! {
        result = append_in(4) => result.unwrap(),
        () = async { loop { append_in(0).await.unwrap() } } => {}
    }
}
