//! All members of a system in one process, where its file gives each an address on this machine: to try what a file describes.

use super::{failure, is_loopback, process, stopped};
use crate::exit::{Exit, Failure, Outcome};
use concur::System;

/// Whether a system can run in one process: it has several members, and nobody elsewhere reaches any of them.
pub(super) fn fits(system: &System) -> bool {
    let here = |address: &String| address.is_empty() || is_loopback(address);
    system.members.len() > 1 && system.members.iter().all(|member| here(&member.peer) && here(&member.client))
}

/// Runs every member until the process is told to stop.
pub(super) fn run(system: &System) -> Outcome {
    process::raise_open_files();
    process::give_memory_back();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(Exit::Failure, format!("cannot start: {error}")))?;
    runtime.block_on(async {
        tracing::info!("no member is named by --name: all of them run in this process");
        let cluster = system.concur().await.map_err(failure)?;
        tokio::select! {
            ready = cluster.ready() => ready.map_err(failure)?,
            () = stopped() => return cluster.stop().await.map_err(failure),
        }
        for member in cluster.members() {
            let addresses: Vec<String> = member.client_addresses().iter().map(ToString::to_string).collect();
            tracing::info!(name = member.name(), addresses = addresses.join(","), "ready to serve client requests");
        }
        stopped().await;
        cluster.stop().await.map_err(failure)
    })
}
