//! A node opens its data directory, starts a replica for each of its groups, listens for connections and runs the driver.
//!
//! By default a node is one thread with a current-thread runtime, which runs the frontends, consensus, the peer links and the state
//! machines. The engine writes on its own thread. [`NodeConfig::threads_max`] spreads the groups over several threads.
//! [`Node::open`] performs every startup step that can fail, and [`Node::run`] runs until shutdown.
//!
//! The data directory records the system that it belongs to: the member names, and each group's strategy, order and voters. The node does
//! not start with a different description, because votes cast in one quorum system are invalid in another. After a reconfiguration the
//! stored state overrides the description, and the node only logs the difference.
//!
//! A joining node requests the cluster's identity from existing members (`join.rs`) and follows as a learner until it is promoted.

use crate::config::NodeConfig;
use crate::control::{ControlRequest, NodeControl};
use crate::driver::{
    Driver, GroupPlacement, Host, HostLink, HostResources, SharedWriteBehind, WriteBehindQueue, spawn_idle_driver, start_on_threads,
};
use crate::error::{NodeError, io};
use crate::frontend::{Frontend, FrontendContext};
use crate::group_table::Groups;
use crate::ids::Identity;
use crate::kind::Kinds;
use crate::launcher::GroupLauncher;
#[cfg(feature = "serve")]
use crate::monitor::Monitor;
use crate::peers::{LocalIdentity, PeerTransport, Peers};
use crate::startup::{OpenedStorage, open_storage};
use bytes::Bytes;
use concur_core::GroupId;
use concur_store::dir::DataDir;
use concur_store::engine::EngineEvent;
use concur_store::log::{FileDisk, Log};
use std::collections::BTreeMap;
use std::pin::Pin;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// A node that is ready to run. It is not `Send`: open it on the thread that runs it.
pub struct Node {
    me: LocalIdentity,
    /// The client-visible ids at startup.
    identity: Identity,
    placement: GroupPlacement,
    log: Log<FileDisk>,
    write_behind: SharedWriteBehind,
    /// Declared after its users, because dropping it releases the directory lock.
    dir: DataDir,
    engine_events: mpsc::UnboundedReceiver<EngineEvent>,
    launcher: GroupLauncher,
    stopped_groups: BTreeMap<GroupId, Vec<Bytes>>,
    groups: Groups,
    control: (NodeControl, mpsc::Receiver<ControlRequest>),
    transport: PeerTransport,
    frontends: Vec<Box<dyn Frontend>>,
    ready: watch::Sender<bool>,
}

impl Node {
    /// Opens the data directory and starts the configured groups that this node is a member of.
    ///
    /// # Errors
    ///
    /// Fails if the data is locked, damaged or belongs to another system, if a group's kind is unknown, or if the node cannot join.
    pub fn open(config: NodeConfig, kinds: Kinds, transport: PeerTransport) -> Result<Self, NodeError> {
        let OpenedStorage { dir, log, engine, launcher, launches, stopped_groups, identity } = open_storage(config, kinds, &transport)?;
        let (mut write_behind, engine_events) = WriteBehindQueue::start(engine).map_err(io("cannot start the state engine's thread"))?;
        launches.iter().for_each(|launch| write_behind.add_group(launch.id, &launch.stored));
        let (write_behind, context) = (SharedWriteBehind::new(write_behind), &launcher.context);
        let placement = start_on_threads(launches, context.config.threads_max, &write_behind, context.clock)?;
        let groups = Groups::default();
        placement.registrations.iter().for_each(|(_, registration)| groups.insert(registration.entry.clone()));
        Ok(Self {
            me: context.me.clone(),
            identity,
            placement,
            log,
            write_behind,
            dir,
            engine_events,
            launcher,
            stopped_groups,
            groups,
            control: NodeControl::new(),
            transport,
            frontends: Vec::new(),
            ready: watch::Sender::new(false),
        })
    }

    /// The table of running groups.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Returns a handle that starts and stops groups once the node runs.
    pub fn control(&self) -> NodeControl {
        self.control.0.clone()
    }

