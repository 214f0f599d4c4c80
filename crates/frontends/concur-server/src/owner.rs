//! [`Owner`] links a running member to the code that has started it.

use concur_node::{DirectoryHandle, Groups};
use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::watch;
#[cfg(feature = "serve")]
use {concur_node::start::StopSignal, concur_tls::InProcessEndpoint, std::net::SocketAddr};

/// A member's link to the code that has started it. It outlives a node that must be assembled again.
pub struct Owner {
    /// Stops the member.
    #[cfg(feature = "serve")]
    pub stop: StopSignal,
    /// Stops the member when it becomes true.
    #[cfg(not(feature = "serve"))]
    pub stop: watch::Receiver<bool>,
    /// The endpoint of the clients in this process.
    #[cfg(feature = "serve")]
    pub endpoint: Option<InProcessEndpoint>,
    /// Called each time that a node has opened.
    pub on_open: Box<dyn FnMut(NodeHandles)>,
    /// Called when a node is ready for the first time.
    pub on_first_ready: Rc<Cell<Option<Callback>>>,
}

type Callback = Box<dyn FnOnce()>;

/// The handles of an open node.
#[derive(Debug, Clone)]
pub struct NodeHandles {
    /// Its groups.
    pub groups: Groups,
    /// Its directory.
    pub directory: DirectoryHandle,
    /// The addresses of its client listeners.
    #[cfg(feature = "serve")]
    pub client_addresses: Vec<SocketAddr>,
    /// Closes when the node stops.
    pub readiness: watch::Receiver<bool>,
}

/// Waits until the value is true, or its sender is dropped.
pub async fn wait_for_stop(mut stop: watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}
