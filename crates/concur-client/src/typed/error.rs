//! The errors of typed requests.

use crate::error::ClientError;
use concur_typed::Rejection;
use std::fmt;

/// The error of a typed request.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TypedError {
    /// The request failed, or the namespace runs no typed machine. The error states whether a command may be applied.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The machine rejected the request, which had no effect.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The machine sent a value that this program cannot decode. If that is a reply, its command was applied.
    #[error(transparent)]
    Undecodable(#[from] Undecodable),
}

concur_base::debug_as_display!(TypedError);

/// A value that does not have the expected type, usually because a later version of the machine has produced it.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct Undecodable {
    /// What the value is.
    pub kind: ValueKind,
    /// The decoder's message, which may quote the value.
    pub reason: String,
}

concur_base::debug_as_display!(Undecodable);

/// A kind of value that a machine sends to its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueKind {
    /// The reply to a command, which was applied.
    Reply,
    /// The answer to a query.
    Answer,
    /// An event. The subscription stays before it until [`skip`](super::Subscription::skip).
    Event,
    /// An effect, which stays in its outbox.
    Effect,
}

impl fmt::Display for Undecodable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (value, remedy) = match self.kind {
            ValueKind::Reply => ("the reply", "the command was applied, so do not repeat it, and upgrade this program"),
            ValueKind::Answer => ("the answer", "upgrade this program"),
            ValueKind::Event => ("the next event", "upgrade this program, or pass the event with `Subscription::skip`"),
            ValueKind::Effect => ("an effect", "it stays in the outbox until an upgraded program delivers it"),
        };
        write!(f, "cannot decode {value} ({}): {remedy}", self.reason)
    }
}
