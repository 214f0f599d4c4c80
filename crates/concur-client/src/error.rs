//! Client errors, and the classification of gRPC statuses for retries.

pub(crate) mod texts;

use crate::error::texts::{Cause, DecodeCause, HISTORY_ENDED, LOCK_LOST, OWN_WRITE_CONFLICT, is_position_outdated, message_with_cause};
use bytes::Bytes;
use concur_core::Malformed;
use concur_core::internal::rust_remedies::with_rust_remedies;
use concur_kv::cross_txn::CrossError;
use concur_kv::{KvError, Oversized};
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::metadata::{NOT_APPLIED, REASON};
use std::error::Error;
use tonic::{Code, Status};

/// The reason why a request failed, and whether it had any effect.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// An address or a limit in the options is invalid.
    #[error("{0}")]
    Options(String),
    /// The timeout or the retry budget was used up before anything was applied.
    #[error("the request failed, and nothing was applied: {}", with_rust_remedies(.0))]
    NotDone(String),
    /// The timeout or the retry budget was used up. The command may have been applied, or may still be applied, once. A write whose reply
    /// is too large also returns this error; see [`ClientError::was_applied`].
    #[error("{}{}", if self.was_applied() { "" } else { "it is not known whether the command was applied: " }, with_rust_remedies(.0))]
    Unknown(String),
    /// The request was rejected, and no member would serve it.
    #[error("rejected: {}", with_rust_remedies(.0))]
    Refused(String),
    /// The store rejected the request.
    #[error(transparent)]
    Store(#[from] KvError),
    /// The revision that a watch requested has been compacted.
    #[error("the requested revision was compacted: watch from revision {oldest} or later")]
    Compacted {
        /// The oldest available revision.
        oldest: u64,
    },
    /// The server sent an invalid response.
    #[error("the server sent an invalid response: {0}")]
    Malformed(&'static str),
}

concur_core::debug_as_display!(ClientError);

impl ClientError {
    /// Whether the cluster did not respond in time, so that the request may succeed later. After [`ClientError::Unknown`], repeat only an
    /// idempotent write.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::NotDone(_) | Self::Unknown(_)) && !self.was_applied()
    }

    /// Whether the credentials are missing, wrong or expired.
    pub fn is_unauthenticated(&self) -> bool {
        self.quotes(&[Cause::InvalidToken, Cause::MissingUser, Cause::WrongPassword, Cause::PasswordlessUser, Cause::TreeNeedsLogin])
    }

    /// Whether the user lacks a permission. A tree's ACLs deny access with [`TreeError::NoAuth`](crate::tree::TreeError) instead.
    pub fn is_permission_denied(&self) -> bool {
        self.quotes(&[Cause::PermissionDenied])
    }

    /// Whether a write was rejected because its keyspace is the unfinished target of a copy, or the source of a finishing or finished one.
    /// A read or a watch is rejected only once the keys have moved, and the message then names the target.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Refused(reason) if Cause::of_message(reason) == Cause::ReadOnlyShard)
    }

    /// Whether a [transaction function](crate::Store::run) conflicts with its own plain writes, so that a retry would only repeat them.
    pub fn is_own_write_conflict(&self) -> bool {
        matches!(self, Self::NotDone(reason) if reason == OWN_WRITE_CONFLICT)
    }

    /// Whether a transaction function wrote nothing because a lock that it [requires](crate::TransactionView::require) was lost.
    pub fn is_lock_lost(&self) -> bool {
        matches!(self, Self::Refused(reason) if reason == LOCK_LOST)
    }

    /// Why the last member that gave a cause failed the request. Its [`remedy`](Cause::remedy) says what a person can do.
    pub fn error_cause(&self) -> Cause {
        match self {
            Self::Compacted { .. } => Cause::Compacted,
            _ => Cause::quoted_in(&self.reason()).pop().unwrap_or(Cause::Other),
        }
    }

    /// Whether a public call was refused because its namespace does not exist.
    pub(crate) fn is_unknown_namespace(&self) -> bool {
        matches!(self, Self::Refused(_)) && self.quotes(&[Cause::UnknownNamespace])
    }

    /// The error of a [bound](crate::Client::bound) client whose namespace has another history.
    pub(crate) fn history_ended() -> Self {
        Self::Refused(HISTORY_ENDED.into())
    }

    pub(crate) fn is_history_ended(&self) -> bool {
        matches!(self, Self::Refused(reason) if reason == HISTORY_ENDED)
    }

    /// Whether a restore or a recovery explains a refusal, so that the work may succeed if it begins again.
    pub(crate) fn is_restore_refusal(&self) -> bool {
        let Self::Refused(reason) = self else { return false };
        self.is_history_ended() || is_position_outdated(reason) || self.error_cause() == Cause::Unavailable
    }

    /// Logs the keys of a store's denial, for a call whose caller has passed only a name. Programs match that variant, which has no text.
    pub(crate) fn log_denied_keys(self, keys: impl FnOnce() -> String) -> Self {
        if self == Self::Store(KvError::PermissionDenied) {
            tracing::warn!("permission denied: the user needs access to {}", keys());
        }
        self
    }

    fn quotes(&self, causes: &[Cause]) -> bool {
        Cause::quoted_in(&self.reason()).iter().any(|cause| causes.contains(cause))
    }

    /// The message, without the statement about the outcome.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::NotDone(reason) | Self::Unknown(reason) | Self::Refused(reason) => reason.clone(),
            error => error.to_string(),
        }
    }

    /// Whether the write is known to be applied, and only its reply was too large to return.
    pub fn was_applied(&self) -> bool {
        matches!(self, Self::Unknown(message) if Cause::of_message(message) == Cause::WriteApplied)
    }

    /// The error for a body that is not one of the store's replies.
    pub(crate) fn from_invalid_reply(body: &Bytes, malformed: &Malformed) -> Self {
        match Oversized::from_reply(body) {
            Some(oversized) if oversized.is_applied => Self::Unknown(oversized.to_string()),
            Some(oversized) => Self::Refused(oversized.to_string()),
            None => CrossError::from_reply(body).map_or(Self::Malformed(malformed.what), |error| Self::Refused(error.to_string())),
        }
    }
}

