//! A node's Prometheus metrics, and their exposition.
//!
//! There is one [`Metrics`] per node and namespace, each with its own registry, so that several nodes can share a process. The names that
//! etcd's dashboards use are exported alongside `concur_*` names, which have namespace, strategy and region labels. Frequent events
//! increment counters that are looked up once; gauges (leader, sizes, revisions) are read at each scrape.
//!
//! The format is OpenMetrics if the scraper requests it, and otherwise the Prometheus text format (`prometheus_text`). Client traffic
//! counts the bytes on the wire for every protocol. Traces and logs are not handled here.

mod counted_stream;
mod epochs;
mod peers;
mod process;
mod prometheus_text;

pub use counted_stream::CountedStream;
pub use peers::{OutboundMetrics, PeerMetrics};

use std::fmt::Write as _;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use concur_kv::Status as StoreStatus;
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use tonic::{Code, Response, Status};

use crate::handle::ServingState;
use crate::handle::store::Status as NodeStatus;
use crate::identity::{ETCD_VERSION, Identity};
use crate::serve::TrafficCounters;
use crate::watch::WatchStats;

/// The content type of OpenMetrics responses.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The content type for scrapers that do not request OpenMetrics.
pub const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

macro_rules! calls {
    ($($call:ident $kind:literal $service:literal $method:literal;)*) => {
        /// An RPC that is counted in the metrics.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum Call { $($call),* }

        const CALLS: &[(&str, &str, &str)] = &[$(($kind, $service, $method)),*];
    };
}

calls! {
    Range "unary" "etcdserverpb.KV" "Range";
    RangeStream "server_stream" "etcdserverpb.KV" "RangeStream";
    Put "unary" "etcdserverpb.KV" "Put";
    DeleteRange "unary" "etcdserverpb.KV" "DeleteRange";
    Txn "unary" "etcdserverpb.KV" "Txn";
    Compact "unary" "etcdserverpb.KV" "Compact";
    Watch "bidi_stream" "etcdserverpb.Watch" "Watch";
    LeaseGrant "unary" "etcdserverpb.Lease" "LeaseGrant";
    LeaseRevoke "unary" "etcdserverpb.Lease" "LeaseRevoke";
    LeaseKeepAlive "bidi_stream" "etcdserverpb.Lease" "LeaseKeepAlive";
    LeaseTimeToLive "unary" "etcdserverpb.Lease" "LeaseTimeToLive";
    LeaseLeases "unary" "etcdserverpb.Lease" "LeaseLeases";
    MemberAdd "unary" "etcdserverpb.Cluster" "MemberAdd";
    MemberRemove "unary" "etcdserverpb.Cluster" "MemberRemove";
    MemberUpdate "unary" "etcdserverpb.Cluster" "MemberUpdate";
    MemberPromote "unary" "etcdserverpb.Cluster" "MemberPromote";
    MoveLeader "unary" "etcdserverpb.Maintenance" "MoveLeader";
    MemberList "unary" "etcdserverpb.Cluster" "MemberList";
    Alarm "unary" "etcdserverpb.Maintenance" "Alarm";
    Status "unary" "etcdserverpb.Maintenance" "Status";
    Defragment "unary" "etcdserverpb.Maintenance" "Defragment";
    Snapshot "server_stream" "etcdserverpb.Maintenance" "Snapshot";
    Downgrade "unary" "etcdserverpb.Maintenance" "Downgrade";
    Hash "unary" "etcdserverpb.Maintenance" "Hash";
    HashKv "unary" "etcdserverpb.Maintenance" "HashKV";
    AuthStatus "unary" "etcdserverpb.Auth" "AuthStatus";
    Authenticate "unary" "etcdserverpb.Auth" "Authenticate";
    AuthEnable "unary" "etcdserverpb.Auth" "AuthEnable";
    AuthDisable "unary" "etcdserverpb.Auth" "AuthDisable";
    UserAdd "unary" "etcdserverpb.Auth" "UserAdd";
    UserGet "unary" "etcdserverpb.Auth" "UserGet";
    UserList "unary" "etcdserverpb.Auth" "UserList";
    UserDelete "unary" "etcdserverpb.Auth" "UserDelete";
    UserChangePassword "unary" "etcdserverpb.Auth" "UserChangePassword";
    UserGrantRole "unary" "etcdserverpb.Auth" "UserGrantRole";
    UserRevokeRole "unary" "etcdserverpb.Auth" "UserRevokeRole";
    RoleAdd "unary" "etcdserverpb.Auth" "RoleAdd";
    RoleGet "unary" "etcdserverpb.Auth" "RoleGet";
    RoleList "unary" "etcdserverpb.Auth" "RoleList";
    RoleDelete "unary" "etcdserverpb.Auth" "RoleDelete";
    RoleGrantPermission "unary" "etcdserverpb.Auth" "RoleGrantPermission";
    RoleRevokePermission "unary" "etcdserverpb.Auth" "RoleRevokePermission";
    Lock "unary" "v3lockpb.Lock" "Lock";
    Unlock "unary" "v3lockpb.Lock" "Unlock";
    Campaign "unary" "v3electionpb.Election" "Campaign";
    Proclaim "unary" "v3electionpb.Election" "Proclaim";
    Leader "unary" "v3electionpb.Election" "Leader";
    Observe "server_stream" "v3electionpb.Election" "Observe";
    Resign "unary" "v3electionpb.Election" "Resign";
    HealthCheck "unary" "grpc.health.v1.Health" "Check";
    HealthWatch "server_stream" "grpc.health.v1.Health" "Watch";
}

