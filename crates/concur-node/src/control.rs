//! `NodeControl` starts and stops groups while a node runs.

use crate::config::GroupOptions;
use crate::error::NodeError;
use crate::group_table::GroupEntry;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of queued requests. Further callers wait.
const REQUESTS_MAX: usize = 64;

/// Starts and stops the groups of a running node, from any thread.
///
/// The node does not remember which groups ran: after a restart it runs those of its configuration, and the caller starts the others
/// again. The data of a group that does not run is kept.
#[derive(Debug, Clone)]
pub struct NodeControl(mpsc::Sender<ControlRequest>);

/// Why a group was not started or stopped. The node and its other groups keep running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// A group with this name or id is starting, running or stopping.
    #[error("the group `{0}` is already on this node, or another group has its id; stop that group first")]
    AlreadyRunning(String),
    /// No group with this name is running.
    #[error("the group `{0}` is not running on this node")]
    NotRunning(String),
    /// This node is not an initial voter of the group, and has not joined it.
    #[error("this node is not a member of the group `{0}`")]
    NotAMember(String),
    /// The primary group stops only with the node.
    #[error("`{0}` is the node's primary group; stop the node instead")]
    IsPrimaryGroup(String),
    /// The disk is full, or the engine has failed.
    #[error("cannot start a group while the node cannot write to its disk; see the node's status")]
    StorageUnavailable,
    /// The node is shutting down, or has stopped.
    #[error("the node is stopping")]
    NodeStopped,
    /// The group's kind is unknown, or its data is unreadable or was written with different group options.
    #[error(transparent)]
    Node(#[from] NodeError),
}

pub(crate) type StartReply = oneshot::Sender<Result<Arc<GroupEntry>, GroupError>>;
pub(crate) type StopReply = oneshot::Sender<Result<(), GroupError>>;

pub(crate) enum ControlRequest {
    Start(Box<GroupOptions>, StartReply),
    Stop(String, StopReply),
}

impl NodeControl {
    pub(crate) fn new() -> (Self, mpsc::Receiver<ControlRequest>) {
        let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
        (Self(sender), receiver)
    }

    /// Starts a group, with the data that it has on this node. Returns once it accepts requests, which may be before it has a leader.
    ///
    /// The group loads its state on its driver's thread, and the other groups of that thread wait meanwhile.
    ///
    /// # Errors
    ///
    /// Fails if the group is already on the node, this node is not a member, the group differs from its first start, or the node cannot
    /// write to its disk.
    pub async fn start_group(&self, group: GroupOptions) -> Result<Arc<GroupEntry>, GroupError> {
        self.send_request(|reply| ControlRequest::Start(Box::new(group), reply)).await
    }

    /// Stops a group on this node: it transfers its leadership, responds to pending requests and ends its streams. It remains a member, and
    /// keeps its data and its votes.
    ///
    /// # Errors
    ///
    /// Fails if the group is not running, or is the node's primary group.
    pub async fn stop_group(&self, namespace: &str) -> Result<(), GroupError> {
        self.send_request(|reply| ControlRequest::Stop(namespace.to_owned(), reply)).await
    }

    async fn send_request<T>(
        &self,
        make_request: impl FnOnce(oneshot::Sender<Result<T, GroupError>>) -> ControlRequest,
    ) -> Result<T, GroupError> {
        let (reply, response) = oneshot::channel();
        self.0.send(make_request(reply)).await.map_err(|_| GroupError::NodeStopped)?;
        response.await.unwrap_or(Err(GroupError::NodeStopped))
    }
}
