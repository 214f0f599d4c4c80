//! [`Admin`], and its requests to the directory.

use super::connection::Connection;
use super::connection::connect_errors::{describe_outage, is_new_reason};
use super::connection::connector::{Connector, Notice, Purpose};
use super::connection::directory_session::{DirectorySession, POLL_INTERVAL_MAX};
use super::error::{Error, ErrorKind, Result};
use crate::Options;
use crate::connection::cluster_check::ClusterCheck;
use crate::connection::relay::lock;
use crate::connection::scope::Scope;
use crate::directory::{AuditEntry, ClusterView, DirectoryRequest};
use concur_directory::Goal;
use concur_tls::ConnectCause;
use futures_util::stream::{self, StreamExt};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const SPREAD_WARNING: &str = "the proxy chooses a node for each request, so keys and passwords also reach nodes that may not have them. \
                              Make it keep each connection on one node (nginx: `hash $connection`)";
/// How long the nodes may take to show a new namespace. It exceeds the time for which a node waits for a silent member.
const NEW_NAMESPACE_WAIT_MAX: Duration = Duration::from_secs(5);

/// How many namespaces an operation serves at once. More would gain little, and delay the heartbeats of a node that lacks CPU.
pub(super) const PARALLEL_CALLS_MAX: usize = 8;

/// An operator's client of a whole cluster. It finds each namespace's members, and logs in where needed. Its operations and its
/// clones share their sessions, and one connection to each node.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> concur_client::admin::Result {
/// use concur_client::admin::{Admin, BackupDestination, Reconfiguration};
/// use concur_client::{Login, Options};
///
/// let options = Options { login: Some(Login::new("root", "secret")), ..Options::new(["https://127.0.0.1:2379"]) };
/// let admin = Admin::open(options)?.with_listener(|notice| eprintln!("{notice:?}"));
/// admin.run_backup(BackupDestination::Directory("backups/monday".into()), &Default::default()).await?.check()?;
/// admin.reconfigure(&Reconfiguration::Remove("n3".into()), &Default::default()).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Admin {
    pub(crate) connector: Connector,
    directory: Arc<Mutex<Option<DirectorySession>>>,
    /// The server that gave the last measurements.
    pub(crate) measuring_connection: Arc<Mutex<Option<Connection>>>,
}

impl Admin {
    /// Creates a client, which connects on its first request. The endpoints may be any nodes, and [`Options::namespace`] is ignored. With
    /// a login, [`Options::token`] is used only for trees, as their [digest](crate::tree::digest_token).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if there is no endpoint, or the timeout is zero or above one day.
    pub fn open(mut options: Options) -> Result<Self> {
        if options.endpoints.is_empty() || options.timeout.is_zero() || options.timeout > Duration::from_secs(24 * 3600) {
            return Err(Error::invalid("`endpoints` must name a node, and `timeout` must be above zero and at most one day"));
        }
        options.endpoints.iter_mut().for_each(|endpoint| *endpoint = concur_tls::address(endpoint));
        let (scope, purpose) = (Scope::Cluster, Purpose::Operator);
        Ok(Self::new(Connector {
            check: ClusterCheck::for_administration(&options),
            options,
            auth: None,
            scope,
            purpose,
            ignored_nodes: Vec::new(),
            listed_addresses: Arc::default(),
            listener: Arc::new(|_| {}),
        }))
    }