/// Labels of a started call.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StartedLabels {
    grpc_type: &'static str,
    grpc_service: &'static str,
    grpc_method: &'static str,
}

/// Labels of a handled call.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HandledLabels {
    grpc_type: &'static str,
    grpc_service: &'static str,
    grpc_method: &'static str,
    grpc_code: &'static str,
}

/// Creates duration histograms with etcd's buckets.
#[derive(Debug, Clone, Copy)]
pub struct DurationBuckets {
    first: f64,
    count: u16,
}

impl MetricConstructor<Histogram> for DurationBuckets {
    fn new_metric(&self) -> Histogram {
        Histogram::new(exponential_buckets(self.first, 2.0, self.count))
    }
}

/// The metrics of one namespace on one node.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    started: Vec<Counter>,
    succeeded: Vec<Counter>,
    handled: Family<HandledLabels, Counter>,
    /// The duration of each kind of unary call, created at its first use.
    handling: Vec<OnceLock<Histogram>>,
    handling_family: Family<StartedLabels, Histogram, fn() -> Histogram>,
    scraped: ScrapedMetrics,
    epochs: Mutex<epochs::EpochTotals>,
    /// The strategy at startup, which the registry has as a label.
    strategy: String,
    /// The id that `etcd_server_id` was registered with.
    member_id: u64,
    /// Bytes to and from clients.
    pub traffic: Arc<TrafficCounters>,
    /// The duration of log syncs.
    pub wal_fsync_seconds: Histogram,
    /// The duration of the storage engine's disk commits.
    pub backend_commit_seconds: Histogram,
    /// The metrics of the peer streams.
    pub peers: PeerMetrics,
    /// The statistics of the namespace's watches.
    pub watches: Arc<WatchStats>,
    /// How often `/health` succeeded. It is a gauge because etcd's name has no suffix.
    pub health_successes: Gauge,
    /// How often `/health` failed.
    pub health_failures: Gauge,
}

/// The metrics that are set at each scrape.
#[derive(Debug, Default)]
struct ScrapedMetrics {
    has_leader: Gauge,
    is_leader: Gauge,
    is_learner: Gauge,
    leader_changes: Counter,
    committed: Counter,
    applied: Counter,
    pending: Gauge,
    failed: Counter,
    quota: Gauge<u64, AtomicU64>,
    storage: Gauge<u64, AtomicU64>,
    storage_used: Gauge<u64, AtomicU64>,
    keys: Gauge<u64, AtomicU64>,
    revision: Gauge,
    compacted: Gauge,
    leases: Gauge<u64, AtomicU64>,
    watch_streams: Gauge,
    watchers: Gauge,
    slow_watchers: Gauge,
    watch_events: Counter,
    client_received: Counter,
    client_sent: Counter,
    ranges: Counter,
    puts: Counter,
    deletes: Counter,
    txns: Counter,
    process: process::ProcessMetrics,
}

/// The labels of a node's `concur_*` metrics.
#[derive(Debug, Clone, Default)]
pub struct Labels {
    /// The namespace.
    pub namespace: String,
    /// The namespace's strategy.
    pub strategy: String,
    /// The node's region.
    pub region: String,
}

