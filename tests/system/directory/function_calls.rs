//! Moves, TTLs, required locks and the mistakes that a transaction function reports, on a keyspace with two routes.

use super::Fleet;
use crate::cluster;
use concur_client::kv::{Compare, LeaseId, Op, Put, Txn};
use concur_client::{ClientError, Keyspace, Options, TransactionView};
use concur_testkit::TIMEOUT;
use std::cell::Cell;
use std::time::Duration;

type Outcome<T = ()> = Result<T, ClientError>;

const HOUR: Duration = Duration::from_secs(3600);

/// Each of the routes `eu/` and `us/` has one shard.
fn start_shop(name: &str) -> (Fleet, Keyspace) {
    let fleet = Fleet::of(cluster(name, 1).start_all());
    fleet.run("keyspace create shop");
    for route in ["eu/", "us/"] {
        fleet.run(&format!("keyspace add-route shop {route} --shards 1 --replicas 1"));
    }
    let shop = Keyspace::open("shop", Options { timeout: TIMEOUT, ..Options::new(fleet.endpoints()) }).unwrap();
    (fleet, shop)
}

async fn count(shop: &Keyspace, prefix: &'static str) -> u64 {
    shop.get_prefix(prefix).await.unwrap().count
}

async fn fill(shop: &Keyspace, prefix: &'static str, key_count: usize) -> Outcome {
    shop.run(|txn| async move {
        for number in 0..key_count {
            txn.put(format!("{prefix}{number}"), "book").await?;
        }
        Ok(())
    })
    .await
}

async fn move_prefix(shop: &Keyspace, source: &'static str, target: &'static str) -> Outcome<usize> {
    shop.run(|txn| async move { txn.move_prefix(source, target).await }).await
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Outcome<T>, reason: &str) {
    assert!(matches!(&result, Err(ClientError::Refused(message)) if message.to_string().contains(reason)), "{result:?}");
}

#[tokio::test]
async fn two_thousand_keys_move_atomically_and_an_oversized_move_fails_whole() {
    let (_fleet, shop) = start_shop("large-move");
    let shop = &shop;
    fill(shop, "us/bob/", 2000).await.unwrap();

    let has_moved = &Cell::new(false);
    let move_bob = async {
        assert_eq!(move_prefix(shop, "us/bob/", "eu/bob/").await, Ok(2000));
        has_moved.set(true);
    };
    let first_keys = |txn: TransactionView| async move {
        Outcome::Ok(txn.range("us/bob/", "us/bob0", 1).await?.len() + txn.range("eu/bob/", "eu/bob0", 1).await?.len())
    };
    let observe = async {
        while !has_moved.get() {
            assert_eq!(shop.run(first_keys).await, Ok(1), "the keys are in exactly one route");
        }
    };
    tokio::join!(move_bob, observe);
    let moved = shop.get_prefix("eu/bob/").await.unwrap().kvs;
    assert_eq!(moved.len(), 2000);
    assert!(moved.iter().all(|entry| entry.value == "book" && entry.mod_revision == moved[0].mod_revision));
    assert_eq!(count(shop, "us/").await, 0);

    // Within one shard, the puts and the deletions share a part.
    fill(shop, "eu/bob/more/", 100).await.unwrap();
    assert_refused(move_prefix(shop, "eu/bob/", "eu/robert/").await, "1.5 MiB");
    assert_eq!(count(shop, "eu/robert/").await, 0);
    let refusal = shop.run(|txn| async move { txn.delete_prefix("").await }).await.unwrap_err();
    assert!(refusal.to_string().contains("the prefix is empty"), "{refusal}");
    assert_eq!(shop.run(|txn| async move { txn.delete_prefix("eu/bob/").await }).await, Ok(2100));
    assert_eq!(count(shop, "eu/").await, 0);
}

#[tokio::test]
async fn moved_keys_keep_their_lifetimes() {
    let (_fleet, shop) = start_shop("moved-lifetimes");
    let lease = shop.shard("us/").await.unwrap().lease(HOUR).await.unwrap();
    shop.put("us/ada/name", "Ada").await.unwrap();
    shop.put("us/ada/session", "").ttl(HOUR).await.unwrap();
    shop.put("us/ada/online", "").lease(lease.id()).await.unwrap();

    assert_refused(move_prefix(&shop, "us/ada/", "eu/ada/").await, "ordinary lease");
    assert_refused(move_prefix(&shop, "us/ada/", "us/ada/old/").await, "overlap");
    assert_refused(move_prefix(&shop, "eu/ada/", "us/ada/").await, "not empty");
    assert_refused(shop.put("us/ada/name", "").ttl(Duration::ZERO).await, "above zero");
    assert_eq!(shop.run(|txn| async move { txn.move_prefix_converting_leases("us/ada/", "eu/ada/").await }).await, Ok(3));
    assert_eq!(move_prefix(&shop, "eu/ada/", "us/ada/").await, Ok(3));

    let entries = shop.run(|txn| async move { txn.entries("us/ada/").await }).await.unwrap();
    let [name, online, session] = Vec::from_iter(entries.into_values()).try_into().unwrap();
    assert_eq!((name.lease, name.ttl), (LeaseId::NONE, None));
    for entry in [online, session] {
        assert!(entry.lease.is_private() && entry.ttl.is_some_and(|ttl| ttl <= HOUR && ttl > HOUR / 2), "{entry:?}");
    }

    let put_and_move = |txn: TransactionView| async move {
        txn.put_with_ttl("us/code", "", Duration::from_millis(1)).await?;
        txn.put_with_ttl("us/bob/code", "", Duration::from_secs(1)).await?;
        txn.move_prefix("us/bob/", "eu/bob/").await
    };
    assert_eq!(shop.run(put_and_move).await, Ok(1));
    let expiry = async {
        while count(&shop, "eu/").await + count(&shop, "us/code").await > 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, expiry).await.expect("the keys expire in the home and in the participant");
}

