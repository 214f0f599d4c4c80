//! Transactions across namespaces, and where they meet authentication, removal, recovery and backups.

use super::Fleet;
use super::protection::{ROOT, enable_auth};
use concur_client::kv::{Op, Put, Txn};
use concur_client::{Options, Store, Transaction, TransactionOutcome};
use concur_testkit::{CommandExt, http, text};
use serde_json::{Value, json};
use std::process::Command;

/// A cluster with `eu` on n0, and `us` on these members.
fn start_bank(us_members: &str) -> Fleet {
    let fleet = Fleet::start("transactions", 3, [0, 1, 2]);
    fleet.retry("namespace create eu --members n0 --txn-scope bank");
    fleet.run(&format!("namespace create us --members {us_members} --strategy epaxos --order per-key --txn-scope bank"));
    fleet
}

fn txn(fleet: &Fleet, flags: &str, operations: &[&str]) -> Command {
    let mut command = fleet.command(&format!("txn {flags}"));
    command.args(operations.iter().flat_map(|operation| ["--then", *operation]));
    command
}

fn put_both(fleet: &Fleet, flags: &str, value: &str) -> Command {
    txn(fleet, flags, &[&format!("eu: put k {value}"), &format!("us: put k {value}")])
}

fn value_in(fleet: &Fleet, namespace: &str) -> String {
    fleet.retry(&format!("get k --value-only -n {namespace}")).trim().into()
}

