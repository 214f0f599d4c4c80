//! The scenarios' driver for `concur-client`. `../README.md` defines the protocol.

use bytes::Bytes;
use concur_client::kv::{Compare, Op, Put, Relation, Target, Txn};
use concur_client::tls::{Dialer, TlsOptions, TlsPolicy};
use concur_client::{Change, ClientError, Freshness, Lock, Login, Options, Store, Watch, Watcher};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::error::Error;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut driver = Driver::default();
    // Renewals must run while the driver waits for input.
    while let Some(line) = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await? {
        let reply = Box::pin(driver.handle_request(&serde_json::from_str(&line?)?)).await.unwrap_or_else(|error| {
            let kind = match error.downcast_ref::<ClientError>() {
                Some(ClientError::Unknown(_)) => "unknown",
                Some(ClientError::Compacted { .. }) => "compacted",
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
    changes: VecDeque<Change>,
    lock: Option<Lock>,
}

impl Driver {
    async fn handle_request(&mut self, request: &Value) -> Result<Value, Box<dyn Error>> {
        let text = |name: &str| request[name].as_str().unwrap_or_default().to_owned();
        let number = |name: &str| request[name].as_u64().unwrap_or_default();
        let decode = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
        let store = self.store.clone().ok_or("not connected");
        match text("op").as_str() {
            "connect" => {
                let mut options = Options {
                    endpoints: serde_json::from_value(request["endpoints"].clone())?,
                    namespace: text("namespace"),
                    pin_namespace: true,
                    timeout: Duration::from_millis(number("timeout_ms")),
                    login: request["user"].as_str().map(|user| Login::new(user, text("password"))),
                    ..Options::default()
                };
                if let Some(path) = request["ca_file"].as_str() {
                    let tls = TlsOptions { trusted_ca_file: path.into(), ..TlsOptions::default() };
                    options.dialer = Dialer::new(tls, TlsPolicy::default(), false)?;
                }
                self.store = Some(Store::open(options)?);
            }
            "put" => return Ok(json!({"revision": store?.put(text("key"), text("value")).await?.value.revision.0})),
            "get" => {
                let entry = store?.get(text("key"), text("level").parse::<Freshness>()?).await?.value;
                let (value, version) = entry.map_or((None, 0), |entry| (Some(decode(entry.value)), entry.version));
                return Ok(json!({"value": value, "version": version}));
            }
            "swap" => {
                let target = Target::Version(number("version").try_into()?);
                let compare = Compare { key: text("key").into(), range_end: Bytes::new(), relation: Relation::Equal, target };
                let put = Op::Put(Put { key: text("key").into(), value: text("value").into(), ..Put::default() });
                let reply = store?.txn(Txn { compare: vec![compare], success: vec![put], failure: Vec::new() }).await?;
                return Ok(json!({"succeeded": reply.value.succeeded}));
            }
            "token" => return Ok(json!({"token": store?.client().token().to_string()})),
            "merge_token" => store?.client().merge_token(&text("token").parse::<concur_client::ReadToken>()?)?,
            "watch" => {
                self.changes.clear();
                self.watcher = Some(store?.watch(Watch { revision: number("revision"), ..Watch::prefix(text("prefix")) }).await?);
            }
            "next" => loop {
                if let Some(change) = self.changes.pop_front() {
                    return Ok(json!({"key": decode(change.key), "value": change.value.map(decode), "revision": change.revision}));
                }
                self.changes = self.watcher.as_mut().ok_or("no watch")?.next_retrying().await?.into();
            },
            "lock" => {
                let token = self.lock.insert(store?.lock(text("name"), Duration::from_secs(number("ttl_s"))).await?).token();
                return Ok(json!({"token": [token.epoch, token.revision]}));
            }
            "held" => return Ok(json!({"held": self.lock.as_ref().is_some_and(Lock::is_held)})),
            "unlock" => self.lock.take().ok_or("no lock")?.release().await?,
            other => return Err(format!("unknown operation `{other}`").into()),
        }
        Ok(json!({}))
    }
}