    /// This client, with a callback for the progress and the warnings of its operations. Without one, they are discarded.
    pub fn with_listener(self, listener: impl Fn(Notice<'_>) + Send + Sync + 'static) -> Self {
        let listener = Arc::new(listener);
        let warn = listener.clone();
        *lock(&self.connector.check.spread_warning.0) = Some(Box::new(move || warn(Notice::Warning(SPREAD_WARNING))));
        Self::new(Connector { listener, ..self.connector })
    }

    /// Sends a request to the directory, and returns the cluster's state once it is recorded. The nodes follow in the background.
    ///
    /// # Errors
    ///
    /// Fails if the directory is unreachable or rejects the request, or if the cluster is protected and the user's role does not allow it.
    pub async fn send(&self, request: DirectoryRequest) -> Result<ClusterView> {
        self.check_session(self.directory().await?.send(request).await).await
    }

    /// Lists the regions, nodes and namespaces. Beyond [`DirectoryRequest::list`], it marks a move as blocked if a receiving node cannot
    /// store it, and warns if the directory has no quorum.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send).
    pub async fn list(&self) -> Result<ClusterView> {
        let view = self.send(DirectoryRequest::list()).await?;
        self.warn_if_stale(&view);
        Ok(self.directory().await?.with_health(view).await)
    }

    /// Waits until the nodes have carried out a request, beginning with the state that it returned. Returns the last state.
    ///
    /// Once a [new namespace](Goal::NamespaceStarted) serves clients, this waits up to five seconds more until the reachable nodes show it.
    /// A node that does not is no error.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unreachable`] if `wait_time` passes, and [`ErrorKind::Failed`] if the goal cannot be reached without the operator.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(admin: concur_client::admin::Admin) -> concur_client::admin::Result {
    /// use concur_client::{admin::Goal, directory::DirectoryRequest};
    ///
    /// let view = admin.send(DirectoryRequest::drain_node("n4")).await?;
    /// admin.wait_for(Goal::NodeEvacuated("n4"), view, None).await?;
    /// # Ok(()) }
    /// ```
    pub async fn wait_for(&self, goal: Goal<'_>, view: ClusterView, wait_time: Option<Duration>) -> Result<ClusterView> {
        let started_at = Instant::now();
        let view = self.directory().await?.wait_for(goal, view, wait_time).await?;
        if let Goal::NamespaceStarted(name) = goal {
            let time_left = wait_time.unwrap_or(Duration::MAX).saturating_sub(started_at.elapsed());
            let _ = tokio::time::timeout(time_left, self.await_new_namespaces(&[name])).await;
        }
        Ok(view)
    }

    /// Waits until the cluster responds and is [settled](Goal::Settled), and returns its state. It warns of each node that has joined
    /// and is down, because such a node does not hold up the wait.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unreachable`] if `wait_time` passes, as it does at a mistyped endpoint. A fault of TLS, a node of another cluster
    /// and the other errors of [`send`](Self::send) end the wait at once.
    pub async fn wait_until_settled(&self, wait_time: Option<Duration>) -> Result<ClusterView> {
        let started_at = Instant::now();
        let time_left = || wait_time.map(|wait_time| wait_time.saturating_sub(started_at.elapsed()));
        let mut last_reason = String::new();
        let view = loop {
            let error = match self.list().await {
                Ok(view) => break view,
                Err(error) => error,
            };
            let is_misconfigured = error.has_found_tls_fault() || error.connect_cause() == Some(ConnectCause::OtherCluster);
            if !error.is_transient() || is_misconfigured || time_left() == Some(Duration::ZERO) {
                return Err(error);
            }

            let reason = describe_outage(&error);
            if is_new_reason(&reason, &last_reason) {
                self.connector.note(&format!("waiting for the cluster: {reason}"));
            }
            last_reason = reason;
            tokio::time::sleep(POLL_INTERVAL_MAX).await;
        };

        let view = self.wait_for(Goal::Settled, view, time_left()).await?;
        for node in view.nodes.iter().filter(|node| !node.is_reachable) {
            self.connector.warn(&format!("{} is unreachable; before you stop another node, wait until it passes /readyz/node", node.name));
        }
        Ok(view)
    }

    /// Gives the reachable nodes a few seconds in all to show some new namespaces.
    pub(super) async fn await_new_namespaces(&self, names: &[&str]) {
        // A member confirms the settings only once it runs the namespace. One that does not keeps trying.
        let confirmations = Vec::from_iter(names.iter().map(|name| self.wait_for_settings(name)));
        let confirm_each = stream::iter(confirmations).buffer_unordered(PARALLEL_CALLS_MAX).count();
        let _ = tokio::time::timeout(NEW_NAMESPACE_WAIT_MAX, Box::pin(confirm_each)).await;
    }

    /// Waits a few seconds until a namespace's reachable members have applied its settings, such as its quota and its port.
    ///
    /// # Errors
    ///
    /// Names the members that have not applied them. The directory keeps the settings, and those members keep trying.
    pub async fn wait_for_settings(&self, namespace: &str) -> Result {
        let view = self.send(DirectoryRequest::update_namespace(namespace, Default::default()).dry_run()).await?;
        view.namespace(namespace).and_then(|namespace| namespace.blocked.clone()).map_or(Ok(()), |reason| Err(Error::failed(reason)))
    }

    /// Reads the audit log, and the cluster's state at its end.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send).
    pub async fn audit_entries(&self) -> Result<(Vec<AuditEntry>, ClusterView)> {
        let result = self.directory().await?.directory.audit_entries().await;
        self.check_session(result.map_err(Error::from)).await.inspect(|(_, view)| self.warn_if_stale(view))
    }

    pub(super) fn new(connector: Connector) -> Self {
        Self { connector, directory: Arc::default(), measuring_connection: Arc::default() }
    }

    pub(crate) async fn directory(&self) -> Result<DirectorySession> {
        if let Some(session) = &*self.directory.lock().await {
            return Ok(session.clone());
        }
        let session = DirectorySession::open(&self.connector).await?;
        Ok(self.directory.lock().await.insert(session).clone())
    }

    /// Lets later requests use the nodes of this listing, if no endpoint responds.
    pub(super) async fn follow_listing(&self, view: &ClusterView) {
        if self.connector.record_listing(view) {
            *self.directory.lock().await = None;
        }
    }

    /// After an outage, the next request searches for a node that responds.
    pub(super) async fn check_session<T>(&self, result: Result<T>) -> Result<T> {
        self.directory.lock().await.take_if(|_| result.as_ref().is_err_and(|error| error.is(ErrorKind::Unreachable)));
        result
    }

    pub(super) fn warn_if_stale(&self, view: &ClusterView) {
        if view.is_stale {
            self.connector.warn("the directory has no quorum, so this is one node's copy, which may be old");
        }
    }
}
