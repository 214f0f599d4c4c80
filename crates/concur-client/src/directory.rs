//! A client of the cluster's directory, which lists and changes regions, nodes and namespaces.

use crate::attempt::{RetryState, with_timeout};
use crate::retry::random_nonzero;
use crate::{Client, ClientError, Options};
use concur_core::Wire;
use concur_directory::{AdminReply, AdminRequest, PRIMARY_ALIAS};
use concur_proto::concur::v1 as pb;

pub use concur_directory::{
    AuditChain, AuditEntry, AuditEvent, AuditFileError, AuditFinding, AuditLogError, Backup, ClusterView, CopyState, DirectoryError,
    DirectoryRequest, ErasureReceipt, ErasureView, History, HolderCause, HoldingPeriod, NamespaceHistory, NamespaceSettings, NamespaceSpec,
    NamespaceState, NamespaceUpdate, NamespaceView, NewNamespace, NewNode, NodeState, NodeView, Origin, Outage, Placement, PlannedMove,
    RegionChange, RegionRule, RegionView, Survival, VerifiedLog,
};

#[doc(hidden)]
pub type Stay = HoldingPeriod;

/// A client of the cluster's directory. If the primary namespace has auth enabled, the user must be its `root`.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use concur_client::Options;
/// use concur_client::directory::{Directory, DirectoryRequest, NewNamespace};
///
/// let directory = Directory::open(Options::new(["127.0.0.1:2379"]))?;
/// directory.send(DirectoryRequest::create_namespace(NewNamespace::new("orders"))).await?;
/// while !directory.send(DirectoryRequest::list()).await?.is_settled("orders") {
///     tokio::time::sleep(std::time::Duration::from_millis(100)).await;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Directory {
    client: Client,
}

/// Why a request to the directory failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The directory rejected the request, which had no effect.
    #[error(transparent)]
    Rejected(#[from] DirectoryError),
    /// No node served the request.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl Directory {
    /// Creates a client, which connects on its first request. The endpoints may be any nodes, and [`Options::namespace`] is ignored. Must
    /// be called on a tokio runtime.
    ///
    /// # Errors
    ///
    /// As for [`Client::open`].
    pub fn open(options: Options) -> Result<Self, ClientError> {
        Ok(Self { client: Client::open(Options { namespace: PRIMARY_ALIAS.into(), prefer_nearest: false, ..options })? })
    }

    /// Sends a request, and returns the cluster's state once the directory has recorded it. Nodes and namespaces follow in the background.
    ///
    /// # Errors
    ///
    /// [`AdminError::Rejected`] if the request is invalid or impossible, and [`AdminError::Client`] if the caller is not `root`, or the
    /// timeout expires.
    pub async fn send(&self, request: DirectoryRequest) -> Result<ClusterView, AdminError> {
        let (request, dry_run) = request.into_parts(random_nonzero());
        Ok(self.administer(request, dry_run).await?.into_view())
    }

    /// Reads the audit log, which [`History::replay`] interprets, and the cluster's state at its end. If the cluster has no directory, the
    /// entries describe the responding node's namespaces, and have no times.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send).
    pub async fn audit_entries(&self) -> Result<(Vec<AuditEntry>, ClusterView), AdminError> {
        let mut entries = Vec::new();
        loop {
            let mut reply = self.administer(AdminRequest::ReadAudit(entries.len() as u64), false).await?;
            let is_last_page = reply.audit.entries.is_empty();
            entries.append(&mut reply.audit.entries);
            if is_last_page || entries.len() as u64 >= reply.audit.total_count {
                return Ok((entries, reply.into_view()));
            }
        }
    }

    /// Reads the audit log as the lines of a file that [`AuditChain`] can verify. It is empty if the cluster has no directory.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send).
    pub async fn audit_log(&self) -> Result<Vec<String>, AdminError> {
        let ((entries, view), mut chain) = (self.audit_entries().await?, AuditChain::default());
        Ok(entries.into_iter().filter(|_| view.has_directory).map(|entry| chain.write(entry)).collect())
    }

    async fn administer(&self, mut request: AdminRequest, dry_run: bool) -> Result<AdminReply, AdminError> {
        let mut retry_state = RetryState::start(&self.client, self.client.deadline(), !dry_run && !request.is_read_only()).await?;
        let malformed = |malformed: concur_core::Malformed| ClientError::Malformed(malformed.what);
        loop {
            let message = pb::AdministerRequest { request: request.to_bytes(), dry_run };
            let (node, timeout) = retry_state.begin_attempt();
            let reply = match with_timeout(timeout, node.directory_client().administer(message)).await {
                Ok(reply) => reply.into_inner(),
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    let message = format!("{} runs a release without namespace commands; upgrade every member first", node.address);
                    retry_state.handle_failure(&tonic::Status::with_metadata(status.code(), message, status.metadata().clone())).await?;
                    continue;
                }
                Err(status) => {
                    retry_state.handle_failure(&status).await?;
                    continue;
                }
            };
            if reply.rejection.is_empty() {
                return Ok(AdminReply::from_bytes(&reply.reply).map_err(malformed)?);
            }
            let is_removal = matches!(request, AdminRequest::RemoveNamespace { .. } | AdminRequest::RemoveNode { .. });
            match DirectoryError::from_bytes(&reply.rejection).map_err(malformed)? {
                // An earlier attempt has removed it.
                DirectoryError::NotFound(_) if is_removal && retry_state.may_be_applied => request = AdminRequest::List,
                rejection if retry_state.may_be_applied => {
                    return Err(
                        ClientError::Unknown(format!("one attempt had an unknown outcome, and the last one failed: {rejection}")).into()
                    );
                }
                rejection => return Err(rejection.into()),
            }
        }
    }
}
