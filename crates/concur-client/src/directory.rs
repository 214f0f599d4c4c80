//! A client of the cluster's directory, which lists and changes regions, nodes and namespaces.

use crate::client::RetryState;
use crate::retry::random_nonzero;
use crate::{Client, ClientError, Options};
use concur_core::Wire;
use concur_directory::{AdminReply, AdminRequest, PRIMARY_ALIAS};
use concur_proto::concur::v1 as pb;
use std::time::Instant;

pub use concur_directory::{
    ClusterView, DirectoryError, DirectoryRequest, NamespaceSettings, NamespaceSpec, NamespaceState, NamespaceUpdate, NamespaceView,
    NewNamespace, NewNode, NodeState, NodeView, Outage, Placement, PlannedMove, RegionRule, RegionView, Survival,
};

/// A client of the cluster's directory. If the primary namespace has auth enabled, [`Options::token`] must belong to its `root`.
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
        Ok(Self { client: Client::open(Options { namespace: PRIMARY_ALIAS.into(), ..options })? })
    }

    /// Sends a request, and returns the cluster's state once the directory has recorded it. Nodes and namespaces follow in the background.
    ///
    /// # Errors
    ///
    /// [`AdminError::Rejected`] if the request is invalid or impossible, and [`AdminError::Client`] if the caller is not `root`, or the
    /// timeout expires.
    pub async fn send(&self, request: DirectoryRequest) -> Result<ClusterView, AdminError> {
        let (inner, (mut request, dry_run)) = (&*self.client.inner, request.into_parts(random_nonzero()));
        let mut retry_state = RetryState::new(inner, Instant::now() + inner.options.timeout, !dry_run && request != AdminRequest::List);
        let malformed = |malformed: concur_core::Malformed| ClientError::Malformed(malformed.what);
        loop {
            let message = pb::AdministerRequest { request: request.to_bytes(), dry_run };
            let (node, timeout) = retry_state.begin_attempt();
            let reply = match crate::client::with_timeout(timeout, node.directory_client().administer(message)).await {
                Ok(reply) => reply.into_inner(),
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    let message = format!("{} runs a release without namespace commands; upgrade every member first", node.address);
                    retry_state.handle_failure(&tonic::Status::unimplemented(message)).await?;
                    continue;
                }
                Err(status) => {
                    retry_state.handle_failure(&status).await?;
                    continue;
                }
            };
            if reply.rejection.is_empty() {
                return Ok(AdminReply::from_bytes(&reply.reply).map_err(malformed)?.into_view());
            }
            let is_removal = matches!(request, AdminRequest::RemoveNamespace { .. } | AdminRequest::RemoveNode { .. });
            match DirectoryError::from_bytes(&reply.rejection).map_err(malformed)? {
                // An earlier attempt has removed it.
                DirectoryError::NotFound(_) if is_removal && retry_state.may_be_applied => request = AdminRequest::List,
                rejection => return Err(rejection.into()),
            }
        }
    }
}