impl Metrics {
    /// Creates the metrics of one namespace on one node, all zero.
    pub fn new(identity: Identity, labels: Labels) -> Self {
        let mut registry = Registry::default();
        let started = Family::<StartedLabels, Counter>::default();
        let handled = Family::<HandledLabels, Counter>::default();
        registry.register("grpc_server_started", "Total number of RPCs started on the server", started.clone());
        registry.register("grpc_server_handled", "Total number of RPCs completed on the server, by status code", handled.clone());
        let handling_family = Family::new_with_constructor(handling_seconds as fn() -> Histogram);
        registry.register("grpc_server_handling_seconds", "Latency of unary RPCs in seconds", handling_family.clone());
        let metrics = Self {
            started: CALLS.iter().map(|&call| started.get_or_create_owned(&started_labels(call))).collect(),
            succeeded: CALLS.iter().map(|&call| handled.get_or_create_owned(&handled_labels(call, "OK"))).collect(),
            handled,
            handling: CALLS.iter().map(|_| OnceLock::new()).collect(),
            handling_family,
            scraped: ScrapedMetrics::default(),
            epochs: Mutex::default(),
            strategy: labels.strategy.clone(),
            member_id: identity.member,
            traffic: Arc::default(),
            wal_fsync_seconds: DurationBuckets { first: 0.001 / 16.0, count: 18 }.new_metric(),
            backend_commit_seconds: DurationBuckets { first: 0.001 / 16.0, count: 18 }.new_metric(),
            peers: PeerMetrics::default(),
            watches: Arc::default(),
            health_successes: Gauge::default(),
            health_failures: Gauge::default(),
            registry,
        };
        metrics.register(identity, labels)
    }

    fn register(mut self, identity: Identity, labels: Labels) -> Self {
        let mut registry = std::mem::take(&mut self.registry);
        self.register_scraped(&mut registry, identity);
        self.register_counters(&mut registry);
        let Labels { namespace, strategy, region } = labels;
        let common_labels = [("namespace", namespace), ("strategy", strategy), ("region", region)].map(|(k, v)| (k.into(), v.into()));
        let concur = registry.sub_registry_with_prefix("concur").sub_registry_with_labels(common_labels.into_iter());
        let scraped = &self.scraped;
        concur.register("build", "Build information", Info::new(vec![("version", env!("CARGO_PKG_VERSION"))]));
        concur.register("has_leader", "Whether a leader is known", scraped.has_leader.clone());
        concur.register("decided", "Total number of committed proposals", scraped.committed.clone());
        concur.register("executed", "Total number of applied proposals", scraped.applied.clone());
        concur.register("leases", "Leases", scraped.leases.clone());
        concur.register("revision", "The current revision", scraped.revision.clone());
        concur.register("keys", "Number of keys in the store", scraped.keys.clone());
        self.registry = registry;
        self
    }

