//! The directory's [`Kind`]. Its background task publishes each version of the local copy to the agent.

use crate::config::GroupOptions;
use crate::driver::{GroupTasks, LocalReplica};
use crate::handle::{GroupStatus, Handle};
use crate::kind::{Attachment, GroupContext, Kind};
use bytes::Bytes;
use concur_directory::Directory;
use std::sync::Arc;
use std::task::Context;
use tokio::sync::watch;

#[derive(Clone)]
pub(crate) struct DirectoryKind(pub(crate) watch::Sender<Option<Arc<Directory>>>);

impl Kind for DirectoryKind {
    type Machine = Directory;

    fn create_machine(&self, _: &GroupOptions) -> Directory {
        Directory::default()
    }

    fn attach(&self, _: &GroupContext, _: &Handle<Directory>, _: &mut LocalReplica<Directory>) -> Option<Attachment<Directory>> {
        Some(Attachment { tasks: Box::new(self.clone()), service: Box::new(()) })
    }
}

impl GroupTasks<Directory> for DirectoryKind {
    fn poll(&mut self, _: &mut Context<'_>, _: &mut LocalReplica<Directory>) -> bool {
        false
    }

    fn after_step(&mut self, local: &mut LocalReplica<Directory>) {
        let directory = local.replica().machine();
        if local.replica().has_state() && self.0.borrow().as_ref().is_none_or(|copy| copy.version != directory.version) {
            self.0.send_replace(Some(Arc::new(directory.clone())));
        }
    }

    fn tick(&mut self, _: &mut LocalReplica<Directory>, _: u64) {}

    fn needs_ticks(&self, _: &LocalReplica<Directory>) -> bool {
        false
    }

    fn has_pending_work(&self) -> bool {
        false
    }

    fn fill_status(&self, directory: &Directory, status: &mut GroupStatus) {
        status.gauges.insert("directory_version", directory.version);
    }

    /// An operator must be able to move and remove namespaces while a disk is full.
    fn needs_space(&self, _: &Bytes) -> bool {
        false
    }

    fn set_disk_full(&self, _: bool) {}

    fn close(&mut self) {}
}