/// Calls the JSON API of `us` at n1, or of another namespace at n0.
fn call(fleet: &Fleet, namespace: &str, path: &str, request: Value) -> Value {
    let (address, header) = (fleet.cluster.client_address(usize::from(namespace == "us")), format!("concur-namespace: {namespace}\r\n"));
    let response = http::post_with_headers(address, &format!("/v3/{path}"), &header, &request.to_string());
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

fn new_id(fleet: &Fleet, nonce: u32) -> String {
    let begin = || Some(format!("{}-{nonce:032x}", call(fleet, "us", "concur/txn/begin", json!({}))["ticket"].as_str()?));
    fleet.cluster.wait_for("a ticket", begin)
}

/// Prepares `put k new`, and returns the vote.
fn prepare_in(fleet: &Fleet, namespace: &str, id: &str) -> Value {
    let request = json!({"id": id, "age": {"started_ms": 1}, "part": {"success": [{"request_put": {"key": "aw==", "value": "bmV3"}}]}});
    fleet.cluster.wait_for("a vote", || call(fleet, namespace, "concur/txn/prepare", request.clone()).get("vote").cloned())
}

fn wait_for_warning(fleet: &Fleet, warning: &str) {
    let has_warning =
        || fleet.command("status").output().is_ok_and(|output| text(&[output.stdout, output.stderr].concat()).contains(warning));
    fleet.cluster.wait_for(warning, || has_warning().then_some(()));
}

#[test]
fn cluster_finishes_the_transactions_of_a_crashed_client() {
    let fleet = start_bank("n1");
    put_both(&fleet, "", "old").assert_success();
    for name in ["eu", "us"] {
        let output = put_both(&fleet, "--home eu -o json", "wrong").args(["--if", &format!("{name}: value k = other")]).output().unwrap();
        assert_eq!(output.status.code(), Some(7));
        let result: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!([&result["outcome"], &result["namespace"]], ["condition-failed", name]);
    }
    txn(&fleet, "--home us", &["eu: put k wrong", "default: put k wrong"]).assert_fails_with(3, &["default", "not in a transaction scope"]);
    txn(&fleet, "", &["eu: put k wrong", "eu: get k"]).assert_fails_with(3, &["then reads, then writes"]);
    txn(&fleet, "", &["eu: put k wrong", "get k"]).assert_fails_with(64, &["with its namespace"]);
    let invented_home = call(&fleet, "eu", "concur/txn/prepare", json!({"id": "9-0-0-0", "age": {"started_ms": 1}}));
    assert!(invented_home.to_string().contains("is not in the scope"), "{invented_home}");

    let id = new_id(&fleet, 0);
    let vote = prepare_in(&fleet, "eu", &id);
    assert_eq!(value_in(&fleet, "eu"), "old");
    assert_eq!(call(&fleet, "us", "concur/txn/commit", json!({"id": id, "votes": [vote]}))["outcome"], "ABORTED");

    // On a slow machine, the cluster may abort an attempt first.
    let commit = |id: String| call(&fleet, "us", "concur/txn/commit", json!({"votes": [prepare_in(&fleet, "eu", &id)], "id": id}));
    let first_revision = fleet.json("get k -n eu")["kvs"][0]["mod_revision"].to_string();
    assert!((1..50).any(|nonce| commit(new_id(&fleet, nonce))["outcome"] == "COMMITTED"));
    // The part in `eu` has raised no revision yet, so a revalidation must wait for it.
    let headers = format!("concur-namespace: eu\r\nconcur-revalidate: {first_revision}\r\n");
    let revalidate = || http::post_with_headers(fleet.cluster.client_address(0), "/v3/kv/range", &headers, r#"{"key":"aw=="}"#);
    let response = fleet.cluster.wait_for("a revalidation", || Some(revalidate()).filter(|response| response.contains("200 OK")));
    assert!(!response.contains(&format!(r#""revision":"{first_revision}""#)), "{response}");
    let range = || call(&fleet, "eu", "kv/range", json!({"key": "YQ==", "range_end": "eg=="})).get("kvs").cloned();
    assert_eq!(fleet.cluster.wait_for("a range", range)[0]["value"], "bmV3");
    let parts = &txn(&fleet, "", &["eu: get k", "us: get a z"]).json_output()["parts"];
    assert_eq!([0, 1].map(|i| &parts[i]["reads"][0]["kvs"][0]["value"]), ["new", "old"]);

    fleet.command("namespace remove us --yes").assert_fails_with(1, &["--txn-scope none"]);
    assert_eq!(fleet.json("namespace set us --txn-scope none --allow clients:us")["txn_scope"], Value::Null);
    fleet.run("namespace remove us --yes");
}

#[tokio::test]
async fn each_part_needs_its_own_permission() {
    let fleet = Fleet::start("transactions-auth", 3, [0, 1, 2]);
    enable_auth(&fleet).await;
    for (name, member) in [("eu", "n0"), ("us", "n1")] {
        fleet.retry(&format!("namespace create {name} --members {member} --txn-scope bank {ROOT}"));
        for command in [
            format!("user add ada:{name}").as_str(),
            "role add teller",
            "role grant-permission teller readwrite k",
            "user grant-role ada teller",
        ] {
            fleet.run(&format!("{command} -n {name} {ROOT}"));
        }
    }
    let users = "--namespace-user eu=ada:eu --namespace-user us=ada:us";
    put_both(&fleet, users, "old").assert_success();
    put_both(&fleet, "--namespace-user uss=ada:us", "wrong").assert_fails_with(3, &["user name is empty", "not in this transaction"]);
    for home in ["eu", "us"] {
        txn(&fleet, &format!("{users} --home {home}"), &["eu: put k wrong", "us: put other wrong"])
            .assert_fails_with(1, &["permission denied"]);
    }
    assert_eq!(fleet.json(&format!("txn list {ROOT}"))["parts"], json!([]));
    assert_eq!(value_in(&fleet, "eu --user ada:eu"), "old");
    fleet.run(&format!("operator add nightly:secret --role backup {ROOT}"));
    fleet.run(&format!("backup save {} --user nightly:secret", fleet.cluster.dir().file("backup")));
}

#[tokio::test]
#[ignore = "run by `cargo xtask full matrix`"]
async fn matrix_only_an_operator_decides_a_lost_outcome() {
    let mut fleet = start_bank("n1,n2");
    let [eu, us] = ["eu", "us"].map(|name| {
        Store::open(Options { namespace: name.into(), timeout: concur_testkit::TIMEOUT, ..Options::new(fleet.endpoints()) }).unwrap()
    });
    let part = Txn { success: vec![Op::Put(Put { key: "k".into(), value: "old".into(), ..Put::default() })], ..Txn::default() };
    let reset = Transaction::new().part(&eu, part.clone()).part(&us, part).home(&us);
    assert!(matches!(reset.commit().await.unwrap(), TransactionOutcome::Committed { .. }));
    let id = new_id(&fleet, 0);
    (1..3).for_each(|i| fleet.cluster.kill(i));
    prepare_in(&fleet, "eu", &id);
    let has_state = |fleet: &Fleet, state: &str| (fleet.json("txn list -n eu")["parts"][0]["state"] == state).then_some(());
    fleet.cluster.wait_for("the part to be overdue", || has_state(&fleet, "overdue"));
    fleet.command(&format!("txn resolve {id} -n eu --abort")).assert_fails_with(1, &["only the transaction's home can decide"]);
    assert_eq!(value_in(&fleet, "eu --level eventual"), "old");
    assert!(!fleet.command("get k -n eu --timeout 1").output().unwrap().status.success());
    fleet.run("put other value -n eu");

    fleet.start_node(1);
    wait_for_warning(&fleet, "its home does not answer");
    fleet.command(&format!("txn resolve {id} -n eu --abort --timeout 3")).assert_fails_with(1, &["only the transaction's home can decide"]);
    fleet.retry("namespace recover us --yes");
    // The survivor's log may have an abort, which then counts.
    let is_decided = || fleet.json("txn list -n eu")["parts"][0]["state"] != "overdue";
    fleet.cluster.wait_for("the recovered home's answer", || is_decided().then_some(()));
    fleet.run(&format!("txn resolve {id} --abort"));
    assert_eq!(value_in(&fleet, "eu"), "old");
    assert!(matches!(reset.commit().await.unwrap(), TransactionOutcome::Committed { .. }));

    let id = new_id(&fleet, 1);
    fleet.start_node(2);
    fleet.cluster.kill(1);
    prepare_in(&fleet, "eu", &id);
    fleet.retry("namespace remove us --yes --force --wait false");
    wait_for_warning(&fleet, &format!("concur txn resolve {id} --commit"));
    fleet.command(&format!("txn resolve {id}")).assert_fails_with(1, &["in doubt"]);
    fleet.command(&format!("backup save {}", fleet.cluster.dir().file("backup"))).assert_fails_with(1, &["saved without a cut"]);
    assert_eq!(fleet.json(&format!("txn resolve {id} --commit"))["parts"], json!([{"namespace": "eu", "committed": true, "forced": true}]));
    assert_eq!(value_in(&fleet, "eu"), "new");
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_each_region_saves_its_share_of_one_cut() {
    let new_fleet = || Fleet::in_regions("transactions-cut", &["ireland", "virginia", "ohio"], "");
    let mut old = new_fleet();
    old.cluster.start_and_wait(0..3);
    old.run("namespace create eu --regions ireland --replicas 1 --txn-scope bank");
    old.run("namespace create us --regions virginia --replicas 1 --txn-scope bank");
    put_both(&old, "", "saved").assert_success();
    let (cut, [eu, us, later, expired]) =
        (old.run("backup cut"), ["eu", "us", "later", "expired"].map(|name| old.cluster.dir().file(name)));
    old.run(&format!("backup save {eu} --region ireland --cut {cut}"));
    put_both(&old, "", "later").assert_success();
    old.run(&format!("backup save {us} --region virginia --cut {cut}"));
    old.run(&format!("backup save {later} --region virginia --other-regions ireland"));
    old.run("erase k --yes -n us");
    old.command(&format!("backup save {expired} --region virginia --cut {cut}")).assert_fails_with(2, &["make a new cut"]);
    let assert_restored = |fleet: &Fleet| {
        assert_eq!(["eu", "us"].map(|name| value_in(fleet, name)), ["saved"; 2]);
        fleet.cluster.wait_for("the scope", || put_both(fleet, "", "again").output().unwrap().status.success().then_some(()));
    };

    old.command(&format!("restore us --from {us}")).assert_fails_with(64, &["eu is in the same transaction scope"]);
    old.command(&format!("restore --all --from {eu} --from {later} --yes")).assert_fails_with(3, &["--allow-mixed-cuts"]);
    old.run("namespace set us --txn-scope none --allow clients:us");
    old.run("namespace remove us --yes");
    for sources in [later.clone(), format!("{later} --from {eu}")] {
        old.command(&format!("restore --all --from {sources} --skip-existing")).assert_fails_with(3, &["--allow-mixed-cuts"]);
    }
    old.run(&format!("restore --all --from {eu} --from {us} --yes --revive-erased us"));
    assert_restored(&old);
    (0..3).for_each(|i| old.cluster.kill(i));

    let mut new = new_fleet();
    for i in 0..3 {
        new.cluster.restore_command(i, &format!("backup restore {eu} {later}")).assert_fails_with(3, &["--allow-mixed-cuts"]);
        new.cluster.restore(i, &format!("backup restore {eu} {us}"));
        new.cluster.start(i);
    }
    assert_restored(&new);
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_locks_of_a_store_that_is_restored_alone_can_be_released() {
    let mut old = start_bank("n1");
    old.run("namespace set default --txn-scope bank");
    let (id, snapshot) = (new_id(&old, 0), old.cluster.dir().file("snapshot"));
    old.cluster.kill(1);
    prepare_in(&old, "default", &id);
    old.retry("namespace set default --txn-scope none --allow clients:default --wait false");
    let has_left = || call(&old, "default", "concur/txn/begin", json!({})).to_string().contains("not in a transaction scope");
    old.cluster.wait_for("the departure", || has_left().then_some(()));
    old.run(&format!("snapshot save {snapshot}"));
    old.command(&format!("snapshot save {snapshot}.db --format etcd")).assert_fails_with(1, &["etcd's format cannot hold"]);
    ["user add root:secret", "role add root", "user grant-role root root", "auth enable"].iter().for_each(|command| drop(old.run(command)));
    // An anonymous read does not wait for the lock.
    old.command("get k").assert_fails_with(3, &["user name is empty"]);

    let mut new = Fleet::in_regions("transactions-alone", &["ohio"], "");
    new.cluster.restore(0, &format!("snapshot restore {snapshot}"));
    new.cluster.start(0);
    assert!(new.retry("txn list").contains(&id));
    new.command(&format!("txn resolve {id}")).assert_fails_with(1, &["in doubt"]);
    new.cluster.wait_for("the directory to list the store", || new.run("txn list").contains("in-doubt").then_some(()));
    new.run(&format!("txn resolve {id} --commit"));
    assert_eq!(value_in(&new, "default"), "new");
}
