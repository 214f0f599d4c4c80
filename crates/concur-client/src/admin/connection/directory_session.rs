//! `DirectorySession` is a client of the directory that has logged in, and that can wait for the nodes.

use super::connector::Connector;
use crate::ClientError;
use crate::admin::error::{Error, Result};
use crate::directory::{AdminError, ClusterView, Directory, DirectoryRequest};
use concur_directory::health::stalled_move;
use concur_directory::{Goal, Progress};
use concur_proto::concur::admin::v1 as pb;
use std::time::{Duration, Instant};
use tonic::Response;
use tonic::metadata::MetadataMap;

/// The first and the longest interval between two listings while an operation waits.
pub(in crate::admin) const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
pub(in crate::admin) const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// How long an operation waits before it asks the receiving nodes why a move does not finish.
pub(in crate::admin) const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time between two such questions.
const QUIET_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a node holds back its report of a running operation.
const OPERATION_WAIT_MS: u32 = 500;
/// Longer than a node waits for the report of a silent peer.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub(crate) struct DirectorySession {
    pub(crate) directory: Directory,
    /// Connects to single nodes, with the session's token.
    pub(in crate::admin) connector: Connector,
}

impl DirectorySession {
    pub(crate) async fn open(connector: &Connector) -> Result<Self> {
        Self::of(connector.for_client().await?)
    }

    /// The session of a connector that [follows](Connector::following) a connection, and so needs no search and no login.
    pub(in crate::admin) fn of(mut connector: Connector) -> Result<Self> {
        let options = &mut connector.options;
        (options.attempt_time_max, options.prefer_nearest) = (options.attempt_time_max.max(options.timeout / 4), false);
        Ok(Self { directory: Directory { client: connector.open_client()? }, connector })
    }

    pub(crate) async fn send(&self, request: DirectoryRequest) -> Result<ClusterView> {
        Ok(self.directory.send(request).await?)
    }

    pub(crate) async fn list(&self) -> Result<ClusterView> {
        self.send(DirectoryRequest::list()).await
    }

    /// The reports of all nodes.
    pub(crate) async fn reports(&self) -> Result<pb::StatusResponse> {
        Ok(self.reports_with_metadata().await?.0)
    }

    /// Like [`reports`](Self::reports), but keeps the response metadata.
    pub(crate) async fn reports_with_metadata(&self) -> Result<(pb::StatusResponse, MetadataMap)> {
        let mut connector = self.connector.clone();
        connector.options.attempt_time_max = REPORTS_TIMEOUT;
        connector.options.timeout = connector.options.timeout.max(REPORTS_TIMEOUT);

        let directory = Directory { client: connector.open_client()? };
        let call = directory.call(false, |mut admin| async move { admin.status(pb::StatusRequest {}).await.map(Response::new) });
        let (metadata, reports, _) = call.await?.into_parts();
        Ok((reports, metadata))
    }

    /// Adds what only the nodes' reports show to a listing: that a receiving node cannot store a namespace.
    pub(crate) async fn with_health(&self, mut view: ClusterView) -> ClusterView {
        let request = self.directory.call(false, |mut admin| async move { admin.status(pb::StatusRequest {}).await });
        if view.namespaces.iter().any(|namespace| !namespace.target.is_empty())
            && let Ok(Ok(health)) = tokio::time::timeout(self.connector.status_timeout(), request).await
        {
            for namespace in &mut view.namespaces {
                namespace.blocked = stalled_move(&health.nodes, namespace).or(namespace.blocked.take());
            }
        }
        view
    }

    pub(crate) async fn wait_for(&self, goal: Goal<'_>, view: ClusterView, wait_time: Option<Duration>) -> Result<ClusterView> {
        self.wait(view, wait_time, |view| goal.progress(view), Some(goal)).await
    }

