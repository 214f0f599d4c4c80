//! One node: opens its data directory, starts a replica of each of its groups, listens, and runs the driver.
//!
//! By default a node is one thread with one current-thread runtime, on which the front ends, consensus, the peers' links and the state
//! machines all run; the engine writes on a thread of its own. A node of stores can spread its groups over more
//! ([`Node::open_store_on_threads`]). [`Node::open`] does everything that can fail at the start (the directory, the log, the ports) and
//! [`Node::run`] runs until told to stop.
//!
//! The data directory records the system it belongs to: names of members, and each group's strategy, order and voters. The node refuses to
//! start under another description, since votes cast in one quorum system mean nothing in another. After a reconfiguration the stored state
//! overrides the description, and the node only reports a difference.
//!
//! A node that joins a cluster asks its members which one it is (`join.rs`) and follows until it is given a vote.

pub(crate) mod driver;
mod engine;
pub(crate) mod error;
pub(crate) mod files;
pub(crate) mod ids;
pub(crate) mod join;
mod loader;
mod measure;
mod memberships;
mod open;
mod options;
pub(crate) mod peers;
pub(crate) mod refuse;

#[cfg(feature = "serve")]
pub use crate::fronts::Listeners;
pub use error::NodeError;
#[cfg(feature = "serve")]
pub(crate) use files::{check_state, last_alive_ms, note_last_alive};
pub use ids::group_id;
pub(crate) use measure::Measure;
#[cfg(feature = "serve")]
pub(crate) use measure::Synced;
pub use options::{GroupOptions, NodeMember, NodeOptions};
pub use peers::Local;
pub use refuse::{EtcdDirectory, refuse_etcd};

#[cfg(feature = "serve")]
use crate::fronts::{Fronts, Given, listen};
use crate::handle::Handle;
use crate::handle::store::StoreHandle;
use crate::node::driver::{Clock, Driver, Host, Parts, Reach, SharedBehind, Spread};
use crate::node::peers::{Me, Peers};
use crate::seldom::seldom;
use concur_core::StateMachine;
use concur_store::dir::DataDir;
use concur_store::engine::EngineEvent;
use concur_store::log::{FileDisk, Log};
use std::collections::BTreeMap;
use std::pin::Pin;
use tokio::sync::{mpsc, watch};

/// How the members reach one another.
#[derive(Debug)]
pub enum Wires {
    /// Over streams that come to these listeners.
    #[cfg(feature = "serve")]
    Streams(Listeners),
    /// Within this program.
    Local(Local),
}

/// A node that is ready to run. It is not `Send`: open it on the thread that runs it.
pub struct Node<M: StateMachine> {
    options: NodeOptions,
    me: Me,
    /// The ids that clients see, as of the start.
    identity: crate::Identity,
    spread: Spread<M>,
    log: Log<FileDisk>,
    behind: SharedBehind,
    /// Declared after its users: dropping it lets another process take the directory.
    dir: DataDir,
    engine_events: mpsc::UnboundedReceiver<EngineEvent>,
    handles: BTreeMap<String, Handle<M>>,
    clock: Clock,
    wires: Wires,
    /// The stores, by namespace.
    stores: BTreeMap<String, StoreHandle>,
    synced: Vec<Measure>,
    #[cfg(feature = "serve")]
    fronts: Fronts,
    ready: watch::Sender<bool>,
    /// The function that runs the node. It is chosen where the node is opened, so that a node of stores is compiled in this crate alone,
    /// and not again in each program that runs one.
    runs: fn(Self, watch::Receiver<bool>) -> Runs,
}

/// A node that runs.
type Runs = Pin<Box<dyn Future<Output = Result<(), NodeError>>>>;

impl<M: StateMachine> Node<M> {
    /// A handle to the group of a namespace, if this node takes part in it.
    pub fn handle(&self, namespace: &str) -> Option<Handle<M>> {
        self.handles.get(namespace).cloned()
    }

    /// A handle to the store of a namespace, if it is one that this node takes part in.
    pub fn store(&self, namespace: &str) -> Option<StoreHandle> {
        self.stores.get(namespace).cloned()
    }

    /// Serves clients on these listeners: the native API, and etcd's where there is a store for it.
    #[cfg(feature = "serve")]
    #[must_use]
    pub fn with_clients(mut self, listeners: Listeners) -> Self {
        self.fronts.clients = Some(listeners);
        self
    }

    /// Sets, by namespace, the level of the native API's reads that name none. Without one it is `strong`.
    #[cfg(feature = "serve")]
    #[must_use]
    pub fn with_reads(mut self, reads: BTreeMap<String, concur_core::Freshness>) -> Self {
        self.fronts.reads = reads;
        self
    }

