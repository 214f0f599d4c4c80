//! Recovery of a directory that has lost its quorum.

use super::error::{Error, Result};
use super::handle::Admin;
use concur_proto::concur::admin::v1 as pb;
use std::time::Duration;

pub use pb::RecoverDirectoryResponse as DirectoryRecovery;

/// The shortest timeout of these calls, which wait for every node.
const TIMEOUT_MIN: Duration = Duration::from_secs(90);

impl Admin {
    /// Recovers the directory from the newest reachable copy, unless it has a quorum, and makes the reachable nodes follow it. Namespaces
    /// keep serving. The changes that only other copies have are lost. With `dry_run`, it only reports what it would do.
    ///
    /// # Errors
    ///
    /// Fails if the user is not an `admin`, no node has a usable copy, or a node fails meanwhile. Repeating the call is harmless.
    pub async fn recover_directory(&self, dry_run: bool) -> Result<DirectoryRecovery> {
        let request = pb::RecoverDirectoryRequest { dry_run };
        self.for_all_nodes()
            .await?
            .call(!dry_run, request, |mut admin, request| async move { admin.recover_directory(request).await })
            .await
    }

    /// Lets a recovered directory move and erase namespaces again.
    ///
    /// # Errors
    ///
    /// Fails if the user is not an `admin`, or the directory has no quorum.
    pub async fn resume_directory(&self) -> Result {
        let (patient, request) = (self.for_all_nodes().await?, pb::ResumeDirectoryRequest {});
        patient.call(true, request, |mut admin, request| async move { admin.resume_directory(request).await }).await.map(drop)
    }

    /// A handle with a long timeout, which prefers the reachable nodes. A cluster that does not respond fails within the usual timeout.
    ///
    /// If any node has a quorum, the handle uses only that node, because a node that is cut off would recover a healthy directory.
    async fn for_all_nodes(&self) -> Result<Self> {
        let session = self.directory().await?;
        let view = session.list().await?;
        if !view.has_directory {
            return Err(Error::failed("this cluster has no directory"));
        }

        // A listing waits only briefly for the other nodes.
        let has_quorum = !view.is_stale || session.directory.switch_to_quorum(&view, self.connector.options.timeout).await;
        let mut connector = if has_quorum {
            self.connector.with_endpoints(vec![session.directory.client.inner.members.current().address.clone()])
        } else {
            let reachable = view.nodes.into_iter().filter(|node| node.is_reachable && !node.client.is_empty());
            self.connector.preferring(reachable.map(|node| node.client))
        };
        connector.options.timeout = connector.options.timeout.max(TIMEOUT_MIN);
        Ok(Self::new(connector))
    }
}
