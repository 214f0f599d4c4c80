//! `Monitor` serves `/metrics`, `/health`, `/livez` and `/readyz` for groups of any kind, and a page at `/` that names them.
//!
//! A *redacted* monitor shows every namespace but the primary one under its id, and without its counts and sizes.

mod access_findings;
pub(crate) mod certificate_watch;
mod node_readiness;
pub(crate) mod node_report;
mod probes;
pub mod restart_risk;

use crate::data_dir::sync_observer::SyncObserver;
use crate::directory::DirectoryHandle;
use crate::groups::control::NodeSnapshot;
use crate::groups::group_table::{GroupEntry, Groups};
use crate::handle::{GroupStatus, InFlightBudget, MemberState};
use crate::ids::{is_directory_id, member_id};
use crate::metrics::recorders::{ResourceRecorder, measurement_time};
use crate::metrics::{GroupSample, NodeMetrics, PeerMetrics, Scrape, from_open_metrics};
use crate::monitor::certificate_watch::CertificateWatch;
use crate::monitor::node_report::NodeReport;
use concur_base::{GroupId, Phase};
use concur_directory::Availability;
use concur_http::probe::{self, HealthQuery, PLAIN_TEXT};
use concur_http::{ResponseFuture, text_response};
use concur_measure::Window;
use concur_tls::ServerTls;
use futures_util::future::{join, join_all};
use http::header::ACCEPT;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use probes::Probe;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::body::Body;

const OPEN_METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The period that `concur_failed_request_ratio` covers.
const FAILURE_WINDOW: Duration = Duration::from_secs(60);

/// The metrics and health of one node. Clones share the metrics.
#[derive(Debug, Clone)]
pub struct Monitor {
    groups: Groups,
    directory: Option<DirectoryHandle>,
    metrics: Arc<NodeMetrics>,
    pub(crate) certificates: CertificateWatch,
    budget: Arc<InFlightBudget>,
    /// Scrapes are encoded one at a time, so that they cannot start many threads.
    encoding_turn: Arc<tokio::sync::Mutex<()>>,
    region: Arc<str>,
    check_timeout: Duration,
    is_redacted: bool,
    has_settled: Arc<AtomicBool>,
    last_serving_result: Arc<tokio::sync::Mutex<Option<(Instant, bool)>>>,
}

impl Monitor {
    pub(crate) fn new(directory: DirectoryHandle) -> Self {
        let node = &directory.0.node;
        let monitor = Self::for_groups(directory.0.groups.clone(), node.config.request_timeout);
        monitor.resources().published_round_trips.get_or_init(|| node.round_trips.clone());
        Self { budget: node.budget.clone(), region: node.config.region().into(), directory: Some(directory), ..monitor }
    }

    /// Monitors groups that no node runs, for testing a frontend.
    pub fn for_groups(groups: Groups, check_timeout: Duration) -> Self {
        let (metrics, budget, has_settled, last_serving_result) = Default::default();
        Self {
            groups,
            directory: None,
            metrics,
            certificates: CertificateWatch::default(),
            budget,
            encoding_turn: Arc::default(),
            region: "".into(),
            check_timeout,
            is_redacted: false,
            has_settled,
            last_serving_result,
        }
    }

    /// This monitor, redacted or not.
    #[must_use]
    pub fn with_redaction(&self, is_redacted: bool) -> Self {
        Self { is_redacted, ..self.clone() }
    }

    /// Whether this monitor is redacted.
    pub fn is_redacted(&self) -> bool {
        self.is_redacted
    }

    /// The name under which responses show a namespace.
    pub fn label(&self, id: GroupId, name: &str) -> String {
        if self.redacts(id) { format!("id:{:x}", id.0) } else { name.into() }
    }

    /// Whether a namespace's name, counts and sizes are hidden.
    pub fn redacts(&self, id: GroupId) -> bool {
        self.is_redacted && !is_directory_id(id) && self.directory.as_ref().is_some_and(|directory| directory.primary_group() != id)
    }