    /// Names the namespaces that are restricted neither to members nor to regions. `concur member add` adds a member to these.
    #[cfg(feature = "serve")]
    #[must_use]
    pub fn with_unrestricted(mut self, namespaces: std::collections::BTreeSet<String>) -> Self {
        self.fronts.unrestricted = namespaces;
        self
    }

    /// Serves the pages (metrics, health) on these listeners, and nothing else.
    #[cfg(feature = "serve")]
    #[must_use]
    pub fn with_pages(mut self, listeners: Listeners) -> Self {
        self.fronts.pages = listeners;
        self
    }

    /// Sets the addresses that member lists show for this node's clients, in place of the one in its options.
    #[must_use]
    pub fn with_advertised_clients(mut self, addresses: &[String]) -> Self {
        if !addresses.is_empty() {
            self.me.client_urls = addresses.iter().map(|address| concur_tls::url(address)).collect();
        }
        self
    }

    /// Sets the name that member lists show for this node, which the configuration knows only by its address.
    #[must_use]
    pub fn with_display_name(mut self, name: Option<&str>) -> Self {
        if let Some(name) = name.filter(|name| *name != self.me.name) {
            name.clone_into(&mut self.me.started_as);
        }
        self
    }

    /// Holds true once every group of this node knows who proposes.
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.subscribe()
    }

    /// The addresses of the client listeners.
    #[cfg(feature = "serve")]
    pub fn client_addresses(&self) -> Vec<std::net::SocketAddr> {
        self.fronts.clients.as_ref().map(Listeners::addresses).unwrap_or_default()
    }

    /// Runs until `stop` holds true, or something fails for good. Must be called on a current-thread runtime of its own.
    pub async fn run(self, stop: watch::Receiver<bool>) -> Result<(), NodeError> {
        (self.runs)(self, stop).await
    }

    /// Like [`run`](Self::run), on a runtime that it makes on this thread, until `stop` is ready. `ready` is called when the node first is.
    /// This is the quicker way: the node is a task, which the runtime reaches without a system call.
    pub fn run_until(self, ready: impl FnOnce() + 'static, stop: impl Future<Output = ()> + 'static) -> Result<(), NodeError> {
        let ((tell, told), is_ready) = (watch::channel(false), self.ready());
        run_as_task((self.runs)(self, told), (is_ready, Box::new(ready)), (Box::pin(stop), tell))
    }

    async fn run_here(self, mut stop: watch::Receiver<bool>) -> Result<(), NodeError> {
        let close = watch::Sender::new(false);
        let mut listening = tokio::task::JoinSet::<()>::new();
        tracing::info!(directory = %self.dir.root().display(), "opened the data directory");
        let peers = match self.wires {
            Wires::Local(local) => Peers::local(self.me.clone(), local),
            #[cfg(feature = "serve")]
            Wires::Streams(listeners) => {
                tracing::info!(addresses = ?listeners.addresses(), "listening for peers");

                let (peers, acceptor) = Peers::streams(self.me.clone(), self.dir.root(), &self.options, self.fronts.links.clone());
                let listeners = listeners.diverting(acceptor.divert());
                listeners.serve(&mut listening, acceptor, listen::peer_limits(), &Default::default(), close.subscribe())?;
                peers
            }
        };
        #[cfg(feature = "serve")]
        {
            self.fronts.log_addresses();
            let identity = self.identity;
            let (name, handles, stores) = (self.me.name.clone(), self.handles, self.stores);
            self.fronts.serve(Given { options: &self.options, identity, name, handles, stores }, &mut listening, close.subscribe())?;
        }
        let Spread { groups, threads, hosted } = self.spread;
        let parts = Parts {
            threads,
            log: self.log,
            dir: self.dir,
            behind: self.behind.clone(),
            engine_events: self.engine_events,
            peers,
            synced: self.synced,
            etcd_group: self.options.etcd_group,
            checkpoint_bytes: self.options.checkpoint_bytes,
            reserve_bytes: self.options.reserve_bytes,
            stop_time_max: self.options.stop_time_max,
            ready: self.ready,
            stop: Box::pin(seldom(async move { drop(stop.wait_for(|stop| *stop).await) })),
            drained: Box::pin(async move {
                close.send_replace(true);
                while listening.join_next().await.is_some() {}
            }),
        };
        let host = Reach::Direct(Box::new(Host::start(parts, &hosted)));
        Driver::new(groups, self.behind, host, self.clock).run().await
    }
}

/// Not generic, so that the runtime's loop is compiled with this crate.
fn run_as_task(
    node: Runs,
    (mut is_ready, ready): (watch::Receiver<bool>, Box<dyn FnOnce()>),
    (stop, tell): (Pin<Box<dyn Future<Output = ()>>>, watch::Sender<bool>),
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
        let _ = tell.send(true);
        // Keeps the signal given until the node has seen it.
        tell.closed().await;
    });
    runtime.block_on(runtime.spawn_local(node)).unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}
