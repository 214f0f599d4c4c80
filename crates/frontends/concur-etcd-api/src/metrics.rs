//! The Prometheus metrics of the etcd API, under the names that etcd's dashboards use. The node's monitor adds those of the process, the
//! disk and the peer links.
//!
//! Frequent events increment counters that are looked up once; gauges (leader, sizes, revisions) are read at each scrape. Client traffic
//! counts the bytes on the wire for every protocol.

mod counted_stream;

pub use counted_stream::CountedStream;

use concur_http::TrafficCounters;
use concur_kv::Status as StoreStatus;
use concur_kv_service::ETCD_VERSION;
use concur_kv_service::{Status as NodeStatus, StoreHandle};
use concur_node::Identity;
use concur_node::metrics::EpochTotals;
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tonic::{Code, Response, Status};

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

impl Call {
    pub(crate) fn method(self) -> &'static str {
        CALLS[self as usize].2
    }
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

/// The metrics of the etcd API for one namespace on one node.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    started_counters: Vec<Counter>,
    success_counters: Vec<Counter>,
    handled_family: Family<HandledLabels, Counter>,
    /// The duration of each kind of unary call, created at its first use.
    latency_histograms: Vec<OnceLock<Histogram>>,
    latency_family: Family<StartedLabels, Histogram, fn() -> Histogram>,
    scraped_metrics: ScrapedMetrics,
    epoch_totals: Mutex<EpochTotals>,
    /// The id that `etcd_server_id` was registered with.
    member_id: u64,
    /// Bytes to and from clients.
    pub traffic: Arc<TrafficCounters>,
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
    committed_proposals: Counter,
    applied_proposals: Counter,
    pending_proposals: Gauge,
    failed_proposals: Counter,
    quota_bytes: Gauge<u64, AtomicU64>,
    storage_bytes: Gauge<u64, AtomicU64>,
    storage_used_bytes: Gauge<u64, AtomicU64>,
    keys: Gauge<u64, AtomicU64>,
    revision: Gauge,
    compacted_revision: Gauge,
    leases: Gauge<u64, AtomicU64>,
    watch_streams: Gauge,
    watchers: Gauge,
    slow_watchers: Gauge,
    watch_events: Counter,
    client_received_bytes: Counter,
    client_sent_bytes: Counter,
    ranges: Counter,
    puts: Counter,
    deletes: Counter,
    txns: Counter,
}

impl Metrics {
    pub(crate) fn new(identity: Identity, traffic: Arc<TrafficCounters>) -> Self {
        let mut registry = Registry::default();
        let started_family = Family::<StartedLabels, Counter>::default();
        let handled_family = Family::<HandledLabels, Counter>::default();
        registry.register("grpc_server_started", "Total number of RPCs started on the server", started_family.clone());
        registry.register("grpc_server_handled", "Total number of RPCs completed on the server, by status code", handled_family.clone());
        let latency_family = Family::new_with_constructor(new_latency_histogram as fn() -> Histogram);
        registry.register("grpc_server_handling_seconds", "Latency of unary RPCs in seconds", latency_family.clone());
        let metrics = Self {
            started_counters: CALLS.iter().map(|&call| started_family.get_or_create_owned(&started_labels(call))).collect(),
            success_counters: CALLS.iter().map(|&call| handled_family.get_or_create_owned(&handled_labels(call, "OK"))).collect(),
            handled_family,
            latency_histograms: CALLS.iter().map(|_| OnceLock::new()).collect(),
            latency_family,
            scraped_metrics: ScrapedMetrics::default(),
            epoch_totals: Mutex::default(),

            member_id: identity.member,
            traffic,
            health_successes: Gauge::default(),
            health_failures: Gauge::default(),
            registry,
        };
        metrics.register(identity)
    }

    fn register(mut self, identity: Identity) -> Self {
        let mut registry = std::mem::take(&mut self.registry);
        self.register_scraped(&mut registry, identity);
        self.register_counters(&mut registry);
        self.registry = registry;
        self
    }

