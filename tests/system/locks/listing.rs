//! `concur lock list`.

use super::*;
use serde_json::{Value, json};

#[tokio::test]
async fn listing_shows_holders_and_waiters_in_queue_order() {
    let (cluster, store) = start(1).await;
    let list = |arguments: &[&str]| cli(&cluster, &["lock", "list"]).args(arguments).json_output();
    let column =
        |listing: &Value, field: &str| Value::from_iter(listing["contenders"].as_array().unwrap().iter().map(|row| row[field].clone()));
    let mut locks = Vec::new();
    for (name, mode, waiter_mode) in [("pool", TWO, TWO), ("rw", LockMode::Shared, LockMode::Exclusive)] {
        // Neither data nor another lock under the name is a contender.
        store.put(format!("{name}/0"), "").await.unwrap();
        locks.push(store.lock(format!("{name}/child"), TTL).await.unwrap());
        let acquire = || store.acquire(name, LockOptions::new(TTL).with_mode(mode));
        let holders = [acquire().await.unwrap(), acquire().await.unwrap()];
        for (length, mode) in [(6, waiter_mode), (7, mode)] {
            let waiter = store.clone();
            tokio::spawn(async move { waiter.acquire(name, LockOptions::new(TTL).with_mode(mode)).await });
            wait_for_queue(&store, name, length).await;
        }
        let listing = list(&[name]);
        assert_eq!(column(&listing, "state"), json!(["holder", "holder", "waiter", "waiter"]));
        assert_eq!(column(&listing, "mode"), json!([mode, mode, waiter_mode, mode].map(|mode| mode.to_string())));
        assert_eq!(column(&listing, "token_revision"), json!([holders[0].token().revision, holders[1].token().revision, null, null]));
        assert_eq!(column(&listing, "lease")[1], format!("{:016x}", holders[1].sequencer().claim().lease().0));
        assert!((1..=600).contains(&column(&listing, "ttl_seconds")[3].as_u64().unwrap()));
        let first = list(&[name, "--limit", "1"]);
        assert_eq!(json!([column(&first, "state"), first["more"], listing["more"]]), json!([["holder"], true, false]));
        locks.extend(holders);
    }

    let leader = store.campaign("election", "me", LockOptions::new(TTL)).await.unwrap();
    LockClient::new(grpc::channel(cluster.client_address(0))).lock(LockRequest { name: "etcd".into(), lease: 0 }).await.unwrap();
    assert_eq!(store.lock_names().await.unwrap(), ["election", "etcd", "pool", "pool/child", "rw", "rw/child"]);
    let all = list(&["--limit", "2"]);
    let expected = json!([["holder", "holder"], ["me", ""], [leader.token().revision, null], true]);
    assert_eq!(json!([column(&all, "state"), column(&all, "value"), column(&all, "token_revision"), all["more"]]), expected);
    assert_eq!(cli(&cluster, &["lock", "--check", &leader.sequencer().to_string()]).json_output(), json!({ "held": true }));
    assert_eq!(column(&list(&["ready"]), "lease"), json!([null]), "an ordinary key blocks the lock of its name");
    assert_eq!(list(&["free"]), json!({ "contenders": [], "more": false }));

    // With a command, `list` is the lock's name. Here that command lists it, in a namespace without queues.
    cli(&cluster, &["namespace", "create", "keys", "--order", "per-key", "--strategy", "epaxos", "--replicas", "1"]).assert_success();
    let nested = || cli(&cluster, &["lock", "list", "-n", "keys", "--", crate::binary(), "lock", "list", "-n", "keys"]);
    assert_eq!(column(&nested().arg("list").json_output(), "state"), json!(["holder"]));
    nested().assert_fails_with(3, &["ordered per key", "name the lock"]);
}
