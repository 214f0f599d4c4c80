//! `Monitor` serves `/metrics`, `/health`, `/livez` and `/readyz` for groups of any kind, and a page at `/` that names them.
//!
//! A group is *live* if its driver responds. It is *healthy* if it also has no alarm or storage error, knows a leader and serves a
//! linearizable read, and *ready* if this node is also one of its voters. The node passes a check if all its groups do, and
//! `?namespace=NAME` checks one group.

use crate::config::NodeConfig;
use crate::group_table::{GroupEntry, Groups};
use crate::handle::{GroupStatus, InFlightBudget, MemberState};
use crate::metrics::{NodeMetrics, PeerMetrics, from_open_metrics};
use crate::recorders::ResourceRecorder;
use crate::sync_observer::SyncObserver;
use concur_http::probe::{self, CheckResult, HealthQuery, PLAIN_TEXT};
use concur_http::{ResponseFuture, text_response};
use futures_util::future::join_all;
use http::header::ACCEPT;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;

const OPEN_METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The metrics and health of one node. Clones share the metrics.
#[derive(Debug, Clone)]
pub struct Monitor {
    groups: Groups,
    metrics: Arc<NodeMetrics>,
    budget: Arc<InFlightBudget>,
    region: Arc<str>,
    check_timeout: Duration,
}

/// The conditions that an endpoint checks. Each includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    Liveness,
    Health,
    Readiness,
}

impl Monitor {
    pub(crate) fn new(groups: Groups, config: &NodeConfig, budget: Arc<InFlightBudget>) -> Self {
        Self { groups, metrics: Arc::default(), budget, region: config.region().into(), check_timeout: config.request_timeout }
    }

    /// Monitors groups that no node runs, for testing a frontend.
    pub fn for_groups(groups: Groups, check_timeout: Duration) -> Self {
        Self { groups, metrics: Arc::default(), budget: Arc::default(), region: "".into(), check_timeout }
    }

    /// The monitored groups.
    pub fn groups(&self) -> &Groups {
        &self.groups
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
                "/livez" => Probe::Liveness,
                "/health" => Probe::Health,
                "/readyz" => Probe::Readiness,
                _ => return Ok(probe::not_found()),
            };
            if head.method != Method::GET {
                return Ok(probe::method_not_allowed());
            }
            Ok(monitor.probe_response(probe, &HealthQuery::parse(head.uri.query().unwrap_or(""))).await)
        })
    }

    /// Responds with a frontend's metrics followed by the node's. `frontend_metrics` is OpenMetrics text without its end marker, and
    /// `headers` are the request's.
    pub async fn metrics_response(&self, mut frontend_metrics: String, headers: &HeaderMap) -> Response<Body> {
        let groups = self.groups.all();
        let statuses: Vec<_> = join_all(groups.iter().map(|group| self.group_status(group))).await.into_iter().flatten().collect();
        if self.metrics.encode(&mut frontend_metrics, &statuses, &self.region, self.budget.used_bytes()).is_err() {
            return text_response(StatusCode::INTERNAL_SERVER_ERROR, PLAIN_TEXT, "cannot encode the metrics\n");
        }
        if headers.get(ACCEPT).is_some_and(|accept| accept.to_str().is_ok_and(|accept| accept.contains("openmetrics-text"))) {
            text_response(StatusCode::OK, OPEN_METRICS_CONTENT_TYPE, frontend_metrics)
        } else {
            text_response(StatusCode::OK, PROMETHEUS_CONTENT_TYPE, from_open_metrics(&frontend_metrics))
        }
    }

    async fn probe_response(&self, probe: Probe, query: &HealthQuery) -> Response<Body> {
        let groups = match query.namespace.as_ref().map(|namespace| self.groups.get(namespace)) {
            None => self.groups.all(),
            Some(Some(group)) => vec![group],
            Some(None) => return text_response(StatusCode::NOT_FOUND, PLAIN_TEXT, "the namespace is not on this node\n"),
        };
        let run_check = async |group: &GroupEntry| (group.name.clone().into(), self.check_group(group, probe, query).await);
        let checks: Vec<CheckResult> =
            join_all(groups.iter().filter(|group| !query.excludes(&group.name)).map(|group| run_check(group))).await;
        if probe != Probe::Health {
            return probe::checks_response(&checks, query);
        }
        let failure = checks.iter().find_map(|(name, result)| Some(format!("{} in namespace {name}", result.as_ref().err()?)));
        probe::health_response(failure.is_none(), &failure.unwrap_or_default())
    }

    async fn check_group(&self, group: &GroupEntry, probe: Probe, query: &HealthQuery) -> Result<(), String> {
        let status = self.group_status(group).await?;
        if probe == Probe::Liveness {
            return Ok(());
        }
        if status.state == MemberState::Removed {
            return Err("this node was removed".into());
        }
        if let Some(alarm) = status.alarms.iter().find(|alarm| !query.excludes(alarm)) {
            return Err(format!("ALARM {alarm}"));
        }
        if let Some(error) = status.errors.first().filter(|_| !query.excludes("NOSPACE")) {
            return Err(error.clone());
        }
        if probe == Probe::Readiness && !query.excludes("non_learner") && !status.voters.contains(&status.node) {
            return Err("this node is not a voter".into());
        }
        if query.serializable || query.excludes("linearizable_read") {
            return Ok(());
        }
        if status.leader == 0 {
            return Err("no leader is known".into());
        }
        if let Some(stall) = status.write_stall {
            return Err(stall);
        }
        group.any_handle().probe_quorum(self.check_timeout).await.map_err(|error| format!("a linearizable read failed: {error}"))
    }

    async fn group_status(&self, group: &GroupEntry) -> Result<GroupStatus, String> {
        let status = tokio::time::timeout(self.check_timeout, group.any_handle().status()).await;
        status.map_err(|_| "the group's thread did not respond in time".to_owned())?.map_err(|error| error.to_string())
    }
}
