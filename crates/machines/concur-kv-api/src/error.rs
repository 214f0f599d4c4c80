//! [`ClientError`] says whether a failed request had an effect, and its [`Failure`] says why it failed.
//!
//! The public crates export only these two types. The functions build and recognise the errors that our own code treats specially.

use concur_base::helpers::with_remedy;
use concur_base::{ErrorCause, ErrorMessage, Remedy};
use concur_kv::cross_txn::CrossError;
use concur_kv::{HistoryError, KvError, Oversized, Revision};
use std::fmt::Display;

/// The reason why a request failed, and whether it had any effect.
///
/// # Examples
///
/// ```
/// # use concur_kv_api::{ClientError, KeyValueStore};
/// async fn store_order(store: &impl KeyValueStore) -> Result<(), ClientError> {
///     match store.put("order/1", "book").await {
///         Ok(_) => println!("stored"),
///         Err(error) if error.is_transient() => println!("a later attempt may succeed: {error}"),
///         Err(error) => return Err(error),
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// An address or a limit in the options is invalid.
    #[error("{0}")]
    Options(String),
    /// The timeout or the retry budget was used up before anything was applied.
    #[error("{}", with_remedy(self.message(), .0.remedy))]
    NotDone(Failure),
    /// The timeout or the retry budget was used up. The command may have been applied, or may still be applied, once. A write whose reply
    /// is too large also returns this error; see [`ClientError::was_applied`].
    #[error("{}", with_remedy(self.message(), .0.remedy))]
    Unknown(Failure),
    /// The request was rejected, and no member would serve it.
    #[error("{}", with_remedy(self.message(), .0.remedy))]
    Refused(Failure),
    /// The store rejected the request.
    #[error(transparent)]
    Store(#[from] KvError),
    /// The revision that a watch requested has been compacted.
    #[error("the history before revision {oldest} was compacted; read the keys again, and start a new watch")]
    Compacted {
        /// The oldest available revision.
        oldest: Revision,
    },
    /// A time or a revision is not in a store's history.
    #[error("`{namespace}`: {error}")]
    History {
        /// The store or the shard.
        namespace: String,
        /// The reason, with the points that can be read.
        error: HistoryError,
    },
    /// The server sent an invalid response.
    #[error("the server sent an invalid response: {0}")]
    Malformed(&'static str),
}

concur_base::debug_as_display!(ClientError);

/// The cause and the message of a [`ClientError`]. Only the error's variant tells whether a write had an effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    cause: ErrorCause,
    message: String,
    /// The remedy for which the message names a command or a flag.
    remedy: Option<Remedy>,
    special_case: Option<SpecialCase>,
}

/// What the client itself has established about a whole request. A cause describes only one attempt at one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SpecialCase {
    WriteApplied,
    OwnWriteConflict,
    LockLost,
    HistoryEnded,
    PositionOutdated,
}

