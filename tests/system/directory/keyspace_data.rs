//! A keyspace's data, from Rust and the command line, and its copy to more shards.

use super::Fleet;
use super::protection::{ROOT, enable_auth};
use concur_client::admin::{Admin, CopyOptions, Notice};
use concur_client::kv::{Op, Put, RangeQuery, SortOrder, Txn};
use concur_client::{Keyspace, Level, Options, Watch};
use concur_testkit::{CommandExt, TIMEOUT};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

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

/// Writes until it has switched to the second keyspace, and returns the acknowledged state.
async fn write_until_switched(keyspaces: [Keyspace; 2], keys: Vec<String>) -> BTreeMap<String, String> {
    let (mut state, mut current) = (BTreeMap::from_iter(keys.iter().map(|key| (key.clone(), String::new()))), 0);
    for round in 0..usize::MAX {
        let (written, value) = ([keys[round * 7 % keys.len()].clone(), format!("{}/{round}", keys[0])], round.to_string());
        let result = match round % 3 {
            0 => keyspaces[current].delete(written[0].clone()).await.map(|_| drop(state.remove(&written[0]))),
            count => (keyspaces[current].txn(puts(&written[..count], &value)).await)
                .map(|_| state.extend(written[..count].iter().map(|key| (key.clone(), value.clone())))),
        };
        match result {
            Ok(()) if current == 1 => break,
            Ok(()) => {}
            Err(error) if error.is_read_only() => current = 1 - current,
            Err(error) => panic!("{error}"),
        }
    }
    state
}

#[tokio::test]
async fn manuals_procedure_moves_to_more_shards_without_losing_a_write() {
    let (mut fleet, keys) = (Fleet::in_regions("keyspace-copy", &["frankfurt", "paris", "virginia"], ""), keys_in_both_routes(60));
    (0..3).for_each(|i| fleet.cluster.start(i));
    let old = create(&fleet, "players", &["eu/ --shards 2 --jurisdiction eu", "us/ --shards 1 --jurisdiction us"]);
    let new = open(&fleet, "players2");
    assert!(old.txn(puts(&keys, "")).await.unwrap().succeeded);
    let mut writers = Vec::new();

    let mut watcher = old.watch(Watch::prefix("us/idle")).await.unwrap();
    let page = std::fs::read_to_string(crate::repository_path("docs/build/keyspaces.md")).unwrap();
    let procedure = page.split_once("## Move to more shards").unwrap().1;
    for command in procedure.split("```").nth(1).unwrap().lines().filter_map(|line| line.strip_prefix("$ concur ")) {
        if writers.is_empty() && command.starts_with("keyspace copy") {
            writers.extend(keys.chunks(40).map(|keys| tokio::spawn(write_until_switched([old.clone(), new.clone()], keys.into()))));
        }
        if command.ends_with("--finish") {
            assert!(new.put("eu/early", "").await.unwrap_err().is_read_only());
        }
        let mut command = fleet.command(
            &command.replace("64", "3 --replicas 1").replace("16", "1 --replicas 1").replace("--finish", "--finish --pause-max 60s"),
        );
        tokio::task::spawn_blocking(move || command.assert_success()).await.unwrap();
    }
    let mut expected = BTreeMap::new();
    for writer in writers {
        expected.extend(writer.await.unwrap());
    }
    assert_eq!(fleet.json("keyspace copy players players2 --finish")["writes"], 0);
    fleet.command("keyspace copy players players2 --cancel").assert_fails_with(1, &["has finished"]);
    fleet.command("del us/00 --keyspace players").assert_fails_with(3, &["read-only"]);
    for error in [old.get("us/00").await.unwrap_err(), watcher.next().await.unwrap().unwrap_err()] {
        assert!(error.is_read_only() && error.to_string().contains("moved to the keyspace `players2`"), "{error}");
    }
    fleet.run("erase us/00 --keyspace players --dry-run");
    let entries = new.get_prefix("").await.unwrap().kvs;
    assert_eq!(
        BTreeMap::from_iter(entries.iter().map(|entry| (concur_testkit::text(&entry.key), concur_testkit::text(&entry.value)))),
        expected
    );

    create(&fleet, "anywhere", &["eu/ --shards 1"]);
    fleet.command("keyspace copy players2 anywhere --route eu/").assert_fails_with(3, &["must stay in jurisdiction eu"]);
}

