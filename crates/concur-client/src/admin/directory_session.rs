//! `DirectorySession` is a client of the directory that has logged in, and that can wait for the nodes.

use super::connector::{Connector, MEMBER_STATUS_TIMEOUT};
use super::error::{Error, Result};
use crate::ClientError;
use crate::directory::{AdminError, ClusterView, Directory, DirectoryError, DirectoryRequest, NamespaceView};
use crate::legacy::releases::find_outdated_members;
use concur_directory::{Goal, Progress};
use std::time::{Duration, Instant};

/// The first and the longest interval between two listings while an operation waits.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// How long an operation waits before it asks the receiving nodes why a move does not finish.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(crate) struct DirectorySession {
    pub(crate) directory: Directory,
    /// Connects to single nodes, with the session's token.
    connector: Connector,
}

impl DirectorySession {
    pub(crate) async fn open(connector: &Connector) -> Result<Self> {
        let mut connector = connector.for_client().await?;
        let options = &mut connector.options;
        (options.attempt_time_max, options.prefer_nearest) = (options.attempt_time_max.max(options.timeout / 4), false);
        Ok(Self { directory: Directory { client: connector.open_client()? }, connector })
    }

    pub(crate) async fn send(&self, request: DirectoryRequest) -> Result<ClusterView> {
        let result = self.directory.send(request).await;
        // During a rolling upgrade, an old member does not know the call, and a new one waits for the feature level.
        if matches!(result, Err(AdminError::Client(_) | AdminError::Rejected(DirectoryError::NotReady(_))))
            && let Ok(Ok(names)) = tokio::time::timeout(MEMBER_STATUS_TIMEOUT, find_outdated_members(&self.connector)).await
            && !names.is_empty()
        {
            let message = format!("upgrade {} first: this command needs the new release on every member", names.join(", "));
            return Err(AdminError::from(DirectoryError::NotReady(message)).into());
        }
        Ok(result?)
    }

    pub(crate) async fn list(&self) -> Result<ClusterView> {
        self.send(DirectoryRequest::list()).await
    }

    /// Like [`list`](Self::list), but also marks a move as blocked if a receiving node reports an error of its storage.
    pub(crate) async fn list_with_stalls(&self) -> Result<ClusterView> {
        let mut view = self.list().await?;
        self.mark_stalled_moves(&mut view).await;
        Ok(view)
    }

    async fn mark_stalled_moves(&self, view: &mut ClusterView) {
        let receives = |namespace: &NamespaceView, node: &String| namespace.target.contains(node) && !namespace.voters.contains(node);
        let receivers = view.nodes.iter().filter(|node| view.namespaces.iter().any(|namespace| receives(namespace, &node.name)));
        let mut requests = Vec::new();
        for node in receivers.filter(|node| node.is_reachable) {
            let request = self.connector.clone().fetch_status(node.client.clone());
            requests.push((node.name.clone(), tokio::spawn(tokio::time::timeout(MEMBER_STATUS_TIMEOUT, request))));
        }
        for (node, request) in requests {
            let Ok(Ok(Some(status))) = request.await else { continue };
            let Some(error) = status.errors.first() else { continue };
            for namespace in view.namespaces.iter_mut().filter(|namespace| receives(namespace, &node)) {
                namespace.blocked = Some(format!("{node} cannot store it: {error}"));
            }
        }
    }

    pub(crate) async fn wait_for(&self, goal: Goal<'_>, view: ClusterView, wait_time: Option<Duration>) -> Result<ClusterView> {
        self.wait(view, wait_time, |view| goal.progress(view), |view| goal.withdrawal(view)).await
    }

    /// Polls the directory, beginning with `view`, until an operation is done. Returns the last view.
    pub(crate) async fn wait(
        &self,
        mut view: ClusterView,
        wait_time: Option<Duration>,
        progress_of: impl Fn(&ClusterView) -> Progress,
        withdrawal_of: impl Fn(&ClusterView) -> Option<String>,
    ) -> Result<ClusterView> {
        let (started_at, mut interval, mut last_message) = (Instant::now(), POLL_INTERVAL_MIN, String::new());
        let mut has_named_withdrawal = false;
        loop {
            let withdrawal = withdrawal_of(&view).map(|sentence| format!(". {sentence}")).unwrap_or_default();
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
            tokio::time::sleep(interval).await;
            interval = (interval * 3 / 2).min(POLL_INTERVAL_MAX);
            match self.directory.send(DirectoryRequest::list()).await {
                Ok(next_view) => view = next_view,
                Err(AdminError::Client(ClientError::NotDone(_))) => view.is_stale = true,
                Err(error) => return Err(Error::from(error).with_context("the change continues, but its progress cannot be read")),
            }
            if started_at.elapsed() >= STALL_TIMEOUT {
                self.mark_stalled_moves(&mut view).await;
            }
        }
    }
}