    /// The monitored groups.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Reports the expiry of a listener's certificate, if it has one. `usage` is `client` or `peer`.
    pub fn watch_certificate(&self, usage: &'static str, tls: Option<Arc<ServerTls>>) {
        tls.into_iter().for_each(|tls| self.certificates.add_listener(usage, tls));
    }

    pub(crate) fn peer_metrics(&self) -> PeerMetrics {
        self.metrics.peers.clone()
    }

    pub(crate) fn resources(&self) -> Arc<ResourceRecorder> {
        self.metrics.peers.resources.clone()
    }

    pub(crate) fn sync_observer(&self) -> SyncObserver {
        let metrics = self.metrics.clone();
        Box::new(move |target, elapsed| metrics.observe_sync(target, elapsed))
    }

    /// Handles a request for one of the endpoints. The body is ignored, and other paths are not found.
    pub fn handle_request<B>(&self, request: Request<B>) -> ResponseFuture {
        let (monitor, (head, _)) = (self.clone(), request.into_parts());
        Box::pin(async move {
            let probe = match head.uri.path() {
                "/metrics" => return Ok(monitor.metrics_response(String::new(), &head.headers).await),
                "/" if head.method == Method::GET => return Ok(probe::index()),
                path => Probe::of(path),
            };
            let Some(probe) = probe else { return Ok(probe::not_found()) };
            if head.method != Method::GET {
                return Ok(probe::method_not_allowed());
            }
            Ok(monitor.probe_response(probe, &HealthQuery::parse(head.uri.query().unwrap_or(""))).await)
        })
    }

    /// Responds with a frontend's metrics followed by the node's. `frontend_metrics` is OpenMetrics text without its end marker, and
    /// `headers` are the request's.
    pub async fn metrics_response(&self, frontend_metrics: String, headers: &HeaderMap) -> Response<Body> {
        let is_open_metrics = headers.get(ACCEPT).is_some_and(|accept| accept.to_str().is_ok_and(|text| text.contains("openmetrics-text")));
        let scrape = self.scrape().await;
        self.metrics.rebuilt_seconds.set(self.rebuilt_seconds().unwrap_or(0));

        // With hundreds of namespaces, encoding takes tens of milliseconds, for which no request should wait.
        let turn = self.encoding_turn.clone().lock_owned().await;
        let metrics = self.metrics.clone();
        let in_flight_bytes = self.budget.used_bytes();
        let encode = move || {
            let _turn = turn;
            let mut text = frontend_metrics;
            metrics.encode(&mut text, &scrape, in_flight_bytes).ok()?;
            Some(if is_open_metrics { text } else { from_open_metrics(&text) })
        };

        let content_type = if is_open_metrics { OPEN_METRICS_CONTENT_TYPE } else { PROMETHEUS_CONTENT_TYPE };
        match tokio::task::spawn_blocking(encode).await {
            Ok(Some(text)) => text_response(StatusCode::OK, content_type, text),
            _ => text_response(StatusCode::INTERNAL_SERVER_ERROR, PLAIN_TEXT, "cannot encode the metrics\n"),
        }
    }

    async fn scrape(&self) -> Scrape {
        let entries = self.groups.all_with_directory();
        let statuses = join_all(entries.iter().map(|group| timeout(self.check_timeout, group.any_handle().status())));
        let snapshot = async { timeout(self.check_timeout, self.directory.as_ref()?.0.control.snapshot()).await.ok()?.ok() };
        let (statuses, snapshot) = join(statuses, snapshot).await;

        let mut scrape = Scrape { region: self.region.clone(), ..Scrape::default() };
        if let Some((directory, snapshot)) = self.directory.as_ref().zip(snapshot.as_ref()) {
            scrape.unreachable = self.unreachable_namespaces(directory, snapshot);
            let certificates = self.certificates.read(&directory.0.node.config.dialer).await;
            let groups = statuses.iter().flatten().flatten().collect();
            let has_stalled_thread = statuses.iter().any(Result::is_err);
            scrape.findings = NodeReport { directory, snapshot, groups, has_stalled_thread, certificates: &certificates }.assess();
            scrape.certificates = certificates.validities;
        }
        for finding in &mut scrape.findings {
            let group = entries.iter().find(|group| group.name == finding.namespace);
            finding.namespace = group.map(|group| self.label(group.id, &group.name)).unwrap_or_default();
        }

        scrape.groups = entries.iter().zip(statuses).filter_map(|(group, status)| self.sample(group, status.ok()?.ok()?)).collect();
        scrape
    }

