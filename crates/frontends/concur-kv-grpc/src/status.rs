//! Converts the errors of a store to gRPC statuses.
//!
//! Client libraries match on the exact code and text, so both are part of every API that returns them.

use crate::metadata::not_applied;
use concur_base::ErrorCause;
use concur_http::overload::{OverloadCause, PUSHBACK_HEADER, TOO_MANY_REQUESTS, overload_status};
use concur_kv::{HistoryError, KvError, Oversized};
use concur_kv_service::StoreRequestError;
use concur_kv_service::auth::AuthError;
use concur_kv_service::erasure::ErasureError;
use concur_node::handle::{Refused, TokenRefused};
use concur_proto::cause::CauseMetadata;
use std::time::Instant;
use tonic::{Code, Status};

/// The status for a rejected request with a read token. `convert_rejection` handles the rejections that are unrelated to the token.
pub fn token_rejection_status(reason: TokenRefused, convert_rejection: impl FnOnce(Refused) -> Status) -> Status {
    match reason {
        TokenRefused::Refused(reason) => convert_rejection(reason),
        TokenRefused::OtherHistory(reason) => ErrorCause::HistoryMismatch.attach(Status::data_loss(reason.to_string())),
        TokenRefused::TooEarly => Status::unimplemented(reason.to_string()),
    }
}

/// The status for a request that the replica rejected.
pub fn rejection_status(rejection: StoreRequestError) -> Status {
    match rejection {
        StoreRequestError::Busy => overload_status(OverloadCause::Queue, TOO_MANY_REQUESTS),
        StoreRequestError::SnapshotInProgress => overload_status(OverloadCause::Snapshot, TOO_MANY_REQUESTS),
        StoreRequestError::TimedOut => ErrorCause::TimedOut.attach(Status::new(Code::Unavailable, "etcdserver: request timed out")),
        StoreRequestError::NoLeader => ErrorCause::NoLeader.attach(Status::new(Code::Unavailable, "etcdserver: no leader")),
        StoreRequestError::NoSpace => {
            ErrorCause::NoSpace.attach(Status::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"))
        }
        StoreRequestError::Diverged => Status::unavailable(format!("concur: {}", StoreRequestError::Diverged)),
        StoreRequestError::Stopped => ErrorCause::Unavailable.attach(Status::new(Code::Unavailable, "etcdserver: server stopped")),
        StoreRequestError::Interrupted => ErrorCause::OutcomeUnknown.attach(Status::new(Code::Unavailable, "etcdserver: server stopped")),
        StoreRequestError::Unsupported(reason) => Status::unimplemented(reason),
    }
}

/// The status for a failed step of an erasure.
pub fn erasure_status(error: ErasureError) -> Status {
    match error {
        ErasureError::Request(rejection) => rejection_status(rejection),
        ErasureError::MalformedReply => Status::internal(error.to_string()),
    }
}

/// Returns `status`, after a delay if it reports overload to a connection that keeps being rejected.
pub async fn paced(status: Status, deadline: Instant) -> Status {
    if status.metadata().contains_key(PUSHBACK_HEADER) {
        concur_http::scheduling::pace_rejection(deadline).await;
    }
    status
}

/// The status for a request that the store rejected.
pub fn kv_error_status(error: KvError) -> Status {
    let cause = concur_kv_api::error::cause_of_store_error(error);
    let status = cause.attach(Status::new(Code::from(error.grpc_code()), error.text()));
    // Clients repeat a request after these, and need the server's word that it had no effect.
    if matches!(error, KvError::ShardSplit | KvError::ShardClosed | KvError::ShardGrowing) { not_applied(status) } else { status }
}

/// The status for a query of the history that the store cannot answer.
pub fn history_error_status(error: HistoryError) -> Status {
    not_applied(error.cause().attach(Status::new(Code::from(error.grpc_code()), format!("concur: {error}"))))
}

/// The status for a response above the size limit. Clients do not retry this code, which matters if the write was applied.
pub fn oversized_status(oversized: Oversized) -> Status {
    let cause = if oversized.is_applied { ErrorCause::WriteApplied } else { ErrorCause::Other };
    cause.attach(Status::out_of_range(format!("concur: {oversized}")))
}

/// The status of a failed authentication.
pub fn auth_status(error: AuthError) -> Status {
    match error {
        AuthError::InvalidToken => ErrorCause::InvalidToken.attach(Status::new(Code::Unauthenticated, "etcdserver: invalid auth token")),
        AuthError::PasswordTooLong | AuthError::VerifyOnlyKey => Status::unknown(error.to_string()),
        AuthError::TooManyPasswords => overload_status(OverloadCause::PasswordHashing, TOO_MANY_REQUESTS),
        AuthError::Unavailable(error) => rejection_status(error),
        AuthError::Internal(reason) => Status::internal(format!("concur: {reason}")),
    }
}
