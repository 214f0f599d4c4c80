//! The plain HTTP admin endpoints: health, readiness, version and metrics.
//!
//! The endpoints, their checks and their query parameters are etcd's. `/health` succeeds if no alarm is active, a leader is known and a
//! linearizable read completes. `/livez` reports that the node responds, and `/readyz` that it can serve. Both list their checks with
//! `?verbose` and skip those named in `?exclude`. Each check also has its own path (`/readyz/linearizable_read`).
//!
//! These endpoints check the namespace that the request addresses. With `?namespace=NAME` the node's monitor checks the named namespace
//! instead.

use std::time::Instant;

use concur_http::probe::{self, CheckResult, HealthQuery, PLAIN_TEXT, checks_response};
use concur_kv::{AlarmKind, Answer, Query, Status as StoreStatus};

use http::{HeaderMap, Method, Request, Response, StatusCode};
use tonic::body::Body;

use crate::private_metrics::with_caller_monitor;
use crate::{ETCD_VERSION, Etcd, alarm_name, full_read_footprint};
use concur_kv_service::StoreRequestError;
use concur_node::handle::Level;

use concur_http::{ResponseFuture, text_response};

const JSON: &str = "application/json";

/// Handles a request that is not a gRPC call. The body is ignored.
pub(crate) fn handle_request<B>(etcd: Etcd, request: Request<B>) -> ResponseFuture {
    let access = etcd.hosting.as_ref().map(|hosting| hosting.access.clone());
    with_caller_monitor(etcd.monitor.clone(), access, request, move |monitor, request| respond(Etcd { monitor, ..etcd }, request))
}

fn respond(etcd: Etcd, request: Request<()>) -> ResponseFuture {
    let is_get = request.method() == Method::GET;
    let (path, params) = (request.uri().path().to_owned(), HealthQuery::parse(request.uri().query().unwrap_or("")));
    let is_probe = ["/health", "/livez", "/readyz"].iter().any(|endpoint| path.starts_with(endpoint));
    if path == "/readyz/node" || (is_probe && params.namespace.is_some()) {
        return etcd.monitor.handle_request(request);
    }
    let headers = request.into_parts().0.headers;
    Box::pin(async move {
        Ok(match path.as_str() {
            "/metrics" => metrics_response(&etcd, &headers).await,
            path if is_get_only(path) && !is_get => probe::method_not_allowed(),
            "/health" => handle_health(&etcd, &params).await,
            "/livez" => checks_response(&run_liveness_checks(&etcd).await, &params),
            "/readyz" => checks_response(&run_readiness_checks(&etcd, &params).await, &params),
            "/version" => version_response(),
            "/" if is_get => probe::index(),
            "/debug/vars" => debug_vars_response(),
            path => match (path.strip_prefix("/livez/"), path.strip_prefix("/readyz/")) {
                (Some(name), _) => single_check_response(run_liveness_checks(&etcd).await, name, &params),
                (_, Some(name)) => single_check_response(run_readiness_checks(&etcd, &HealthQuery::default()).await, name, &params),
                _ => probe::not_found(),
            },
        })
    })
}

/// Whether etcd accepts only GET on this path.
fn is_get_only(path: &str) -> bool {
    let matches_endpoint = |endpoint: &str, checks: &[&str]| {
        path.strip_prefix(endpoint).is_some_and(|rest| rest.is_empty() || rest.strip_prefix('/').is_some_and(|name| checks.contains(&name)))
    };
    matches_endpoint("/health", &[])
        || matches_endpoint("/version", &[])
        || matches_endpoint("/livez", &LIVENESS_CHECKS)
        || matches_endpoint("/readyz", &READINESS_CHECKS)
}

const LIVENESS_CHECKS: [&str; 1] = ["serializable_read"];
const READINESS_CHECKS: [&str; 4] = ["data_corruption", "serializable_read", "linearizable_read", "non_learner"];

