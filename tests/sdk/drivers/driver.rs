//! The scenarios' driver for `concur-client`. `../README.md` defines the protocol.

use bytes::Bytes;
use concur_client::kv::{Compare, Op, Put, RangeQuery, Relation, Revision, Target, Txn};
use concur_client::tls::{Dialer, TlsOptions, TlsPolicy};
use concur_client::{
    Cache, CacheOptions, ClientError, Keyspace, Level, Lock, LockOptions, Login, Options, Store, TransactionView, Watch, Watcher,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

/// The pause between an application's writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut driver = Driver::default();
    // Renewals must run while the driver waits for input.
    while let Some(line) = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await? {
        let reply = Box::pin(driver.handle_cancellable(&serde_json::from_str(&line?)?)).await.unwrap_or_else(|error| {
            let kind = match error.downcast_ref::<ClientError>() {
                Some(ClientError::Unknown(_)) => "unknown",
                Some(ClientError::Compacted { .. }) => "compacted",
                _ if error.is::<tokio::time::error::Elapsed>() => "cancelled",
                _ => "failed",
            };
            json!({"error": kind, "message": error.to_string()})
        });
        println!("{reply}");
    }
    Ok(())
}

#[derive(Default)]
struct Driver {
    store: Option<Store>,
    watcher: Option<Watcher>,
    lock: Option<Lock>,
    keyspace: Option<Keyspace>,
    keyspace_watcher: Option<Watcher>,
    application: Option<Application>,
}

impl Driver {
    async fn handle_cancellable(&mut self, request: &Value) -> Result<Value, Box<dyn Error>> {
        let time_limit = request["cancel_ms"].as_u64().map_or(Duration::MAX, Duration::from_millis);
        tokio::time::timeout(time_limit, Box::pin(self.handle_request(request))).await?
    }

    async fn handle_request(&mut self, request: &Value) -> Result<Value, Box<dyn Error>> {
        let text = |name: &str| request[name].as_str().unwrap_or_default().to_owned();
        let number = |name: &str| request[name].as_u64().unwrap_or_default();
        let store = self.store.clone().ok_or("not connected");
        match text("op").as_str() {
            "connect" => {
                let mut options = Options {
                    endpoints: serde_json::from_value(request["endpoints"].clone())?,
                    namespace: text("namespace"),
                    // Python and Go report a restore by failing one call. Only an application, which connects lazily, must continue.
                    pin_namespace: request["lazy"] != true,
                    lazy: request["lazy"] == true,
                    timeout: Duration::from_millis(number("timeout_ms")),
                    login: request["user"].as_str().map(|user| Login::new(user, text("password"))),
                    ..Options::default()
                };
                if let Some(path) = request["ca_file"].as_str() {
                    let tls = TlsOptions { trusted_ca_file: path.into(), ..TlsOptions::default() };
                    options.dialer = Dialer::new(tls, TlsPolicy::default(), false)?;
                }
                match request["keyspace"].as_str() {
                    Some(name) => self.keyspace = Some(Keyspace::open(name, options)?),
                    None => self.store = Some(Store::open(options)?),
                }
            }
            "put" => return Ok(json!({"revision": store?.put(text("key"), text("value")).await?.revision.0})),
            "get" => {
                let entry = store?.get(text("key")).level(text("level").parse::<Level>()?).await?;
                let (value, version) = entry.map_or((None, 0), |entry| (Some(decode(entry.value)), entry.version));
                return Ok(json!({"value": value, "version": version}));
            }
            "swap" => return Ok(json!({"succeeded": store?.txn(swap(vec![text("key")], request)).await?.succeeded})),
            "token" => return Ok(json!({"token": store?.client().token().to_string()})),
            "merge_token" => store?.client().merge_token(&text("token").parse::<concur_client::ReadToken>()?)?,
            "watch" => {
                let watch = Watch::prefix(text("prefix")).starting_at(Revision(number("revision").cast_signed()));
                self.watcher = Some(store?.watch(watch).await?);
            }
            "next" => {
                let change = self.watcher.as_mut().ok_or("no watch")?.next().await.ok_or("the watch has ended")??;
                return Ok(json!({"key": decode(change.key), "value": change.value.map(decode), "revision": change.revision.0}));
            }
            "lock" => {
                let token = self.lock.insert(store?.lock(text("name"), Duration::from_secs(number("ttl_s"))).await?).token();
                return Ok(json!({"token": [token.epoch, token.revision]}));
            }
            "start_application" => {
                self.application = Some(Application::start(&store?, &text("name"), Duration::from_secs(number("ttl_s"))))
            }
            "application" => return Ok(self.application.as_ref().ok_or("no application")?.report()),
            "close" => *self = Self::default(),
            "held" => return Ok(json!({"held": self.lock.as_ref().is_some_and(Lock::is_held)})),
            "unlock" => self.lock.take().ok_or("no lock")?.release().await?,
            _ => return Box::pin(self.handle_keyspace_request(request)).await,
        }
        Ok(json!({}))
    }

