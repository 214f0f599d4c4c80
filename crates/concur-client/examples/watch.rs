//! Watches the keys under a prefix through any member: prints the current values, then every change exactly once and in order.
//!
//! `cargo run -p concur-client --example watch [ENDPOINT...]`
//!
//! Without endpoints, the example starts an in-process cluster.

use concur_client::kv::RangeQuery;
use concur_client::{Level, Options, Store, Watch};
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    let cluster = if endpoints.is_empty() { Some(concur::System::default().concur().await?) } else { None };
    for member in cluster.iter().flat_map(|cluster| cluster.members()) {
        endpoints.push(member.client_addresses()[0].to_string());
    }
    let store = Store::open(Options { timeout: Duration::from_secs(30), ..Options::new(endpoints) })?;
    store.put("config/colour", "green").await?;

    // All keys with the prefix `config/`: the range end is the prefix with its last byte incremented.
    let (key, range_end) = ("config/", "config0");
    let initial_range =
        store.range(Level::Strong, RangeQuery { key: key.into(), range_end: range_end.into(), ..RangeQuery::default() }).await?.value;
    for kv in &initial_range.kvs {
        println!("{} is {}", String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value));
    }
    let next_revision = u64::try_from(initial_range.revision.0)? + 1;
    let mut watcher =
        store.watch(Watch { key: key.into(), range_end: range_end.into(), revision: next_revision, ..Watch::default() }).await?;

    store.put("config/colour", "blue").await?;
    store.delete("config/colour").await?;
    let mut remaining_count = 2;
    while remaining_count > 0 {
        for change in watcher.next().await? {
            match change.value {
                Some(value) => println!("{} becomes {}", String::from_utf8_lossy(&change.key), String::from_utf8_lossy(&value)),
                None => println!("{} is deleted", String::from_utf8_lossy(&change.key)),
            }
            remaining_count -= 1;
        }
    }
    if let Some(cluster) = cluster {
        cluster.stop().await?;
    }
    Ok(())
}
