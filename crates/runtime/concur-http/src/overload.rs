//! The gRPC status of a request that is rejected because a resource is exhausted.
//!
//! etcd's clients compare an error's exact text, so the cause and the retry delay travel as metadata.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The text that etcd's clients recognise as overload.
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
/// The metadata that tells a client how long to wait before it retries.
pub const PUSHBACK_HEADER: &str = "grpc-retry-pushback-ms";
/// The metadata that names the [`OverloadCause`].
pub const CAUSE_HEADER: &str = "concur-cause";
/// The metadata with any error's cause, and its value for all overloads. `concur-proto` defines the others.
const ERROR_CAUSE_HEADER: &str = "concur-error-cause";
const OVERLOADED: &str = "overloaded";

/// The resource that a rejected request lacked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverloadCause {
    /// The namespace's queue is full or drains too slowly.
    Queue,
    /// The request waited too long to be read from its connection, because the thread was busy.
    Backlog,
    /// Partially received requests hold too much memory.
    RequestMemory,
    /// Large ranges that are being read or sent hold too much memory.
    RangeMemory,
    /// Too many passwords wait to be hashed.
    PasswordHashing,
    /// A snapshot is being sent.
    Snapshot,
    /// There are too many watch streams, or one has too many unread responses.
    Watches,
    /// The listener has too many connections.
    Connections,
}

impl OverloadCause {
    fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Backlog => "backlog",
            Self::RequestMemory => "request_memory",
            Self::RangeMemory => "range_memory",
            Self::PasswordHashing => "password_hashing",
            Self::Snapshot => "snapshot",
            Self::Watches => "watches",
            Self::Connections => "connections",
        }
    }
}

/// The status for a request that had no effect, and may be retried after a delay.
pub fn overload_status(cause: OverloadCause, message: impl Into<String>) -> Status {
    let mut status = Status::resource_exhausted(message);
    status.metadata_mut().insert(ERROR_CAUSE_HEADER, MetadataValue::from_static(OVERLOADED));
    status.metadata_mut().insert(PUSHBACK_HEADER, MetadataValue::from_static("200"));
    status.metadata_mut().insert(CAUSE_HEADER, MetadataValue::from_static(cause.name()));
    status
}

/// The status for a response that exceeds the [`ResponseBudget`](crate::ResponseBudget). That of an overload would say that the request had
/// no effect.
pub fn unread_responses_status() -> Status {
    Status::unknown("concur: the request was executed, but too many responses are unread")
}
