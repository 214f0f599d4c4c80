//! Members that listen: one as a process of its own, or in this program with the others elsewhere.

use crate::certificates::Tls;
use crate::cluster::{Open, Running, Wired, start};
use crate::{Network, RunError, System};
use concur_core::StateMachine;
use concur_kv::{Kv, Retention};
use concur_server::HttpRules;
use concur_server::auth::AuthOptions;
use concur_server::etcd::TXN_OPS_WIDE_MAX;
use concur_server::node::{Listeners, Local, Node, NodeError, NodeOptions, Wires, refuse_etcd};
use concur_server::offline::{self, FileOptions, Restored};
use concur_server::serve::ServeLimits;
use concur_tls::Dialer;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// How a member runs as a process of its own.
#[derive(Debug, Clone, Default)]
pub struct Serving {
    /// Its data directory; if `None`, that of the system.
    pub data_dir: Option<PathBuf>,
    /// The addresses on which it listens for peers; if empty, its own in the member list.
    pub listen_peer: Vec<String>,
    /// The addresses on which it listens for clients; if empty, its own in the member list, if that has one.
    pub listen_client: Vec<String>,
    /// The addresses that member lists show for its clients; if empty, its own in the member list.
    pub advertise_client: Vec<String>,
    /// The name that member lists show for it, if the system names it by its address.
    pub display_name: Option<String>,
    /// Whether it first removes all other members from its data, as [`offline::force_new_cluster`] does. Acknowledged writes may be lost.
    pub force_new_cluster: bool,
    /// Whether it joins a running cluster, whose members the system lists. A node with data continues with its own cluster either way.
    pub joins: bool,
    /// Whether the system's members and token count for the first start alone, as etcd's `--initial-cluster` does. If the data directory
    /// says otherwise, the log says so and the data directory takes precedence.
    pub described_once: bool,
    /// Which revisions automatic compaction keeps.
    pub retention: Retention,
    /// Options of authentication: tokens and password hashes.
    pub auth: AuthOptions,
    /// Bytes of a log segment; if `None`, 32 MiB.
    pub segment_bytes: Option<u64>,
    /// Whether the log writes with `O_DSYNC` instead of calling `fdatasync`. Only on Linux, and only for disks that passed a power-loss test with it.
    pub log_dsync: bool,
    /// The addresses on which it serves only metrics and health checks.
    pub listen_metrics: Vec<String>,
    /// The most operations in each list of a transaction, up to 4096; if `None`, 128.
    pub txn_ops_max: Option<usize>,
    /// The interval of progress notifications to idle watchers that asked for them; if `None`, 10 minutes.
    pub notify_interval: Option<Duration>,
    /// Which requests of plain HTTP are answered.
    pub http: HttpRules,
    /// Limits of the client listeners.
    pub serve: ServeLimits,
    /// How many threads run the namespaces, the node's own counted; if `None`, one. A namespace never uses more than one.
    pub group_threads: Option<usize>,
    /// The round trips to members that are to seem far away, by name: what they send is heard as late as from there. For trying a system of
    /// several regions on one machine.
    pub distances: BTreeMap<String, Duration>,
}

impl System {
    /// Runs one member on this thread until `stop` ends. Calls `ready` once it knows the leader of each of its groups, or a quorum where there are no leaders.
    pub fn serve(
        &self,
        name: &str,
        serving: &Serving,
        stop: impl Future<Output = ()> + Send + 'static,
        ready: impl FnOnce() + Send + 'static,
    ) -> Result<(), RunError> {
        self.serve_until(name, serving, Box::pin(stop), Box::new(ready))
    }