#[tokio::test]
#[ignore = "run by `cargo xtask full matrix`"]
async fn matrix_copy_loses_no_keys_leases_or_users_and_can_be_undone() {
    let fleet = Fleet::start("keyspace-copy-refusals", 3, [0, 1, 2]);
    let (old, new) = (create(&fleet, "old", &["a --shards 1"]), create(&fleet, "new", &["a --shards 2"]));
    let mut watcher = old.watch(Watch::prefix("")).await.unwrap();
    create(&fleet, "old", &["b --shards 1"]).put("b1", "").await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().key, "b1");
    fleet.command("keyspace copy old new").assert_fails_with(3, &["no route `b`"]);

    let copy = |flags: &str| fleet.command(&format!("keyspace copy old new --route a {flags}"));
    copy("--finish --dry-run").assert_success();
    new.put("a1", "").await.unwrap();
    copy("").assert_fails_with(3, &["already has keys"]);
    assert!(new.delete_prefix("").await.unwrap_err().to_string().contains("the prefix is empty"));
    new.delete_range("\0", "\0").await.unwrap();
    let shard = old.shard("a").await.unwrap();
    let lease = shard.lease(TIMEOUT * 10).await.unwrap();
    old.put("a1", "").lease(lease.id()).await.unwrap();
    copy("--finish").assert_fails_with(1, &["--skip-leased"]);
    copy("--finish --skip-leased --pause-max 0.01ms").assert_fails_with(1, &["has ended its pause"]);
    old.put("a2", "").await.unwrap();
    let shard_name = old.get("a2").stamped().await.unwrap().stamp.namespace;
    let admin = Admin::open(Options { timeout: TIMEOUT, ..Options::new(fleet.endpoints()) }).unwrap();
    let options = CopyOptions { route: Some("a".into()), finish: true, pause_max: TIMEOUT, skip_leased: true, dry_run: false };
    let report = tokio::spawn(async move { admin.copy_keyspace("old", "new", &options).await }).await.unwrap().unwrap();
    assert_eq!([report.key_count, report.leased_count], [1, 1]);
    fleet.cluster.wait_for("a warning", || fleet.retry("status --keyspace old").contains("read-only as the source").then_some(()));
    old.put("b2", "").await.unwrap();

    fleet.run("keyspace remove new --yes");
    copy("--cancel").assert_success();
    old.put("a3", "").await.unwrap();
    create(&fleet, "new", &["a --shards 1"]);
    assert_eq!(new.get("a2").await.unwrap(), None);

    enable_auth(&fleet).await;
    for command in ["user add root:other", "role add root", "user grant-role root root", "auth enable"] {
        fleet.run(&format!("{command} -n {shard_name} {ROOT}"));
    }
    let change_source = |command: &str| fleet.run(&format!("{command} -n {shard_name} {ROOT}"));
    for command in ["user add ada:1", "user add bob:1", "user grant-role ada root", "user grant-role bob root"] {
        change_source(command);
    }
    copy(ROOT).assert_success();
    for command in ["user delete ada", "user delete bob", "user add bob:2", "user grant-role bob root"] {
        change_source(command);
    }
    copy(&format!("--finish --skip-leased {ROOT}")).assert_success();
    for login in ["ada:1", "bob:1"] {
        fleet.command(&format!("get a3 --keyspace new --user {login}")).assert_fails_with(3, &["authentication failed"]);
    }
    fleet.run("get a3 --keyspace new --user bob:2");
    fleet.command("get a3 --keyspace new").assert_fails_with(3, &["user name is empty"]);
    assert_eq!(fleet.json("get a z --keyspace new --user root:other")["count"], 2);
}

