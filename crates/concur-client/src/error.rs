//! Why a request has no answer, and whether anything was done.

use bytes::Bytes;
use concur_core::Malformed;
use concur_kv::{KvError, Oversized};
use std::error::Error;
use tonic::{Code, Status};

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// An address or a limit in the options cannot be used.
    #[error("{0}")]
    Options(String),
    /// The timeout or the retry budget was used up before anything was applied.
    #[error("the request failed, and nothing was applied: {0}")]
    NotDone(String),
    /// The timeout or the retry budget was used up. The command may have been applied, or may still be applied, once. A write whose
    /// reply is too large ends here too; see [`ClientError::was_applied`].
    #[error("{prefix}{0}", prefix = if self.was_applied() { "" } else { "it is not known whether the command was applied: " })]
    Unknown(String),
    /// The request cannot be served, wherever it is asked.
    #[error("refused: {0}")]
    Refused(String),
    /// The store refused it.
    #[error(transparent)]
    Store(#[from] KvError),
    /// The history that a watch asks for is gone.
    #[error("the requested revision was compacted: watch from revision {oldest} or later")]
    Compacted {
        /// The oldest revision that is left.
        oldest: u64,
    },
    /// The server answered with something that is no answer.
    #[error("the server sent an invalid answer: {0}")]
    Malformed(&'static str),
}

/// How the message for an applied write with an oversized reply begins.
const APPLIED: &str = "the write was applied";

impl ClientError {
    /// Whether the write is known to be applied, and only its reply was too large to return.
    pub fn was_applied(&self) -> bool {
        matches!(self, Self::Unknown(why) if why.starts_with(APPLIED))
    }

    /// The error for a body that is not one of the store's replies.
    pub(crate) fn of_reply(body: &Bytes, malformed: &Malformed) -> Self {
        match Oversized::in_reply(body) {
            Some(oversized) if oversized.applied => Self::Unknown(oversized.to_string()),
            Some(oversized) => Self::Refused(oversized.to_string()),
            None => Self::Malformed(malformed.what),
        }
    }
}

/// What a status means for trying again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing was done, and this member has too much to do.
    Busy,
    /// Nothing was done; another member may serve it.
    NotDone,
    /// It may be done yet.
    Unknown,
    /// Nothing was done; another member has the namespace.
    Elsewhere,
    /// Nothing was done: the session is not known.
    NoSession,
    /// Nothing was done: the token is of another history.
    OtherHistory,
    /// It is wrong wherever it is asked.
    Refused,
}

pub(crate) fn judge(status: &Status) -> Verdict {
    match status.code() {
        Code::ResourceExhausted => Verdict::Busy,
        Code::Unavailable if status.source().is_none() || was_not_connected(status) => Verdict::NotDone,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Internal => Verdict::Unknown,
        Code::FailedPrecondition => Verdict::Elsewhere,
        Code::Aborted => Verdict::NoSession,
        Code::DataLoss => Verdict::OtherHistory,
        _ => Verdict::Refused,
    }
}

/// Whether nobody listened: what was asked never left.
fn was_not_connected(status: &Status) -> bool {
    let mut error: Option<&(dyn Error + 'static)> = status.source();
    while let Some(cause) = error {
        if cause.downcast_ref::<std::io::Error>().is_some_and(|io| io.kind() == std::io::ErrorKind::ConnectionRefused) {
            return true;
        }
        error = cause.source();
    }
    false
}

/// What a status says, of its causes the innermost.
pub(crate) fn said(status: &Status) -> String {
    let Some(mut cause) = status.source() else { return status.message().to_owned() };
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
