//! [`NodeOptions`] is the public form of a member's configuration, which offline restores accept. No node starts from it.

use crate::{RunError, System};
use concur_core::{GroupId, ReplicaId, Strategy};
#[cfg(feature = "serve")]
use concur_http::{HttpRules, ServeLimits};
use concur_kv::Retention;
#[cfg(feature = "serve")]
use concur_kv_service::auth::AuthOptions;
use concur_kv_service::{StoreOptions, store_kinds};
use concur_node::handle::IN_FLIGHT_BYTES_MAX;
use concur_node::{GroupOptions, Kinds, NodeConfig, NodeMember};
#[cfg(feature = "serve")]
use concur_tls::Dialer;
#[cfg(feature = "serve")]
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The options of a node.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Distinguishes clusters that have the same members.
    pub cluster_token: String,
    /// The initial members, or the members that a joining node may query. An initial member's index is its replica id.
    pub members: Vec<NodeMember>,
    /// This node's index in `members`.
    pub me: ReplicaId,
    /// Whether this node joins an existing cluster. A node that has data continues with it either way.
    pub joins: bool,
    /// Whether the members and the token apply only to the first start, as etcd's flags do. Later starts use the stored data.
    pub described_once: bool,
    /// Whether members and strategy may change while the cluster runs.
    pub dynamic: bool,
    /// Looks up a strategy by the name that a configuration uses.
    pub strategies: fn(&str) -> Option<Strategy>,
    /// The preferred leaders, as regions or members, most preferred first.
    pub lead: Vec<String>,
    /// In a leaderless group, a voter that is absent for longer than this becomes an observer until it returns.
    pub absence_max: Option<Duration>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The groups. The node skips those in which it does not vote.
    pub groups: Vec<GroupOptions>,
    /// The group that the etcd API serves.
    pub etcd_group: GroupId,
    /// The heartbeat interval of an idle leader.
    pub heartbeat: Duration,
    /// The election timeout.
    pub election: Duration,
    /// The timeout of a request without a deadline.
    pub request_time_max: Duration,
    /// The time limit for a graceful shutdown.
    pub stop_time_max: Duration,
    /// The maximum size of a request.
    pub request_bytes_max: usize,
    /// The maximum size of a batch.
    pub batch_bytes_max: usize,
    /// The maximum number of uncommitted batches from this node.
    pub batches_in_flight_max: usize,
    /// The maximum number of queued commands.
    pub pending_commands_max: usize,
    /// The maximum size of the committed commands retained for lagging members.
    pub retained_bytes_max: usize,
    /// The size of each store's cache of recent values. Other values are read from disk.
    pub value_cache_bytes: usize,
    /// How much the log grows before it is truncated.
    pub checkpoint_bytes: u64,
    /// The size of a segment in a newly created log.
    pub segment_bytes: u64,
    /// Whether the log writes with `O_DSYNC` instead of calling `fdatasync`.
    pub log_dsync: bool,
    /// The disk space reserved for use when the disk is full.
    pub reserve_bytes: u64,
    /// The history retention policy of a store.
    pub retention: Retention,
    /// Connects to peers.
    #[cfg(feature = "serve")]
    pub dialer: Dialer,
    /// Emulated round-trip times to members, by name, for testing multi-region setups on one machine.
    #[cfg(feature = "serve")]
    pub distances: BTreeMap<String, Duration>,
    /// The origins and hosts allowed over plain HTTP.
    #[cfg(feature = "serve")]
    pub http: HttpRules,
    /// The limits of client listeners. Their drain time is derived from `stop_time_max`.
    #[cfg(feature = "serve")]
    pub serve: ServeLimits,
    /// The maximum number of operations in each list of a transaction.
    pub txn_ops_max: usize,
    /// The interval of progress notifications for idle watchers that requested them.
    pub notify_interval: Duration,
    /// How passwords are hashed and tokens are issued.
    #[cfg(feature = "serve")]
    pub auth: AuthOptions,
}

