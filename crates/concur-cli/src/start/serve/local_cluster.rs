//! Runs all members in one process, to try out a configuration file whose addresses are all local.

use super::failure::run_failure;
use super::process;
use super::shutdown::shutdown_signal;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur::System;

/// Whether the system has several members, none of which is reachable from other machines.
pub(super) fn can_run(system: &System) -> bool {
    let is_local = |address: &String| address.is_empty() || concur_tls::is_loopback(address);
    system.members.len() > 1 && system.addressed_members().iter().all(|member| is_local(&member.peer) && is_local(&member.client))
}

/// Runs every member until the process receives a shutdown signal.
pub(super) fn run(system: &System) -> CliResult {
    process::raise_open_file_limit();
    process::configure_allocators();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(async {
        tracing::info!("--name is not set: running all members in this process");
        let cluster = system.concur().await.map_err(run_failure)?;
        tokio::select! {
            ready = cluster.ready() => ready.map_err(run_failure)?,
            () = shutdown_signal() => return cluster.stop().await.map_err(run_failure),
        }
        for member in cluster.members() {
            let addresses: Vec<String> = member.client_addresses().iter().map(ToString::to_string).collect();
            tracing::info!(name = member.name(), addresses = addresses.join(","), "ready to serve client requests");
        }
        shutdown_signal().await;
        cluster.stop().await.map_err(run_failure)
    })
}