    /// Adds a frontend, which starts when the node runs.
    #[must_use]
    pub fn with_frontend(mut self, frontend: impl Frontend + 'static) -> Self {
        self.frontends.push(Box::new(frontend));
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

    /// Runs until `stop` becomes true. Must be called on a dedicated current-thread runtime.
    ///
    /// # Errors
    ///
    /// Fails if a frontend cannot start, the log cannot be written, or the stored state is damaged.
    pub async fn run(self, stop: watch::Receiver<bool>) -> Result<(), NodeError> {
        self.into_future(stop).await
    }

    /// Like [`run`](Self::run), but creates a runtime on this thread and runs until `stop` completes. Calls `ready` when the node first
    /// becomes ready. This is faster than `run`: the node is a spawned task, which the runtime can schedule without a system call.
    ///
    /// # Errors
    ///
    /// The same as for [`run`](Self::run).
    pub fn run_until(self, ready: Box<dyn FnOnce()>, stop: Pin<Box<dyn Future<Output = ()>>>) -> Result<(), NodeError> {
        let ((stop_sender, stop_receiver), mut is_ready) = (watch::channel(false), self.ready());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build_local(Default::default());
        let runtime = runtime.map_err(io("cannot start a runtime"))?;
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
        let node = runtime.spawn_local(self.into_future(stop_receiver));
        runtime.block_on(node).unwrap_or_else(|join_error| std::panic::resume_unwind(join_error.into_panic()))
    }

    /// Boxed, so that the event loop is compiled in this crate, with its optimisation level, instead of in the caller's.
    #[inline(never)]
    fn into_future(self, stop: watch::Receiver<bool>) -> Pin<Box<dyn Future<Output = Result<(), NodeError>>>> {
        Box::pin(self.serve(stop))
    }

    async fn serve(self, mut stop: watch::Receiver<bool>) -> Result<(), NodeError> {
        let (close, mut listener_tasks, context) = (watch::Sender::new(false), JoinSet::new(), self.launcher.context.clone());
        let (config, clock) = (&context.config, context.clock);
        #[cfg(feature = "serve")]
        let monitor = Monitor::new(self.groups.clone(), config, context.budget.clone());
        tracing::info!(directory = %self.dir.root().display(), "opened the data directory");
        let peers = match self.transport {
            PeerTransport::InProcess(local) => Peers::local(self.me.clone(), local),
            #[cfg(feature = "serve")]
            PeerTransport::Streams(listeners) => {
                tracing::info!(addresses = ?listeners.addresses(), "listening for peers");
                let (peers, acceptor) = Peers::streams(self.me.clone(), self.dir.root(), config, monitor.peer_metrics());
                let (listeners, limits) = (listeners.with_interceptor(acceptor.divert()), crate::peers::listener_limits());
                listeners
                    .serve(&mut listener_tasks, acceptor, limits, &Default::default(), close.subscribe())
                    .map_err(io("cannot listen"))?;
                peers
            }
        };
        for frontend in self.frontends {
            frontend.start(FrontendContext {
                config,
                identity: self.identity,
                name: &self.me.name,
                groups: &self.groups,
                #[cfg(feature = "serve")]
                monitor: &monitor,
                tasks: &mut listener_tasks,
                closed: close.subscribe(),
            })?;
        }

        let (GroupPlacement { groups, threads, registrations }, write_behind) = (self.placement, self.write_behind.clone());
        let resources = HostResources {
            threads,
            threads_max: config.threads_max,
            spawn_thread: Box::new(move |number| spawn_idle_driver(number, &write_behind, clock)),
            log: self.log,
            write_behind: self.write_behind.clone(),
            dir: self.dir,
            engine_events: self.engine_events,
            peers,
            launcher: Box::new(self.launcher),
            table: self.groups,
            control: self.control.1,
            #[cfg(feature = "serve")]
            sync_observer: monitor.sync_observer(),
            #[cfg(not(feature = "serve"))]
            sync_observer: Box::new(|_, _| {}),
            primary_group: config.primary_group,
            checkpoint_bytes: config.checkpoint_bytes,
            reserve_bytes: config.reserve_bytes,
            stop_time_max: config.stop_time_max,
            ready: self.ready,
            stop: Box::pin(async move { drop(stop.wait_for(|stop| *stop).await) }),
            drained: Box::pin(async move {
                close.send_replace(true);
                while listener_tasks.join_next().await.is_some() {}
            }),
        };
        let host = HostLink::Direct(Box::new(Host::start(resources, registrations, self.stopped_groups)));
        Driver::new(groups, self.write_behind, host, clock).run().await
    }
}
