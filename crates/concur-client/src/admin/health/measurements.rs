//! The gathering of [`ClusterMeasurements`].
//!
//! One `Measure` call to any node returns the numbers of all nodes. One listing of the directory adds each
//! namespace's rules; a cluster without a directory answers it from its configuration.

use crate::admin::connection::connector::Purpose;
use crate::admin::connection::{Connection, client};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::connection::scope::Scope;
use crate::directory::{ClusterView, DirectoryRequest, NamespaceState, NamespaceView, NodeState, Placement, RegionRule, Survival};
use crate::error::texts::{Cause, DecodeCause};
use crate::error::{ErrorClass, classify, status_failure};
use crate::etcd_fallback::describe_missing_service;
use concur_base::Wire;
use concur_measure::{ClusterMeasurements, NamespaceRules, SURVEY_FORMAT, Survey};
use concur_proto::concur::v1::MeasureRequest;
use concur_proto::concur::v1::measurements_client::MeasurementsClient;
use std::time::Duration;
use tonic::Code;

impl Admin {
    /// Gathers the measurements of the last `window`, for one namespace or for all. Nodes that do not respond within three seconds are
    /// listed as unreachable. The result is the input of the advisor in `concur-lab`.
    ///
    /// It is meant to be repeated. From then on, this client also uses the nodes that the cluster lists, if its endpoints fail.
    ///
    /// # Errors
    ///
    /// Fails if no node responds, or if the cluster is protected and the user is not an operator.
    pub async fn measure(&self, window: Duration, namespace: Option<&str>) -> Result<ClusterMeasurements> {
        let window_ms = u32::try_from(window.as_millis()).unwrap_or(u32::MAX).max(1);
        let request = MeasureRequest { window_ms, namespace: namespace.unwrap_or_default().into() };
        // A failed survey does not wait for the listing, which retries until its timeout.
        let (survey, view) = tokio::try_join!(self.survey(&request), async { Ok(self.send(DirectoryRequest::list()).await) })?;
        if let Ok(view) = &view {
            self.follow_listing(view).await;
        }
        Ok(join_rules(survey, view.as_ref().ok()))
    }

    async fn survey(&self, request: &MeasureRequest) -> Result<ClusterMeasurements> {
        let (mut connector, last_connection) = (self.connector.clone(), self.measuring_connection.lock().await.clone());
        if let Some(connection) = last_connection {
            if let Ok(survey) = fetch_survey(&connection, request.clone()).await {
                return Ok(survey);
            }
            // The token may have expired, or the node may have failed.
            *self.measuring_connection.lock().await = None;
        }
        let mut retries_left = connector.endpoints().len();
        loop {
            let connection = connector.connect().await?;
            match fetch_survey(&connection, request.clone()).await {
                // The node may be unable to verify the user.
                Err(failure) if failure.is(ErrorKind::Unreachable) && retries_left > 0 => {
                    connection.record_failure();
                    connector = connector.within(Scope::Primary, Purpose::Operator);
                    retries_left -= 1;
                }
                result => {
                    *self.measuring_connection.lock().await = result.is_ok().then_some(connection);
                    return result;
                }
            }
        }
    }
}

async fn fetch_survey(connection: &Connection, request: MeasureRequest) -> Result<ClusterMeasurements> {
    let endpoint = connection.label();
    let reply = tokio::time::timeout(connection.timeout, client!(MeasurementsClient, connection).measure(request)).await;
    let reply = reply.map_err(|_| Error::unreachable(format!("{endpoint} did not respond within --timeout")))?;
    let reply = reply.map_err(|status| match status.code() {
        Code::Unimplemented => Error::unreachable(describe_missing_service(endpoint)),
        _ if classify(&status) == ErrorClass::Permanent => {
            Error::failed(format!("{}; measurements need an operator or `root` of the primary namespace", status.message()))
                .with_cause(Cause::reported_by(&status))
        }
        _ => Error::unreachable(status_failure(&status)).with_context(&format!("no measurements from {endpoint}")),
    })?;
    let level = reply.metadata().get("concur-feature-level").and_then(|level| level.to_str().ok()?.parse::<u32>().ok());
    let lacks_direct_votes = level.unwrap_or(0) < concur_peers::SHORTCUT_LEVEL;
    match <(u8, Survey)>::from_bytes(&reply.into_inner().survey) {
        Ok((SURVEY_FORMAT, survey)) => {
            Ok(ClusterMeasurements { nodes: survey.nodes, unreachable: survey.unreachable, lacks_direct_votes, ..Default::default() })
        }
        _ => Err(Error::failed(format!("cannot decode the measurements of {endpoint}; use the cluster's release of concur"))),
    }
}

fn join_rules(mut measurements: ClusterMeasurements, view: Option<&ClusterView>) -> ClusterMeasurements {
    if let Some(view) = view {
        let active_nodes = view.nodes.iter().filter(|node| node.state == NodeState::Active && node.has_joined);
        let namespaces = view.namespaces.iter().filter(|namespace| namespace.state != NamespaceState::Abandoned);
        measurements.has_directory = view.has_directory;
        measurements.active_nodes = active_nodes.map(|node| node.name.clone()).collect();
        measurements.draining_nodes =
            view.nodes.iter().filter(|node| node.state != NodeState::Active).map(|node| node.name.clone()).collect();
        measurements.rules = namespaces.map(|namespace| (namespace.name.clone(), rules_of(view, namespace))).collect();
    }
    measurements
}

fn rules_of(view: &ClusterView, namespace: &NamespaceView) -> NamespaceRules {
    let allowed_regions = match &namespace.spec.regions {
        RegionRule::Anywhere => None,
        RegionRule::Regions(regions) => Some(regions.clone()),
        RegionRule::Jurisdiction(jurisdiction) => {
            let regions = view.regions.iter().filter(|region| region.jurisdictions.contains(&jurisdiction.to_lowercase()));
            Some(regions.map(|region| region.name.clone()).collect())
        }
        _ => Some(Vec::new()),
    };
    NamespaceRules {
        is_planned: namespace.spec.placement != Placement::Pinned,
        survives_region: matches!(namespace.spec.placement, Placement::Planned { survive: Survival::Region | Survival::EitherRegion, .. }),
        allowed_regions,
        lead: namespace.spec.settings.lead.clone().unwrap_or_default(),
        is_moving: namespace.state != NamespaceState::Ready || !namespace.target.is_empty(),
        is_on_every_node: namespace.is_on_every_node && view.feature_level >= concur_peers::APPLY_LEVEL,
        has_local_reads: namespace.local_reads_ms.is_some(),
    }
}