async fn handle_health(etcd: &Etcd, params: &HealthQuery) -> Response<Body> {
    let (is_healthy, reason) = match unhealthy_reason(etcd, params).await {
        Some(reason) => (false, reason),
        // Any client can fill a namespace without auth, and that must not take a protected namespace out of service.
        None => other_namespace_alarm(etcd, params)
            .await
            .map_or((true, String::new()), |alarm| (etcd.store.serving_state().auth().is_enabled(), alarm)),
    };
    if is_healthy { &etcd.metrics.health_successes } else { &etcd.metrics.health_failures }.inc();
    probe::health_response(is_healthy, &reason)
}

/// The first `NOSPACE` alarm of another namespace. Only the primary namespace reports these, because it stands for the node.
async fn other_namespace_alarm(etcd: &Etcd, params: &HealthQuery) -> Option<String> {
    if !etcd.token_scope().is_primary {
        return None;
    }
    for group in etcd.monitor.groups().all().iter().filter(|group| group.name != *etcd.namespace && !params.excludes("NOSPACE")) {
        if group.any_handle().status().await.is_ok_and(|status| status.alarms.contains(&alarm_name(AlarmKind::NoSpace))) {
            return Some(format!("ALARM NOSPACE in namespace {}", etcd.monitor.label(group.id, &group.name)));
        }
    }
    None
}

/// Returns the first failure, in etcd's wording. The cheapest checks run first.
async fn unhealthy_reason(etcd: &Etcd, params: &HealthQuery) -> Option<String> {
    let deadline = Instant::now() + etcd.limits.request_timeout;
    let store = match store_status(etcd, deadline).await {
        Ok(store) => store,
        Err(reason) => return Some(format!("RANGE ERROR:{reason}")),
    };
    let active_alarm = store.alarms.iter().map(|alarm| alarm_name(alarm.kind)).find(|name| !params.excludes(name));
    if let Some(name) = active_alarm {
        return Some(format!("ALARM {name}"));
    }
    // This node cannot write, regardless of the leader. Probes treat that like etcd's cluster-wide alarm.
    if !params.excludes("NOSPACE")
        && let Ok(node_status) = etcd.store.status().await
        && let Some(error) = node_status.errors.into_iter().next()
    {
        return Some(error);
    }
    if params.serializable {
        return None;
    }
    wait_for_startup(etcd, deadline).await;
    if etcd.store.serving_state().leader() == 0 {
        return Some("RAFT NO LEADER".into());
    }
    if let Some(fault) = service_fault(etcd).await {
        return Some(fault);
    }
    let read_result = etcd.store.read(Level::Strong, etcd.store.metadata_footprint(), deadline, |_| ()).await;
    read_result.err().map(|rejection| format!("RANGE ERROR:{rejection}"))
}

/// Checks that the driver responds. A store read could block behind a long command, and a liveness probe would then kill the node.
async fn run_liveness_checks(etcd: &Etcd) -> Vec<CheckResult> {
    let status = tokio::time::timeout(etcd.limits.request_timeout, etcd.store.status()).await.unwrap_or(Err(StoreRequestError::TimedOut));
    vec![("serializable_read".into(), status.map(drop).map_err(|rejection| rejection.to_string()))]
}

