//! The error of an operation, and its classification.

use crate::connection::members::NodeChannel;
use crate::connection::scope::probe_namespace;
use crate::directory::{AdminError, DirectoryError};
use crate::error::name_in_process_member;
use crate::error::texts::{Cause, DecodeCause};
use crate::{Client, ClientError};
use concur::membership::ChangeError;
use concur_core::Remedy;
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::v1::StatusRequest;
use concur_tls::{ConnectCause, ConnectFailure};
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::Code;

/// The timeout for checking whether a server has a leader, after a request has failed.
pub(super) const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of an operation.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

/// Why an operation failed. The message says what has been changed, and what to do next.
#[derive(Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
    cause: Option<Arc<dyn Any + Send + Sync>>,
    server_cause: Cause,
}

/// A `main` that returns the error prints this form, which adds the remedy in Rust.
impl std::fmt::Debug for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&concur_core::internal::with_remedy(self, self.remedy()))
    }
}

/// The kind of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No server responded, or a wait timed out. A change may still take effect.
    Unreachable,
    /// A server responded, but has no quorum. A change may still take effect.
    NoQuorum,
    /// A name, a value or a login is invalid.
    InvalidInput,
    /// An optional value is needed, because it cannot be derived.
    MissingInput,
    /// The operation is done, but a namespace or a node needs attention.
    Unhealthy,
    /// The cluster rejected the operation, or a file cannot be used.
    Failed,
}

impl Error {
    /// Its kind.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Like [`ClientError::error_cause`].
    pub fn error_cause(&self) -> Cause {
        match self.downcast_ref::<ClientError>() {
            Some(error) => error.error_cause(),
            None => Cause::quoted_in(&self.message).pop().unwrap_or(self.server_cause),
        }
    }

    /// The remedy of the error that caused it.
    pub fn remedy(&self) -> Option<Remedy> {
        let of_directory = || self.downcast_ref().and_then(DirectoryError::remedy);
        let of_change = || self.downcast_ref().and_then(ChangeError::remedy);
        let of_plan = || self.downcast_ref().and_then(concur::apply::Error::remedy);
        let of_client = || self.downcast_ref().and_then(ClientError::remedy);
        of_directory().or_else(of_change).or_else(of_plan).or_else(of_client)
    }

    /// Whether the operation may succeed once the cluster is reachable and has a quorum.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unreachable | ErrorKind::NoQuorum)
    }

    /// Whether the client and a server disagree about TLS or a certificate. That server is running.
    pub fn has_found_tls_fault(&self) -> bool {
        self.connect_cause().is_some_and(ConnectCause::is_tls)
    }

    /// The [`DirectoryError`], [`ClientError`] or [`IncompleteBackup`](super::IncompleteBackup) that caused it, or the [`ChangeError`] of a
    /// change that was rejected before it was sent, or the [`concur::apply::Error`] of a plan.
    pub fn downcast_ref<E: std::error::Error + 'static>(&self) -> Option<&E> {
        self.cause.as_ref()?.downcast_ref()
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: name_in_process_member(&message.into()), cause: None, server_cause: Cause::Other }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Failed, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidInput, message)
    }

    pub(crate) fn unreachable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unreachable, message)
    }

    pub(crate) fn caused_by(kind: ErrorKind, cause: impl std::error::Error + Send + Sync + 'static) -> Self {
        let message = name_in_process_member(&cause.to_string());
        Self { kind, message, cause: Some(Arc::new(cause)), server_cause: Cause::Other }
    }

    pub(crate) fn of_client(kind: ErrorKind, error: ClientError) -> Self {
        let message = error.message();
        Self::caused_by(kind, error).with_message(message)
    }

    pub(crate) fn of_connection(failure: ConnectFailure) -> Self {
        Self::caused_by(ErrorKind::Unreachable, failure)
    }

    pub(crate) fn connect_cause(&self) -> Option<ConnectCause> {
        self.downcast_ref::<ConnectFailure>().map(|failure| failure.cause)
    }

    /// The cause that a server gave for the failure of a [`Connection`](super::etcd::Connection)'s call. No context changes it.
    pub(crate) fn server_cause(&self) -> Cause {
        self.server_cause
    }

    pub(crate) fn with_server_cause(self, server_cause: Cause) -> Self {
        Self { server_cause, ..self }
    }

    pub(crate) fn with_message(self, message: String) -> Self {
        Self { message: name_in_process_member(&message), ..self }
    }

    pub(crate) fn is(&self, kind: ErrorKind) -> bool {
        self.kind == kind
    }

    /// Whether the request names something that the cluster does not have, such as a namespace.
    pub fn is_not_found(&self) -> bool {
        matches!(self.downcast_ref(), Some(DirectoryError::NotFound(_)))
    }

    /// For logins, snapshots and etcd's API, a namespace that is not found is a failure like any other missing object.
    pub(crate) fn not_found_as_failure(self) -> Self {
        if self.is_not_found() { Self { kind: ErrorKind::Failed, ..self } } else { self }
    }

    pub(crate) fn with_context(self, context: &str) -> Self {
        let message = format!("{context}: {}", self.message);
        self.with_message(message)
    }
}

