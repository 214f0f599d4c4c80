//! `CallFailure` is a request's error inside this crate. Public functions return only its [`ClientError`].
//!
//! The released variants of that type hold a text and no cause, so code that decides by the cause needs this type.

use crate::error::texts::{Cause, DecodeCause};
use crate::error::{ClientError, root_cause_message};
use concur_kv::KvError;
use concur_kv::cross_txn::CrossError;
use tonic::Status;

#[derive(Debug, Clone)]
pub(crate) struct CallFailure {
    /// Why the last attempt failed. It does not tell whether a write had an effect.
    pub(crate) cause: Cause,
    /// The outcome of all attempts, and the message.
    pub(crate) error: ClientError,
}

impl CallFailure {
    /// The failure of a request that ends with this status. `outcome` is a variant of [`ClientError`].
    pub(crate) fn of_status(status: &Status, outcome: fn(String) -> ClientError) -> Self {
        Self { cause: Cause::of(status), error: outcome(root_cause_message(status)) }
    }

    /// A store's rejection of its part of a transaction.
    pub(crate) fn of_part(namespace: &str, rejection: CrossError) -> Self {
        let cause = match rejection {
            CrossError::Store(error) => return error.into(),
            CrossError::LeasedKey => Cause::LeasedKey,
            CrossError::TooManyDeletes => Cause::TooManyDeletes,
            CrossError::ReadOnly | CrossError::Moved(_) => Cause::ReadOnlyShard,
            CrossError::HistoryChanged => Cause::Unavailable,
            _ => Cause::Other,
        };
        Self { cause, error: ClientError::Refused(format!("namespace {namespace}: {rejection}")) }
    }

    /// Whether a member or a store has rejected the request, so that it had no effect.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self.error, ClientError::Refused(_) | ClientError::Store(_))
    }
}

impl From<KvError> for CallFailure {
    fn from(error: KvError) -> Self {
        let cause = match error {
            KvError::AuthOldRevision => Cause::InvalidToken,
            KvError::UserEmpty => Cause::MissingUser,
            KvError::AuthFailed => Cause::WrongPassword,
            KvError::NoPasswordUser => Cause::PasswordlessUser,
            KvError::UserNotFound => Cause::UnknownUser,
            KvError::AuthNotEnabled => Cause::AuthDisabled,
            KvError::PermissionDenied => Cause::PermissionDenied,
            KvError::NoSpace => Cause::NoSpace,
            KvError::Compacted => Cause::Compacted,
            KvError::LeaseNotFound => Cause::LeaseNotFound,
            KvError::LeaseExists => Cause::LeaseExists,
            _ => Cause::Other,
        };
        Self { cause, error: error.into() }
    }
}

/// For the errors that arise in the client. It never reads a cause from their text.
impl From<ClientError> for CallFailure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Store(error) => error.into(),
            error => Self { cause: Cause::Other, error },
        }
    }
}

impl From<CallFailure> for ClientError {
    fn from(failure: CallFailure) -> Self {
        failure.error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_cause_agrees_with_the_released_accessor() {
        let store_errors = KvError::ALL.into_iter().map(CrossError::Store);
        let part_errors =
            [CrossError::LeasedKey, CrossError::TooManyDeletes, CrossError::ReadOnly, CrossError::NotInScope, CrossError::HistoryChanged];
        for rejection in store_errors.chain(part_errors) {
            let failure = CallFailure::of_part("orders", rejection);
            assert_eq!(failure.cause, failure.error.error_cause(), "{rejection}");
        }
    }
}
