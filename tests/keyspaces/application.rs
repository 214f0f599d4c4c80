//! The Rust application of `more_shards.py`: a bank, a watch and a leader's loop on one keyspace. It prints a line of JSON for each event.
//!
//! Its arguments are `NAME ENDPOINTS CA_FILE USER PASSWORD KEYSPACE ACCOUNT_COUNT`. An account's value is `BALANCE:VERSION`.

use concur_client::tls::{Dialer, TlsOptions, TlsPolicy};
use concur_client::{ClientError, Keyspace, Lock, LockOptions, Login, Options, TransactionView, Watch, Watcher};
use serde_json::json;
use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::time::sleep;

const ACCOUNTS: &str = "eu/account/";
const CALL_TIMEOUT: Duration = Duration::from_mins(3);
const TRANSFER_INTERVAL: Duration = Duration::from_millis(50);
const TRANSFERS_PER_SUM: u64 = 10;
const LEADER_TTL: Duration = Duration::from_secs(5);
const WRITES_PER_TERM: usize = 10;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(200);

type TaskResult = Result<(), Box<dyn Error>>;

#[derive(Clone, Copy)]
struct Account {
    balance: i64,
    version: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> TaskResult {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [name, endpoints, ca_file, user, password, keyspace, account_count] = &arguments[..] else {
        return Err("expected NAME ENDPOINTS CA_FILE USER PASSWORD KEYSPACE ACCOUNT_COUNT".into());
    };
    let tls = TlsOptions { trusted_ca_file: ca_file.into(), ..TlsOptions::default() };
    let options = Options {
        timeout: CALL_TIMEOUT,
        login: Some(Login::new(user, password)),
        dialer: Dialer::new(tls, TlsPolicy::default(), false)?,
        ..Options::new(endpoints.split(','))
    };
    let keyspace = Keyspace::open(keyspace, options)?;
    let account_count = account_count.parse()?;

    let listing = keyspace.get_prefix(ACCOUNTS).await?;
    for entry in &listing {
        print_version(&entry.key, &entry.value);
    }
    let watcher = keyspace.watch(Watch::prefix(ACCOUNTS).after(&listing)).await?;

    tokio::join!(
        report_error("watch", Box::pin(print_changes(watcher))),
        report_error("bank", Box::pin(run_bank(&keyspace, name, account_count))),
        report_error("leader", Box::pin(run_leader(&keyspace, name))),
    );
    Ok(())
}

async fn report_error(task_name: &str, task: impl Future<Output = TaskResult>) {
    if let Err(error) = task.await {
        println!("{}", json!({"error": format!("{task_name}: {error}")}));
    }
}

async fn print_changes(mut watcher: Watcher) -> TaskResult {
    while let Some(change) = watcher.next().await {
        let change = change?;
        print_version(&change.key, &change.value.ok_or("an account was deleted")?);
    }
    Ok(())
}

fn print_version(key: &[u8], value: &[u8]) {
    println!("{}", json!({"key": String::from_utf8_lossy(key), "version": parse_account(value).version}));
}

fn parse_account(value: &[u8]) -> Account {
    let text = String::from_utf8_lossy(value);
    let (balance, version) = text.split_once(':').expect("an account is BALANCE:VERSION");
    Account { balance: balance.parse().expect("a balance is a number"), version: version.parse().expect("a version is a number") }
}

async fn run_bank(keyspace: &Keyspace, name: &str, account_count: u64) -> TaskResult {
    let random_below = |limit: u64| RandomState::new().hash_one(()) % limit;
    for number in 0_u64.. {
        let payer = random_below(account_count);
        let payee = (payer + 1 + random_below(account_count - 1)) % account_count;
        let amount = 1 + random_below(9).cast_signed();

        let transfer = keyspace.run(|txn| async move {
            add_to_account(&txn, payer, -amount).await?;
            add_to_account(&txn, payee, amount).await?;
            txn.put(format!("eu/receipt/{name}/{number}"), "").await
        });
        let outcome = match transfer.await {
            Ok(()) => "committed",
            Err(ClientError::Unknown(_)) => "unknown",
            Err(error) => return Err(error.into()),
        };
        println!("{}", json!({"transfer": number, "outcome": outcome}));

        if number.is_multiple_of(TRANSFERS_PER_SUM) {
            let accounts = keyspace.get_prefix(ACCOUNTS).await?;
            let sum: i64 = accounts.iter().map(|entry| parse_account(&entry.value).balance).sum();
            println!("{}", json!({"sum": sum, "count": accounts.len()}));
        }
        sleep(TRANSFER_INTERVAL).await;
    }
    Ok(())
}

async fn add_to_account(txn: &TransactionView, index: u64, amount: i64) -> Result<(), ClientError> {
    let key = format!("{ACCOUNTS}{index}");
    let value = txn.get(&key).await?.ok_or_else(|| ClientError::Refused(format!("{key} does not exist").into()))?;
    let Account { balance, version } = parse_account(&value);
    txn.put(&key, format!("{}:{}", balance + amount, version + 1)).await
}

async fn run_leader(keyspace: &Keyspace, name: &str) -> TaskResult {
    loop {
        let lead = keyspace.lead("eu/{leader}", name, LockOptions::new(LEADER_TTL), |lock| async move {
            let result = run_term(keyspace, &lock).await;
            if let Err(error) = &result
                && !error.is_lock_lost()
                && !matches!(error, ClientError::Unknown(_))
            {
                println!("{}", json!({"error": format!("leader: {error}")}));
            }
            result
        });
        lead.await?;
        sleep(CAMPAIGN_INTERVAL).await;
    }
}

async fn run_term(keyspace: &Keyspace, lock: &Lock) -> Result<(), ClientError> {
    let token = lock.token();
    println!("{}", json!({"token": [token.epoch, token.revision]}));

    for _ in 0..WRITES_PER_TERM {
        let write = keyspace.run(|txn| async move {
            txn.require(lock).await?;
            let previous = txn.get("eu/fence").await?;
            txn.put("eu/fence", token.to_string()).await?;
            Ok::<_, ClientError>(previous.unwrap_or_default())
        });
        let previous = write.await?;
        println!("{}", json!({"fence": [token.epoch, token.revision], "previous": String::from_utf8_lossy(&previous)}));
        sleep(WRITE_INTERVAL).await;
    }
    Ok(())
}