#[tokio::test]
#[ignore = "run by `cargo xtask full matrix`"]
async fn matrix_copy_survives_a_rival_an_interrupted_pause_and_a_lost_source() {
    let fleet = Fleet::start("keyspace-copy-interruptions", 3, [0, 1, 2]);
    let [old, new, last] = ["old", "new", "last"].map(|name| create(&fleet, name, &["a --shards 2"]));
    old.put("a-largest", vec![0; (3 << 19) - 20]).await.unwrap();
    let admin = Admin::open(Options { timeout: TIMEOUT, ..Options::new(fleet.endpoints()) }).unwrap();
    let options = CopyOptions { finish: true, pause_max: TIMEOUT, ..CopyOptions::default() };
    let (copy, mut key_count) = (|| Box::pin(admin.copy_keyspace("old", "new", &options)), 1);
    let rivals = async {
        drop(tokio::join!(copy(), copy()));
        copy().await.unwrap();
        std::future::pending::<()>().await;
    };
    let write_until_refused = async {
        while old.put(format!("a{key_count}"), "").await.inspect_err(|error| assert!(error.is_read_only(), "{error}")).is_ok() {
            key_count += 1;
        }
    };
    tokio::select! { () = rivals => {}, () = write_until_refused => {} }
    fleet.retry("keyspace copy old new --finish");
    new.put("a0", "").await.unwrap();
    assert_eq!(fleet.json("keyspace copy new last")["keys"], key_count + 1);

    fleet.run("keyspace remove new --yes");
    create(&fleet, "new", &["a --shards 1"]);
    fleet.command("keyspace copy new last --finish").assert_fails_with(3, &["already has keys"]);
    fleet.run("keyspace remove new --yes");
    fleet.run("keyspace copy new last --cancel");
    assert_eq!(last.delete_range("\0", "\0").await.unwrap().deleted, key_count + 1);
}

#[tokio::test]
#[ignore = "run by `cargo xtask full matrix`"]
async fn matrix_copy_restarts_after_a_compaction_unless_it_was_cancelled() {
    for is_cancelled in [false, true] {
        let fleet = Fleet::start("keyspace-copy-compaction", 3, [0, 1, 2]);
        let [old, _] = ["old", "new"].map(|name| create(&fleet, name, &["a --shards 1"]));
        fleet.run("put a1 1 --keyspace old");
        let admin = Admin::open(Options { timeout: TIMEOUT, ..Options::new(fleet.endpoints()) }).unwrap();
        let state = Mutex::new((fleet, false));
        // The listener blocks the runtime, so the copy's watch reconnects only after the compaction.
        let admin = admin.with_listener(move |notice| {
            let (fleet, has_compacted) = &mut *state.lock().unwrap();
            if matches!(notice, Notice::Note("route `a`: copied 1 keys")) && !std::mem::replace(has_compacted, true) {
                (0..3).for_each(|i| fleet.cluster.kill(i));
                (0..3).for_each(|i| fleet.start_node(i));
                for command in ["put a1 2", "put a1 3", "put a1 4", "compact"] {
                    fleet.retry(&format!("{command} --keyspace old"));
                }
                if is_cancelled {
                    fleet.retry("keyspace copy old new --cancel");
                }
            }
        });
        let result = admin.copy_keyspace("old", "new", &CopyOptions { finish: true, pause_max: TIMEOUT, ..CopyOptions::default() }).await;
        assert_eq!(
            result.as_ref().err().map(|error| error.to_string().contains("has cancelled")),
            is_cancelled.then_some(true),
            "{result:?}"
        );
        assert_eq!(old.put("a2", "").await.is_ok(), is_cancelled);
    }
}
