//! Gathers the measurements of a cluster into one value, [`ClusterMeasurements`], with a [`Measurer`].
//!
//! One `Measure` call to a member of the primary namespace returns the numbers of all nodes. One listing of the directory adds each
//! namespace's rules; a cluster without a directory answers it from its configuration.

use crate::connection::{ConnectArgs, Connection, client};
use crate::directory::DirectorySession;
use crate::exit::{CliResult, ExitStatus, Failure};
use concur_client::directory::{ClusterView, NamespaceState, NamespaceView, NodeState, Placement, RegionRule, Survival};
use concur_core::Wire;
pub(crate) use concur_measure::{ClusterMeasurements, NamespaceRules, describe_alarm};
use concur_measure::{SURVEY_FORMAT, Survey};
use concur_proto::concur::v1::MeasureRequest;
use concur_proto::concur::v1::measurements_client::MeasurementsClient;
use std::time::Duration;
use tonic::Code;

fn join_rules(survey: Survey, view: Option<&ClusterView>) -> ClusterMeasurements {
    let mut measurements = ClusterMeasurements { nodes: survey.nodes, unreachable: survey.unreachable, ..Default::default() };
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
        survives_region: matches!(namespace.spec.placement, Placement::Planned { survive: Survival::Region, .. }),
        allowed_regions,
        lead: namespace.spec.settings.lead.clone().unwrap_or_default(),
        is_moving: namespace.state != NamespaceState::Ready || !namespace.target.is_empty(),
    }
}

/// Gathers measurements, repeatedly if needed. It keeps its connection and its login, and renews them after a failure.
pub(crate) struct Measurer {
    connect_args: ConnectArgs,
    session: Option<(Connection, DirectorySession)>,
}

impl Measurer {
    pub(crate) fn new(connect_args: &ConnectArgs) -> Self {
        Self { connect_args: connect_args.clone(), session: None }
    }

    /// Gathers the measurements of the last `window`, for one namespace or for all. Nodes that do not respond within three seconds are
    /// listed as unreachable.
    ///
    /// # Errors
    ///
    /// Fails if no endpoint leads to a member of the primary namespace, or if the cluster is protected and the user is not its `root`.
    pub(crate) async fn gather(&mut self, window: Duration, namespace: Option<&str>) -> CliResult<ClusterMeasurements> {
        let window_ms = u32::try_from(window.as_millis()).unwrap_or(u32::MAX).max(1);
        let request = MeasureRequest { window_ms, namespace: namespace.unwrap_or_default().into() };
        let mut endpoints = self.connect_args.endpoints();
        if let Some(session) = self.session.take() {
            let endpoint = session.0.endpoint.clone();
            if let Ok(measurements) = self.gather_in(session, &request).await {
                return Ok(measurements);
            }
            // A frozen node would cost another timeout.
            endpoints.sort_by_key(|other| *other == endpoint);
        }
        let mut last_failure = Failure::new(ExitStatus::InvalidInput, "there are no endpoints");
        for endpoint in endpoints {
            let connect_args = self.connect_args.preferring(std::iter::once(endpoint));
            let connection = connect_args.connect_to_primary().await?;
            let directory = DirectorySession::open(&connect_args.preferring(std::iter::once(connection.endpoint.clone()))).await?;
            match self.gather_in((connection, directory), &request).await {
                Err(failure) if failure.has_status(ExitStatus::Unreachable) => last_failure = failure,
                result => return result,
            }
        }
        Err(last_failure)
    }

    /// Keeps the session if it works.
    async fn gather_in(&mut self, session: (Connection, DirectorySession), request: &MeasureRequest) -> CliResult<ClusterMeasurements> {
        // A failed survey does not wait for the listing, which retries until its timeout.
        let (survey, view) = tokio::try_join!(fetch_survey(&session.0, request.clone()), async { Ok(session.1.list().await) })?;
        let measurements = join_rules(survey, view.as_ref().ok());
        self.session = view.is_ok().then_some(session);
        Ok(measurements)
    }
}

async fn fetch_survey(connection: &Connection, request: MeasureRequest) -> CliResult<Survey> {
    let endpoint = &connection.endpoint;
    let reply = tokio::time::timeout(connection.timeout, client!(MeasurementsClient, connection).measure(request)).await;
    let reply = reply.map_err(|_| Failure::new(ExitStatus::Unreachable, format!("{endpoint} did not respond within --timeout")))?;
    let reply = reply.map_err(|status| match status.code() {
        Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument => Failure::new(
            ExitStatus::Failure,
            format!("{}; measurements need `root` of the primary namespace, through --user", status.message()),
        ),
        Code::Unimplemented => {
            Failure::new(ExitStatus::Unreachable, format!("{endpoint} runs a release that does not measure; upgrade it"))
        }
        _ => Failure::new(ExitStatus::Unreachable, format!("no measurements from {endpoint}: {}", status.message())),
    })?;
    match <(u8, Survey)>::from_bytes(&reply.into_inner().survey) {
        Ok((SURVEY_FORMAT, survey)) => Ok(survey),
        _ => Err(Failure::new(
            ExitStatus::Failure,
            format!("cannot decode the measurements of {endpoint}; use the cluster's release of concur"),
        )),
    }
}