    /// The same without type parameters, so that the node's thread is compiled in this crate, with its optimisation.
    fn serve_until(
        &self,
        name: &str,
        serving: &Serving,
        stop: Pin<Box<dyn Future<Output = ()> + Send>>,
        ready: Box<dyn FnOnce() + Send>,
    ) -> Result<(), RunError> {
        self.validate()?;
        let mut options = self.node_options(name)?;
        options.data_dir = serving.data_dir.clone().unwrap_or(options.data_dir);
        options.retention = serving.retention;
        options.auth = serving.auth.clone();
        options.joins = serving.joins;
        options.described_once = serving.described_once;
        options.http = serving.http.clone();
        options.serve = serving.serve.clone();
        options.distances = serving.distances.clone();
        options.txn_ops_max = serving.txn_ops_max.unwrap_or(options.txn_ops_max).min(TXN_OPS_WIDE_MAX);
        options.notify_interval = serving.notify_interval.unwrap_or(options.notify_interval);
        options.log_dsync = serving.log_dsync;
        options.segment_bytes = serving.segment_bytes.unwrap_or(options.segment_bytes);
        let own = &options.members[usize::from(options.me.0)];
        let listen = |asked: &[String], own: &String| {
            let own = Some(own.clone()).filter(|own| !own.is_empty() && asked.is_empty());
            asked.iter().cloned().chain(own).collect::<Vec<_>>()
        };
        if own.peer.is_empty() && serving.listen_peer.is_empty() && options.members.len() > 1 {
            return Err(RunError::NoAddress { name: name.into() });
        }
        let refused = |error| RunError::Node { name: name.into(), error };
        let (peer, client) = (listen(&serving.listen_peer, &own.peer), listen(&serving.listen_client, &own.client));
        let all = [&client[..], &serving.listen_metrics].concat();
        let tls = self.tls(name, &options, &all, &peer)?;
        options.dialer = tls.dialer.clone();
        let wires = Wires::Streams(tls.bind_peers(&peer).map_err(refused)?);
        let clients = tls.bind_clients(&client).map_err(refused)?;
        let pages = tls.bind_clients(&serving.listen_metrics).map_err(refused)?;
        if serving.force_new_cluster {
            for forced in offline::force_new_cluster(&options.data_dir, options.strategies)? {
                let (members, revision) = (forced.before.members.len(), forced.revision);
                tracing::warn!(members, revision, "forced a new cluster of this member alone: writes that it never received are lost");
            }
        }
        let node = Node::open_store_on_threads(options, self.limits.quota_bytes, wires, serving.group_threads.unwrap_or(1));
        let node = node.map_err(refused)?.with_clients(clients).with_pages(pages).with_reads(self.read_levels());
        let node = node.with_unrestricted(self.unrestricted_namespaces());
        let node = node.with_advertised_clients(&serving.advertise_client).with_display_name(serving.display_name.as_deref());
        node.run_until(ready, stop).map_err(refused)
    }

    /// Runs one member in this program, with key-value stores. The others run elsewhere.
    pub async fn node(&self, name: &str) -> Result<Running<Kv>, RunError> {
        let quota_bytes = self.limits.quota_bytes;
        let open = Arc::new(move |options, wires| Node::open_store(options, quota_bytes, wires));
        self.start_one(name, open).await
    }

    /// Runs one member in this program, with state machines that `make` makes. The others run elsewhere.
    pub async fn node_with<M, F>(&self, name: &str, make: F) -> Result<Running<M>, RunError>
    where
        M: StateMachine,
        F: Fn(&str) -> M + Send + Sync + 'static,
    {
        let open = Arc::new(move |options, wires| Node::open(options, wires, |group| make(&group.name)));
        self.start_one(name, open).await
    }

    /// Runs one member in this program that joins a running cluster, with key-value stores. The system lists this member, and some of the
    /// cluster's. The cluster adds it by a [reconfiguration](crate::membership::Change::Add), before or after it starts. With data of its own
    /// it continues with its cluster.
    pub async fn join(&self, name: &str) -> Result<Running<Kv>, RunError> {
        let quota_bytes = self.limits.quota_bytes;
        let open = move |options, wires| Node::open_store(joining(options), quota_bytes, wires);
        self.listing_all().start_one(name, Arc::new(open)).await
    }

    /// Runs one member that [joins](System::join) a cluster, with state machines that `make` makes.
    pub async fn join_with<M, F>(&self, name: &str, make: F) -> Result<Running<M>, RunError>
    where
        M: StateMachine,
        F: Fn(&str) -> M + Send + Sync + 'static,
    {
        let open = move |options, wires| Node::open(joining(options), wires, |group| make(&group.name));
        self.listing_all().start_one(name, Arc::new(open)).await
    }

    /// Whoever joins is told by the cluster who votes: here it only matters that everybody is listed.
    fn listing_all(&self) -> Self {
        Self { quorum_size: self.members.len(), ..self.clone() }
    }

    /// Creates the data directory of a new cluster's member from snapshots, at most one for each namespace. All members are created from the
    /// same ones. `data_dir` replaces the directory of the system; `taken` says how to read snapshots of etcd.
    pub fn restore(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        snapshots: &[PathBuf],
        taken: FileOptions,
    ) -> Result<Vec<Restored>, RunError> {
        self.validate()?;
        let mut options = self.node_options(name)?;
        options.data_dir = data_dir.unwrap_or(options.data_dir);
        Ok(offline::restore(&options, snapshots, taken)?)
    }