impl ErrorKind {
    /// The kind of a rejected change of a namespace's configuration.
    pub(crate) fn of_change(reason: Reason) -> Self {
        match reason {
            Reason::NoQuorum => Self::NoQuorum,
            Reason::Invalid | Reason::NotFound => Self::InvalidInput,
            _ => Self::Failed,
        }
    }

    pub(crate) fn of_code(code: Code) -> Self {
        match code {
            Code::InvalidArgument | Code::OutOfRange | Code::Unimplemented => Self::InvalidInput,
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => Self::Unreachable,
            _ => Self::Failed,
        }
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let kind = match &error {
            ClientError::Options(_) | ClientError::Refused(_) => ErrorKind::InvalidInput,
            ClientError::Store(rejection) if matches!(rejection.grpc_code(), 3 | 11 | 12) => ErrorKind::InvalidInput,
            ClientError::NotDone(_) | ClientError::Unknown(_) => ErrorKind::Unreachable,
            _ => ErrorKind::Failed,
        };
        Self::of_client(kind, error)
    }
}

impl From<AdminError> for Error {
    fn from(error: AdminError) -> Self {
        use DirectoryError::{Impossible, Invalid, NotFound};
        match error {
            AdminError::Rejected(error @ (Invalid(_) | NotFound(_) | Impossible(_))) => Self::caused_by(ErrorKind::InvalidInput, error),
            AdminError::Rejected(error) => Self::caused_by(ErrorKind::Failed, error),
            AdminError::Client(error) if error.is_transient() => error.into(),
            AdminError::Client(error) => Self::of_client(ErrorKind::Failed, error),
        }
    }
}

impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Self {
        Self::caused_by(ErrorKind::of_change(concur_directory::proto::change_reason(&error)), error)
    }
}

impl Client {
    /// Classifies the error in the result of one of this client's requests. After a timeout, asks the members whether they have a quorum.
    ///
    /// # Errors
    ///
    /// Fails if `result` is an error.
    pub async fn diagnose<T>(&self, result: Result<T, ClientError>) -> Result<T> {
        match result {
            Err(error) if error.is_transient() && self.is_leaderless().await => {
                let message = format!("{}; no member that responds has a leader or a quorum", error.message());
                Err(Error { message, ..Error::caused_by(ErrorKind::NoQuorum, error) })
            }
            result => Ok(result?),
        }
    }

    /// Whether some members respond, but none of them reports a leader or a quorum.
    async fn is_leaderless(&self) -> bool {
        let requests = self.inner.members.candidates().into_iter().map(|node| tokio::time::timeout(DIAGNOSIS_TIMEOUT, has_quorum(node)));
        requests.collect::<JoinSet<_>>().join_all().await.into_iter().flatten().flatten().max() == Some(false)
    }
}

/// Whether a node has a quorum of the client's namespace, if it is a member.
async fn has_quorum(node: Arc<NodeChannel>) -> Option<bool> {
    let name = node.scope.namespace()?;
    if let Some(has_quorum) = probe_namespace(&node.anonymous_channel, name).await.ok()?.has_quorum {
        return Some(has_quorum);
    }
    let groups = node.node_client().await.ok()?.status(StatusRequest {}).await.ok()?.into_inner().groups;
    groups.iter().find(|group| group.namespace == name).map(|group| group.leader != 0)
}
