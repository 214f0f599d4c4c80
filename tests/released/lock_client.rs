//! Holds a lock with the `concur-client` of commit 0458f46 until the key `release` exists. It logs `busy` if it must wait, and its token.
//!
//! usage: lock_client ENDPOINT NAME

use concur_client::{ClientError, Level, Options, Store};
use std::time::Duration;

const TTL: Duration = Duration::from_secs(600);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = <[String; 2]>::try_from(Vec::from_iter(std::env::args().skip(1)));
    let [endpoint, name] = arguments.map_err(|_| "usage: lock_client ENDPOINT NAME")?;
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(hold(endpoint, name))?)
}

async fn hold(endpoint: String, name: String) -> Result<(), ClientError> {
    let store = Store::open(Options { timeout: Duration::from_secs(60), ..Options::new([endpoint]) })?;
    let lock = match store.try_lock(name.clone(), TTL).await? {
        Some(lock) => lock,
        None => {
            eprintln!("busy");
            store.lock(name, TTL).await?
        }
    };
    eprintln!("token {} held", lock.token());
    while store.get("release", Level::Strong).await?.value.is_none() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    lock.release().await
}
