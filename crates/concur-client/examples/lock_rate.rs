//! Measures acquisitions of one exclusive lock per second, with one client and with eight.
//!
//! `cargo run --release --example lock_rate [ENDPOINT...]`
//!
//! Without endpoints, the example starts an in-process cluster.

use concur_client::{ClientError, Options, Store};
use std::time::{Duration, Instant};

const DURATION: Duration = Duration::from_secs(if cfg!(debug_assertions) { 1 } else { 5 });
const TTL: Duration = Duration::from_secs(30);

async fn count_acquisitions(store: Store, end: Instant) -> Result<u32, ClientError> {
    let mut count = 0;
    while Instant::now() < end {
        store.lock("locks/rate", TTL).await?.release().await?;
        count += 1;
    }
    Ok(count)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    let cluster = if endpoints.is_empty() { Some(concur::System::default().concur().await?) } else { None };
    endpoints.extend(cluster.iter().flat_map(|cluster| cluster.members()).map(|member| member.client_addresses()[0].to_string()));
    let options = Options { timeout: TTL, ..Options::new(endpoints) };
    // Wait for a leader before measuring.
    Store::open(options.clone())?.lock("locks/rate", TTL).await?.release().await?;
    for (label, client_count) in [("uncontended", 1), ("contended", 8)] {
        let (start, mut clients) = (Instant::now(), tokio::task::JoinSet::new());
        for _ in 0..client_count {
            clients.spawn(count_acquisitions(Store::open(options.clone())?, start + DURATION));
        }
        let count = clients.join_all().await.into_iter().sum::<Result<u32, _>>()?;
        println!("{label}: {:.0} acquisitions per second", f64::from(count) / start.elapsed().as_secs_f64());
    }
    if let Some(cluster) = cluster {
        cluster.stop().await?;
    }
    Ok(())
}