#[tokio::test]
async fn former_leader_cannot_write_in_another_shard() {
    let (_fleet, shop) = start_shop("former-leader");
    let us = shop.shard("us/").await.unwrap();
    let lock = us.lock("us/billing", HOUR).await.unwrap();
    let invoice = |compare: Vec<Compare>| {
        shop.txn(Txn { compare, success: vec![Op::Put(Put { key: "eu/invoice".into(), ..Put::default() })], failure: Vec::new() })
    };
    assert!(invoice(lock.sequencer().guard()).await.unwrap().succeeded);

    let other_lock = shop.shard("eu/").await.unwrap().lock("eu/billing", HOUR).await.unwrap();
    let (lock, other_lock, us) = (&lock, &other_lock, &us);
    assert_refused(shop.run(|txn| async move { txn.require(lock).await.and(txn.require(other_lock).await) }).await, "only one");

    let run_count = &Cell::new(0);
    let bill = |key: &'static str, loses_lock: bool| {
        shop.run(move |txn| async move {
            run_count.set(run_count.get() + 1);
            txn.put(key, "7").await?;
            txn.require(lock).await?;
            if loses_lock {
                us.delete_prefix("us/billing").await?;
            }
            Outcome::Ok(())
        })
    };
    assert_eq!(bill("eu/bill/1", false).await, Ok(()));
    assert!(bill("eu/bill/2", true).await.unwrap_err().is_lock_lost());
    assert_eq!(run_count.get(), 2, "a lost lock is not retried");
    assert_eq!(count(&shop, "eu/bill/").await, 1);

    assert!(shop.run(|txn| async move { txn.require(lock).await }).await.unwrap_err().is_lock_lost());
    assert!(!invoice(lock.sequencer().guard()).await.unwrap().succeeded);
}

#[tokio::test]
async fn function_stops_when_its_own_plain_write_invalidates_it_twice() {
    let (_fleet, shop) = start_shop("own-write");
    let (shop, run_count) = (&shop, &Cell::new(0));
    let debit = |plain_key: &'static str, own_count: u32, foreign_count: u32| {
        run_count.set(0);
        shop.run(move |txn| async move {
            let attempt = run_count.replace(run_count.get() + 1);
            shop.put("eu/balance", "before the read").await?;
            txn.get("eu/balance").await?;
            if attempt < own_count {
                shop.put(plain_key, "").await?;
            }
            if attempt < foreign_count {
                let shop = shop.clone();
                tokio::spawn(async move { shop.put("eu/balance", "").await }).await.unwrap()?;
            }
            txn.put("us/credit", "").await
        })
    };

    let error = debit("eu/balance", u32::MAX, 0).await.unwrap_err();
    assert!(error.is_own_write_conflict() && matches!(error, ClientError::NotDone(_)), "{error}");
    assert_eq!(run_count.get(), 2);
    assert_eq!(count(shop, "us/").await, 0);

    assert_eq!(debit("eu/balance", 1, 3).await, Ok(()), "one own write may be an initialisation");
    assert_eq!(debit("eu/log", u32::MAX, 3).await, Ok(()), "neither other keys nor other tasks count");
}

#[tokio::test]
async fn nested_transaction_fails_instead_of_waiting_for_its_function() {
    let (_fleet, shop) = start_shop("nested-run");
    let shop = &shop;
    let nest = |inner_key: &'static str| {
        shop.run(move |txn| async move {
            txn.get("eu/outer").await?;
            shop.run(|inner| async move { inner.put(inner_key, "").await }).await?;
            txn.put("eu/result", "").await
        })
    };
    assert_refused(nest("eu/outer").await, "would wait for it");
    assert_eq!(count(shop, "eu/").await, 0);
    assert_eq!(nest("eu/unrelated").await, Ok(()));

    // The second attempt holds a turn for both keys.
    let write_by_hand = |txn: TransactionView| async move {
        txn.get("eu/outer").await?;
        let success = ["eu/outer", "us/other"].map(|key| Op::Put(Put { key: key.into(), ..Put::default() })).into();
        let _ = shop.txn(Txn { success, ..Txn::default() }).await?;
        txn.put("eu/result", "").await
    };
    assert_refused(shop.run(write_by_hand).await, "would wait for it");
}