impl ClientError {
    /// Whether the cluster did not respond in time, so that the request may succeed later. After [`ClientError::Unknown`], repeat only an
    /// idempotent write.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::NotDone(_) | Self::Unknown(_)) && !self.was_applied()
    }

    /// Whether the write is known to be applied, and only its reply was too large to return.
    pub fn was_applied(&self) -> bool {
        matches!(self, Self::Unknown(failure) if failure.is(SpecialCase::WriteApplied))
    }

    /// Whether the credentials are missing, wrong or expired.
    pub fn is_unauthenticated(&self) -> bool {
        use ErrorCause::{InvalidToken, MissingUser, PasswordlessUser, TreeNeedsLogin, WrongPassword};
        matches!(self.error_cause(), InvalidToken | MissingUser | WrongPassword | PasswordlessUser | TreeNeedsLogin)
    }

    /// Whether the user lacks a permission. A tree's ACLs deny access with `TreeError::NoAuth` instead.
    pub fn is_permission_denied(&self) -> bool {
        self.error_cause() == ErrorCause::PermissionDenied
    }

    /// Whether a write was rejected because its keyspace is the unfinished target of a copy, or the source of a finishing or finished one.
    /// A read or a watch is rejected only once the keys have moved, and the message then names the target.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Refused(failure) if failure.cause == ErrorCause::ReadOnlyShard)
    }

    /// Whether the transaction function of `Store::run` conflicts with its own plain writes, so that a retry would only repeat them.
    pub fn is_own_write_conflict(&self) -> bool {
        matches!(self, Self::NotDone(failure) if failure.is(SpecialCase::OwnWriteConflict))
    }

    /// Whether a transaction function wrote nothing because the lock that it passed to `TransactionView::require` was lost.
    pub fn is_lock_lost(&self) -> bool {
        matches!(self, Self::Refused(failure) if failure.is(SpecialCase::LockLost))
    }

    /// Why the last member that gave a cause failed the request.
    pub fn error_cause(&self) -> ErrorCause {
        match self {
            Self::NotDone(failure) | Self::Unknown(failure) | Self::Refused(failure) => failure.cause,
            Self::Store(error) => cause_of_store_error(*error),
            Self::Compacted { .. } => ErrorCause::Compacted,
            Self::History { error, .. } => error.cause(),
            Self::Options(_) | Self::Malformed(_) => ErrorCause::Other,
        }
    }

    /// The remedy that its message suggests, or else that of its cause.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::NotDone(failure) | Self::Unknown(failure) | Self::Refused(failure) if failure.remedy.is_some() => failure.remedy,
            _ => self.error_cause().remedy(),
        }
    }

    /// Its text without the remedy in Rust, as the command line prints it.
    pub fn message(&self) -> String {
        match self {
            Self::NotDone(failure) => format!("the request failed, and nothing was applied: {failure}"),
            Self::Unknown(failure) if self.was_applied() => failure.to_string(),
            Self::Unknown(failure) => format!("it is not known whether the command was applied: {failure}"),
            Self::Refused(failure) => format!("rejected: {failure}"),
            _ => self.to_string(),
        }
    }
}

impl From<CrossError> for ClientError {
    fn from(error: CrossError) -> Self {
        let cause = match error {
            CrossError::Store(error) => return Self::Store(error),
            CrossError::LeasedKey => ErrorCause::LeasedKey,
            CrossError::TooManyDeletes => ErrorCause::TooManyDeletes,
            CrossError::ReadOnly | CrossError::Moved(_) => ErrorCause::ReadOnlyShard,
            CrossError::HistoryChanged => ErrorCause::Unavailable,
            _ => ErrorCause::Other,
        };
        let remedy = match error {
            CrossError::NotInScope => Some(Remedy::SetTxnScope),
            CrossError::ReadOnly | CrossError::Moved(_) => Some(Remedy::FindCopy),
            _ => None,
        };
        Self::Refused(Failure::new(cause, ErrorMessage { text: error.to_string(), remedy }))
    }
}

impl From<Oversized> for ClientError {
    fn from(oversized: Oversized) -> Self {
        let message = oversized.to_string();
        if oversized.is_applied { write_applied(message) } else { Self::Refused(message.into()) }
    }
}

impl Failure {
    /// Creates a failure with this cause and message.
    pub fn new(cause: ErrorCause, message: impl Into<ErrorMessage>) -> Self {
        let ErrorMessage { text, remedy } = message.into();
        Self { cause, message: text, remedy, special_case: None }
    }

    /// Why the request failed.
    pub fn cause(&self) -> ErrorCause {
        self.cause
    }

    fn special(special_case: SpecialCase, cause: ErrorCause, message: impl Into<String>) -> Self {
        Self { special_case: Some(special_case), ..Self::new(cause, message.into()) }
    }

    fn is(&self, special_case: SpecialCase) -> bool {
        self.special_case == Some(special_case)
    }
}

/// The cause is [`ErrorCause::Other`].
impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self::new(ErrorCause::Other, message)
    }
}

/// The cause is [`ErrorCause::Other`].
impl From<&str> for Failure {
    fn from(message: &str) -> Self {
        Self::new(ErrorCause::Other, message)
    }
}

/// The cause is [`ErrorCause::Other`].
impl From<ErrorMessage> for Failure {
    fn from(message: ErrorMessage) -> Self {
        Self::new(ErrorCause::Other, message)
    }
}

