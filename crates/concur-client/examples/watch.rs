//! Watches the keys under a prefix through any member: prints the current values, then every change exactly once and in order.
//!
//! `cargo run -p concur-client --example watch [ENDPOINT...]`
//!
//! Without endpoints, the example starts an in-process cluster.

use concur_client::{Options, Store, Watch};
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

    let config = store.get_prefix("config/").await?;
    for entry in &config {
        println!("{} is {}", entry.key.escape_ascii(), entry.value.escape_ascii());
    }
    let mut changes = store.watch(Watch::prefix("config/").after(&config)).await?;

    store.put("config/colour", "blue").await?;
    store.delete("config/colour").await?;
    while let Some(change) = changes.next().await {
        let change = change?;
        let Some(value) = change.value else {
            println!("{} is deleted", change.key.escape_ascii());
            break;
        };
        println!("{} becomes {}", change.key.escape_ascii(), value.escape_ascii());
    }
    if let Some(cluster) = cluster {
        cluster.stop().await?;
    }
    Ok(())
}
