//! `TreeErasure` is the first step of an erasure in a tree: it counts and deletes the nodes.

use super::{Reason, pb};
use crate::rejection_status;
use concur_base::helpers::prefix_end;
use concur_base::{Footprint, Wire};
use concur_kv_grpc::rejection;
use concur_node::handle::Level;
use concur_tree::{Command, ERASE_LEVEL, Outcome, Reply, Tree, TreeError};
use concur_tree_service::TreeHandle;
use std::time::Duration;
use tonic::Status;

/// An erasure gives up once clients have added this many nodes to its subtree.
const NEW_NODES_MAX: u64 = 10_000;

/// The erasure of one node, or with a prefix of its subtree. It checks no permission.
pub(super) struct TreeErasure {
    tree: TreeHandle,
    path: String,
    is_recursive: bool,
    timeout: Duration,
}

/// The result of deleting keys or nodes.
pub(super) struct Deletion {
    pub(super) epoch: u64,
    pub(super) count: u64,
    pub(super) revision: u64,
}

impl TreeErasure {
    pub(super) fn new(tree: &TreeHandle, request: &pb::EraseRequest, timeout: Duration) -> Result<Self, Status> {
        let path = String::from_utf8(request.key.to_vec()).map_err(|_| error_status(TreeError::BadArguments))?;
        if !request.range_end.is_empty() && request.range_end != prefix_end(&request.key) {
            return Err(rejection(Reason::Invalid, "a tree has no ranges; name one node, or its subtree with --prefix"));
        }
        Ok(Self { tree: tree.clone(), path, is_recursive: request.prefix || !request.range_end.is_empty(), timeout })
    }

    /// Counts the nodes, and fails unless they can be erased.
    pub(super) async fn count(&self) -> Result<u64, Status> {
        let wait_result = tokio::time::timeout(self.timeout, self.tree.wait_until_serving()).await;
        wait_result.map_err(|_| Status::unavailable("this member does not serve the tree yet: it is joining, or has no quorum"))?;
        let (path, is_recursive) = (self.path.clone(), self.is_recursive);
        let count = move |tree: &Tree| tree.count_erasable(&path, is_recursive);
        let read = self.tree.handle().read_with(Level::Strong, Footprint::Everything, self.timeout, count);
        read.await.map_err(rejection_status)?.0.map_err(error_status)
    }

    pub(super) async fn delete(&self) -> Result<Deletion, Status> {
        let (count_max, mut count) = (self.count().await? + NEW_NODES_MAX, 0);
        if self.tree.feature_level() < ERASE_LEVEL {
            let reason = format!("erasing nodes needs feature level {ERASE_LEVEL}; upgrade every member of the tree first");
            return Err(rejection(Reason::NotReady, reason));
        }
        let command = Command::Erase { path: self.path.clone(), is_recursive: self.is_recursive }.to_bytes();
        let failure = loop {
            let reply = match self.tree.handle().execute(None, command.clone(), self.timeout).await {
                Ok(reply) => reply,
                Err(refusal) => break rejection_status(refusal),
            };
            match Reply::from_bytes(&reply.body) {
                Ok(Reply { zxid, outcome: Outcome::Count(0) }) => {
                    return Ok(Deletion { epoch: reply.stamp.epoch.0, count, revision: zxid.0 });
                }
                Ok(Reply { outcome: Outcome::Count(_), .. }) if count > count_max => {
                    break Status::aborted("clients keep creating nodes there");
                }
                Ok(Reply { outcome: Outcome::Count(deleted), .. }) => count += deleted,
                Ok(Reply { outcome: Outcome::Failed(error), .. }) => break error_status(error),
                _ => break Status::internal("the tree returned an unexpected type of reply"),
            }
        };
        if count == 0 {
            return Err(failure);
        }
        Err(Status::unknown(format!("some nodes are deleted, but may still be in the files; repeat the call: {}", failure.message())))
    }
}

/// The messages omit the path, because errors are logged.
fn error_status(error: TreeError) -> Status {
    match error {
        TreeError::NotEmpty => rejection(Reason::Invalid, "the node has children; pass --prefix to erase its subtree"),
        _ => rejection(Reason::Invalid, "the path is invalid or names a built-in node; name a node such as /users/ann"),
    }
}
