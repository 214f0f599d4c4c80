//! Runs a single member with network listeners, either as a standalone process or embedded in an application.

use crate::certificates::NodeTls;
use crate::cluster::{MemberTransport, RunningMember, StateMachineSource, start_member};
use crate::security::ListenerKind;
use crate::{Network, RunError, System, Transport};
use concur_core::StateMachine;
use concur_http::HttpRules;
use concur_http::Listeners;
use concur_http::ServeLimits;
use concur_kv::{Kv, Retention};
use concur_kv_service::auth::AuthOptions;
use concur_node::enrolment::WaitingRoom;
use concur_node::etcd_guard::reject_etcd_directory;
use concur_node::{InProcessTransport, Node, NodeConfig, NodeError, PeerTransport, StreamProtocol};
use concur_server::SPLIT_TXN_OPS_MAX;
use concur_server::offline::{self, Backup, FileOptions, RestoredBackup, RestoredNamespace};
use concur_server::{ClientFrontend, ConfiguredTrees, NodeOptions};
use concur_tls::Dialer;
use concur_tree_service::{TreeKind, TreeOptions, ZooKeeperFrontend, with_trees};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::Pin;

use std::time::Duration;

/// Runs before a node opens its data directory, with its listeners for peers, clients and metrics. Returns `None` if the node must stop.
type StartGate<'a> = &'a dyn Fn(&mut NodeConfig, &Listeners, [&Listeners; 2]) -> Result<Option<WaitingRoom>, RunError>;

/// The options of a member that runs as a standalone process.
#[derive(Debug, Clone, Default)]
pub struct ServeOptions {
    /// The data directory; if `None`, the system's default for this member.
    pub data_dir: Option<PathBuf>,
    /// The peer listen addresses; if empty, the member's peer address.
    pub listen_peer: Vec<String>,
    /// The client listen addresses; if empty, the member's client address, if it has one.
    pub listen_client: Vec<String>,
    /// The client addresses to advertise in member lists; if empty, the member's client address.
    pub advertise_client: Vec<String>,
    /// The node's region, if the system gives it none. The data directory records it, and it cannot change.
    pub region: Option<String>,
    /// The name to show in member lists, if the system names the member by its address.
    pub display_name: Option<String>,
    /// Whether to remove all other members from the stored configuration first, as [`offline::force_new_cluster`] does. Acknowledged writes
    /// may be lost.
    pub force_new_cluster: bool,
    /// Whether to join a running cluster, whose members the system lists. A node that has data continues with its own cluster either way.
    pub joins: bool,
    /// The hosts among which the node finds its cluster. The system's only member is then this node, and `joins` forbids a bootstrap.
    pub node_list: Option<crate::NodeList>,
    /// Members without a vote, which this node adds to the system's namespaces unless they are or were members. They start with `joins`.
    pub observers: Vec<crate::Member>,
    /// Whether this node adds or rebuilds the system's members when they start without data, as ZooKeeper does. Removed members stay removed.
    pub admits_listed_members: bool,
    /// Whether the system's members and token apply only to the first start, like etcd's `--initial-cluster`. If the data directory
    /// disagrees, it takes precedence and the mismatch is logged.
    pub described_once: bool,
    /// Which revisions automatic compaction keeps.
    pub retention: Retention,
    /// The authentication options: tokens and password hashing.
    pub auth: AuthOptions,
    /// The size of a log segment; if `None`, 32 MiB.
    pub segment_bytes: Option<u64>,
    /// Whether the log writes with `O_DSYNC` instead of calling `fdatasync`. Only on Linux, and only for disks that passed a power-loss test with it.
    pub log_dsync: bool,
    /// The addresses that serve only metrics and health checks.
    pub listen_metrics: Vec<String>,
    /// Whether metrics and health checks on the client addresses show the tenants' names, counts and sizes only to operators.
    pub private_metrics: bool,
    /// The maximum number of operations in each list of a transaction, up to 4096; if `None`, 128.
    pub txn_ops_max: Option<usize>,
    /// The interval between progress notifications to idle watchers that request them; if `None`, 10 minutes.
    pub notify_interval: Option<Duration>,
    /// The rules for plain HTTP requests.
    pub http: HttpRules,
    /// The limits of the client listeners.
    pub serve: ServeLimits,
    /// The number of threads that run namespaces, including the node's main thread; if `None`, one. Each namespace runs on a single thread.
    pub group_threads: Option<usize>,
    /// Emulated round trips to other members, by name. Their messages are delayed accordingly, to test a multi-region system on one
    /// machine.
    pub distances: BTreeMap<String, Duration>,
    /// How this node serves each tree to ZooKeeper's clients, by namespace. Addresses with `https://` use the certificate for clients.
    pub trees: BTreeMap<String, TreeOptions>,
    /// The options of the trees that `trees` does not list. Their listen addresses are ignored.
    pub other_trees: TreeOptions,
}

