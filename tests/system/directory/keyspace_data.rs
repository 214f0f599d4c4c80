//! A keyspace's data, from Rust and the command line.

use super::Fleet;
use concur_client::kv::{Op, Put, RangeQuery, SortOrder, Txn};
use concur_client::{Keyspace, Level, Options, Watch};
use concur_testkit::{CommandExt, TIMEOUT};
use serde_json::Value;
use std::collections::BTreeSet;

fn create(fleet: &Fleet, name: &str, routes: &[&str]) -> Keyspace {
    fleet.retry(&format!("keyspace create {name}"));
    routes.iter().for_each(|route| drop(fleet.run(&format!("keyspace add-route {name} {route} --replicas 1"))));
    open(fleet, name)
}

fn open(fleet: &Fleet, name: &str) -> Keyspace {
    Keyspace::open(name, Options { timeout: TIMEOUT, ..Options::new(fleet.endpoints()) }).unwrap()
}

fn puts(keys: &[String], value: &str) -> Txn {
    let put = |key: &String| Op::Put(Put { key: key.clone().into(), value: value.to_owned().into(), ..Put::default() });
    Txn { success: keys.iter().map(put).collect(), ..Txn::default() }
}

fn keys_in_both_routes(count: usize) -> Vec<String> {
    ["eu", "us"].iter().flat_map(|route| (0..count).map(move |i| format!("{route}/{i:02}"))).collect()
}

async fn check_strong_ranges_see_whole_transactions(keyspace: &Keyspace) {
    let keys = Vec::from_iter((0..8).map(|number| format!("a/{number}")));
    for round in 0..10 {
        let value = round.to_string();
        let write = async { assert!(keyspace.txn(puts(&keys, &value)).await.unwrap().succeeded) };
        let read_until_written = async {
            loop {
                let kvs = keyspace.get_prefix("a/").await.unwrap().kvs;
                let is_whole = kvs.is_empty() || (kvs.len() == keys.len() && kvs.iter().all(|entry| entry.value == kvs[0].value));
                assert!(is_whole, "{kvs:?}");
                if kvs.first().is_some_and(|entry| entry.value == value) {
                    break;
                }
            }
        };
        tokio::join!(write, read_until_written);
    }
}

#[tokio::test]
async fn ranges_transactions_and_watches_span_shards() {
    let (fleet, keys) = (Fleet::start("keyspace-data", 3, [0, 1, 2]), keys_in_both_routes(10));
    let keyspace = create(&fleet, "k", &["eu/ --shards 3"]);
    let before = keyspace.watch(Watch::prefix("")).await.unwrap().cursor().clone();
    assert!(keyspace.put("us/00", "").await.unwrap_err().to_string().contains("no route"));
    create(&fleet, "k", &["us/ --shards 2"]);
    assert!(keyspace.txn(puts(&keys, "old")).await.unwrap().succeeded);

    // The first watch ends within a revision.
    let watch = |cursor: &str, count: usize| -> Vec<Value> {
        let output = fleet.run(&format!("watch a z --keyspace k --cursor {cursor} --count {count} -o json"));
        output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let mut events = watch(&before.to_string(), 1);
    let cursor = events[0]["cursor"].as_str().unwrap().to_owned();
    events.extend(watch(&cursor, keys.len() - 1));
    assert!(cursor.contains("+01"), "{cursor}");
    assert_eq!(Vec::from_iter(BTreeSet::from_iter(events.iter().map(|event| event["key"].as_str().unwrap()))), keys);

    let all = RangeQuery { key: "a".into(), range_end: "z".into(), ..RangeQuery::default() };
    let (mut pages, mut paged_keys) = (keyspace.pages(Level::Strong, all.clone(), 2).await.unwrap(), Vec::new());
    fleet.run("del us/09 --keyspace k");
    while let Some(page) = pages.next().await.unwrap() {
        paged_keys.extend(page.into_iter().map(|entry| entry.key));
    }
    assert_eq!(paged_keys, keys);
    assert_eq!(keyspace.watch(Watch::prefix("").after(pages.cursor())).await.unwrap().next().await.unwrap().unwrap().key, "us/09");
    let last = RangeQuery { limit: 12, sort_order: SortOrder::Descend, ..all };
    let answer = keyspace.range_atomic(last).await.unwrap();
    assert_eq!((answer.count, answer.more, &answer.kvs[11].key[..]), (19, true, &b"eu/07"[..]));
    assert_eq!(keyspace.range("a", "z").limit(12).descending().await.unwrap(), answer);

    // Each form of a listing has the cursor that leads to the next change.
    for (index, selection) in ["eu/ --prefix", "eu/ --prefix --atomic", "eu/ --prefix --limit 1", "eu/01"].into_iter().enumerate() {
        let listing = fleet.json(&format!("get {selection} --keyspace k"));
        keyspace.put("eu/01", index.to_string()).await.unwrap();

        let cursor = listing["cursor"].as_str().unwrap();
        let change = fleet.json(&format!("watch eu/01 --keyspace k --cursor {cursor} --count 1"));
        assert_eq!(change["value"], index.to_string(), "{selection}");
    }
    fleet.command("lock eu/job --keyspace k -- true").assert_fails_with(3, &["give it a tag"]);
    fleet.run("lock eu/{job} --keyspace k -- true");

    check_strong_ranges_see_whole_transactions(&create(&fleet, "bank", &["a/ --shards 2"])).await;

    let swap = ["--if", "value eu/00 = old", "--then", "get eu/08 us/01", "--then", "put us/00 new", "--then", "put eu/00 new"];
    assert_eq!(fleet.command("txn --keyspace k").args(swap).json_output()["reads"][0]["kvs"][2]["value"], "old");
    assert_eq!(fleet.command("txn --keyspace k").args(swap).output().unwrap().status.code(), Some(7));
    assert_eq!(fleet.run("get us/00 --value-only --keyspace k"), "new");
    assert_eq!(fleet.json("del eu/05 --range-end us/05 --keyspace k")["deleted"], 10);
    assert_eq!(fleet.json("del a --range-end z --per-shard --keyspace k")["deleted"], 9);
    fleet.command("watch a z --keyspace k --cursor other=1").assert_fails_with(3, &["not a shard of this keyspace"]);
    fleet.command("del ue/ --prefix --keyspace k").assert_fails_with(3, &["no route"]);
    let ahead = format!("watch a z --keyspace k --cursor {}=999", before.shards().next().unwrap());
    fleet.command(&ahead).assert_fails_with(3, &["another history"]);
    fleet.command("get a --keyspace other").assert_fails_with(3, &["no keyspace"]);
}
