//! Client errors, and the classification of gRPC statuses for retries.

use bytes::Bytes;
use concur_core::Malformed;
use concur_kv::{KvError, Oversized};
use std::error::Error;
use tonic::{Code, Status};

/// The reason why a request failed, and whether it had any effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// An address or a limit in the options is invalid.
    #[error("{0}")]
    Options(String),
    /// The timeout or the retry budget was used up before anything was applied.
    #[error("the request failed, and nothing was applied: {0}")]
    NotDone(String),
    /// The timeout or the retry budget was used up. The command may have been applied, or may still be applied, once. A write whose reply
    /// is too large also returns this error; see [`ClientError::was_applied`].
    #[error("{prefix}{0}", prefix = if self.was_applied() { "" } else { "it is not known whether the command was applied: " })]
    Unknown(String),
    /// The request was rejected, and no member would serve it.
    #[error("rejected: {0}")]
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

/// The prefix of the error message for an applied write with an oversized reply.
const APPLIED_PREFIX: &str = "the write was applied";

impl ClientError {
    /// Whether the write is known to be applied, and only its reply was too large to return.
    pub fn was_applied(&self) -> bool {
        matches!(self, Self::Unknown(message) if message.starts_with(APPLIED_PREFIX))
    }

    /// The error for a body that is not one of the store's replies.
    pub(crate) fn from_invalid_reply(body: &Bytes, malformed: &Malformed) -> Self {
        match Oversized::from_reply(body) {
            Some(oversized) if oversized.is_applied => Self::Unknown(oversized.to_string()),
            Some(oversized) => Self::Refused(oversized.to_string()),
            None => Self::Malformed(malformed.what),
        }
    }
}

/// The retry class of a gRPC status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// The request had no effect: this member is overloaded.
    Busy,
    /// The request had no effect; another member may serve it.
    NotApplied,
    /// The request may still take effect.
    Unknown,
    /// The request had no effect: this member does not host the namespace.
    WrongMember,
    /// The request had no effect: the session is unknown.
    NoSession,
    /// The request had no effect: the token belongs to another cluster or from before a restore.
    HistoryMismatch,
    /// Every member would reject the request.
    Permanent,
}

pub(crate) fn classify(status: &Status) -> ErrorClass {
    match status.code() {
        Code::ResourceExhausted => ErrorClass::Busy,
        Code::Unavailable if status.source().is_none() || is_connection_refused(status) => ErrorClass::NotApplied,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Internal => ErrorClass::Unknown,
        Code::FailedPrecondition => ErrorClass::WrongMember,
        Code::Aborted => ErrorClass::NoSession,
        Code::DataLoss => ErrorClass::HistoryMismatch,
        _ => ErrorClass::Permanent,
    }
}

/// Whether the connection was refused, so that the request was never sent.
fn is_connection_refused(status: &Status) -> bool {
    let mut error: Option<&(dyn Error + 'static)> = status.source();
    while let Some(cause) = error {
        if cause.downcast_ref::<std::io::Error>().is_some_and(|io| io.kind() == std::io::ErrorKind::ConnectionRefused) {
            return true;
        }
        error = cause.source();
    }
    false
}

/// The message of a status's innermost cause, or of the status itself.
pub(crate) fn root_cause_message(status: &Status) -> String {
    let Some(mut cause) = status.source() else { return status.message().to_owned() };
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
