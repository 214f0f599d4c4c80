//! Assembles a node from its kinds, listeners and frontends, and runs it. Every way of starting ends here, standalone or embedded.

use crate::{Registry, RunError, System};
use concur_node::{DirectoryHandle, Groups, Node, NodeConfig, PeerTransport};
use concur_server::NodeOptions;
use concur_tree_service::{TreeKind, TreeOptions, with_trees};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::sync::watch;
#[cfg(feature = "serve")]
use {
    crate::observers::ObserverRegistration,
    crate::{Member, ServeOptions},
    concur_http::Listeners,
    concur_node::start::{Clearance, EnsembleTasks, StartCheck, StopSignal},
    concur_node::{NodeError, NodeMember},
    concur_server::{ClientFrontend, ConfiguredTrees},
    concur_tls::{InProcessEndpoint, ServerTls},
    concur_tree_service::ZooKeeperFrontend,
    std::net::SocketAddr,
    std::sync::Arc,
};

/// A member's link to the code that has started it. It outlives a node that must be assembled again.
pub(crate) struct Owner {
    #[cfg(feature = "serve")]
    pub(crate) stop: StopSignal,
    #[cfg(not(feature = "serve"))]
    pub(crate) stop: watch::Receiver<bool>,
    #[cfg(feature = "serve")]
    pub(crate) endpoint: Option<InProcessEndpoint>,
    pub(crate) on_open: Box<dyn FnMut(NodeHandles)>,
    pub(crate) on_first_ready: Rc<Cell<Option<Callback>>>,
}

type Callback = Box<dyn FnOnce()>;

/// The handles of an open node.
#[derive(Debug, Clone)]
pub(crate) struct NodeHandles {
    pub(crate) groups: Groups,
    pub(crate) directory: DirectoryHandle,
    #[cfg(feature = "serve")]
    pub(crate) client_addresses: Vec<SocketAddr>,
    /// Closes when the node stops.
    pub(crate) readiness: watch::Receiver<bool>,
}

/// A member whose addresses are bound.
pub(crate) struct BoundMember {
    pub(crate) name: String,
    pub(crate) transport: PeerTransport,
    pub(crate) options: NodeOptions,
    #[cfg(feature = "serve")]
    pub(crate) services: Services,
}

/// What a member needs to serve clients and to find its cluster.
#[cfg(feature = "serve")]
#[derive(Default)]
pub(crate) struct Services {
    pub(crate) options: ServeOptions,
    pub(crate) clients: Listeners,
    pub(crate) metrics: Listeners,
    pub(crate) client_tls: Option<Arc<ServerTls>>,
    /// Whether the other members run elsewhere. A process that starts all members has nobody to ask.
    pub(crate) has_remote_peers: bool,
    /// Becomes true if the running node must stop and be assembled again.
    pub(crate) must_restart: watch::Sender<bool>,
}

impl System {
    /// Waits until a member may start, and runs its node on this thread until it stops. Returns false if the node never opened, because
    /// the member was stopped first, or its cluster has removed it.
    pub(crate) fn run_node(&self, member: BoundMember, registry: &Registry, owner: &mut Owner) -> Result<bool, RunError> {
        let name = member.name.clone();
        #[cfg(feature = "serve")]
        let (client_addresses, must_restart) = (member.services.clients.addresses(), member.services.must_restart.clone());
        let Some(node) = self.assemble_node(member, registry, owner)? else { return Ok(false) };
        (owner.on_open)(NodeHandles {
            groups: node.groups().clone(),
            directory: node.directory(),
            #[cfg(feature = "serve")]
            client_addresses,
            readiness: node.ready_sender(),
        });

        #[cfg(feature = "serve")]
        let end = {
            let (stop_signal, mut restart_signal) = (owner.stop.wait(), must_restart.subscribe());
            async move {
                tokio::select! {
                    () = stop_signal => {}
                    _ = restart_signal.changed() => {}
                }
            }
        };
        #[cfg(not(feature = "serve"))]
        let end = wait_for_stop(owner.stop.clone());

        let on_first_ready = owner.on_first_ready.clone();
        let on_ready = move || on_first_ready.take().into_iter().for_each(|callback| callback());
        node.run_until(Box::new(on_ready), Box::pin(end)).map_err(|error| RunError::Node { name, error })?;
        Ok(true)
    }