    async fn handle_keyspace_request(&mut self, request: &Value) -> Result<Value, Box<dyn Error>> {
        let text = |name: &str| request[name].as_str().unwrap_or_default().to_owned();
        let keyspace = self.keyspace.as_ref().ok_or("no keyspace");
        match text("op").as_str() {
            "keyspace_put" => drop(keyspace?.put(text("key"), text("value")).await?),
            "keyspace_get" => {
                let entry = keyspace?.get(text("key")).await?;
                return Ok(json!({"value": entry.map(|entry| decode(entry.value))}));
            }
            "keyspace_delete" => return Ok(json!({"count": keyspace?.delete_prefix(text("prefix")).await?.deleted})),
            "keyspace_swap" => {
                let txn = swap(serde_json::from_value(request["keys"].clone())?, request);
                return Ok(json!({"succeeded": keyspace?.txn(txn).await?.succeeded}));
            }
            "keyspace_run" => return keyspace?.run(|txn| Box::pin(write_if_found(txn, request))).await,
            "keyspace_range" => {
                let query = RangeQuery { key: text("key").into(), range_end: text("end").into(), ..RangeQuery::default() };
                let mut entries = Vec::new();
                if request["atomic"] == true {
                    entries.extend(keyspace?.range_atomic(query).await?.kvs);
                } else {
                    let mut pages = keyspace?.pages(Level::Strong, query, 2).await?;
                    while let Some(page) = pages.next().await? {
                        entries.extend(page);
                    }
                }
                return Ok(json!({"keys": Vec::from_iter(entries.into_iter().map(|entry| decode(entry.key)))}));
            }
            "keyspace_watch" => {
                let watch = Watch::prefix(text("prefix"));
                self.keyspace_watcher = Some(match request["cursor"].as_str() {
                    Some(cursor) => keyspace?.watch(watch.after(cursor.parse::<concur_client::WatchCursor>()?)).await?,
                    None => keyspace?.watch(watch).await?,
                });
            }
            "keyspace_next" => {
                let watcher = self.keyspace_watcher.as_mut().ok_or("no watch")?;
                let change = watcher.next().await.ok_or("the watch has ended")??;
                return Ok(json!({"key": decode(change.key), "value": change.value.map(decode), "cursor": watcher.cursor().to_string()}));
            }
            other => return Err(format!("unknown operation `{other}`").into()),
        }
        Ok(json!({}))
    }
}

/// The background tasks of a service that must outlast outages, recoveries and restores.
struct Application {
    name: String,
    progress: Arc<Mutex<Progress>>,
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct Progress {
    put_count: u64,
    put_error_count: u64,
    cache: Option<Cache>,
    tokens: Vec<[u64; 2]>,
    guarded_write_count: u64,
    ended: Vec<String>,
}

#[derive(Clone)]
struct Task {
    store: Store,
    name: String,
    ttl: Duration,
    progress: Arc<Mutex<Progress>>,
}

impl Application {
    fn start(store: &Store, name: &str, ttl: Duration) -> Self {
        let task = Task { store: store.clone(), name: name.into(), ttl, progress: Arc::default() };
        let mut tasks = JoinSet::new();
        tasks.spawn(task.clone().count());
        tasks.spawn(task.clone().cache());
        tasks.spawn(task.clone().lead());
        tasks.spawn(task.clone().register());
        Self { name: task.name, progress: task.progress, _tasks: tasks }
    }

