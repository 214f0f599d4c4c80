//! A node opens its data directory, starts a replica for each of its groups, listens for connections and runs the driver.
//!
//! By default a node is one thread with a current-thread runtime, which runs the frontends, consensus, the peer links and the state
//! machines. The engine writes on its own thread. A node of key-value stores can spread its groups over several threads
//! ([`Node::open_store_on_threads`]). [`Node::startup`] performs every startup step that can fail (the directory, the log, the ports), and
//! [`Node::run`] runs until shutdown.
//!
//! The data directory records the system that it belongs to: the member names, and each group's strategy, order and voters. The node does
//! not start with a different description, because votes cast in one quorum system are invalid in another. After a reconfiguration the
//! stored state overrides the description, and the node only logs the difference.
//!
//! A joining node requests the cluster's identity from existing members (`join.rs`) and follows as a learner until it is promoted.

pub(crate) mod driver;
mod engine;
pub(crate) mod error;
pub(crate) mod etcd_guard;
pub(crate) mod files;
pub(crate) mod ids;
pub(crate) mod join;
mod loader;
mod memberships;
mod options;
pub(crate) mod peers;
mod startup;
mod sync_observer;

#[cfg(feature = "serve")]
pub use crate::frontends::Listeners;
pub use error::NodeError;
pub use etcd_guard::{EtcdDirectory, reject_etcd_directory};
#[cfg(feature = "serve")]
pub(crate) use files::{check_state, last_alive_ms, record_last_alive};
pub use ids::group_id;
pub use options::{GroupOptions, NodeMember, NodeOptions};
pub use peers::InProcessTransport;
pub(crate) use sync_observer::SyncObserver;
#[cfg(feature = "serve")]
pub(crate) use sync_observer::SyncTarget;

#[cfg(feature = "serve")]
use crate::frontends::{FrontendContext, Frontends, listeners};
use crate::handle::Handle;
use crate::handle::store::StoreHandle;
use crate::node::driver::{Clock, Driver, GroupPlacement, Host, HostLink, HostResources, SharedWriteBehind};
use crate::node::peers::{LocalIdentity, Peers};
use crate::wake_gate::gated;
use concur_core::StateMachine;
use concur_store::dir::DataDir;
use concur_store::engine::EngineEvent;
use concur_store::log::{FileDisk, Log};
use std::collections::BTreeMap;
use std::pin::Pin;
use tokio::sync::{mpsc, watch};

/// The transport between members.
#[derive(Debug)]
pub enum PeerTransport {
    /// Network streams, accepted on these listeners.
    #[cfg(feature = "serve")]
    Streams(Listeners),
    /// Channels within this process.
    InProcess(InProcessTransport),
}

/// A node that is ready to run. It is not `Send`: open it on the thread that runs it.
pub struct Node<M: StateMachine> {
    options: NodeOptions,
    me: LocalIdentity,
    /// The client-visible ids at startup.
    identity: crate::Identity,
    placement: GroupPlacement<M>,
    log: Log<FileDisk>,
    write_behind: SharedWriteBehind,
    /// Declared after its users, because dropping it releases the directory lock.
    dir: DataDir,
    engine_events: mpsc::UnboundedReceiver<EngineEvent>,
    handles: BTreeMap<String, Handle<M>>,
    clock: Clock,
    transport: PeerTransport,
    /// The stores, by namespace.
    stores: BTreeMap<String, StoreHandle>,
    sync_observers: Vec<SyncObserver>,
    #[cfg(feature = "serve")]
    frontends: Frontends,
    ready: watch::Sender<bool>,
    /// The function that runs the node. It is chosen when the node is opened, so that `Node<Kv>` is monomorphised once, in this crate,
    /// instead of in every binary that runs one.
    run_fn: fn(Self, watch::Receiver<bool>) -> NodeFuture,
}

/// The future of a running node.
type NodeFuture = Pin<Box<dyn Future<Output = Result<(), NodeError>>>>;

impl<M: StateMachine> Node<M> {
    /// Returns a handle to a namespace's group, if this node is a member of it.
    pub fn handle(&self, namespace: &str) -> Option<Handle<M>> {
        self.handles.get(namespace).cloned()
    }

    /// Returns a handle to a namespace's key-value store, if this node has a replica of it.
    pub fn store(&self, namespace: &str) -> Option<StoreHandle> {
        self.stores.get(namespace).cloned()
    }

    /// Serves clients on these listeners: the native API, and the etcd API if there is a store for it.
    #[cfg(feature = "serve")]
    #[must_use]
    pub fn with_clients(mut self, listeners: Listeners) -> Self {
        self.frontends.client_listeners = Some(listeners);
        self
    }

    /// Sets the default read level of the native API, by namespace. Unlisted namespaces use `strong`.
    #[cfg(feature = "serve")]
    #[must_use]
    pub fn with_default_read_levels(mut self, reads: BTreeMap<String, concur_core::Freshness>) -> Self {
        self.frontends.default_read_levels = reads;
        self
    }

    /// Sets the namespaces that are not restricted to particular members or regions. `concur member add` adds a member to these.
    #[cfg(feature = "serve")]
    #[must_use]
    pub fn with_unrestricted(mut self, namespaces: std::collections::BTreeSet<String>) -> Self {
        self.frontends.unrestricted = namespaces;
        self
    }

