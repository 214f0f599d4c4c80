//! [`ServerPlan`] is the complete description of one start of a node.

use concur_node::{Kinds, NodeConfig, PeerTransport};
#[cfg(feature = "serve")]
use {
    concur_base::{Level, Strategy},
    concur_http::{HttpRules, Listeners, ServeLimits},
    concur_kv_service::auth::AuthOptions,
    concur_node::NodeMember,
    concur_tls::{Dialer, ServerTls},
    concur_tree_service::{TreeKind, TreeOptions},
    std::collections::{BTreeMap, BTreeSet},
    std::sync::Arc,
};

/// The configuration, the kinds, the listeners and the frontends of a node. The assembly adds no setting to it.
#[derive(Debug)]
pub struct ServerPlan {
    /// The node's configuration.
    pub node: NodeConfig,
    /// The kinds of groups that it can host.
    pub kinds: Kinds,
    /// Its listeners.
    pub listeners: NodeListeners,
    /// How it serves clients.
    #[cfg(feature = "serve")]
    pub frontends: FrontendOptions,
}

/// The bound addresses of a node.
#[derive(Debug)]
pub struct NodeListeners {
    /// The transport to its peers.
    pub peers: PeerTransport,
    /// The listeners that serve all APIs.
    #[cfg(feature = "serve")]
    pub clients: Listeners,
    /// The listeners that serve only metrics and health.
    #[cfg(feature = "serve")]
    pub metrics: Listeners,
    /// The certificate of the trees' listeners, which open later.
    #[cfg(feature = "serve")]
    pub tree_tls: Option<Arc<ServerTls>>,
    /// The dialer for the node's configuration. It presents the certificate of the peer listeners.
    #[cfg(feature = "serve")]
    pub dialer: Dialer,
}

/// Whom a listener serves. All but peers use the settings for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// The clients of the native API and of etcd's.
    Client,
    /// Other nodes.
    Peer,
    /// Metrics and health checks.
    Metrics,
    /// ZooKeeper's clients.
    ZooKeeper,
}

/// The options of a node's frontends.
#[cfg(feature = "serve")]
#[derive(Debug)]
pub struct FrontendOptions {
    /// How passwords are hashed and tokens are issued.
    pub auth: AuthOptions,
    /// The origins and hosts allowed over plain HTTP.
    pub http: HttpRules,
    /// The limits of the client listeners.
    pub limits: ServeLimits,
    /// The maximum number of operations in each list of a transaction.
    pub txn_ops_max: usize,
    /// Whether the client listeners show the tenants' names, counts and sizes only to operators, even in an open cluster.
    pub private_metrics: bool,
    /// The default level of native reads, by namespace. Unlisted namespaces use `strong`.
    pub default_read_levels: BTreeMap<String, Level>,
    /// The namespaces that are not restricted to particular members or regions. `concur member add` adds a member to these.
    pub unrestricted_namespaces: BTreeSet<String>,
    /// The strategies that a request may also name by title, or in another spelling.
    pub strategies: &'static [Strategy],
    /// The options of the trees, with their listen addresses and superusers.
    pub trees: TreeKind,
    /// Members without a vote, which the node adds to its configured namespaces.
    pub observers: Vec<NodeMember>,
    /// Whether the node adds or rebuilds the listed members when they start without data, as ZooKeeper does.
    pub is_ensemble: bool,
    /// The client addresses to advertise in member lists; if empty, the member's client address.
    pub advertised_clients: Vec<String>,
    /// The name to show in member lists, if it is not the member's.
    pub display_name: Option<String>,
}

#[cfg(feature = "serve")]
impl Default for FrontendOptions {
    fn default() -> Self {
        let quota_bytes = concur_kv::Config::default().quota_bytes;
        Self {
            auth: AuthOptions::default(),
            http: HttpRules::default(),
            limits: ServeLimits::default(),
            txn_ops_max: concur_kv::TXN_OPS_MAX,
            private_metrics: false,
            default_read_levels: BTreeMap::new(),
            unrestricted_namespaces: BTreeSet::new(),
            strategies: &[],
            trees: TreeKind { trees: BTreeMap::new(), other_trees: TreeOptions::default(), quota_bytes },
            observers: Vec::new(),
            is_ensemble: false,
            advertised_clients: Vec::new(),
            display_name: None,
        }
    }
}