/// The cause that clients see for a store's rejection.
pub fn cause_of_store_error(error: KvError) -> ErrorCause {
    match error {
        KvError::AuthOldRevision => ErrorCause::InvalidToken,
        KvError::UserEmpty => ErrorCause::MissingUser,
        KvError::AuthFailed => ErrorCause::WrongPassword,
        KvError::NoPasswordUser => ErrorCause::PasswordlessUser,
        KvError::UserNotFound => ErrorCause::UnknownUser,
        KvError::AuthNotEnabled => ErrorCause::AuthDisabled,
        KvError::PermissionDenied => ErrorCause::PermissionDenied,
        KvError::NoSpace => ErrorCause::NoSpace,
        KvError::Compacted => ErrorCause::Compacted,
        KvError::LeaseNotFound => ErrorCause::LeaseNotFound,
        KvError::LeaseExists => ErrorCause::LeaseExists,
        KvError::ShardSplit => ErrorCause::ShardSplit,
        KvError::ShardClosed => ErrorCause::Unavailable,
        _ => ErrorCause::Other,
    }
}

/// The failure of a larger request of which one step has failed with `error`.
///
/// It keeps the step's cause, but no statement about its outcome: one applied step does not make the request applied.
pub fn failure_in(context: impl Display, error: &ClientError) -> Failure {
    match error {
        ClientError::NotDone(failure) | ClientError::Unknown(failure) | ClientError::Refused(failure) => {
            Failure { message: format!("{context}: {failure}"), special_case: None, ..failure.clone() }
        }
        error => Failure::new(error.error_cause(), format!("{context}: {error}")),
    }
}

/// The error of a write that is known to be applied. The message must say so, because the error adds no statement about the outcome.
pub fn write_applied(message: impl Into<String>) -> ClientError {
    ClientError::Unknown(Failure::special(SpecialCase::WriteApplied, ErrorCause::WriteApplied, message))
}

/// The error of a transaction function that keeps conflicting with its own plain writes.
pub fn own_write_conflict() -> ClientError {
    let message = "the function's own plain write has changed a key that it had read, in two attempts in a row, and both writes stay \
        applied; write through the function's argument instead";
    ClientError::NotDone(Failure::special(SpecialCase::OwnWriteConflict, ErrorCause::Other, message))
}

/// The error of a transaction function that has lost a lock that it requires.
pub fn lock_lost() -> ClientError {
    let message = "the lock that the function requires is no longer held, so nothing was written";
    ClientError::Refused(Failure::special(SpecialCase::LockLost, ErrorCause::Other, message))
}

/// The error of a client that is bound to one history of its namespace, once the namespace has another.
pub fn history_ended() -> ClientError {
    let message = "the namespace was restored, recovered or replaced";
    ClientError::Refused(Failure::special(SpecialCase::HistoryEnded, ErrorCause::HistoryMismatch, message))
}

/// The error of a page or a cursor whose store has another history.
pub fn position_outdated(shard: &str) -> ClientError {
    let message = format!("the position is from another history: {shard} was restored, recovered or replaced; read the keys again");
    ClientError::Refused(Failure::special(SpecialCase::PositionOutdated, ErrorCause::HistoryMismatch, message))
}

/// The error of a store that is too old for the history's query or its guard.
pub fn history_unsupported(namespace: &str) -> ClientError {
    ClientError::Refused(format!("`{namespace}`: the history needs feature level 9; upgrade every member first").into())
}

/// Whether the error is that of [`history_ended`].
pub fn is_history_ended(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(failure) if failure.is(SpecialCase::HistoryEnded))
}

/// Whether a restore or a recovery explains a refusal, so that the work may succeed if it begins again.
pub fn is_restore_refusal(error: &ClientError) -> bool {
    let ClientError::Refused(failure) = error else { return false };
    failure.is(SpecialCase::HistoryEnded) || failure.is(SpecialCase::PositionOutdated) || failure.cause == ErrorCause::Unavailable
}

