//! The Rust examples of `docs/build/rust.md`, `docs/concepts/consistency.md` and `docs/build/locks.md`.
//!
//! `cargo run -p concur-client --example manual`
//!
//! The example starts an in-process cluster. `sdk/python/tests/client/test_manual.py` compares it with the pages.

use concur_client::kv::{Compare, Op, Put, Relation, Target, Txn};
use concur_client::{ClientError, Level, LockOptions, Options, Store, Watch};
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = concur::System::default().concur().await?;
    cluster.ready().await?;
    let endpoints = cluster.members().iter().map(|member| member.client_addresses()[0].to_string());

    let options = Options { namespace: "default".into(), ..Options::new(endpoints) };
    let store = Store::open(options.clone())?;

    store.put("order/1", "book").await?;
    let order = store.get("order/1", Level::Strong).await?.value.ok_or("no such order")?;
    let orders = store.get_prefix("order/", Level::Strong).await?.value;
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

    let target = Target::Mod(order.mod_revision);
    let unchanged = Compare { key: order.key, range_end: "".into(), relation: Relation::Equal, target };
    let put = Op::Put(Put { key: "order/1".into(), value: "lamp".into(), ..Put::default() });
    let result = store.txn(Txn { compare: vec![unchanged], success: vec![put], failure: vec![] }).await?;
    println!("{}", result.value.succeeded); // true

    let revision = u64::try_from(orders.revision.0)? + 1;
    let mut watch = store.watch(Watch { revision, ..Watch::prefix("order/") }).await?;
    println!("{}", watch.next_retrying().await?[0].key.escape_ascii()); // order/1

    let lease = store.lease(Duration::from_secs(10)).await?;
    store.put_with(Put { key: "worker/7".into(), value: "idle".into(), lease: lease.id(), ..Put::default() }).await?;
    lease.revoke().await?;

    store.put("colour", "green").await?;
    let token = store.client().token().to_string();
    let reader = Store::open(options)?;
    reader.client().merge_token(&token.parse()?)?;
    let colour = reader.get("colour", Level::Causal).await?.value.ok_or("no colour")?;
    println!("{}", colour.value.escape_ascii()); // green

    let lock = store.acquire("report", LockOptions::new(Duration::from_secs(10))).await?;
    let publish = Op::Put(Put { key: "published".into(), value: lock.token().to_string().into(), ..Put::default() });
    let fenced = store.txn(Txn { compare: lock.sequencer().guard(), success: vec![publish], failure: vec![] }).await?;
    println!("{}", fenced.value.succeeded); // true
    lock.release().await?;

    Ok(cluster.stop().await?)
}