    #[cfg_attr(not(feature = "serve"), expect(unused_variables))]
    fn assemble_node(&self, member: BoundMember, registry: &Registry, owner: &mut Owner) -> Result<Option<Node>, RunError> {
        let options = &member.options;
        let own_groups =
            options.groups.iter().filter(|group| group.quorums.voters.contains(options.me) || group.observers.contains(options.me));
        registry.check_machines(&Vec::from_iter(own_groups))?;

        let node_error = |error| RunError::Node { name: member.name.clone(), error };
        let config = NodeConfig {
            jurisdictions: self.jurisdictions_by_region(),
            namespace_jurisdictions: self.jurisdictions_by_group(),
            extensions: crate::known_strategies::extensions(),
            ..options.node_config()
        };
        let kinds = registry.kinds(options.store_kinds(self.limits.quota_bytes), &options.data_dir);
        let trees = TreeKind { trees: BTreeMap::new(), other_trees: TreeOptions::default(), quota_bytes: self.limits.quota_bytes };

        #[cfg(not(feature = "serve"))]
        let node = Node::open(config, with_trees(kinds, trees), member.transport).map_err(node_error)?;
        #[cfg(feature = "serve")]
        let node = {
            let Services { options: serve_options, mut clients, metrics, client_tls, has_remote_peers, must_restart } = member.services;
            let mut config = NodeConfig { threads_max: serve_options.group_threads.unwrap_or(1), ..config };
            config.slow_request_duration = serve_options.slow_request_duration;
            let other_trees = TreeOptions { listen: Vec::new(), ..serve_options.other_trees };
            let trees = TreeKind { trees: serve_options.trees, other_trees, ..trees };

            if let Some(endpoint) = &owner.endpoint {
                clients.add_in_process(endpoint);
            }
            let mut frontend = self.client_frontend(options, clients).map_err(node_error)?;
            let hosts = frontend.client_listeners.hosts();
            let zookeeper = ZooKeeperFrontend::new(hosts, client_tls, &trees.trees, frontend.tree_logins.clone()).map_err(node_error)?;
            frontend.admin_listeners = metrics;
            frontend.private_metrics = serve_options.private_metrics;
            frontend.trees = Some(ConfiguredTrees(trees.clone()));

            let to_node_member = |Member { name, region, peer, client, .. }| NodeMember { name, region, peer, client };
            let observers = Vec::from_iter(serve_options.observers.iter().cloned().map(to_node_member));
            let is_ensemble = serve_options.admits_listed_members && config.members.len() + observers.len() > 1;
            let probes = [&frontend.client_listeners, &frontend.admin_listeners];
            let stop = &mut owner.stop;
            let clearance = match (&member.transport, &serve_options.node_list) {
                (PeerTransport::Streams(peers, _), Some(list)) => list.enrol(self, &mut config, peers, probes, stop)?,
                (PeerTransport::Streams(peers, _), None) if has_remote_peers => {
                    StartCheck { config: &mut config, observers: &observers, is_ensemble, peers, probes }.run(stop).map_err(node_error)?
                }
                _ => Clearance::Granted(None),
            };
            let Clearance::Granted(_waiting_room) = clearance else { return Ok(None) };

            let node = Node::open(config, with_trees(kinds, trees), member.transport)
                .map_err(node_error)?
                .with_frontend(frontend)
                .with_frontend(zookeeper)
                .with_frontend(ObserverRegistration(serve_options.observers))
                .with_advertised_clients(&serve_options.advertise_client)
                .with_display_name(serve_options.display_name.as_deref());
            if is_ensemble { node.with_frontend(EnsembleTasks { observers, must_restart }) } else { node }
        };
        Ok(Some(node))
    }

    /// Builds the frontend that serves a member's clients.
    #[cfg(feature = "serve")]
    fn client_frontend(&self, options: &NodeOptions, listeners: Listeners) -> Result<ClientFrontend, NodeError> {
        let mut frontend = ClientFrontend::new(options, listeners)?;
        (frontend.default_read_levels, frontend.unrestricted_namespaces) = (self.read_levels(), self.unrestricted_namespaces());
        frontend.strategies = crate::all_strategies();
        frontend.region_catalog.canonical_name = crate::regions::canonical_name;
        frontend.region_catalog.jurisdictions = |name| match crate::regions::ambiguity(name) {
            Some(ambiguity) => Err(ambiguity),
            None => Ok(crate::regions::find(name).map(|region| region.jurisdictions()).unwrap_or_default()),
        };
        Ok(frontend)
    }

    /// Returns the namespaces that any member may host: those without a member list or a jurisdiction.
    #[cfg(feature = "serve")]
    fn unrestricted_namespaces(&self) -> std::collections::BTreeSet<String> {
        let unrestricted_namespaces =
            self.namespaces.iter().filter(|namespace| namespace.members.is_empty() && namespace.jurisdiction.is_empty());
        unrestricted_namespaces.map(|namespace| namespace.name.clone()).chain(["default".to_owned()]).collect()
    }
}

/// Waits until the value is true, or its sender is dropped.
pub(crate) async fn wait_for_stop(mut stop: watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}