    fn report(&self) -> Value {
        let progress = self.progress.lock().unwrap();
        let mut ended = progress.ended.clone();
        let cached = match progress.cache.as_ref().map(|cache| cache.get(format!("{}/config/marker", self.name))) {
            Some(Ok(cached)) => cached.value.map(decode),
            Some(Err(error)) if !error.is_transient() => {
                ended.push(format!("cache: {error}"));
                None
            }
            _ => None,
        };
        json!({
            "puts": progress.put_count,
            "put_errors": progress.put_error_count,
            "cached": cached,
            "tokens": progress.tokens,
            "guarded_writes": progress.guarded_write_count,
            "ended": ended,
        })
    }
}

impl Task {
    async fn count(self) {
        for number in 0..u64::MAX {
            match self.store.put(format!("{}/counter", self.name), number.to_string()).await {
                Ok(_) => self.record(|progress| progress.put_count += 1),
                Err(_) => self.record(|progress| progress.put_error_count += 1),
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    async fn cache(self) {
        match self.store.cache(format!("{}/config/", self.name), CacheOptions::default()).await {
            Ok(cache) => self.record(|progress| progress.cache = Some(cache)),
            Err(error) => self.record(|progress| progress.ended.push(format!("cache: {error}"))),
        }
    }

    async fn lead(self) {
        let election = format!("{}/leader", self.name);
        let result = self.store.lead(election, "rust", LockOptions::new(self.ttl), |leader| self.work(leader)).await;
        self.record(|progress| progress.ended.push(format!("leader: {result:?}")));
    }

    async fn work(&self, leader: Arc<Lock>) -> Result<(), ClientError> {
        let token = leader.token();
        self.record(|progress| progress.tokens.push([token.epoch, token.revision]));

        let leader = &leader;
        loop {
            let write = self.store.run(|txn| async move {
                txn.require(leader).await?;
                txn.put(format!("{}/work", self.name), token.to_string()).await
            });
            write.await?;
            self.record(|progress| progress.guarded_write_count += 1);
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    async fn register(self) {
        let service = self.store.service(&format!("{}/service", self.name));
        match service.register("one", "here", self.ttl).await {
            Ok(_registration) => std::future::pending().await,
            Err(error) => self.record(|progress| progress.ended.push(format!("registration: {error}"))),
        }
    }

    fn record(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock().unwrap());
    }
}

async fn write_if_found(txn: TransactionView, request: &Value) -> Result<Value, Box<dyn Error>> {
    let text = |name: &str| request[name].as_str().unwrap_or_default().to_owned();
    let found = if text("prefix").is_empty() { txn.range(text("key"), "", 0).await? } else { txn.get_prefix(text("prefix")).await? };

    if (request["min"].as_u64()..=request["max"].as_u64()).contains(&Some(found.len() as u64)) {
        let amounts: BTreeMap<String, i64> = serde_json::from_value(request["add"].clone())?;
        let values = txn.get_many(amounts.keys().cloned()).await?;
        for ((key, amount), value) in amounts.into_iter().zip(values) {
            let balance: i64 = value.map_or(Ok(0), |value| decode(value).parse())?;
            txn.put(key, (balance + amount).to_string()).await?;
        }
        for key in serde_json::from_value::<Vec<String>>(request["delete"].clone())? {
            txn.delete(key).await?;
        }
    }
    Ok(json!({"found": Value::from_iter(found.into_iter().map(|(key, value)| (decode(key), decode(value))))}))
}

/// Writes the request's value to the keys, if they all have its version.
fn swap(keys: Vec<String>, request: &Value) -> Txn {
    let (mut txn, value) = (Txn::default(), Bytes::from(request["value"].as_str().unwrap_or_default().to_owned()));
    for key in keys.into_iter().map(Bytes::from) {
        let target = Target::Version(request["version"].as_i64().unwrap_or_default());
        txn.compare.push(Compare { key: key.clone(), range_end: Bytes::new(), relation: Relation::Equal, target });
        txn.success.push(Op::Put(Put { key, value: value.clone(), ..Put::default() }));
    }
    txn
}

fn decode(bytes: Bytes) -> String {
    String::from_utf8_lossy(&bytes).into_owned()
}
