//! The Rust examples of `docs/build/rust.md`, `docs/concepts/consistency.md` and `docs/build/locks.md`.
//!
//! `cargo run -p concur-client --example manual`
//!
//! The example starts an in-process cluster. `sdk/python/tests/client/test_manual.py` compares it with the pages.

use concur_client::kv::{Compare, HistoryFilter, Put, Txn};
use concur_client::{ClientError, Level, LockOptions, Options, Store, Watch};
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = concur::System::default().concur().await?;
    cluster.ready().await?;
    let endpoints = cluster.members().iter().map(|member| member.client_addresses()[0].to_string());

    let options = Options::new(endpoints);
    let store = Store::open(options.clone())?;

    store.put("order/1", "book").await?;
    store.put("session/7", "ada").ttl(Duration::from_mins(30)).await?;
    let order = store.get("order/1").await?.ok_or("no such order")?;
    let orders = store.get_prefix("order/").level(Level::Causal).await?;
    println!("{} {}", order.value.escape_ascii(), orders.count); // book 1

    let register = store.run(|txn| async move {
        let is_free = txn.get("name/ada").await?.is_none();
        if is_free {
            txn.put("name/ada", "user/7").await?;
            txn.put("user/7", "ada").await?;
        }
        Ok::<_, ClientError>(is_free)
    });
    println!("{}", register.await?); // true

    let result = store.txn(Txn::when([Compare::unchanged(&order)]).then([Put::new("order/1", "lamp")])).await?;
    println!("{}", result.succeeded); // true

    let mut changes = store.watch(Watch::prefix("order/").after(&orders)).await?;
    if let Some(change) = changes.next().await {
        println!("{}", change?.key.escape_ascii()); // order/1
    }

    let since_read = HistoryFilter::prefix("order/").since(orders.revision);
    let mut pages = store.history(since_read.clone());
    while let Some(changes) = pages.next().await? {
        println!("{}", changes.len()); // 1
    }
    let earlier = store.get("order/1").at(orders.revision).await?.ok_or("no such order")?;
    println!("{}", earlier.value.escape_ascii()); // book

    let plan = store.plan_revert(since_read).await?;
    println!("{}", plan.apply().await?.write_count()); // 1

    let lease = store.lease(Duration::from_secs(10)).await?;
    store.put("worker/7", "idle").lease(lease.id()).await?;
    lease.revoke().await?;

    store.put("colour", "green").await?;
    let token = store.token().to_string();
    let reader = Store::open(options)?;
    reader.merge_token(&token.parse()?)?;
    let colour = reader.get("colour").level(Level::Causal).await?.ok_or("no colour")?;
    println!("{}", colour.value.escape_ascii()); // green

    let lock = store.acquire("report", LockOptions::new(Duration::from_secs(10))).await?;
    let publish = Put::new("published", lock.token().to_string());
    let fenced = store.txn(Txn::when(lock.sequencer().guard()).then([publish])).await?;
    println!("{}", fenced.succeeded); // true
    lock.release().await?;

    Ok(cluster.stop().await?)
}
