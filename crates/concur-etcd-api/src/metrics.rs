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
use std::time::Instant;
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

/// The metrics of the etcd API on one node.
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
    epochs: Mutex<EpochTotals>,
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
}

impl Metrics {
    pub(crate) fn new(identity: Identity) -> Self {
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

            member_id: identity.member,
            traffic: Arc::default(),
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

    /// Renders the metrics as OpenMetrics text, without the end marker.
    pub(crate) fn render(&self, handle: &StoreHandle, identity: Identity, node: &NodeStatus, store: &StoreStatus) -> String {
        let scraped = &self.scraped;
        scraped.has_leader.set(i64::from(node.leader != 0));
        scraped.is_leader.set(i64::from(node.leader == identity.member && node.leader != 0));
        scraped.is_learner.set(i64::from(node.observer));
        advance_counter(&scraped.leader_changes, handle.serving_state().leader_changes());
        let (decided, executed) =
            self.epochs.lock().unwrap_or_else(PoisonError::into_inner).totals(node.epoch.0, node.decided, node.executed);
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
        scraped.watch_streams.set(handle.watch_stats().streams.get());
        scraped.watchers.set(handle.watch_stats().watchers.get());
        scraped.slow_watchers.set(handle.watch_stats().lagging.get());
        advance_counter(&scraped.watch_events, handle.watch_stats().events_sent.load(Ordering::Relaxed));
        advance_counter(&scraped.client_received, self.traffic.received());
        advance_counter(&scraped.client_sent, self.traffic.sent());
        let operations =
            [(&scraped.ranges, Call::Range), (&scraped.puts, Call::Put), (&scraped.deletes, Call::DeleteRange), (&scraped.txns, Call::Txn)];
        for (counter, call) in operations {
            advance_counter(counter, self.succeeded[call as usize].get());
        }

        let mut page = String::with_capacity(16 << 10);
        if text::encode_registry(&mut page, &self.registry).is_err() {
            page.clear();
        }
        if identity.member != self.member_id {
            page = page.replace(&format!("server_id=\"{:x}\"", self.member_id), &format!("server_id=\"{:x}\"", identity.member));
        }
        page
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