    fn register_scraped(&self, registry: &mut Registry, identity: Identity) {
        let metrics = &self.scraped_metrics;
        registry.register("etcd_server_has_leader", "Whether a leader is known", metrics.has_leader.clone());
        registry.register("etcd_server_is_leader", "Whether this member is the leader", metrics.is_leader.clone());
        registry.register("etcd_server_is_learner", "Whether this member is a learner", metrics.is_learner.clone());
        registry.register("etcd_server_leader_changes_seen", "Total number of leader changes seen", metrics.leader_changes.clone());
        registry.register("etcd_server_proposals_committed", "Total number of committed proposals", metrics.committed_proposals.clone());
        registry.register("etcd_server_proposals_applied", "Total number of applied proposals", metrics.applied_proposals.clone());
        registry.register("etcd_server_proposals_pending", "Number of pending proposals", metrics.pending_proposals.clone());
        registry.register("etcd_server_proposals_failed", "Total number of failed proposals", metrics.failed_proposals.clone());
        registry.register("etcd_server_quota_backend_bytes", "The store's quota in bytes", metrics.quota_bytes.clone());
        registry.register("etcd_mvcc_db_total_size_in_bytes", "Size of the storage on disk in bytes", metrics.storage_bytes.clone());
        registry.register(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Size of the storage in use in bytes",
            metrics.storage_used_bytes.clone(),
        );
        registry.register("etcd_debugging_mvcc_keys_total", "Number of keys in the store", metrics.keys.clone());
        registry.register("etcd_debugging_mvcc_current_revision", "The current revision", metrics.revision.clone());
        registry.register("etcd_debugging_mvcc_compact_revision", "The compacted revision", metrics.compacted_revision.clone());
        registry.register("etcd_network_client_grpc_received_bytes", "Bytes received from clients", metrics.client_received_bytes.clone());
        registry.register("etcd_network_client_grpc_sent_bytes", "Bytes sent to clients", metrics.client_sent_bytes.clone());
        for prefix in ["etcd_mvcc", "etcd_debugging_mvcc"] {
            registry.register(format!("{prefix}_range"), "Total number of range requests served by this member", metrics.ranges.clone());
            registry.register(format!("{prefix}_put"), "Total number of put requests served by this member", metrics.puts.clone());
            registry.register(format!("{prefix}_delete"), "Total number of delete requests served by this member", metrics.deletes.clone());
            registry.register(format!("{prefix}_txn"), "Total number of transactions served by this member", metrics.txns.clone());
        }

        let id = format!("{:x}", identity.member);
        registry.register("etcd_server_id", "The member's id", info_gauge(vec![("server_id", id)]));
        let cluster = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(major_minor, _)| major_minor).to_owned();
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
        registry.register(
            "etcd_debugging_mvcc_watch_stream_total",
            "Number of open watch streams",
            self.scraped_metrics.watch_streams.clone(),
        );
        registry.register("etcd_debugging_mvcc_watcher_total", "Watchers", self.scraped_metrics.watchers.clone());
        registry.register(
            "etcd_debugging_mvcc_slow_watcher_total",
            "Number of lagging watchers",
            self.scraped_metrics.slow_watchers.clone(),
        );
        registry.register("etcd_server_health_success", "Total number of successful health checks", self.health_successes.clone());
        registry.register("etcd_server_health_failures", "Total number of failed health checks", self.health_failures.clone());
        registry.register(
            "etcd_debugging_mvcc_events",
            "Total number of events sent to watch streams",
            self.scraped_metrics.watch_events.clone(),
        );
    }

    /// Records the start of a unary call.
    pub(crate) fn record_start(&self, call: Call) {
        self.started_counters[call as usize].inc();
    }

    /// Records the status and duration of a unary call.
    pub(crate) fn record_response(&self, call: Call, duration: Duration, code: Code) {
        let histogram = self.latency_histograms[call as usize]
            .get_or_init(|| self.latency_family.get_or_create_owned(&started_labels(CALLS[call as usize])));
        histogram.observe(duration.as_secs_f64());
        self.record_end(call, code);
    }

    /// Records the start of a streaming call, and its status when the stream ends.
    pub async fn record_stream<S, F>(self: &Arc<Self>, call: Call, response_future: F) -> Result<Response<CountedStream<S>>, Status>
    where
        F: Future<Output = Result<Response<S>, Status>>,
    {
        self.started_counters[call as usize].inc();
        match response_future.await {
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
            self.success_counters[call as usize].inc();
        } else {
            self.handled_family.get_or_create(&handled_labels(CALLS[call as usize], code_name(code))).inc();
        }
    }

    /// Renders the metrics as OpenMetrics text, without the end marker.
    pub(crate) fn render(&self, handle: &StoreHandle, identity: Identity, node_status: &NodeStatus, store_status: &StoreStatus) -> String {
        let metrics = &self.scraped_metrics;
        metrics.has_leader.set(i64::from(node_status.leader != 0));
        metrics.is_leader.set(i64::from(node_status.leader == identity.member && node_status.leader != 0));
        metrics.is_learner.set(i64::from(node_status.is_observer));
        advance_counter(&metrics.leader_changes, handle.serving_state().leader_change_count());
        let (committed_count, applied_count) = self.epoch_totals.lock().unwrap_or_else(PoisonError::into_inner).record_sample(
            node_status.epoch.0,
            node_status.committed_count,
            node_status.applied_count,
        );
        advance_counter(&metrics.committed_proposals, committed_count);
        advance_counter(&metrics.applied_proposals, applied_count);
        metrics.pending_proposals.set(node_status.pending_count as i64);
        advance_counter(&metrics.failed_proposals, node_status.failed_count);
        metrics.quota_bytes.set(store_status.quota_bytes);
        metrics.storage_bytes.set(node_status.storage_bytes);
        metrics.storage_used_bytes.set(node_status.storage_used_bytes);
        metrics.keys.set(store_status.keys);
        metrics.revision.set(store_status.revision.0);
        metrics.compacted_revision.set(store_status.compacted.0);
        metrics.leases.set(store_status.leases);
        metrics.watch_streams.set(handle.watch_stats().streams.get());
        metrics.watchers.set(handle.watch_stats().watchers.get());
        metrics.slow_watchers.set(handle.watch_stats().lagging_watchers.get());
        advance_counter(&metrics.watch_events, handle.watch_stats().events_sent.load(Ordering::Relaxed));
        advance_counter(&metrics.client_received_bytes, self.traffic.received_bytes());
        advance_counter(&metrics.client_sent_bytes, self.traffic.sent_bytes());
        let operations =
            [(&metrics.ranges, Call::Range), (&metrics.puts, Call::Put), (&metrics.deletes, Call::DeleteRange), (&metrics.txns, Call::Txn)];
        for (counter, call) in operations {
            advance_counter(counter, self.success_counters[call as usize].get());
        }

        let mut exposition = String::with_capacity(16 << 10);
        if text::encode_registry(&mut exposition, &self.registry).is_err() {
            exposition.clear();
        }
        if identity.member != self.member_id {
            exposition =
                exposition.replace(&format!("server_id=\"{:x}\"", self.member_id), &format!("server_id=\"{:x}\"", identity.member));
        }
        exposition
    }
}

/// Creates a latency histogram with the default Prometheus buckets.
fn new_latency_histogram() -> Histogram {
    Histogram::new([0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0])
}

/// Advances a counter to a total that is maintained elsewhere and never decreases while the process runs.
fn advance_counter(counter: &Counter, total: u64) {
    counter.inner().fetch_max(total, Ordering::Relaxed);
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
