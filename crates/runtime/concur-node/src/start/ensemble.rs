//! [`EnsembleTasks`] adds the listed members that wait with an empty disk, or withdraws the votes of their previous disks.
//!
//! `directory/ensemble.rs` has the steps of an admission.

use super::member_check::{member_poller, starting_node};
use crate::config::NodeMember;
use crate::directory::DirectoryHandle;
use crate::error::NodeError;
use crate::frontend::{Frontend, FrontendContext};
use concur_directory::{DiskState, StartStep};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The background tasks of an ensemble's node.
#[derive(Debug)]
pub struct EnsembleTasks {
    /// The listed members without a vote.
    pub observers: Vec<NodeMember>,
    /// Becomes true if the node must stop, and repeat its [`StartCheck`](super::StartCheck).
    pub must_restart: watch::Sender<bool>,
}

impl Frontend for EnsembleTasks {
    fn start(self: Box<Self>, context: FrontendContext<'_>) -> Result<(), NodeError> {
        let FrontendContext { directory, tasks, mut close_signal, .. } = context;
        let handle = directory.clone();
        tasks.spawn(async move {
            let voters = handle.0.node.config.members.iter().filter(|member| self.observers.iter().all(|it| it.name != member.name));
            let admissions = join_all(voters.map(|member| handle.admit_when_empty(member)));
            tokio::select! {
                _ = admissions => {}
                () = wait_for_other_cluster(&handle, &self.observers) => self.must_restart.send_modify(|must_restart| *must_restart = true),
                _ = close_signal.wait_for(|is_closed| *is_closed) => {}
            }
        });
        Ok(())
    }
}

async fn wait_for_other_cluster(handle: &DirectoryHandle, observers: &[NodeMember]) {
    let (node, identity) = (&handle.0.node, &handle.0.node.local_identity);
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(snapshot) = handle.0.control.snapshot().await else { continue };
        let connected_count = node.config.members.iter().filter(|member| handle.is_connected(&member.name, &snapshot)).count();
        let disk = if node.lineage.current().is_blank { DiskState::Blank } else { DiskState::Member(identity.link_cluster_id) };
        if disk != DiskState::Blank && 2 * connected_count >= node.config.members.len() {
            continue;
        }

        let restarted = starting_node(&node.config, true, disk, identity.disk.incarnation);
        let (step, _) = member_poller(&node.config, observers).decide(&node.config, &restarted).await;
        if matches!((disk, step), (DiskState::Blank, StartStep::AwaitAdmission) | (DiskState::Member(_), StartStep::Wait(_))) {
            return;
        }
    }
}
