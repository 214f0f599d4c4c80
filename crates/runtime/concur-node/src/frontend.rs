//! The interface between a node and the frontends that serve its clients.

use crate::config::NodeConfig;
use crate::directory::DirectoryHandle;
use crate::error::NodeError;
use crate::groups::group_table::Groups;
use crate::ids::Identity;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Serves clients in some protocol. A frontend owns its listeners, and reaches groups only through their handles.
pub trait Frontend {
    /// Spawns the frontend's listeners. Called once, on the node's runtime, before the groups take their first step.
    ///
    /// # Errors
    ///
    /// An error stops the node.
    fn start(self: Box<Self>, context: FrontendContext<'_>) -> Result<(), NodeError>;
}

/// The parts of a node that its frontends use.
#[derive(Debug)]
#[non_exhaustive]
pub struct FrontendContext<'n> {
    /// The node's configuration.
    pub config: &'n NodeConfig,
    /// The client-visible ids at startup.
    pub identity: Identity,
    /// The member's name in the cluster.
    pub name: &'n str,
    /// The running groups.
    pub groups: &'n Groups,
    /// The cluster's directory.
    pub directory: &'n DirectoryHandle,
    /// The metrics and health of the node.
    #[cfg(feature = "serve")]
    pub monitor: &'n crate::monitor::Monitor,
    /// The listeners' tasks. A graceful shutdown waits for them, within its time limit.
    pub tasks: &'n mut JoinSet<()>,
    /// Becomes true when the listeners must close and finish their in-flight requests.
    pub close_signal: watch::Receiver<bool>,
    /// The tasks of listeners that can send their clients elsewhere. They drain first, while the groups still serve.
    pub client_tasks: &'n mut JoinSet<()>,
    /// Like `close_signal`, for those listeners.
    pub client_close_signal: watch::Receiver<bool>,
}