    /// Waits until `progress_of` is done, beginning with `view`, and returns the last view. If the goal is an operation, the directory is
    /// listed again when a node reports progress. Other conditions are polled.
    pub(crate) async fn wait(
        &self,
        mut view: ClusterView,
        wait_time: Option<Duration>,
        progress_of: impl Fn(&ClusterView) -> Progress,
        goal: Option<Goal<'_>>,
    ) -> Result<ClusterView> {
        let (started_at, mut interval, mut last_message) = (Instant::now(), POLL_INTERVAL_MIN, String::new());
        let mut has_named_withdrawal = false;
        loop {
            let withdrawal = goal.and_then(|goal| goal.withdrawal(&view)).map(|sentence| format!(". {sentence}")).unwrap_or_default();
            let message = match view.directory_outage().map_or_else(|| progress_of(&view), Progress::Waiting) {
                Progress::Done => return Ok(view),
                Progress::Failed(reason) if withdrawal.is_empty() => return Err(Error::failed(reason)),
                Progress::Failed(reason) => return Err(Error::failed(format!("{reason}\nThe change remains pending{withdrawal}"))),
                Progress::Waiting(message) => message,
            };
            if wait_time.is_some_and(|wait_time| started_at.elapsed() >= wait_time) {
                let reason =
                    format!("--wait-time has passed: {message}. The change continues; repeat the command to wait for it{withdrawal}");
                return Err(Error::unreachable(reason));
            }
            if started_at.elapsed() >= STALL_TIMEOUT && !withdrawal.is_empty() && !std::mem::replace(&mut has_named_withdrawal, true) {
                self.connector.note(&format!("Ctrl-C ends the wait, but not the change{withdrawal}"));
            }
            if message != last_message {
                self.connector.note(&message);
                last_message = message;
            }

            // An operation does not show a stalled move, so a quiet one is still checked, ever less often.
            let time_left = wait_time.map_or(Duration::MAX, |wait_time| wait_time.saturating_sub(started_at.elapsed()));
            let quiet_time = started_at.elapsed().clamp(STALL_TIMEOUT, QUIET_TIME_MAX).min(time_left);
            let operation = goal.and_then(|goal| operation_name(goal, &view));
            let progress = tokio::time::timeout(quiet_time, self.await_progress(operation, &last_message));
            let _ = tokio::join!(progress, tokio::time::sleep(interval));
            interval = (interval * 3 / 2).min(POLL_INTERVAL_MAX);
            match self.directory.send(DirectoryRequest::list()).await {
                Ok(next_view) => view = next_view,
                Err(AdminError::Client(ClientError::NotDone(_))) => view.is_stale = true,
                Err(error) => return Err(Error::from(error).with_context("the change continues, but its progress cannot be read")),
            }
            if started_at.elapsed() >= STALL_TIMEOUT {
                view = self.with_health(view).await;
            }
        }
    }

    /// Returns when an operation has ended, waits for another reason, or cannot be read.
    async fn await_progress(&self, operation: Option<String>, reason: &str) {
        let Some(name) = operation else { return };
        let request = &pb::GetOperationRequest { name, wait_ms: OPERATION_WAIT_MS };
        let fetch = || self.directory.call(false, |mut admin| async move { admin.get_operation(request.clone()).await });
        let is_unchanged = |operation: pb::Operation| operation.state() == pb::operation::State::Running && operation.reason == reason;
        while fetch().await.is_ok_and(is_unchanged) {}
    }
}

/// The name under which the nodes know a goal. Every release accepts the names of earlier ones.
fn operation_name(goal: Goal<'_>, view: &ClusterView) -> Option<String> {
    let id_of = |name| view.namespace(name).map(|namespace| namespace.id.0);
    Some(match goal {
        Goal::NodeJoined(name) => format!("join/{name}"),
        Goal::NodeRebuilt(name) => format!("rebuild/{name}"),
        Goal::NodeEvacuated(name) => format!("evacuate/{name}"),
        Goal::NamespaceStarted(name) => format!("create/{name}/{}", id_of(name)?),
        Goal::NamespacePlaced { name, placement_id } => format!("place/{name}/{}/{}", id_of(name)?, placement_id?),
        Goal::NamespaceReplaced { name, id } => format!("replace/{name}/{}", id.0),
        Goal::NamespaceErased { name, id, .. } => format!("remove/{name}/{}", id.0),
        Goal::TxnScopeApplied(name) => format!("scope/{name}/{}", id_of(name)?),
        Goal::CopiesReleased(name) => format!("release/{name}/{}", id_of(name)?),
        Goal::KeysScrubbed(id) => format!("erase/{}/{id}", view.erasures.iter().find(|erasure| erasure.id == id)?.namespace),
        Goal::KeyspaceReady(name) => format!("keyspace/ready/{name}"),
        Goal::KeyspaceSettled(name) => format!("keyspace/place/{name}"),
        Goal::KeyspaceRemoved(name) => format!("keyspace/remove/{name}"),
        _ => return None,
    })
}