    /// When this node's disk was created, if it has replaced a lost one.
    fn rebuilt_seconds(&self) -> Option<u64> {
        let handle = self.directory.as_ref()?;
        let (incarnation, lost) =
            (handle.0.node.local_identity.disk.incarnation, handle.local_copy()?.nodes.get(handle.node_name())?.lost_incarnation?);
        (lost != incarnation).then_some(incarnation / 1000)
    }

    /// A removed member has no sample, because it would seem to lag and to lack a leader.
    fn sample(&self, group: &GroupEntry, status: GroupStatus) -> Option<GroupSample> {
        if status.state == MemberState::Removed {
            return None;
        }
        let traffic = group.requests().lock().total(Window::ending_at(measurement_time(Instant::now()), FAILURE_WINDOW));
        let failure_count = traffic.failed + traffic.refused;
        let failed_request_ratio = failure_count as f64 / (failure_count + traffic.request_count()).max(1) as f64;
        let directory = self.directory.as_ref().filter(|_| !is_directory_id(group.id));
        let last_backup_seconds = directory.map(|directory| directory.last_backup_seconds(group.id));
        Some(GroupSample {
            label: self.label(group.id, &group.name),
            is_redacted: self.redacts(group.id),
            status,
            failed_request_ratio,
            last_backup_seconds,
        })
    }

    /// The labels of the namespaces that have no quorum among the nodes to which this one is connected. A namespace whose members are
    /// all down has no other metric.
    fn unreachable_namespaces(&self, handle: &DirectoryHandle, snapshot: &NodeSnapshot) -> Vec<String> {
        let (config, identity) = (&handle.0.node.config, &handle.0.node.local_identity);
        let is_connected =
            |name: &str| name == identity.name || snapshot.connected_nodes.contains(&member_id(identity.link_cluster_id, name));
        let mut namespaces = BTreeMap::new();
        if let Some(directory) = handle.local_copy() {
            let unreachable = directory.nodes.keys().filter(|name| !is_connected(name)).cloned().collect();
            let outages = directory.outages(&Availability { unreachable, ..Default::default() }, config.find_strategy);
            namespaces.extend(outages.keys().map(|id| (*id, directory.namespaces[id].name.clone())));
        } else {
            for group in config.groups.iter().filter(|group| !snapshot.groups.contains_key(&group.id)) {
                let voters = group.quorums.voters.iter();
                let connected = voters.filter(|id| config.members.get(usize::from(id.0)).is_some_and(|member| is_connected(&member.name)));
                namespaces.extend((!group.quorums.is_quorum(Phase::Accept, connected.collect())).then(|| (group.id, group.name.clone())));
            }
        }
        for (id, group) in snapshot.groups.iter().filter(|(_, group)| !group.is_removed) {
            let connected = group.configuration.members.iter().filter(|member| is_connected(&member.name)).map(|member| member.id);
            let strategy = (config.find_strategy)(&group.configuration.strategy);
            let error = strategy.and_then(|strategy| group.configuration.quorum_error(&strategy, connected.collect()));
            namespaces.extend(error.map(|_| (*id, group.entry.name.clone())));
        }
        namespaces.iter().map(|(id, name)| self.label(*id, name)).collect()
    }

    async fn group_status(&self, group: &GroupEntry) -> Result<GroupStatus, String> {
        let status = tokio::time::timeout(self.check_timeout, group.any_handle().status()).await;
        status.map_err(|_| "the group's thread did not respond in time".to_owned())?.map_err(|error| error.to_string())
    }
}
