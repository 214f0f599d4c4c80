//! Finds the [`Cause`] of a server's error that has only a text. No other module reads those texts.
//!
//! etcd and the first releases send no cause, so a row must keep matching what they send.

pub(crate) use concur_base::ErrorCause as Cause;
use concur_kv::KvError;
use concur_kv::cross_txn::CrossError;
use concur_proto::cause::CauseMetadata;
use std::sync::LazyLock;
use tonic::Status;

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
        (Cause::Overloaded, Start, "request rejected: the queue is full".into()),
        (Cause::Overloaded, Start, "this member's processor is overloaded".into()),
        (Cause::Overloaded, Whole, "too many connections to this server".into()),
        (Cause::NoSpace, Whole, KvError::NoSpace.text()),
        (Cause::NoSpace, Start, "the disk is full or has failed".into()),
        (Cause::TimedOut, Start, "etcdserver: request timed out".into()),
        (Cause::TimedOut, Whole, "the request timed out and had no effect".into()),
        (Cause::Unavailable, Whole, "etcdserver: server stopped".into()),
        (Cause::Unavailable, Start, "request rejected: the node is stopping".into()),
        (Cause::Unavailable, Start, "rpc error: code = Unavailable".into()),
        (Cause::Unavailable, End, "so the transaction would lose a part; `concur status` shows what remains".into()),
        (Cause::Unavailable, End, CrossError::HistoryChanged.to_string()),
        (Cause::UnknownNamespace, Start, "there is no namespace".into()),
        (Cause::UnknownNamespace, Start, "concur: there is no namespace".into()),
        (Cause::PrimaryNotHosted, Start, "this node does not host the etcd API's namespace".into()),
        (Cause::HistoryMismatch, Start, "the token belongs to another history".into()),
        (Cause::Compacted, Whole, KvError::Compacted.text()),
        (Cause::LeaseNotFound, Whole, KvError::LeaseNotFound.text()),
        (Cause::LeaseExists, Whole, KvError::LeaseExists.text()),
        (Cause::StaleSequencer, Start, "concur: the sequencer is not that of the current leader".into()),
        (Cause::WriteApplied, Start, "the write was applied".into()),
        (Cause::WriteApplied, Start, "concur: the write was applied".into()),
        (Cause::OutcomeUnknown, End, "the command may still be applied".into()),
        (Cause::ReadOnlyShard, End, CrossError::ReadOnly.to_string()),
        (Cause::TooManyDeletes, End, CrossError::TooManyDeletes.to_string()),
        (Cause::LeasedKey, End, CrossError::LeasedKey.to_string()),
    ]
});

/// Reads causes from the errors of any release.
pub(crate) trait DecodeCause: Sized {
    /// The cause of a failed call. The text counts only if the server has sent no cause.
    fn of(status: &Status) -> Self;

    /// The cause that an error reports. Unlike [`of`](Self::of), it also finds the cause of a step that the message only quotes.
    fn reported_by(status: &Status) -> Self;

    /// Whether the server asks for a new auth token.
    fn needs_login(self) -> bool;
}

impl DecodeCause for Cause {
    fn of(status: &Status) -> Self {
        Self::attached_to(status).or_else(|| of_message(status.message())).unwrap_or(Self::Other)
    }

    fn reported_by(status: &Status) -> Self {
        let message = status.message();
        Self::attached_to(status).or_else(|| of_message(message)).or_else(|| quoted_in(message).pop()).unwrap_or(Self::Other)
    }

    fn needs_login(self) -> bool {
        matches!(self, Self::InvalidToken | Self::MissingUser)
    }
}

/// Why a server has cancelled a watch of etcd's API, which has no field for a cause. The reason may wrap a whole status.
#[cfg(feature = "admin")]
pub(crate) fn cause_of_cancelled_watch(reason: &str) -> Cause {
    let causes = quoted_in(reason);
    if causes.contains(&Cause::NoLeader) { Cause::NoLeader } else { causes.first().copied().unwrap_or(Cause::Other) }
}

/// The cause of a message as the server sent it.
fn of_message(message: &str) -> Option<Cause> {
    let row = TEXTS.iter().find(|(_, position, text)| match position {
        Position::Whole => message == text,
        Position::Start => message.starts_with(text),
        Position::End => message.ends_with(text),
    });
    row.map(|(cause, ..)| *cause)
}

/// The causes that a server's longer message quotes, in its order.
fn quoted_in(message: &str) -> Vec<Cause> {
    let mut quotes: Vec<_> = TEXTS.iter().filter_map(|(cause, _, text)| Some((message.rfind(text)?, *cause))).collect();
    quotes.sort_unstable_by_key(|(offset, _)| *offset);
    quotes.into_iter().map(|(_, cause)| cause).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_hides_another() {
        for (cause, _, text) in TEXTS.iter() {
            assert_eq!(of_message(text), Some(*cause), "{text}");
        }
    }

    #[test]
    fn shared_vectors_have_their_causes() {
        let vectors: Vec<(String, String, i32, String)> = serde_json::from_str(include_str!("../../../../tests/sdk/causes.json")).unwrap();
        for (expected, sent, code, message) in vectors {
            let mut status = Status::new(code.into(), &message);
            if !sent.is_empty() {
                status.metadata_mut().insert(concur_proto::metadata::ERROR_CAUSE, sent.parse().unwrap());
            }

            let expected = Cause::ALL.iter().copied().find(|cause| cause.name() == expected).unwrap_or(Cause::Other);
            assert_eq!(Cause::of(&status), expected, "{message}");
            assert_eq!(Cause::reported_by(&status), expected, "{message}");
        }
    }

    #[test]
    fn cancelled_watch_has_the_cause_of_its_wrapped_status() {
        let table = [
            ("rpc error: code = Unavailable desc = etcdserver: no leader", Cause::NoLeader),
            ("rpc error: code = Unavailable desc = etcdserver: request timed out", Cause::Unavailable),
            ("rpc error: code = Unauthenticated desc = etcdserver: invalid auth token", Cause::InvalidToken),
            ("", Cause::Other),
        ];
        for (reason, expected) in table {
            assert_eq!(cause_of_cancelled_watch(reason), expected, "{reason}");
        }
    }

    #[test]
    fn quoted_rejection_is_reported_but_is_not_the_cause_of_the_call() {
        let status = Status::unknown("the keys are deleted, but may still be in the files: etcdserver: invalid auth token");
        assert_eq!(Cause::of(&status), Cause::Other);
        assert_eq!(Cause::reported_by(&status), Cause::InvalidToken);
        assert_eq!(Cause::reported_by(&Cause::NoQuorum.attach(status)), Cause::NoQuorum);
    }
}
