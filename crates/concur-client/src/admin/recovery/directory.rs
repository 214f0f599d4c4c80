//! Recovery of a directory that has lost its quorum.

use super::survey::Observation;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use concur_directory::{DIRECTORY_NAME, DirectoryRequest};
use concur_proto::concur::admin::v1 as pb;
use std::time::Duration;

use pb::RecoverDirectoryResponse as DirectoryRecovery;

/// The shortest timeout of these calls, which wait for every node.
const TIMEOUT_MIN: Duration = Duration::from_secs(90);

impl Admin {
    /// Recovers the directory from the newest reachable copy, unless it has a quorum, and makes the reachable nodes follow it. Namespaces
    /// keep serving. The changes that only other copies have are lost. With `dry_run`, it only reports what it would do.
    ///
    /// # Errors
    ///
    /// Fails if the user is not an `admin`, the running voters could form a quorum, no node has a usable copy, or a node fails
    /// meanwhile. Repeating the call is harmless.
    pub async fn recover_directory(&self, dry_run: bool) -> Result<DirectoryRecovery> {
        let observation = self.observe_directory().await?;
        let coordinator = self.coordinator(observation.endpoint.clone());

        // The coordinator counts only the voters that it reaches.
        if let Err(refusal) = observation.survey.check_quorum_lost(DIRECTORY_NAME) {
            let preview = coordinator.send_directory_recovery(true).await?;
            if preview.is_quorum_lost {
                return Err(Error::failed(observation.describe_running_nodes().unwrap_or(refusal)));
            }
            if dry_run || preview.followers.is_empty() {
                return Ok(preview);
            }
        }
        coordinator.send_directory_recovery(dry_run).await
    }

    /// Lets a recovered directory move and erase namespaces again.
    ///
    /// # Errors
    ///
    /// Fails if the user is not an `admin`, or the directory has no quorum.
    pub async fn resume_directory(&self) -> Result {
        self.coordinator(self.observe_directory().await?.endpoint).send_directory_resumption().await
    }

    /// A handle with a long timeout, for the node that a survey has chosen.
    pub(in crate::admin) fn coordinator(&self, endpoint: String) -> Self {
        let mut connector = self.connector.with_endpoints(vec![endpoint]);
        connector.options.timeout = connector.options.timeout.max(TIMEOUT_MIN);
        Self::new(connector)
    }

    pub(in crate::admin) async fn send_directory_recovery(&self, dry_run: bool) -> Result<DirectoryRecovery> {
        let request = pb::RecoverDirectoryRequest { dry_run };
        self.call(!dry_run, request, |mut admin, request| async move { admin.recover_directory(request).await }).await
    }

    pub(in crate::admin) async fn send_directory_resumption(&self) -> Result {
        let request = pb::ResumeDirectoryRequest {};
        self.call(true, request, |mut admin, request| async move { admin.resume_directory(request).await }).await.map(drop)
    }

    async fn observe_directory(&self) -> Result<Observation> {
        let (view, observation) = tokio::join!(self.send(DirectoryRequest::list()), self.survey_cluster());
        if view?.has_directory { observation } else { Err(Error::failed("this cluster has no directory")) }
    }
}