    /// Serves only the admin endpoints (metrics and health) on these listeners.
    #[cfg(feature = "serve")]
    #[must_use]
    pub fn with_admin_listeners(mut self, listeners: Listeners) -> Self {
        self.frontends.admin_listeners = listeners;
        self
    }

    /// Overrides the client addresses that member lists show for this node.
    #[must_use]
    pub fn with_advertised_clients(mut self, addresses: &[String]) -> Self {
        if !addresses.is_empty() {
            self.me.client_urls = addresses.iter().map(|address| concur_tls::url(address)).collect();
        }
        self
    }

    /// Sets the name that member lists show for this node, if the configuration has only its address.
    #[must_use]
    pub fn with_display_name(mut self, name: Option<&str>) -> Self {
        if let Some(name) = name.filter(|name| *name != self.me.name) {
            name.clone_into(&mut self.me.started_as);
        }
        self
    }

    /// Returns a receiver that becomes true once every group on this node knows its proposer.
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.subscribe()
    }

    /// The addresses of the client listeners.
    #[cfg(feature = "serve")]
    pub fn client_addresses(&self) -> Vec<std::net::SocketAddr> {
        self.frontends.client_listeners.as_ref().map(Listeners::addresses).unwrap_or_default()
    }

    /// Runs until `stop` becomes true or a fatal error occurs. Must be called on a dedicated current-thread runtime.
    pub async fn run(self, stop: watch::Receiver<bool>) -> Result<(), NodeError> {
        (self.run_fn)(self, stop).await
    }

    /// Like [`run`](Self::run), but creates a runtime on this thread and runs until `stop` completes. Calls `ready` when the node first
    /// becomes ready. This is faster than `run`: the node is a spawned task, which the runtime can schedule without a system call.
    pub fn run_until(self, ready: impl FnOnce() + 'static, stop: impl Future<Output = ()> + 'static) -> Result<(), NodeError> {
        let ((stop_sender, stop_receiver), is_ready) = (watch::channel(false), self.ready());
        run_as_task((self.run_fn)(self, stop_receiver), (is_ready, Box::new(ready)), (Box::pin(stop), stop_sender))
    }

    async fn run_on_current_thread(self, mut stop: watch::Receiver<bool>) -> Result<(), NodeError> {
        let close = watch::Sender::new(false);
        let mut listener_tasks = tokio::task::JoinSet::<()>::new();
        tracing::info!(directory = %self.dir.root().display(), "opened the data directory");
        let peers = match self.transport {
            PeerTransport::InProcess(local) => Peers::local(self.me.clone(), local),
            #[cfg(feature = "serve")]
            PeerTransport::Streams(listeners) => {
                tracing::info!(addresses = ?listeners.addresses(), "listening for peers");

                let (peers, acceptor) =
                    Peers::streams(self.me.clone(), self.dir.root(), &self.options, self.frontends.peer_metrics.clone());
                let listeners = listeners.with_interceptor(acceptor.divert());
                listeners.serve(&mut listener_tasks, acceptor, listeners::peer_limits(), &Default::default(), close.subscribe())?;
                peers
            }
        };
        #[cfg(feature = "serve")]
        {
            self.frontends.log_addresses();
            let identity = self.identity;
            let (name, handles, stores) = (self.me.name.clone(), self.handles, self.stores);
            self.frontends.serve(
                FrontendContext { options: &self.options, identity, name, handles, stores },
                &mut listener_tasks,
                close.subscribe(),
            )?;
        }
        let GroupPlacement { groups, threads, registrations } = self.placement;
        let parts = HostResources {
            threads,
            log: self.log,
            dir: self.dir,
            write_behind: self.write_behind.clone(),
            engine_events: self.engine_events,
            peers,
            sync_observers: self.sync_observers,
            etcd_group: self.options.etcd_group,
            checkpoint_bytes: self.options.checkpoint_bytes,
            reserve_bytes: self.options.reserve_bytes,
            stop_time_max: self.options.stop_time_max,
            ready: self.ready,
            stop: Box::pin(gated(async move { drop(stop.wait_for(|stop| *stop).await) })),
            drained: Box::pin(async move {
                close.send_replace(true);
                while listener_tasks.join_next().await.is_some() {}
            }),
        };
        let host = HostLink::Direct(Box::new(Host::start(parts, &registrations)));
        Driver::new(groups, self.write_behind, host, self.clock).run().await
    }
}

/// Not generic, so that the runtime's event loop is compiled in this crate.
fn run_as_task(
    node: NodeFuture,
    (mut is_ready, ready): (watch::Receiver<bool>, Box<dyn FnOnce()>),
    (stop, stop_sender): (Pin<Box<dyn Future<Output = ()>>>, watch::Sender<bool>),
) -> Result<(), NodeError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build_local(Default::default());
    let runtime = runtime.map_err(error::io("cannot start a runtime"))?;
    runtime.spawn_local(async move {
        if is_ready.wait_for(|ready| *ready).await.is_ok() {
            ready();
        }
    });
    runtime.spawn_local(async move {
        stop.await;
        let _ = stop_sender.send(true);
        // Keep the sender alive until the node has seen the signal.
        stop_sender.closed().await;
    });
    runtime.block_on(runtime.spawn_local(node)).unwrap_or_else(|join_error| std::panic::resume_unwind(join_error.into_panic()))
}