impl System {
    /// Returns the node options of the member `name`.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::NoSuchMember`] if no member has that name, and [`RunError::Invalid`] for a [node list](Self::node_list).
    pub fn node_options(&self, name: &str) -> Result<NodeOptions, RunError> {
        let config = self.node_config(name)?;
        let stores = StoreOptions::default();
        Ok(NodeOptions {
            cluster_token: config.cluster_token,
            members: config.members,
            me: config.me,
            joins: config.join_existing,
            described_once: config.initial_cluster_only_at_bootstrap,
            dynamic: config.dynamic_membership,
            strategies: config.find_strategy,
            lead: config.preferred_leaders,
            absence_max: config.absence_timeout,
            data_dir: config.data_dir,
            groups: config.groups,
            etcd_group: config.primary_group,
            heartbeat: config.heartbeat_interval,
            election: config.election_timeout,
            request_time_max: config.request_timeout,
            stop_time_max: config.shutdown_timeout,
            request_bytes_max: config.request_bytes_max,
            batch_bytes_max: config.batch_bytes_max,
            batches_in_flight_max: config.batches_in_flight_max,
            pending_commands_max: config.pending_commands_max,
            retained_bytes_max: config.retained_bytes_max,
            value_cache_bytes: config.value_cache_bytes,
            checkpoint_bytes: config.checkpoint_bytes,
            segment_bytes: config.segment_bytes,
            log_dsync: config.log_dsync,
            reserve_bytes: config.reserve_bytes,
            retention: stores.retention,
            #[cfg(feature = "serve")]
            dialer: config.dialer,
            #[cfg(feature = "serve")]
            distances: config.emulated_rtts,
            #[cfg(feature = "serve")]
            http: HttpRules::default(),
            #[cfg(feature = "serve")]
            serve: ServeLimits::default(),
            txn_ops_max: concur_kv::TXN_OPS_MAX,
            notify_interval: stores.notify_interval,
            #[cfg(feature = "serve")]
            auth: AuthOptions::default(),
        })
    }
}

impl NodeOptions {
    /// The id of the cluster that these members bootstrap, derived from the token, the member names and the peer addresses.
    pub fn cluster_id(&self) -> u64 {
        self.node_config().cluster_id()
    }

    /// The id of an initial member.
    pub fn member_id(&self, replica: ReplicaId) -> u64 {
        self.node_config().member_id(replica)
    }

    /// The node's part of the options. Users build `NodeOptions` with a struct literal, so it cannot gain fields: newer settings get
    /// their defaults here.
    #[doc(hidden)]
    pub fn node_config(&self) -> NodeConfig {
        NodeConfig {
            cluster_token: self.cluster_token.clone(),
            members: self.members.clone(),
            me: self.me,
            join_existing: self.joins,
            may_found: true,
            listing: None,
            declared_cluster: None,
            reported_settings: Default::default(),
            ineffective_settings: Vec::new(),
            slow_request_duration: None,
            initial_cluster_only_at_bootstrap: self.described_once,
            dynamic_membership: self.dynamic,
            find_strategy: self.strategies,
            extensions: Default::default(),
            preferred_leaders: self.lead.clone(),
            absence_timeout: self.absence_max,
            data_dir: self.data_dir.clone(),
            groups: self.groups.clone(),
            heartbeat_interval: self.heartbeat,
            election_timeout: self.election,
            request_timeout: self.request_time_max,
            shutdown_timeout: self.stop_time_max,
            request_bytes_max: self.request_bytes_max,
            batch_bytes_max: self.batch_bytes_max,
            batches_in_flight_max: self.batches_in_flight_max,
            pending_commands_max: self.pending_commands_max,
            retained_bytes_max: self.retained_bytes_max,
            value_cache_bytes: self.value_cache_bytes,
            checkpoint_bytes: self.checkpoint_bytes,
            segment_bytes: self.segment_bytes,
            log_dsync: self.log_dsync,
            reserve_bytes: self.reserve_bytes,
            #[cfg(feature = "serve")]
            dialer: self.dialer.clone(),
            #[cfg(feature = "serve")]
            emulated_rtts: self.distances.clone(),
            jurisdictions: Default::default(),
            zones: Default::default(),
            namespace_jurisdictions: Default::default(),
            primary_group: self.etcd_group,
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
            threads_max: 1,
        }
    }

    /// The kinds of a node whose groups are key-value stores.
    #[doc(hidden)]
    pub fn store_kinds(&self, quota_bytes: u64) -> Kinds {
        store_kinds(StoreOptions {
            quota_bytes,
            retention: self.retention,
            notify_interval: self.notify_interval,
            #[cfg(feature = "serve")]
            token_ttl: self.auth.token_ttl,
            #[cfg(not(feature = "serve"))]
            token_ttl: concur_kv_service::TOKEN_TTL,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Limits, Timeouts};

    #[test]
    fn node_options_describe_the_configuration_of_the_system() {
        // Distinct values reveal two fields that are swapped.
        let seconds = Duration::from_secs;
        let timeouts = Timeouts { heartbeat: seconds(1), election: seconds(2), request: seconds(3), stop: seconds(4) };
        let limits = Limits {
            request_bytes_max: 5,
            batch_bytes_max: 6,
            batches_in_flight_max: 7,
            pending_commands_max: 8,
            retained_bytes_max: 9,
            value_cache_bytes: 10,
            checkpoint_bytes: 11,
            ..Limits::default()
        };
        let system = System { timeouts, limits, lead: vec!["n3".into()], ..System::default() };

        let direct = system.node_config("n2").unwrap();
        let converted = system.node_options("n2").unwrap().node_config();
        assert_eq!(format!("{converted:?}"), format!("{direct:?}"));
    }
}
