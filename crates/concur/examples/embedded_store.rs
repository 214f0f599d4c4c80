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
    let mut changes = reader.watch(Watch::key("jobs/1")).await?;

    writer.put("jobs/1", "paint the fence").await?;
    writer.put("pixel", [0xff, 0x00, 0x7f]).await?;
    let change = changes.next().await.ok_or("the watch has ended")??;
    println!("revision {}: {:?}, received by another member", change.revision, change.value);
    assert_eq!(change.value.ok_or("the job was deleted")?, "paint the fence");
    assert_eq!(reader.get("jobs/1").await?.ok_or("no job")?.value, "paint the fence");

    assert_eq!(writer.delete("jobs/1").await?.deleted, 1);
    assert_eq!(reader.get("jobs/1").await?, None);
    assert_eq!(reader.get("pixel").await?.ok_or("no pixel")?.value, vec![0xff, 0x00, 0x7f]);
    cluster.stop().await?;
    Ok(())
}
