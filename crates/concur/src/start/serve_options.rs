//! [`ServeOptions`] has the settings of one process, which the other members need not share.

use concur_http::{HttpRules, ServeLimits};
use concur_kv::Retention;
use concur_kv_service::auth::AuthOptions;
use concur_tree_service::TreeOptions;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The options of a member whose peers run in other processes.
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
    /// Whether to remove all other members from the stored configuration first, as etcd's `--force-new-cluster` does. Acknowledged
    /// writes may be lost.
    pub force_new_cluster: bool,
    /// With `force_new_cluster`, an exported audit log in which to look for the erasures that this node has missed.
    pub recovery_audit_log: Option<PathBuf>,
    /// Whether to join a running cluster, whose members the system lists. A node that has data continues with its own cluster either way.
    pub joins: bool,
    /// Whether the node may found a cluster if no member has data; see [`Builder::new_cluster`](crate::Builder::new_cluster). `joins`
    /// takes precedence.
    pub new_cluster: bool,
    /// The hosts among which the node finds its cluster. The system's only member is then this node, and `joins` forbids a bootstrap.
    /// A system with [`node_list`](crate::System::node_list) and members has its own list, and takes only the other fields from here.
    pub node_list: Option<crate::NodeList>,
    /// Members without a vote, which this node adds to the system's namespaces unless they are or were members. They start with `joins`.
    pub observers: Vec<crate::Member>,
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
    /// Whether metrics and health checks on the client addresses hide the tenants' names, counts and sizes even in an open cluster.
    pub private_metrics: bool,
    /// The maximum number of operations in each list of a transaction, up to 4096; if `None`, 128.
    pub txn_ops_max: Option<usize>,
    /// The interval between progress notifications to idle watchers that request them; if `None`, 10 minutes.
    pub notify_interval: Option<Duration>,
    /// The duration above which a request is logged; if `None` or zero, 300 ms or a third of the election timeout, whichever is longer.
    pub slow_request_duration: Option<Duration>,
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
    /// The options that only the `concur` program sets. Leave them at their default.
    pub command_line: concur_server::CommandLineOptions,
    /// The program's own protocols and kinds of namespaces.
    pub registry: crate::Registry,
}