    /// The certificates that a node with these addresses needs.
    fn tls(&self, name: &str, options: &NodeOptions, client: &[String], peer: &[String]) -> Result<Tls, RunError> {
        // Certificates that are made here stand in the data directory.
        refuse_etcd(&options.data_dir).map_err(|error| RunError::Node { name: name.into(), error })?;
        let members: Vec<String> = options.members.iter().map(|member| member.peer.clone()).collect();
        let opened = self.security.open(&options.data_dir, client, peer, &members);
        opened.map_err(|error| RunError::Node { name: name.into(), error: error.into() })
    }

    async fn start_one<M: StateMachine>(&self, name: &str, open: Arc<Open<M>>) -> Result<Running<M>, RunError> {
        self.validate()?;
        let mut options = self.node_options(name)?;
        let own = &options.members[usize::from(options.me.0)];
        if own.peer.is_empty() {
            return Err(RunError::NoAddress { name: name.into() });
        }
        let refused = |error| RunError::Node { name: name.into(), error };
        let peer = [own.peer.clone()];
        let client: Vec<String> = Some(own.client.clone()).filter(|address| !address.is_empty()).into_iter().collect();
        let tls = self.tls(name, &options, &client, &peer)?;
        options.dialer = tls.dialer.clone();
        let wires = Wires::Streams(tls.bind_peers(&peer).map_err(refused)?);
        let clients = tls.bind_clients(&client).map_err(refused)?;
        start(Wired { name: name.to_owned(), wires, clients: Some(clients) }, options, self.read_levels(), self.describing(open)).await
    }

    /// Makes the nodes that `open` opens report which namespaces are unrestricted.
    pub(crate) fn describing<M: StateMachine>(&self, open: Arc<Open<M>>) -> Arc<Open<M>> {
        let unrestricted = self.unrestricted_namespaces();
        Arc::new(move |options, wires| Ok(open(options, wires)?.with_unrestricted(unrestricted.clone())))
    }

    /// The namespaces that any member may hold.
    fn unrestricted_namespaces(&self) -> BTreeSet<String> {
        let unrestricted = self.namespaces.iter().filter(|namespace| namespace.members.is_empty() && namespace.jurisdiction.is_empty());
        unrestricted.map(|namespace| namespace.name.clone()).chain(["default".to_owned()]).collect()
    }

    /// Binds every member's listeners, and gives those without addresses free ports.
    pub(crate) fn wire_all(&mut self) -> Result<(Vec<Wired>, Dialer), RunError> {
        let local = Local::default();
        let (client, peer) = self.members.iter().map(|member| (member.client.clone(), member.peer.clone())).collect::<(Vec<_>, Vec<_>)>();
        refuse_etcd(&self.data_dir).map_err(|error| RunError::Node { name: self.members[0].name.clone(), error })?;
        let tls = self.security.open(&self.data_dir, &client, &peer, &[]);
        let tls = tls.map_err(|error| RunError::Node { name: self.members[0].name.clone(), error: error.into() })?;
        let in_process = self.network == Network::InProcess;
        let mut wired = Vec::new();
        for member in &mut self.members {
            let refused = |error| RunError::Node { name: member.name.clone(), error };
            let wires = if in_process {
                Wires::Local(local.clone())
            } else {
                Wires::Streams(bind(&mut member.peer, |peer| tls.bind_peers(peer)).map_err(refused)?)
            };
            let refused = |error| RunError::Node { name: member.name.clone(), error };
            let listens = !in_process || !member.client.is_empty();
            let clients = if listens { Some(bind(&mut member.client, |client| tls.bind_clients(client)).map_err(refused)?) } else { None };
            wired.push(Wired { name: member.name.clone(), wires, clients });
        }
        Ok((wired, tls.dialer))
    }
}

/// Binds an address, or a free port, which is written into it.
fn bind(address: &mut String, bind: impl Fn(&[String]) -> Result<Listeners, NodeError>) -> Result<Listeners, NodeError> {
    let asked = if address.is_empty() { "127.0.0.1:0" } else { address.as_str() };
    let listeners = bind(&[asked.to_owned()])?;
    if let Some(bound) = listeners.addresses().first() {
        // A port that was asked for is there; another host than the bound one may be what certificates name.
        let host = concur_tls::host_port(asked).rsplit_once(':').map_or(asked, |(host, _)| host);
        let scheme = if concur_tls::is_tls(asked) { concur_tls::HTTPS } else { "" };
        *address = format!("{scheme}{host}:{}", bound.port());
    }
    Ok(listeners)
}

fn joining(options: NodeOptions) -> NodeOptions {
    NodeOptions { joins: true, ..options }
}
