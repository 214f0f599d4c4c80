//! Two clients compete for a lock. The holder presents its fencing token to the protected resource, which rejects older tokens.
//!
//! `cargo run -p concur-client --example lock [ENDPOINT...]`
//!
//! Without endpoints, the example starts an in-process cluster.

use concur_client::{FencingToken, Options, Store};
use std::time::Duration;

/// The protected resource, such as a disk or a remote service.
#[derive(Default)]
struct Printer {
    newest_token: Option<FencingToken>,
}

impl Printer {
    fn print(&mut self, token: FencingToken, text: &str) -> Result<(), String> {
        if self.newest_token.is_some_and(|newest_token| token < newest_token) {
            return Err(format!("fencing token {token} is stale: another client holds the lock"));
        }
        self.newest_token = Some(token);
        println!("{token}: {text}");
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    let cluster = if endpoints.is_empty() { Some(concur::System::default().concur().await?) } else { None };
    for member in cluster.iter().flat_map(|cluster| cluster.members()) {
        endpoints.push(member.client_addresses()[0].to_string());
    }
    let options = Options { timeout: Duration::from_secs(30), ..Options::new(endpoints) };
    let (ann, bob) = (Store::open(options.clone())?, Store::open(options)?);
    let mut printer = Printer::default();

    // If Ann's process dies, another client can acquire the lock after ten seconds.
    let ann = ann.lock("locks/printer", Duration::from_secs(10)).await?;
    printer.print(ann.token(), "Ann was here")?;
    assert!(bob.try_lock("locks/printer", Duration::from_secs(10)).await?.is_none());

    let stale_token = ann.token();
    let acquisition = bob.lock("locks/printer", Duration::from_secs(10));
    let (release_result, bob) = tokio::join!(ann.release(), acquisition);
    (release_result?, assert!(stale_token < bob.as_ref().map_err(Clone::clone)?.token()));
    let bob = bob?;
    printer.print(bob.token(), "and so was Bob")?;

    // If Ann's process had been paused while her lock expired, the fencing token would stop her here.
    assert!(printer.print(stale_token, "Ann again").is_err());
    bob.release().await?;
    if let Some(cluster) = cluster {
        cluster.stop().await?;
    }
    Ok(())
}
