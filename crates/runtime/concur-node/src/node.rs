//! A node opens its data directory, starts a replica for each of its groups, listens for connections and runs the driver.
//!
//! By default a node is one thread with a current-thread runtime, which runs the frontends, consensus, the peer links and the state
//! machines. The engine writes on its own thread. [`NodeConfig::threads_max`] spreads the groups over several threads. [`Node::open`]
//! performs every startup step that can fail, and [`Node::run`] runs until shutdown.
//!
//! The data directory records a description of its cluster: the member names, and each group's strategy, order and voters. The node does
//! not start with a different description, because votes cast in one quorum system are invalid in another. After a reconfiguration the
//! stored state overrides the description, and the node only logs the difference.
//!
//! A joining node requests the cluster's identity from existing members (`join.rs`) and follows as a learner until it is promoted.

mod clocks;
#[cfg(feature = "serve")]
mod query_routes;
mod startup;

use crate::config::NodeConfig;
use crate::data_dir::data_dir_watch::DataDirWatch;
use crate::directory::{Agent, DIRECTORY_KIND, DirectoryContext, DirectoryHandle, DirectoryKind, HostedGroups};
use crate::driver::{
    Driver, GroupPlacement, Host, HostLink, HostResources, LogWriter, NodeLog, SharedWriteBehind, WriteBehindQueue, spawn_idle_driver,
    start_on_threads,
};
use crate::error::{NodeError, io};
use crate::frontend::{Frontend, FrontendContext};
use crate::groups::control::{ControlRequest, NodeControl};
use crate::groups::group_table::Groups;
use crate::groups::launcher::GroupLauncher;
use crate::ids::Identity;
use crate::kind::Kinds;
#[cfg(feature = "serve")]
use crate::monitor::Monitor;
use crate::peers::{LocalIdentity, PeerTransport, Peers};
use bytes::Bytes;
use concur_base::GroupId;
use concur_store::dir::DataDir;
use concur_store::engine::EngineEvent;
use startup::{OpenedStorage, open_storage};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;

/// A write or sync of the log that takes this long, and at least an election timeout, is a stall.
const LOG_STALL_TIME_MIN: std::time::Duration = std::time::Duration::from_secs(2);

/// A node that is ready to run. It is not `Send`: open it on the thread that runs it.
pub struct Node {
    local_identity: LocalIdentity,
    /// The client-visible ids at startup.
    public_identity: Identity,
    placement: GroupPlacement,
    log: NodeLog,
    write_behind: SharedWriteBehind,
    /// Declared after its users, because dropping it releases the directory lock.
    data_dir: DataDir,
    data_dir_watch: Arc<DataDirWatch>,
    engine_events: mpsc::UnboundedReceiver<EngineEvent>,
    launcher: Arc<GroupLauncher>,
    stopped_groups: BTreeMap<GroupId, Vec<Bytes>>,
    groups: Groups,
    control: (NodeControl, mpsc::Receiver<ControlRequest>),
    directory: DirectoryHandle,
    hosted: HostedGroups,
    transport: PeerTransport,
    frontends: Vec<Box<dyn Frontend>>,
    ready_sender: watch::Sender<bool>,
}

