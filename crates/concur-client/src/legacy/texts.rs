//! [`Cause`] is the meaning of a server's error text. No other module reads those texts.
//!
//! etcd and the released servers give most causes only as text, so a row must keep matching what they send.

use concur_kv::KvError;
use concur_kv::cross_txn::CrossError;
use std::sync::LazyLock;
use tonic::Status;

/// The start of the message for an applied write with an oversized reply.
pub(crate) const APPLIED_PREFIX: &str = "the write was applied";

/// Why a server rejected a request, or gave no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The auth token has expired, or predates a change of permissions.
    InvalidToken,
    /// The request needs a user, and has none.
    MissingUser,
    WrongPassword,
    /// The user can log in only with a certificate.
    PasswordlessUser,
    UnknownUser,
    AuthDisabled,
    /// A tree admits no anonymous client.
    TreeNeedsLogin,
    PermissionDenied,
    /// Only a member of the primary namespace can verify the caller.
    UnverifiableCaller,
    /// The request asked for a leader, and the server knows none.
    NoLeader,
    /// A member has rejected a probe.
    NoQuorum,
    Overloaded,
    /// etcd has quoted a status with this code in the reason for ending a watch.
    Unavailable,
    UnknownNamespace,
    /// etcd's API does not serve the primary namespace on this node.
    PrimaryNotHosted,
    /// etcd's API does not serve the requested namespace on this node.
    StoreNotHosted,
    /// The write was applied, and only its reply is missing.
    WriteApplied,
    /// The command may still be applied.
    OutcomeUnknown,
    ReadOnlyShard,
    TooManyDeletes,
    LeasedKey,
    Other,
}

/// Where a text stands in a server's message.
#[derive(Debug, Clone, Copy)]
enum Position {
    Whole,
    Start,
    End,
}

static TEXTS: LazyLock<Vec<(Cause, Position, String)>> = LazyLock::new(|| {
    use Position::{End, Start, Whole};
    vec![
        (Cause::InvalidToken, Whole, "etcdserver: invalid auth token".into()),
        (Cause::InvalidToken, Whole, KvError::AuthOldRevision.text()),
        (Cause::MissingUser, Whole, KvError::UserEmpty.text()),
        (Cause::WrongPassword, Whole, KvError::AuthFailed.text()),
        (Cause::PasswordlessUser, Whole, KvError::NoPasswordUser.text()),
        (Cause::UnknownUser, Whole, KvError::UserNotFound.text()),
        (Cause::AuthDisabled, Whole, KvError::AuthNotEnabled.text()),
        (Cause::TreeNeedsLogin, Start, "this tree requires authentication".into()),
        (Cause::PermissionDenied, Whole, KvError::PermissionDenied.text()),
        (Cause::PermissionDenied, Start, "this call needs the super user".into()),
        (Cause::UnverifiableCaller, Start, "this node cannot verify the caller".into()),
        (Cause::NoLeader, Whole, "etcdserver: no leader".into()),
        (Cause::NoQuorum, Start, "this member has no quorum".into()),
        (Cause::Overloaded, Whole, "etcdserver: too many requests".into()),
        (Cause::Unavailable, Start, "rpc error: code = Unavailable".into()),
        (Cause::UnknownNamespace, Start, "there is no namespace".into()),
        (Cause::PrimaryNotHosted, Start, "this node does not host the etcd API's namespace".into()),
        (Cause::StoreNotHosted, Start, "concur: namespace `".into()),
        (Cause::StoreNotHosted, Start, "concur: there is no namespace".into()),
        (Cause::StoreNotHosted, Start, "concur: the data of namespace".into()),
        (Cause::WriteApplied, Start, APPLIED_PREFIX.into()),
        (Cause::WriteApplied, Start, format!("concur: {APPLIED_PREFIX}")),
        (Cause::OutcomeUnknown, End, "the command may still be applied".into()),
        (Cause::ReadOnlyShard, End, CrossError::ReadOnly.to_string()),
        (Cause::TooManyDeletes, End, CrossError::TooManyDeletes.to_string()),
        (Cause::LeasedKey, End, CrossError::LeasedKey.to_string()),
    ]
});

impl Cause {
    /// The cause of a failed call.
    pub(crate) fn of(status: &Status) -> Self {
        Self::of_message(status.message())
    }

    /// The cause of a message as the server sent it.
    pub(crate) fn of_message(message: &str) -> Self {
        let row = TEXTS.iter().find(|(_, position, text)| match position {
            Position::Whole => message == text,
            Position::Start => message.starts_with(text),
            Position::End => message.ends_with(text),
        });
        row.map_or(Self::Other, |(cause, ..)| *cause)
    }

    /// The causes that a longer text quotes. It may describe several attempts, so this says nothing about the outcome of a write.
    pub(crate) fn quoted_in(description: &str) -> Vec<Self> {
        TEXTS.iter().filter(|(.., text)| description.contains(text)).map(|(cause, ..)| *cause).collect()
    }

    /// Whether the server asks for a new auth token.
    pub(crate) fn needs_login(self) -> bool {
        matches!(self, Self::InvalidToken | Self::MissingUser)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_hides_another() {
        for (cause, _, text) in TEXTS.iter() {
            assert_eq!(Cause::of_message(text), *cause, "{text}");
        }
    }

    #[test]
    fn quoted_rejection_is_not_the_cause_of_the_whole_request() {
        let description = "one attempt had an unknown outcome, and the last one failed: n1: etcdserver: invalid auth token";
        assert_eq!(Cause::of_message(description), Cause::Other);
        assert_eq!(Cause::quoted_in(description), [Cause::InvalidToken]);
    }
}
