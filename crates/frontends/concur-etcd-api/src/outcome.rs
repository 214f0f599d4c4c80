//! Decides which errors of etcd's API prove that a request had no effect.
//!
//! A key-value or lease call proposes at most one command that succeeds, and reports a failure after it as `Unknown`. Other calls, such as
//! a lock's, may fail after a first write, so only their rejection before they start is marked.

use concur_base::ErrorCause;
use concur_proto::metadata::{ERROR_CAUSE, NOT_APPLIED};
use http::{HeaderMap, HeaderValue};
use tonic::{Code, Status};

/// Whether the call at this path takes effect in one step.
pub(crate) fn is_atomic_call(path: &str) -> bool {
    path.starts_with("/etcdserverpb.KV/") || path.starts_with("/etcdserverpb.Lease/") || path.starts_with("/concur.history.v1.Histories/")
}

/// Marks the error of an atomic call, if it is a rejection.
pub(crate) fn mark_status(status: Status) -> Status {
    if is_rejection(status.code()) || has_stopped_serving(status.metadata().as_ref()) {
        concur_kv_grpc::not_applied(status)
    } else {
        status
    }
}

/// Like [`mark_status`], for the headers of a response.
pub(crate) fn mark_headers(headers: &mut HeaderMap) {
    if headers.get(Status::GRPC_STATUS).is_some_and(|code| is_rejection(Code::from_bytes(code.as_bytes())) || has_stopped_serving(headers))
    {
        headers.insert(NOT_APPLIED, HeaderValue::from_static("true"));
    }
}

/// A member gives this cause only for a request that had no effect.
fn has_stopped_serving(headers: &HeaderMap) -> bool {
    headers.get(ERROR_CAUSE).is_some_and(|cause| cause == ErrorCause::Unavailable.name())
}

/// `Unavailable` also reports a timeout, and `OutOfRange` an applied write whose response is too large.
fn is_rejection(code: Code) -> bool {
    use Code::{FailedPrecondition, InvalidArgument, NotFound, PermissionDenied, ResourceExhausted, Unauthenticated, Unimplemented};
    matches!(code, InvalidArgument | NotFound | PermissionDenied | FailedPrecondition | Unauthenticated | ResourceExhausted | Unimplemented)
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv_service::StoreRequestError::{Busy, Interrupted, NoLeader, NoSpace, Stopped, TimedOut};

    #[test]
    fn only_certain_rejections_are_marked() {
        let is_marked = |error| mark_status(crate::rejection_status(error)).metadata().contains_key(NOT_APPLIED);
        assert!([Busy, NoSpace, Stopped].into_iter().all(is_marked));
        assert!(![TimedOut, NoLeader, Interrupted].into_iter().any(is_marked));
        assert!(![Code::Ok, Code::OutOfRange, Code::Unknown, Code::Internal].into_iter().any(is_rejection));
    }
}