/// Whether a request was refused because its namespace does not exist.
pub fn is_unknown_namespace(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(failure) if failure.cause == ErrorCause::UnknownNamespace)
}

/// Whether a request was refused, and had no effect, because a growth has replaced its shard.
pub fn is_shard_split(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(_) | ClientError::Store(_)) && error.error_cause() == ErrorCause::ShardSplit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_of_an_attempt_does_not_prove_that_a_write_was_applied() {
        let error = ClientError::Unknown(Failure::new(ErrorCause::WriteApplied, "the write was applied"));
        assert!(!error.was_applied());
        assert!(error.is_transient());
    }

    #[test]
    fn applied_step_does_not_make_the_larger_request_applied() {
        let step = write_applied("the write was applied, but its reply was lost");
        assert!(step.was_applied());
        assert!(!step.is_transient());

        let request = ClientError::Unknown(failure_in("shard players/0", &step));
        assert!(!request.was_applied());
    }

    #[test]
    fn context_keeps_the_cause_and_drops_the_outcome() {
        let outage = ClientError::Unknown(Failure::new(ErrorCause::NoLeader, "n1: no leader"));
        assert_eq!(failure_in("shard a", &outage), Failure::new(ErrorCause::NoLeader, "shard a: n1: no leader"));
        assert!(ClientError::Unknown(failure_in("shard a", &KvError::PermissionDenied.into())).is_permission_denied());
    }

    #[test]
    fn remedy_survives_a_context_and_is_displayed_last() {
        let error = ClientError::Refused(failure_in("shard a", &CrossError::NotInScope.into()));
        assert_eq!(error.remedy(), Some(Remedy::SetTxnScope));
        assert_eq!(error.message(), format!("rejected: shard a: {}", CrossError::NotInScope));
        assert_eq!(error.to_string(), format!("{}\n  in Rust: {}", error.message(), Remedy::SetTxnScope));
        assert_eq!(ClientError::from(KvError::UserEmpty).remedy(), Some(Remedy::LogIn));
    }

    #[test]
    fn message_decides_nothing() {
        let error = ClientError::Refused(KvError::PermissionDenied.text().into());
        assert_eq!(error.error_cause(), ErrorCause::Other);

        let ClientError::Refused(lost) = lock_lost() else { unreachable!() };
        assert!(lock_lost().is_lock_lost());
        assert!(!ClientError::Refused(lost.to_string().into()).is_lock_lost());
    }

    #[test]
    fn rejected_part_has_its_cause() {
        assert!(ClientError::from(CrossError::ReadOnly).is_read_only());
        assert!(is_restore_refusal(&CrossError::HistoryChanged.into()));
        assert_eq!(ClientError::from(CrossError::LeasedKey).error_cause(), ErrorCause::LeasedKey);
        assert_eq!(ClientError::from(CrossError::Store(KvError::NoSpace)), ClientError::Store(KvError::NoSpace));
    }

    #[test]
    fn token_from_another_cluster_is_no_restore_refusal() {
        let foreign_token = ClientError::Refused(Failure::new(ErrorCause::HistoryMismatch, "the token belongs to another history"));
        assert!(!is_history_ended(&foreign_token));
        assert!(!is_restore_refusal(&foreign_token));
        assert!(is_restore_refusal(&history_ended()));
        assert!(is_restore_refusal(&position_outdated("players/0")));
    }

    #[test]
    fn split_after_an_attempt_of_unknown_outcome_allows_no_repetition() {
        let failure = Failure::new(ErrorCause::ShardSplit, "the shard was split");
        assert!(is_shard_split(&KvError::ShardSplit.into()));
        assert!(is_shard_split(&ClientError::Refused(failure.clone())));
        assert!(!is_shard_split(&ClientError::Unknown(failure)));
    }

    #[test]
    fn only_a_refusal_reports_an_unknown_namespace() {
        let failure = Failure::new(ErrorCause::UnknownNamespace, "there is no namespace `players/0`");
        assert!(is_unknown_namespace(&ClientError::Refused(failure.clone())));
        assert!(!is_unknown_namespace(&ClientError::Unknown(failure)));
    }
}