    fn register_scraped(&self, registry: &mut Registry, identity: Identity) {
        let scraped = &self.scraped;
        registry.register("etcd_server_has_leader", "Whether a leader is known", scraped.has_leader.clone());
        registry.register("etcd_server_is_leader", "Whether this member is the leader", scraped.is_leader.clone());
        registry.register("etcd_server_is_learner", "Whether this member is a learner", scraped.is_learner.clone());
        registry.register("etcd_server_leader_changes_seen", "Total number of leader changes seen", scraped.leader_changes.clone());
        registry.register("etcd_server_proposals_committed", "Total number of committed proposals", scraped.committed.clone());
        registry.register("etcd_server_proposals_applied", "Total number of applied proposals", scraped.applied.clone());
        registry.register("etcd_server_proposals_pending", "Number of pending proposals", scraped.pending.clone());
        registry.register("etcd_server_proposals_failed", "Total number of failed proposals", scraped.failed.clone());
        registry.register("etcd_server_quota_backend_bytes", "The store's quota in bytes", scraped.quota.clone());
        registry.register("etcd_mvcc_db_total_size_in_bytes", "Size of the storage on disk in bytes", scraped.storage.clone());
        registry.register("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the storage in use in bytes", scraped.storage_used.clone());
        registry.register("etcd_debugging_mvcc_keys_total", "Number of keys in the store", scraped.keys.clone());
        registry.register("etcd_debugging_mvcc_current_revision", "The current revision", scraped.revision.clone());
        registry.register("etcd_debugging_mvcc_compact_revision", "The compacted revision", scraped.compacted.clone());
        registry.register("etcd_network_client_grpc_received_bytes", "Bytes received from clients", scraped.client_received.clone());
        registry.register("etcd_network_client_grpc_sent_bytes", "Bytes sent to clients", scraped.client_sent.clone());
        for prefix in ["etcd_mvcc", "etcd_debugging_mvcc"] {
            registry.register(format!("{prefix}_range"), "Total number of range requests served by this member", scraped.ranges.clone());
            registry.register(format!("{prefix}_put"), "Total number of put requests served by this member", scraped.puts.clone());
            registry.register(format!("{prefix}_delete"), "Total number of delete requests served by this member", scraped.deletes.clone());
            registry.register(format!("{prefix}_txn"), "Total number of transactions served by this member", scraped.txns.clone());
        }
        scraped.process.register(registry);
        let id = format!("{:x}", identity.member);
        registry.register("etcd_server_id", "The member's id", info_gauge(vec![("server_id", id)]));
        let cluster = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(minor, _)| minor).to_owned();
        registry.register(
            "etcd_cluster_version",
            "The major and minor version of the etcd API",
            info_gauge(vec![("cluster_version", cluster)]),
        );
        registry.register(
            "etcd_server_version",
            "The version of the etcd API",
            info_gauge(vec![("server_version", ETCD_VERSION.to_owned())]),
        );
    }

    fn register_counters(&self, registry: &mut Registry) {
        registry.register("etcd_disk_wal_fsync_duration_seconds", "Latency of log syncs in seconds", self.wal_fsync_seconds.clone());
        registry.register(
            "etcd_disk_backend_commit_duration_seconds",
            "Latency of engine commits in seconds",
            self.backend_commit_seconds.clone(),
        );
        self.peers.register(registry);
        registry.register("etcd_debugging_mvcc_watch_stream_total", "Number of open watch streams", self.scraped.watch_streams.clone());
        registry.register("etcd_debugging_mvcc_watcher_total", "Watchers", self.scraped.watchers.clone());
        registry.register("etcd_debugging_mvcc_slow_watcher_total", "Number of lagging watchers", self.scraped.slow_watchers.clone());
        registry.register("etcd_server_health_success", "Total number of successful health checks", self.health_successes.clone());
        registry.register("etcd_server_health_failures", "Total number of failed health checks", self.health_failures.clone());
        registry.register("etcd_debugging_mvcc_events", "Total number of events sent to watch streams", self.scraped.watch_events.clone());
    }

    /// Records the start, status and duration of a unary call.
    pub async fn count<T, F>(&self, call: Call, response: F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let start = self.record_start(call);
        let response = response.await;
        self.record_response(call, start, &response);
        response
    }

    /// Records the start of a unary call.
    pub(crate) fn record_start(&self, call: Call) -> Instant {
        self.started[call as usize].inc();
        Instant::now()
    }

    /// Records the status and duration of a unary call.
    pub(crate) fn record_response<T>(&self, call: Call, start: Instant, response: &Result<T, Status>) {
        let handling =
            self.handling[call as usize].get_or_init(|| self.handling_family.get_or_create_owned(&started_labels(CALLS[call as usize])));
        handling.observe(start.elapsed().as_secs_f64());
        self.record_end(call, response.as_ref().err().map_or(Code::Ok, Status::code));
    }

    /// Records the start of a streaming call, and its status when the stream ends.
    pub async fn count_stream<S, F>(self: &Arc<Self>, call: Call, answer: F) -> Result<Response<CountedStream<S>>, Status>
    where
        F: Future<Output = Result<Response<S>, Status>>,
    {
        self.started[call as usize].inc();
        match answer.await {
            Ok(response) => Ok(response.map(|stream| CountedStream::new(stream, self.clone(), call))),
            Err(status) => {
                self.record_end(call, status.code());
                Err(status)
            }
        }
    }

    /// Records the end of a call.
    pub fn record_end(&self, call: Call, code: Code) {
        if code == Code::Ok {
            self.succeeded[call as usize].inc();
        } else {
            self.handled.get_or_create(&handled_labels(CALLS[call as usize], code_name(code))).inc();
        }
    }

    /// Renders all metrics, as OpenMetrics if `is_open_metrics` is set and otherwise in the Prometheus text format.
    pub fn render(
        &self,
        serving_state: &ServingState,
        identity: Identity,
        node: &NodeStatus,
        store: &StoreStatus,
        is_open_metrics: bool,
    ) -> String {
        let scraped = &self.scraped;
        scraped.has_leader.set(i64::from(node.leader != 0));
        scraped.is_leader.set(i64::from(node.leader == identity.member && node.leader != 0));
        scraped.is_learner.set(i64::from(node.observer));
        advance_counter(&scraped.leader_changes, serving_state.leader_changes());
        let (decided, executed) = self.epochs.lock().unwrap_or_else(PoisonError::into_inner).totals(node);
        advance_counter(&scraped.committed, decided);
        advance_counter(&scraped.applied, executed);
        scraped.pending.set(node.pending as i64);
        advance_counter(&scraped.failed, node.failed);
        scraped.quota.set(store.quota_bytes);
        scraped.storage.set(node.storage_bytes);
        scraped.storage_used.set(node.storage_used_bytes);
        scraped.keys.set(store.keys);
        scraped.revision.set(store.revision.0);
        scraped.compacted.set(store.compacted.0);
        scraped.leases.set(store.leases);
        scraped.watch_streams.set(self.watches.streams.get());
        scraped.watchers.set(self.watches.watchers.get());
        scraped.slow_watchers.set(self.watches.lagging.get());
        advance_counter(&scraped.watch_events, self.watches.events_sent.load(Ordering::Relaxed));
        advance_counter(&scraped.client_received, self.traffic.received());
        advance_counter(&scraped.client_sent, self.traffic.sent());
        let operations =
            [(&scraped.ranges, Call::Range), (&scraped.puts, Call::Put), (&scraped.deletes, Call::DeleteRange), (&scraped.txns, Call::Txn)];
        for (counter, call) in operations {
            advance_counter(counter, self.succeeded[call as usize].get());
        }
        scraped.process.refresh();
        let mut page = String::with_capacity(16 << 10);
        if text::encode(&mut page, &self.registry).is_err() {
            page.clear();
            let _ = writeln!(page, "# EOF");
        }
        if identity.member != self.member_id {
            page = page.replace(&format!("server_id=\"{:x}\"", self.member_id), &format!("server_id=\"{:x}\"", identity.member));
        }
        if node.strategy != self.strategy && !node.strategy.is_empty() {
            page = page.replace(&strategy_label(&self.strategy), &strategy_label(node.strategy));
        }
        if is_open_metrics { page } else { prometheus_text::from_open_metrics(&page) }
    }

    /// Records the duration of a log sync.
    pub fn observe_wal_sync(&self, elapsed: Duration) {
        self.wal_fsync_seconds.observe(elapsed.as_secs_f64());
    }

    /// Records the duration of a storage engine commit.
    pub fn observe_engine_sync(&self, elapsed: Duration) {
        self.backend_commit_seconds.observe(elapsed.as_secs_f64());
    }
}

