//! `CopyRecorder` tells the directory of the keyspaces' copies that only the shards' fences show, so that receipts list their other ends.
//!
//! An earlier release records no copy, and the audit log of a restored cluster begins after the copy.

use crate::StoreHandle;
use concur_base::GroupId;
use concur_directory::{Directory, RECEIPT_LEVEL};
use concur_node::{DirectoryHandle, GroupEntry};
use std::collections::BTreeSet;
use tokio::task::JoinSet;

/// Compares each copy with the audit log once, because that reads the whole log.
#[derive(Default)]
pub(super) struct CopyRecorder {
    seen: BTreeSet<FencedCopy>,
    /// Each task returns its copy if it has failed.
    tasks: JoinSet<Option<FencedCopy>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FencedCopy {
    target: GroupId,
    source: String,
    /// A restored cluster may list the source only after the target.
    is_source_listed: bool,
}

impl CopyRecorder {
    /// Starts to record a copy, if this node leads the first shard of its target.
    pub(super) fn check(&mut self, group: &GroupEntry, handle: &DirectoryHandle, directory: &Directory) {
        while let Some(result) = self.tasks.try_join_next() {
            if let Ok(Some(failed)) = result {
                self.seen.remove(&failed);
            }
        }

        let Some(copy) = find_copy(group, directory).filter(|copy| self.seen.insert(copy.clone())) else { return };
        let handle = handle.clone();
        self.tasks.spawn(async move { record(copy.clone(), handle).await.is_none().then_some(copy) });
    }
}

fn find_copy(group: &GroupEntry, directory: &Directory) -> Option<FencedCopy> {
    let state = group.service::<StoreHandle>()?.serving_state();
    let source = state.transaction_duties().fence.copied_from()?.to_owned();
    let (route, index) = directory.route_of(&directory.namespaces.get(&group.id)?.name)?;
    if index != 0 || state.feature_level() < RECEIPT_LEVEL {
        return None;
    }

    let is_source_listed = directory.routes(&source).is_ok_and(|routes| routes.iter().any(|other| other.prefix == route.prefix));
    Some(FencedCopy { target: group.id, source, is_source_listed })
}

/// Returns `None` if it must be repeated.
async fn record(copy: FencedCopy, handle: DirectoryHandle) -> Option<()> {
    // A client records its copy just before it changes the fence.
    let directory = handle.current_copy().await?;
    let commands = tokio::task::spawn_blocking(move || directory.missing_copy_records(copy.target, &copy.source)).await.ok()?;

    for command in commands {
        if !handle.report(command, RECEIPT_LEVEL).await {
            return None;
        }
    }
    Some(())
}
