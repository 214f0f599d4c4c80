//! `cargo xtask bench drive`: the Rust client's part of the benchmark of every feature.
//!
//! `tools/benchmarks/features/drivers.py` defines the protocol, and `deployment.py` beside it writes the keys that the calls read.

#[path = "../../../tests/system/registry/tally.rs"]
mod tally;

use std::error::Error;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use concur::System;
use concur_bench::{BenchError, load};
use concur_client::kv::{Compare, HistoryFilter, Put, RangeQuery, Revision, Txn};
use concur_client::typed::TypedClient;
use concur_client::{Cache, CacheOptions, ClientError, Keyspace, Level, Options, Profile, Store, Watch};

use crate::args::DriveArgs;
use tally::Tally;

/// Long enough for the largest input on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const TTL: Duration = Duration::from_secs(60);
const KEYSPACE: &str = "sharded";
const PAGE_KEYS: usize = 5000;
const FEW_KEYS: usize = 10;
const REGIONS: [&str; 9] = ["virginia", "ireland", "tokyo", "oregon", "frankfurt", "singapore", "sydney", "london", "mumbai"];

type Outcome = Result<(), Box<dyn Error>>;

/// Repeats the feature as often as each line of standard input says, until that ends.
pub(crate) fn run(args: &DriveArgs) -> Result<(), BenchError> {
    let outcome = load::build_runtime()?.block_on(answer_requests(args));
    outcome.map_err(|error| BenchError::MeasurementFailed(error.to_string()))
}

async fn answer_requests(args: &DriveArgs) -> Outcome {
    let options = Options { timeout: TIMEOUT, attempt_time_max: TIMEOUT, ..Profile::load(&args.profile)?.options()? };
    let mut driver = Driver {
        size: args.size,
        value: Bytes::from(vec![b'v'; args.size]),
        store: Store::open(options.clone())?,
        keyspace: Keyspace::open(KEYSPACE, options.clone())?,
        tally: TypedClient::open(Options { namespace: "tally".into(), ..options.clone() })?,
        cache: None,
        options,
    };

    // The client's background tasks must run while the driver waits for input.
    while let Some(line) = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await? {
        let count: usize = line?.parse()?;
        for _ in 0..count {
            Box::pin(driver.perform(&args.feature)).await?;
        }
        println!("done");
    }
    Ok(())
}

/// The clients connect at their first call, so those that a feature does not use cost nothing.
struct Driver {
    size: usize,
    value: Bytes,
    options: Options,
    store: Store,
    keyspace: Keyspace,
    tally: TypedClient<Tally>,
    cache: Option<Cache>,
}

impl Driver {
    async fn perform(&mut self, feature: &str) -> Outcome {
        let (store, keyspace) = (&self.store, &self.keyspace);
        match feature {
            "login" => _ = Store::open(self.options.clone())?.get("few/0").await?,
            "put" => _ = store.put("out/value", &self.value).await?,
            "get" => expect_count(store.get("value").await?.ok_or("the key is missing")?.value.len(), self.size)?,
            "short-range" => expect_count(store.get_prefix("few/").await?.len(), FEW_KEYS)?,
            "range" => expect_count(store.get_prefix("keys/").await?.len(), self.size)?,
            "pages" => self.read_pages(false).await?,
            "pages-backwards" => self.read_pages(true).await?,
            "txn" => _ = store.txn(conditional_puts(self.size)).await?,
            "function" => self.run_function().await?,
            "watch" => _ = store.watch(Watch::prefix("few/")).await?,
            "watch-events" => self.replay_events().await?,
            "lease" => store.lease(TTL).await?.revoke().await?,
            "lock" => store.lock("out/lock", TTL).await?.release().await?,
            "cache" => _ = store.cache("keys/", CacheOptions::default()).await?.get("keys/0000000")?,
            "idle-cache" => self.keep_cache().await?,
            "history" => _ = store.history(HistoryFilter::key("keys/0000007")).next().await?.ok_or("the key has no history")?,
            "get-at" => _ = store.get("keys/0000007").at(SystemTime::now()).await?.ok_or("the key is missing")?,
            "keyspace-login" => _ = Keyspace::open(KEYSPACE, self.options.clone())?.get_prefix("few/").await?,
            "keyspace-get" => _ = keyspace.get("few/0").await?,
            "keyspace-range" => expect_count(keyspace.get_prefix("few/").await?.len(), FEW_KEYS)?,
            "keyspace-atomic" => expect_count(keyspace.range_atomic(RangeQuery::prefix("few/")).await?.len(), FEW_KEYS)?,
            "keyspace-txn" => _ = keyspace.txn(conditional_puts(self.size)).await?,
            "keyspace-watch" => _ = keyspace.watch(Watch::prefix("few/")).await?,
            "typed-command" => _ = self.tally.execute(&7).await?,
            "typed-query" => _ = self.tally.query(Level::Strong, &7).await?,
            "compare" => _ = System::in_regions(REGIONS.iter().take(self.size)).compare(concur::strategies().iter().copied())?,
            _ => return Err(format!("the Rust driver has no feature `{feature}`").into()),
        }
        Ok(())
    }

    async fn read_pages(&self, is_backwards: bool) -> Outcome {
        let mut start = b"keys/".to_vec();
        let mut end = b"keys0".to_vec();
        let mut revision = Revision(0);
        let mut key_count = 0;
        loop {
            let call = self.store.range(&start, &end).limit(PAGE_KEYS).at_revision(revision);
            let page = if is_backwards { call.descending().await? } else { call.await? };
            key_count += page.len();

            let Some(last) = page.last().filter(|_| page.more) else { return expect_count(key_count, self.size) };
            if revision == Revision(0) {
                revision = page.revision;
            }
            if is_backwards {
                end = last.key.to_vec();
            } else {
                start = [&last.key[..], b"\0"].concat();
            }
        }
    }

    async fn run_function(&self) -> Result<(), ClientError> {
        let copy = self.store.run(|txn| async move {
            let value = txn.get("few/0").await?;
            txn.put("out/copy", value.unwrap_or_default()).await
        });
        copy.await
    }

    async fn replay_events(&self) -> Outcome {
        let mut watcher = self.store.watch(Watch::prefix("keys/").starting_at(Revision(1))).await?;
        for _ in 0..self.size {
            watcher.next().await.ok_or("the watch has ended")??;
        }
        Ok(())
    }

    /// Lets a cache confirm itself for a second.
    async fn keep_cache(&mut self) -> Outcome {
        if self.cache.is_none() {
            let options = CacheOptions { staleness_max: Duration::from_millis(200), degrade: true, ..CacheOptions::default() };
            self.cache = Some(self.store.cache("keys/", options).await?);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    }
}

fn conditional_puts(count: usize) -> Txn {
    let puts = (0..count).map(|number| Put::new(format!("out/{number}"), "value"));
    Txn::when([Compare::absent("out/absent")]).then(puts)
}

fn expect_count(actual: usize, expected: usize) -> Outcome {
    if actual == expected { Ok(()) } else { Err(format!("the call returned {actual} keys or bytes instead of {expected}").into()) }
}
