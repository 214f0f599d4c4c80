//! A bad deployment on the cluster of `concur init`: one command names its author, and another undoes it.

use super::{Operator, free_peer_port};
use crate::files_contain;
use concur_client::kv::{Put, Txn};
use concur_client::{ClientError, Keyspace, Login, Options, Profile};
use concur_testkit::{CommandExt, TIMEOUT, TempDir};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const SETTING_COUNT: usize = 2000;
const ACCOUNT_COUNT: u64 = 8;
const ERASED_KEY: &str = "shop/customer/forget-me";

fn options_of(operator: &Operator, user: &str) -> Options {
    let profile = Profile::load(operator.dir.join("prod/client.toml")).unwrap().options().unwrap();
    Options { login: Some(Login::new(user, "secret")), timeout: TIMEOUT, ..profile }
}

async fn write_settings(shop: &Keyspace, value: &str) {
    let keys = Vec::from_iter((0..SETTING_COUNT).map(|number| format!("shop/setting/{number:04}")));
    for chunk in keys.chunks(100) {
        assert!(shop.txn(Txn::default().then(chunk.iter().map(|key| Put::new(key, value)))).await.unwrap().succeeded);
    }
}

/// Moves 1 from each account to the next, until it is stopped. Returns the number of transfers.
#[tokio::main(flavor = "current_thread")]
async fn run_bank(options: Options, is_stopped: Arc<AtomicBool>) -> u64 {
    let shop = Keyspace::open("shop", options).unwrap();
    let mut count = 0;
    while !is_stopped.load(Ordering::Relaxed) {
        let transfer = shop.run(move |txn| async move {
            for (number, change) in [(count, -1), (count + 1, 1)] {
                let key = format!("shop/bank/{}", number % ACCOUNT_COUNT);
                let balance = txn.get(&key).await?.map_or(0, |value| parse_balance(&value));
                txn.put(&key, (balance + change).to_string()).await?;
            }
            Ok::<_, ClientError>(())
        });
        transfer.await.unwrap();
        count += 1;
    }
    count
}

fn parse_balance(value: &[u8]) -> i64 {
    str::from_utf8(value).unwrap().parse().unwrap()
}

#[tokio::test]
#[ignore = "slow; `cargo xtask full recipes` runs it"]
async fn overwrites_are_traced_and_reverted_beside_a_bank_and_an_erasure() {
    let operator = Operator { dir: TempDir::new("history") };
    let hosts = [(); 3].map(|()| format!("127.0.0.1:{}", free_peer_port())).join(",");
    let commands = operator.next_commands(&format!("init --out prod --hosts {hosts}"));
    let _nodes = Vec::from_iter(commands[..3].iter().map(|line| operator.start(line)));
    operator.command(&commands[3]).assert_success();
    operator.retry(&commands[4]);

    let root = |line: &str| operator.command(&format!("{line} --client-profile prod/client.toml"));
    root("keyspace create shop").assert_success();
    root("keyspace add-route shop shop/ --shards 4").assert_success();
    root("role add writer --keyspace shop").assert_success();
    root("role grant-permission writer readwrite shop/ --prefix --keyspace shop").assert_success();
    for user in ["deployer", "teller"] {
        root(&format!("user add {user}:secret --keyspace shop")).assert_success();
        root(&format!("user grant-role {user} writer --keyspace shop")).assert_success();
    }

    let open_as = |user: &str| Keyspace::open("shop", options_of(&operator, user)).unwrap();
    write_settings(&open_as("teller"), "good").await;
    root(&format!("put {ERASED_KEY} Ada --keyspace shop")).assert_success();
    assert!(files_contain(&operator.dir.join("prod/nodes"), ERASED_KEY), "the search must be able to find the key");

    let is_stopped = Arc::new(AtomicBool::new(false));
    let (bank_options, bank_stop) = (options_of(&operator, "teller"), is_stopped.clone());
    let bank = std::thread::spawn(move || run_bank(bank_options, bank_stop));
    write_settings(&open_as("deployer"), "bad").await;
    root("put shop/setting/0007 hotfix --keyspace shop").assert_success();
    root(&format!("erase {ERASED_KEY} --keyspace shop --yes")).assert_success();

    let history = root("history shop/ --prefix --since 1h --keyspace shop").json_output();
    let keys_by =
        |name: &str| history["authors"].as_array().unwrap().iter().find(|row| row["author"] == name).map(|row| row["keys"].clone());
    assert_eq!(keys_by("deployer"), Some(Value::from(SETTING_COUNT)), "{history}");
    assert_eq!(keys_by("operator:root"), Some(Value::from(1)), "{history}");

    root("revert shop/ --to 1h --by root --keyspace shop --yes").assert_fails_with(3, &["deployer, teller, operator:root"]);
    let revert = "revert shop/ --to 1h --by deployer --keyspace shop";
    root(revert).assert_fails_with(64, &["nothing was changed", "--yes"]);
    let summary = root(&format!("{revert} --yes")).json_output();
    is_stopped.store(true, Ordering::Relaxed);
    assert!(bank.join().unwrap() > 0);

    // The deployment's transaction with the fixed key stays whole, until a revert per key is asked for.
    assert_eq!(summary["restored"], SETTING_COUNT - 100, "{summary}");
    assert_eq!(summary["written_since"], 1, "{summary}");
    assert_eq!(summary["kept_transaction"], 99, "{summary}");
    assert_eq!(root(&format!("{revert} --per-key --yes")).json_output()["restored"], 99);

    let teller = open_as("teller");
    let read = async |prefix: &str| teller.get_prefix(prefix).await.unwrap();
    assert_eq!(read("shop/setting/").await.iter().filter(|setting| setting.value == "good").count(), SETTING_COUNT - 1);
    assert_eq!(read("shop/setting/0007").await[0].value, "hotfix");
    assert_eq!(read("shop/bank/").await.iter().map(|account| parse_balance(&account.value)).sum::<i64>(), 0);
    assert_eq!(read("shop/customer/").await.count, 0);
    assert!(!files_contain(&operator.dir.join("prod/nodes"), ERASED_KEY));
}
