//! Embeds a replicated key-value store in one process: three members, each with its own log, and no sockets.
//!
//! cargo run -p concur --example embedded_store

use concur::watch::Watch;
use concur::{DecisionMaking, Network, System};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Without a data directory, the logs go to a temporary directory that is removed when the cluster stops.
    let system = System { network: Network::InProcess, decision_making: DecisionMaking::RAFT, ..System::default() };
    let cluster = system.concur().await?;
    cluster.ready().await?;

    let writer = cluster.members()[0].store("default").ok_or("the first member does not host the namespace `default`")?;
    let reader = cluster.members()[2].store("default").ok_or("the third member does not host the namespace `default`")?;
    let mut events = reader.watch(Watch { key: "jobs/1".into(), ..Watch::default() }).await?;

    writer.put("jobs/1", "paint the fence").await?;
    writer.put_bytes("pixel", vec![0xff, 0x00, 0x7f]).await?;
    let change = events.next().await?.remove(0);
    println!("revision {}: {:?}, received by another member", change.revision, change.value);
    assert_eq!(change.value.as_deref(), Some(&b"paint the fence"[..]));
    assert_eq!(reader.get("jobs/1").await?.as_deref(), Some(&b"paint the fence"[..]));

    assert!(writer.delete("jobs/1").await?);
    assert_eq!(reader.get("jobs/1").await?, None);
    assert_eq!(reader.get_bytes("pixel").await?.as_deref(), Some(&[0xff, 0x00, 0x7f][..]));
    cluster.stop().await?;
    Ok(())
}
