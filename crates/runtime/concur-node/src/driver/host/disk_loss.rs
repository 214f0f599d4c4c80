//! A node whose data directory is gone abandons its log, leaves its peers and refuses clients for the rest of its run.
//!
//! It does not exit. The engine's open file may be the last copy of the data, and a restart could found an empty cluster.

use super::state::Host;
use crate::data_dir::data_dir_watch::is_missing;
use crate::error::NodeError;
use crate::groups::serving_gate::DISK_LOST_MESSAGE;
use concur_directory::finding::{Cause, Finding, Remedy};
use concur_store::log::LogError;

impl Host {
    /// Passes a fatal error on, unless the loss of the directory explains it. A busy log notices that before the periodic check does.
    pub(in crate::driver) fn tolerate_disk_loss(&mut self, error: NodeError) -> Result<(), NodeError> {
        let watch = &self.resources.data_dir_watch;
        watch.check();
        let is_explained = match &error {
            // The deletion may have reached only the log so far.
            NodeError::Log(LogError::Io { kind, .. }) if is_missing(*kind) => true,
            NodeError::Log(_) | NodeError::Directory(_) => watch.is_lost(),
            _ => false,
        };
        if !is_explained {
            return Err(error);
        }

        self.handle_disk_loss();
        Ok(())
    }

    pub(super) fn handle_disk_loss(&mut self) {
        if self.is_disk_lost() {
            return;
        }
        tracing::error!(directory = %self.resources.data_dir.root().display(), "{}", disk_loss_finding());

        self.resources.log_writer.abandon();
        self.resources.gate.record_disk_loss();
        self.resources.peers.reject_own_disk(DISK_LOST_MESSAGE);
        // Other drivers may be waiting for a flush that has failed.
        self.needs_flush = true;
        self.publish_storage_status();
    }

    /// If so, nothing may be written at the directory's path, which another directory may have taken.
    pub(super) fn is_disk_lost(&self) -> bool {
        self.resources.log_writer.is_abandoned()
    }
}

pub(super) fn disk_loss_finding() -> Finding {
    let remedy = Remedy::command(&["backup", "save", "rescued", "--allow-stale"]);
    let description = format!(
        "its open files may be the last copy, so {} before you stop it, with the --region or --digest that its namespaces need. If the \
         other nodes have no quorum, compare its revisions with those that `concur recover` shows",
        remedy.description
    );
    Finding::new(Cause::DiskLost, DISK_LOST_MESSAGE).with_remedy(remedy.described_as(description))
}