impl Node {
    /// Opens the data directory and starts the configured groups that this node is a member of.
    ///
    /// # Errors
    ///
    /// Fails if the data is locked, damaged or belongs to another cluster, if a group's kind is unknown, or if the node cannot join.
    pub fn open(mut config: NodeConfig, kinds: Kinds, transport: PeerTransport) -> Result<Self, NodeError> {
        // An embedding program may change its working directory.
        config.data_dir = std::path::absolute(&config.data_dir).unwrap_or(config.data_dir);

        let (directory_sender, local_copy) = watch::channel(None);
        let other_kinds = kinds.other_names();
        let default_quota_bytes = kinds.default_quota_bytes();
        let default_history_ms = kinds.default_history_ms();
        config.extensions.insert([concur_directory::DEFAULT_KIND_PREFIX, kinds.name_of("")].concat());
        // Earlier releases have trees, and announce nothing.
        config.extensions.extend(other_kinds.iter().filter(|name| **name != "tree").map(|name| concur_directory::kind_extension(name)));
        config.extensions.extend(kinds.version_extensions());
        let custom_default_kind = Some(kinds.name_of("")).filter(|name| *name != "store");
        let OpenedStorage { data_dir, log, engine, launcher, launches, stopped_groups, hosted, identity: public_identity } =
            open_storage(config, kinds.with(DIRECTORY_KIND, DirectoryKind(directory_sender.clone())), &transport)?;
        directory_sender.send_replace(crate::directory::load_previous_copy(&hosted, &launcher.stored_states).map(Arc::new));
        let launcher = Arc::new(launcher);
        let access_lease = crate::directory::AccessLease::load(data_dir.root())?;
        let (mut write_behind, engine_events) = WriteBehindQueue::start(engine).map_err(io("cannot start the state engine's thread"))?;
        launches.iter().for_each(|launch| write_behind.add_group(launch.id, &launch.stored_state));
        let (write_behind, context) = (SharedWriteBehind::new(write_behind), &launcher.context);
        let placement = start_on_threads(launches, context.config.threads_max, &write_behind, context.clock)?;
        let groups = Groups::default();
        placement.registrations.iter().for_each(|(_, registration)| groups.insert(registration.entry.clone()));
        let control = NodeControl::new();
        let availability = watch::Sender::default();
        let directory = DirectoryContext {
            node: context.clone(),
            groups: groups.clone(),
            control: control.0.clone(),
            local_copy,
            availability,
            missed_orders: watch::Sender::default(),
            cut_until_ms: Default::default(),
            other_kinds,
            custom_default_kind,
            default_quota_bytes,
            default_history_ms,
            next_directory: watch::Sender::default(),
            #[cfg(feature = "serve")]
            recovery_lock: Default::default(),
            #[cfg(feature = "serve")]
            peer_client: crate::queries::PeerClient {
                link_cluster_id: context.local_identity.link_cluster_id,
                lineage: context.lineage.clone(),
                dialer: context.config.dialer.clone(),
                in_process: match &transport {
                    PeerTransport::InProcess(transport) => Some(transport.queries.clone()),
                    PeerTransport::Streams(..) => None,
                },
            },
            seeder: crate::seeding::Seeder { launcher: launcher.clone(), control: control.0.clone() },
            upload_lock: Default::default(),
            access_lease,
            exempt_certificates: Default::default(),
            backup_times: crate::directory::BackupTimes::load(&context.config.data_dir),
            saved_ids: crate::directory::SavedIds::load(&context.config.data_dir),
            last_check: Default::default(),
        };
        Ok(Self {
            local_identity: context.local_identity.clone(),
            public_identity,
            placement,
            log,
            write_behind,
            data_dir_watch: DataDirWatch::new(&data_dir)?,
            data_dir,
            engine_events,
            launcher,
            stopped_groups,
            groups,
            control,
            directory: DirectoryHandle(Arc::new(directory)),
            hosted,
            transport,
            frontends: Vec::new(),
            ready_sender: watch::Sender::new(false),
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

    /// Returns a handle to the cluster's directory, which works once the node runs.
    pub fn directory(&self) -> DirectoryHandle {
        self.directory.clone()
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
            self.local_identity.client_urls = addresses.iter().map(|address| concur_tls::url(address)).collect();
        }
        self
    }

    /// Sets the name that member lists show for this node, if the configuration has only its address.
    #[must_use]
    pub fn with_display_name(mut self, name: Option<&str>) -> Self {
        if let Some(name) = name.filter(|name| *name != self.local_identity.name) {
            name.clone_into(&mut self.local_identity.display_name);
        }
        self
    }

    /// Returns a receiver that becomes true once every group on this node knows its leader or acting leader.
    pub fn ready_sender(&self) -> watch::Receiver<bool> {
        self.ready_sender.subscribe()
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
        let ((stop_sender, stop_receiver), mut ready_receiver) = (watch::channel(false), self.ready_sender());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build_local(Default::default());
        let runtime = runtime.map_err(io("cannot start a runtime"))?;
        runtime.spawn_local(async move {
            if ready_receiver.wait_for(|ready| *ready).await.is_ok() {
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
        let (close_sender, mut listener_tasks, context) = (watch::Sender::new(false), JoinSet::new(), self.launcher.context.clone());
        let (config, clock) = (&context.config, context.clock);
        #[cfg(feature = "serve")]
        let monitor = Monitor::new(self.directory.clone());
        #[cfg(feature = "serve")]
        let surveyor = crate::surveyor::Surveyor::new(self.directory.clone(), &monitor);
        #[cfg(feature = "serve")]
        let router = Arc::new(query_routes::build_router(&self.directory, &surveyor));
        // On an in-process network, the node answers until this is dropped.
        #[cfg(feature = "serve")]
        let queries = router.clone().in_process_handler();
        tracing::info!(directory = %self.data_dir.root().display(), "opened the data directory");
        let peers = match self.transport {
            PeerTransport::InProcess(transport) => {
                #[cfg(feature = "serve")]
                transport
                    .queries
                    .register(concur_directory::peer_address(&self.local_identity.name, &self.local_identity.peer_address), &queries);
                Peers::in_process(self.local_identity.clone(), transport)
            }
            #[cfg(feature = "serve")]
            PeerTransport::Streams(listeners, protocol) => {
                tracing::info!(addresses = ?listeners.addresses(), transport = protocol.name(), "listening for peers");
                monitor.watch_certificate("peer", listeners.tls());
                let (peers, acceptor) = Peers::over_streams(
                    self.local_identity.clone(),
                    context.lineage.clone(),
                    self.data_dir.root(),
                    config,
                    protocol,
                    monitor.peer_metrics(),
                    self.directory.subscribe(),
                );
                let (listeners, limits) = (listeners.for_peers(acceptor.interceptor()), crate::peers::listener_limits());
                let service = crate::queries::QueryService { router, peers: acceptor };
                listeners
                    .serve(&mut listener_tasks, service, limits, &Default::default(), close_sender.subscribe())
                    .map_err(io("cannot listen"))?;
                peers
            }
        };
        let client_close_sender = watch::Sender::new(false);
        let mut client_tasks = JoinSet::new();
        for frontend in self.frontends {
            frontend.start(FrontendContext {
                config,
                identity: self.public_identity,
                name: &self.local_identity.name,
                groups: &self.groups,
                directory: &self.directory,
                #[cfg(feature = "serve")]
                monitor: &monitor,
                tasks: &mut listener_tasks,
                close_signal: close_sender.subscribe(),
                client_tasks: &mut client_tasks,
                client_close_signal: client_close_sender.subscribe(),
            })?;
        }

        // A refused setting stops the node in good order, and then becomes its error.
        let (refusal_sender, mut refusal) = oneshot::channel();
        let settings_check = crate::ineffective_settings::record_start(self.directory.clone());
        let shutdown_signal = async move {
            tokio::select! {
                biased;
                Err(error) = settings_check => drop(refusal_sender.send(error)),
                _ = stop.wait_for(|stop| *stop) => {}
            }
        };

        // Dropping the set stops the agent.
        let (group_changes, mut agent_task) = (Arc::new(Notify::new()), JoinSet::new());
        #[cfg(feature = "serve")]
        agent_task.spawn(self.directory.clone().watch_for_recoveries());
        agent_task.spawn(self.directory.clone().adopt_placements());
        agent_task.spawn(self.directory.clone().adopt_local_reads());
        agent_task.spawn(self.directory.clone().adopt_zones());
        agent_task.spawn(self.directory.clone().adopt_gaps());
        agent_task.spawn(self.directory.clone().maintain_access_lease());
        #[cfg(feature = "serve")]
        agent_task.spawn(self.directory.clone().follow_resumed_successors());
        #[cfg(feature = "serve")]
        agent_task.spawn(self.directory.clone().report_protection());
        #[cfg(feature = "serve")]
        agent_task.spawn(surveyor.sample_threads());
        #[cfg(feature = "serve")]
        agent_task.spawn(crate::start::track_retirement(self.directory.clone()));
        #[cfg(feature = "serve")]
        agent_task.spawn(crate::start::commit_own_address(self.directory.clone()));
        agent_task.spawn(self.data_dir_watch.clone().run());
        agent_task.spawn(self.directory.0.node.skip_file.clone().run(self.data_dir_watch.clone()));
        agent_task.spawn(Agent::new(self.directory.0, group_changes.clone(), self.hosted).run());

        let (GroupPlacement { groups, threads, registrations }, write_behind) = (self.placement, self.write_behind.clone());
        let resources = HostResources {
            threads,
            threads_max: config.threads_max,
            spawn_thread: Box::new(move |thread_index| spawn_idle_driver(thread_index, &write_behind, clock)),
            log_writer: LogWriter::start(self.log)?,
            election_timeout: config.election_timeout,
            election_timeouts_by_region: (config.timeout_rule.election_timeouts_from(&self.local_identity.region))
                .map(|(region, timeout)| (region.to_owned(), timeout))
                .collect(),
            log_stall_time: config.election_timeout.max(LOG_STALL_TIME_MIN),
            write_behind: self.write_behind.clone(),
            data_dir: self.data_dir,
            data_dir_watch: self.data_dir_watch,
            engine_events: self.engine_events,
            peers,
            lineage: context.lineage.clone(),
            gate: context.gate.clone(),
            is_listed: config.listing.as_ref().is_some_and(|listing| listing.is_listed),
            launcher: self.launcher,
            group_table: self.groups,
            control_requests: self.control.1,
            group_changes,
            #[cfg(feature = "serve")]
            sync_observer: monitor.sync_observer(),
            #[cfg(not(feature = "serve"))]
            sync_observer: Box::new(|_, _| {}),
            primary_group: config.primary_group,
            checkpoint_bytes: config.checkpoint_bytes,
            reserve_bytes: config.reserve_bytes,
            shutdown_timeout: config.shutdown_timeout,
            ready_sender: self.ready_sender,
            shutdown_signal: Box::pin(shutdown_signal),
            client_close_sender,
            client_tasks,
            drain_listeners: Box::pin(async move {
                close_sender.send_replace(true);
                while listener_tasks.join_next().await.is_some() {}
            }),
        };
        let host = HostLink::Direct(Box::new(Host::start(resources, registrations, self.stopped_groups)));
        Driver::new(groups, self.write_behind, host, clock).run().await?;
        refusal.try_recv().map_or(Ok(()), Err)
    }
}