/// Runs the readiness checks that are not excluded.
async fn run_readiness_checks(etcd: &Etcd, params: &HealthQuery) -> Vec<CheckResult> {
    let mut checks: Vec<CheckResult> = Vec::new();
    let deadline = Instant::now() + etcd.limits.request_timeout;
    let store = store_status(etcd, deadline).await;
    let is_corrupt = etcd.store.serving_state().is_diverged()
        || store.as_ref().is_ok_and(|store| store.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt));
    checks.push(("data_corruption".into(), if is_corrupt { Err("alarm activated: CORRUPT".into()) } else { Ok(()) }));
    checks.push(("serializable_read".into(), store.map(drop)));
    if !params.excludes("linearizable_read") {
        wait_for_startup(etcd, deadline).await;
        let read_result = match (etcd.store.serving_state().leader(), service_fault(etcd).await) {
            (0, _) => Err("etcdserver: no leader".into()),
            (_, Some(fault)) => Err(fault),
            _ => etcd
                .store
                .read(Level::Strong, etcd.store.metadata_footprint(), deadline, |_| ())
                .await
                .map(drop)
                .map_err(|rejection| rejection.to_string()),
        };
        checks.push(("linearizable_read".into(), read_result));
    }
    if !params.excludes("non_learner") {
        let is_learner = etcd.store.status().await.is_ok_and(|status| status.is_observer);
        checks.push(("non_learner".into(), if is_learner { Err("not supported for learner".into()) } else { Ok(()) }));
    }
    if etcd.store.serving_state().is_removed() {
        let label = etcd.monitor.label(etcd.token_scope().group, &etcd.namespace);
        checks.push(("membership".into(), Err(format!("this node was removed from the etcd API's namespace, `{label}`"))));
    }
    checks.retain(|(name, _)| !params.excludes(name));
    checks
}

/// Under some strategies, a member that cannot write can still serve linearizable reads, so those prove too little.
async fn service_fault(etcd: &Etcd) -> Option<String> {
    let refusal = etcd.hosting.as_ref().and_then(|hosting| hosting.access.namespaces.directory.access_mode().refusal());
    etcd.store.status().await.ok()?.service_fault.or(refusal.map(String::from))
}

/// Waits while a starting node has not found a leader.
async fn wait_for_startup(etcd: &Etcd, deadline: Instant) {
    // After the timeout the checks run without a leader.
    let _ = tokio::time::timeout_at(deadline.into(), etcd.store.serving_state().wait_until_serving()).await;
}

async fn store_status(etcd: &Etcd, deadline: Instant) -> Result<StoreStatus, String> {
    let response = etcd.store.read(Level::Eventual, full_read_footprint(), deadline, |kv| kv.answer(&Query::Status)).await;
    match response {
        Ok(Answer::Status(store)) => Ok(store),
        Ok(_) => Err("the store returned no status".into()),
        Err(rejection) => Err(rejection.to_string()),
    }
}

/// The response for a single named check.
fn single_check_response(checks: Vec<CheckResult>, name: &str, params: &HealthQuery) -> Response<Body> {
    let matching_checks: Vec<CheckResult> = checks.into_iter().filter(|(check_name, _)| *check_name == name).collect();
    if matching_checks.is_empty() { probe::not_found() } else { checks_response(&matching_checks, params) }
}

fn version_response() -> Response<Body> {
    let concur_version = env!("CARGO_PKG_VERSION");
    text_response(
        StatusCode::OK,
        JSON,
        format!(
            "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{ETCD_VERSION}\",\"storage\":\"{ETCD_VERSION}\",\"concur\":\"{concur_version}\"}}"
        ),
    )
}

/// The subset of Go's expvar output that tools read. Arguments are omitted, because the endpoint is unauthenticated.
fn debug_vars_response() -> Response<Body> {
    let binary_path = std::env::args_os().next().unwrap_or_default();
    let fd_limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let vars = serde_json::json!({ "cmdline": [binary_path.to_string_lossy()], "file_descriptor_limit": fd_limit });
    text_response(StatusCode::OK, JSON, vars.to_string())
}

async fn metrics_response(etcd: &Etcd, headers: &HeaderMap) -> Response<Body> {
    let deadline = Instant::now() + etcd.limits.request_timeout;
    let store_metrics = match (etcd.store.status().await, store_status(etcd, deadline).await) {
        (Err(rejection), _) => return text_response(StatusCode::SERVICE_UNAVAILABLE, PLAIN_TEXT, format!("{rejection}\n")),
        (Ok(node_status), Ok(store)) if !etcd.monitor.redacts(etcd.token_scope().group) => {
            etcd.metrics.render(&etcd.store, etcd.identity(), &node_status, &store)
        }
        // A store that cannot be read must not hide the other namespaces.
        _ => String::new(),
    };
    etcd.monitor.metrics_response(store_metrics, headers).await
}