/// Creates a latency histogram with the default Prometheus buckets.
fn handling_seconds() -> Histogram {
    Histogram::new([0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0])
}

/// Advances a counter to a total that is maintained elsewhere and never decreases while the process runs.
fn advance_counter(counter: &Counter, to: u64) {
    counter.inner().fetch_max(to, Ordering::Relaxed);
}

fn strategy_label(strategy: &str) -> String {
    format!("strategy=\"{strategy}\"")
}

/// Creates a gauge with the constant value 1, whose labels carry the information.
fn info_gauge(labels: Vec<(&'static str, String)>) -> Family<Vec<(&'static str, String)>, Gauge> {
    let family = Family::<Vec<(&'static str, String)>, Gauge>::default();
    family.get_or_create(&labels).set(1);
    family
}

fn started_labels((grpc_type, grpc_service, grpc_method): (&'static str, &'static str, &'static str)) -> StartedLabels {
    StartedLabels { grpc_type, grpc_service, grpc_method }
}

fn handled_labels(
    (grpc_type, grpc_service, grpc_method): (&'static str, &'static str, &'static str),
    grpc_code: &'static str,
) -> HandledLabels {
    HandledLabels { grpc_type, grpc_service, grpc_method, grpc_code }
}

/// The name that gRPC's own libraries use for a status code in metrics.
fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}