impl System {
    /// Runs one member on this thread until `stop` completes. Calls `on_ready` once the member knows the leader of each of its groups, or
    /// is in contact with a quorum in leaderless ones.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid, `name` is not a member or lacks a peer address, or the node cannot start or fails while running.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{ServeOptions, System};
    ///
    /// let system = System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// let stop = async { drop(tokio::signal::ctrl_c().await) };
    /// system.serve("n1", &ServeOptions::default(), stop, || println!("ready"))?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn serve(
        &self,
        name: &str,
        serve_options: &ServeOptions,
        stop: impl Future<Output = ()> + Send + 'static,
        on_ready: impl FnOnce() + Send + 'static,
    ) -> Result<(), RunError> {
        match &serve_options.node_list {
            Some(list) => list.serve(self, name, serve_options, Box::pin(stop), Box::new(on_ready)),
            None => crate::member_list::serve(self, name, serve_options, Box::pin(stop), Box::new(on_ready)),
        }
    }

    /// The non-generic body of [`System::serve`], so that the node's code is compiled in this crate, at its optimisation level.
    pub(crate) fn serve_until(
        &self,
        name: &str,
        serve_options: &ServeOptions,
        stop: Pin<Box<dyn Future<Output = ()> + Send>>,
        on_ready: Box<dyn FnOnce() + Send>,
        gate: Option<StartGate<'_>>,
        ensemble_tasks: Option<concur_node::ensemble::EnsembleTasks>,
    ) -> Result<(), RunError> {
        self.validate()?;
        let mut options = self.node_options(name)?;
        options.data_dir = serve_options.data_dir.clone().unwrap_or(options.data_dir);
        options.retention = serve_options.retention;
        options.auth = serve_options.auth.clone();
        options.joins = serve_options.joins;
        options.described_once = serve_options.described_once;
        options.http = serve_options.http.clone();
        options.serve = serve_options.serve.clone();
        options.distances = serve_options.distances.clone();
        options.txn_ops_max = serve_options.txn_ops_max.unwrap_or(options.txn_ops_max).min(SPLIT_TXN_OPS_MAX);
        options.notify_interval = serve_options.notify_interval.unwrap_or(options.notify_interval);
        options.log_dsync = serve_options.log_dsync;
        options.segment_bytes = serve_options.segment_bytes.unwrap_or(options.segment_bytes);
        let own_member = &mut options.members[usize::from(options.me.0)];
        if own_member.region.is_empty() {
            own_member.region = serve_options.region.clone().unwrap_or_default();
        }
        let own_member = &options.members[usize::from(options.me.0)];
        let listen_addresses = |requested_addresses: &[String], own_member: &String| {
            let own_member = Some(own_member.clone()).filter(|own_member| !own_member.is_empty() && requested_addresses.is_empty());
            requested_addresses.iter().cloned().chain(own_member).collect::<Vec<_>>()
        };
        if own_member.peer.is_empty() && serve_options.listen_peer.is_empty() && options.members.len() > 1 {
            return Err(RunError::NoAddress { name: name.into() });
        }
        let node_error = |error| RunError::Node { name: name.into(), error };
        let (peer, client) = (
            listen_addresses(&serve_options.listen_peer, &own_member.peer),
            listen_addresses(&serve_options.listen_client, &own_member.client),
        );
        let mut client_and_admin_addresses = [&client[..], &serve_options.listen_metrics].concat();
        client_and_admin_addresses.extend(serve_options.trees.values().flat_map(|tree| tree.listen.clone()));
        let tls = self.open_tls(name, &options, &client_and_admin_addresses, &peer)?;
        options.dialer = tls.dialer.clone();
        let peers = tls.bind_peers(&peer).map_err(node_error)?;
        let clients = tls.bind_clients(&client).map_err(node_error)?;
        let admin_listeners = tls.bind(ListenerKind::Metrics, &serve_options.listen_metrics).map_err(node_error)?;
        serve_options.trees.values().for_each(|tree| tls.warn_about_open_listeners(ListenerKind::ZooKeeper, &tree.listen));
        let zookeeper = ZooKeeperFrontend::new(clients.hosts(), tls.client.clone(), &serve_options.trees).map_err(node_error)?;
        if serve_options.force_new_cluster {
            for recovered_group in offline::force_new_cluster(&options.data_dir, options.strategies)? {
                let (members, revision) = (recovered_group.before.members.len(), recovered_group.revision);
                tracing::warn!(members, revision, "forced a new single-member cluster: writes that this member never received are lost");
            }
        }
        let mut frontend = self.client_frontend(name, &options, clients)?;
        frontend.admin_listeners = admin_listeners;
        frontend.private_metrics = serve_options.private_metrics;
        let mut config = NodeConfig {
            threads_max: serve_options.group_threads.unwrap_or(1),
            jurisdictions: self.jurisdictions_by_region(),
            namespace_jurisdictions: self.jurisdictions_by_group(),
            ..options.node_config()
        };
        let (quota_bytes, other_trees) = (self.limits.quota_bytes, TreeOptions { listen: Vec::new(), ..serve_options.other_trees.clone() });
        let tree_kind = TreeKind { trees: serve_options.trees.clone(), other_trees, quota_bytes };
        frontend.trees = Some(ConfiguredTrees(tree_kind.clone()));
        let kinds = with_trees(options.store_kinds(quota_bytes), tree_kind);
        let waiting_room =
            gate.map(|gate| gate(&mut config, &peers, [&frontend.client_listeners, &frontend.admin_listeners])).transpose()?;
        if matches!(waiting_room, Some(None)) {
            return Ok(());
        }
        let transport = PeerTransport::Streams(peers, self.stream_protocol());
        let node = Node::open(config, kinds, transport).map_err(node_error)?.with_frontend(frontend).with_frontend(zookeeper);
        let node = node.with_frontend(crate::observers::ObserverRegistration(serve_options.observers.clone()));
        let node = ensemble_tasks.into_iter().fold(node, Node::with_frontend);
        let node = node.with_advertised_clients(&serve_options.advertise_client).with_display_name(serve_options.display_name.as_deref());
        drop(waiting_room);
        node.run_until(on_ready, stop).map_err(node_error)
    }

    /// Runs one member in this process, with key-value stores. The other members run elsewhere.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid, `name` is not a member or lacks a peer address, or the node cannot start.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let system = concur::System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// let member = system.node("n1").await?;
    /// member.ready().await?;
    /// member.store("default").ok_or("not a voter")?.put("greeting", "hello").await?;
    /// member.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn node(&self, name: &str) -> Result<RunningMember<Kv>, RunError> {
        self.start_single_member(name, self.store_state_machines(), false).await
    }

    /// Runs one member in this process, with state machines from `factory`. The other members run elsewhere.
    ///
    /// # Errors
    ///
    /// The same as for [`System::node`].
    pub async fn node_with<M, F>(&self, name: &str, factory: F) -> Result<RunningMember<M>, RunError>
    where
        M: StateMachine,
        F: Fn(&str) -> M + Send + Sync + 'static,
    {
        self.start_single_member(name, StateMachineSource::custom(factory), false).await
    }

    /// Runs one member in this process, with key-value stores, and joins a running cluster.
    ///
    /// The system must list this member and some of the cluster's members. Add the member to the cluster with a
    /// [reconfiguration](crate::membership::Change::Add), before or after it starts. A member that already has data continues with its own
    /// cluster.
    ///
    /// # Errors
    ///
    /// The same as for [`System::node`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{Member, System};
    ///
    /// let mut system = System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// system.members.push(Member::new("n4", "127.0.0.1:42380", "127.0.0.1:42379"));
    /// let member = system.join("n4").await?;
    /// member.ready().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn join(&self, name: &str) -> Result<RunningMember<Kv>, RunError> {
        self.with_all_members_voting().start_single_member(name, self.store_state_machines(), true).await
    }

    /// Runs one member that [joins](System::join) a cluster, with state machines from `factory`.
    ///
    /// # Errors
    ///
    /// The same as for [`System::node`].
    pub async fn join_with<M, F>(&self, name: &str, factory: F) -> Result<RunningMember<M>, RunError>
    where
        M: StateMachine,
        F: Fn(&str) -> M + Send + Sync + 'static,
    {
        self.with_all_members_voting().start_single_member(name, StateMachineSource::custom(factory), true).await
    }

    /// Sets `quorum_size` to the number of listed members, so that validation passes. A joining node learns the real voters from the
    /// cluster.
    pub(crate) fn with_all_members_voting(&self) -> Self {
        Self { quorum_size: self.members.len(), ..self.clone() }
    }

    /// Creates the data directory of a new cluster's member from snapshots, at most one per namespace.
    ///
    /// Restore every member from the same snapshots. `data_dir` overrides the system's directory, and `file_options` controls how etcd
    /// snapshots are read.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid or `name` is not a member, and with [`RunError::Offline`] if a snapshot or the directory is unusable,
    /// or a voter is outside a snapshot's residency rule.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{System, offline::FileOptions};
    ///
    /// let system = System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// for restored in system.restore("n1", None, &["backup.db".into()], FileOptions::default())? {
    ///     println!("restored {}", restored.namespace);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn restore(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        snapshots: &[PathBuf],
        file_options: FileOptions,
    ) -> Result<Vec<RestoredNamespace>, RunError> {
        self.restore_with_overrides(name, data_dir, snapshots, file_options, &offline::RuleOverrides::default())
    }

    /// Like [`restore`](Self::restore), with changes to the residency rules that the snapshots carry.
    ///
    /// # Errors
    ///
    /// The same as for [`restore`](Self::restore).
    pub fn restore_with_overrides(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        snapshots: &[PathBuf],
        file_options: FileOptions,
        overrides: &offline::RuleOverrides,
    ) -> Result<Vec<RestoredNamespace>, RunError> {
        self.validate()?;
        let mut options = self.node_options(name)?;
        options.data_dir = data_dir.unwrap_or(options.data_dir);
        Ok(offline::restore_with_overrides(&options, snapshots, file_options, overrides)?)
    }

    /// Like [`restore`](Self::restore), but also restores the namespaces that this system does not list; see
    /// [`offline::restore_backup`].
    ///
    /// # Errors
    ///
    /// The same as for [`restore`](Self::restore).
    pub fn restore_backup(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        backup: &Backup,
        file_options: FileOptions,
    ) -> Result<RestoredBackup, RunError> {
        self.validate()?;
        let mut options = self.node_options(name)?;
        options.data_dir = data_dir.unwrap_or(options.data_dir);
        let mut backup = backup.clone();
        backup.regions.extend(self.jurisdictions_by_region().into_iter().filter(|(_, jurisdictions)| !jurisdictions.is_empty()));
        Ok(offline::restore_backup(&options, &backup, file_options)?)
    }

    /// The protocol with which a member dials its peers. A member that runs by itself uses the default even if the network is in-process.
    fn stream_protocol(&self) -> StreamProtocol {
        match self.network {
            Network::Stream { protocol: Transport::Grpc, .. } => StreamProtocol::Grpc,
            Network::Stream { protocol: Transport::Tcp, .. } | Network::InProcess => StreamProtocol::Tcp,
        }
    }

    /// Loads the certificates that a node with these addresses needs.
    fn open_tls(&self, name: &str, options: &NodeOptions, client: &[String], peer: &[String]) -> Result<NodeTls, RunError> {
        // Self-signed certificates are written to the data directory, so check first that it is not etcd's.
        reject_etcd_directory(&options.data_dir).map_err(|error| RunError::Node { name: name.into(), error })?;
        let members: Vec<String> = options.members.iter().map(|member| member.peer.clone()).collect();
        let tls_result = self.security.load_tls(&options.data_dir, client, peer, &members);
        tls_result.map_err(|error| RunError::Node { name: name.into(), error: error.into() })
    }

    pub(crate) async fn start_single_member<M: StateMachine>(
        &self,
        name: &str,
        state_machines: StateMachineSource,
        joins: bool,
    ) -> Result<RunningMember<M>, RunError> {
        self.validate()?;
        let mut options = NodeOptions { joins, ..self.node_options(name)? };
        let own_member = &options.members[usize::from(options.me.0)];
        if own_member.peer.is_empty() {
            return Err(RunError::NoAddress { name: name.into() });
        }
        let node_error = |error| RunError::Node { name: name.into(), error };
        let peer = [own_member.peer.clone()];
        let client: Vec<String> = Some(own_member.client.clone()).filter(|address| !address.is_empty()).into_iter().collect();
        let tls = self.open_tls(name, &options, &client, &peer)?;
        options.dialer = tls.dialer.clone();
        let transport = PeerTransport::Streams(tls.bind_peers(&peer).map_err(node_error)?, self.stream_protocol());
        let clients = tls.bind_clients(&client).map_err(node_error)?;
        start_member(self, MemberTransport { name: name.to_owned(), transport, client_listeners: Some(clients) }, options, state_machines)
            .await
    }

    /// Builds the frontend that serves a member's clients.
    pub(crate) fn client_frontend(&self, name: &str, options: &NodeOptions, listeners: Listeners) -> Result<ClientFrontend, RunError> {
        let mut frontend = ClientFrontend::new(options, listeners).map_err(|error| RunError::Node { name: name.into(), error })?;
        (frontend.default_read_levels, frontend.unrestricted_namespaces) = (self.read_levels(), self.unrestricted_namespaces());
        frontend.strategies = crate::strategies();
        frontend.region_catalog.canonical_name = crate::regions::canonical_name;
        frontend.region_catalog.jurisdictions = |name| match crate::regions::ambiguity(name) {
            Some(ambiguity) => Err(ambiguity),
            None => Ok(crate::regions::find(name).map(|region| region.jurisdictions()).unwrap_or_default()),
        };
        Ok(frontend)
    }

    /// Returns the namespaces that any member may host: those without a member list or a jurisdiction.
    fn unrestricted_namespaces(&self) -> BTreeSet<String> {
        let unrestricted_namespaces =
            self.namespaces.iter().filter(|namespace| namespace.members.is_empty() && namespace.jurisdiction.is_empty());
        unrestricted_namespaces.map(|namespace| namespace.name.clone()).chain(["default".to_owned()]).collect()
    }

    /// Binds every member's listeners, and assigns free ports to members without addresses.
    pub(crate) fn bind_members(&mut self) -> Result<(Vec<MemberTransport>, Dialer), RunError> {
        let in_process_network = InProcessTransport::default();
        let (client, peer) = self.members.iter().map(|member| (member.client.clone(), member.peer.clone())).collect::<(Vec<_>, Vec<_>)>();
        reject_etcd_directory(&self.data_dir).map_err(|error| RunError::Node { name: self.members[0].name.clone(), error })?;
        let tls = self.security.load_tls(&self.data_dir, &client, &peer, &[]);
        let tls = tls.map_err(|error| RunError::Node { name: self.members[0].name.clone(), error: error.into() })?;
        let (is_in_process, protocol) = (self.network == Network::InProcess, self.stream_protocol());
        let mut transports = Vec::new();
        for member in &mut self.members {
            let node_error = |error| RunError::Node { name: member.name.clone(), error };
            let transport = if is_in_process {
                PeerTransport::InProcess(in_process_network.clone())
            } else {
                PeerTransport::Streams(
                    bind_and_update_address(&mut member.peer, |peer| tls.bind_peers(peer)).map_err(node_error)?,
                    protocol,
                )
            };
            let node_error = |error| RunError::Node { name: member.name.clone(), error };
            let has_client_listener = !is_in_process || !member.client.is_empty();
            let client_listeners = if has_client_listener {
                Some(bind_and_update_address(&mut member.client, |client| tls.bind_clients(client)).map_err(node_error)?)
            } else {
                None
            };
            transports.push(MemberTransport { name: member.name.clone(), transport, client_listeners });
        }
        Ok((transports, tls.dialer))
    }
}

/// Binds `address`, or a free port if it is empty, and writes the bound address back.
fn bind_and_update_address(address: &mut String, bind: impl Fn(&[String]) -> Result<Listeners, NodeError>) -> Result<Listeners, NodeError> {
    let requested_addresses = if address.is_empty() { "127.0.0.1:0" } else { address.as_str() };
    let listeners = bind(&[requested_addresses.to_owned()])?;
    if let Some(bound_address) = listeners.addresses().first() {
        // Take only the port from the socket: certificates may name the requested host rather than the bound IP address.
        let host = concur_tls::host_port(requested_addresses).rsplit_once(':').map_or(requested_addresses, |(host, _)| host);
        let scheme = if concur_tls::is_tls(requested_addresses) { concur_tls::HTTPS } else { "" };
        *address = format!("{scheme}{host}:{}", bound_address.port());
    }
    Ok(listeners)
}