/// How to retry after a gRPC status. Only [`proves_not_applied`] tells whether the request had an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// This member is overloaded.
    Busy,
    /// Another member may serve the request.
    Unavailable,
    /// This member does not host the namespace.
    WrongMember,
    /// The session is unknown.
    NoSession,
    /// The token belongs to another cluster or from before a restore.
    HistoryMismatch,
    /// Every member would reject the request.
    Permanent,
}

impl ErrorClass {
    /// Whether the node is at fault, rather than the request or the client's knowledge of the members.
    pub(crate) fn is_node_failure(self) -> bool {
        matches!(self, Self::Busy | Self::Unavailable)
    }
}

pub(crate) fn classify(status: &Status) -> ErrorClass {
    match status.code() {
        Code::ResourceExhausted => ErrorClass::Busy,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Internal => ErrorClass::Unavailable,
        // etcd uses this code for a certificate that names no user.
        Code::FailedPrecondition if Cause::of(status) != Cause::UnknownUser => ErrorClass::WrongMember,
        Code::Aborted => ErrorClass::NoSession,
        Code::DataLoss => ErrorClass::HistoryMismatch,
        _ => ErrorClass::Permanent,
    }
}

/// Whether a request certainly had no effect: it was never sent, or the member says so. Proxies and the gRPC library use the same codes
/// for a lost response, so a code proves nothing at a node that is known to mark its rejections.
pub(crate) fn proves_not_applied(status: &Status, marks_outcomes: bool) -> bool {
    let is_marked = status.metadata().contains_key(NOT_APPLIED);
    is_marked || is_connect_failure(status) || (!marks_outcomes && is_unmarked_rejection(status))
}

/// Whether a status is a rejection by a member of an earlier release: a gRPC response, with a code that reports no failure in transit.
fn is_unmarked_rejection(status: &Status) -> bool {
    match classify(status) {
        ErrorClass::Unavailable => false,
        ErrorClass::Busy => status.metadata().contains_key("concur-cause"),
        // The client itself reports a response above `answer_bytes_max` as out of range.
        _ => is_grpc_response(status) && status.source().is_none() && status.code() != Code::OutOfRange,
    }
}

/// Whether a status comes from a gRPC server, and not from a proxy's HTTP error.
pub(crate) fn is_grpc_response(status: &Status) -> bool {
    status.metadata().get("content-type").is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// The reason that a server has given for a rejection.
pub(crate) fn rejection_reason(status: &Status) -> Option<Reason> {
    Reason::from_str_name(status.metadata().get(REASON)?.to_str().ok()?)
}

fn is_connect_failure(status: &Status) -> bool {
    std::iter::successors(status.source(), |&cause| cause.source()).any(|cause| cause.is::<tonic::ConnectError>())
}

/// The message of a status's innermost cause, or of the status itself.
pub(crate) fn root_cause_message(status: &Status) -> String {
    status.source().map_or_else(|| message_with_cause(status), concur_core::internal::root_cause)
}

/// Replaces the placeholder address of a member in this process, which would mean nothing to the reader of an error.
pub(crate) fn name_in_process_member(message: &str) -> String {
    message.replace(concur_tls::InProcessEndpoint::ADDRESS, "the member in this process")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: Code, name: &'static str, value: &str) -> Status {
        let mut status = Status::new(code, "");
        status.metadata_mut().insert(name, value.parse().unwrap());
        status
    }

    #[test]
    fn unknown_namespace_is_recognised_before_another_cause_but_only_in_a_refusal() {
        let reason = "there is no namespace `players/0`; n2: etcdserver: no leader";
        assert_eq!(ClientError::Refused(reason.into()).error_cause(), Cause::NoLeader);
        assert!(ClientError::Refused(reason.into()).is_unknown_namespace());
        assert!(!ClientError::Unknown(reason.into()).is_unknown_namespace());
        assert!(!ClientError::Refused("etcdserver: no leader".into()).is_unknown_namespace());
    }

    #[test]
    fn code_alone_proves_nothing() {
        for code in (1..=16).map(Code::from) {
            assert!(!proves_not_applied(&status(code, "content-type", "text/html"), false), "{code:?}");
            assert!(!proves_not_applied(&status(code, "content-type", "application/grpc"), true), "{code:?}");
            assert!(proves_not_applied(&status(code, NOT_APPLIED, "true"), true), "{code:?}");
        }
    }

    #[test]
    fn earlier_release_is_believed_unless_its_code_can_arise_in_transit() {
        let is_believed = |code| proves_not_applied(&status(code, "content-type", "application/grpc"), false);
        assert!([Code::Aborted, Code::DataLoss, Code::FailedPrecondition, Code::InvalidArgument].into_iter().all(is_believed));
        assert!(![Code::Unavailable, Code::ResourceExhausted, Code::OutOfRange, Code::Internal].into_iter().any(is_believed));
        assert!(proves_not_applied(&status(Code::ResourceExhausted, "concur-cause", "queue"), false));
    }
}
