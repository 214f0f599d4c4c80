//! Serves etcd's API from an in-memory store without replication, for trying out clients.
//!
//! `cargo run -p concur-server --example memory -- 127.0.0.1:2379`

#[path = "../tests/integration/common/mod.rs"]
mod common;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let listen = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let node = common::TestNode::start_on(&listen, common::TestOptions::default()).await;
    println!("ready to serve client requests on {}", node.address);
    let _ = tokio::signal::ctrl_c().await;
    let _ = node.stop_sender.send(true);
    let aborted = node.server_task.await;
    println!("stopped: {aborted:?}");
}
