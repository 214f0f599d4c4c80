//! The options with which one node serves a tree.

use concur_tree::Settings;
use concur_zookeeper::ServerConfig;
use std::collections::BTreeMap;

/// The four-letter words that health checks and client libraries need. They reveal no path and no client.
const DEFAULT_WORDS: [&str; 6] = ["conf", "envi", "isro", "mntr", "ruok", "srvr"];

/// How one node serves a tree to ZooKeeper's clients.
///
/// The default differs from ZooKeeper's: it allows TTL nodes, enforces hard quotas, has no limit of connections per address, and answers
/// `conf`, `envi`, `isro`, `mntr`, `ruok` and `srvr`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreeOptions {
    /// The timeouts, limits and credentials of this node's connections.
    pub server: ServerConfig,
    /// The replicated settings that this node proposes when it leads. The namespace's quota replaces their `quota_bytes`.
    pub settings: Settings,
    /// The listen addresses: `host:port`, or `https://host:port` for TLS. They replace the namespace's `zookeeper_port` on this node.
    pub listen: Vec<String>,
    /// The members as `/zookeeper/config` lists them, by name. The entries of other members are derived from their addresses.
    pub ensemble: BTreeMap<String, EnsembleServer>,
    /// Whether a sole member reports the mode `standalone` even if `ensemble` lists it (`standaloneEnabled`).
    pub is_standalone_enabled: bool,
}

/// A member's entry in `/zookeeper/config`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnsembleServer {
    /// Its server id.
    pub id: u64,
    /// Its peer address in ZooKeeper's notation: `host:2888:3888`.
    pub quorum_address: String,
    /// Its address for ZooKeeper's clients. Curator replaces its server list with these, so they are listed only if all members have one.
    pub client_address: Option<String>,
}

impl Default for TreeOptions {
    fn default() -> Self {
        let four_letter_words = DEFAULT_WORDS.map(str::to_owned).into();
        Self {
            server: ServerConfig { connections_per_address_max: 0, four_letter_words, ..ServerConfig::default() },
            settings: Settings { allows_ttl_nodes: true, enforces_quotas: true, ..Settings::default() },
            listen: Vec::new(),
            ensemble: BTreeMap::new(),
            is_standalone_enabled: false,
        }
    }
}
