//! `Notation` prints a machine's values in the messages of failed checks.

use bytes::Bytes;
use concur_base::StateMachine;
use concur_typed::{describe_reply, describe_stored_key, describe_stored_value, describe_value};

#[derive(Clone, Copy, Hash)]
pub(super) enum Notation {
    /// The encoding is unknown.
    Bytes,
    /// The values of a typed machine are decoded.
    Typed,
}

impl Notation {
    pub(super) fn of(machine: &dyn StateMachine) -> Self {
        if machine.unlisted_field_bytes().is_some() { Self::Typed } else { Self::Bytes }
    }

    pub(super) fn query(self, query: &Bytes) -> String {
        match self {
            Self::Bytes => format!("{query:?}"),
            Self::Typed => describe_value(query),
        }
    }

    pub(super) fn reply(self, reply: &Bytes) -> String {
        match self {
            Self::Bytes => format!("{reply:?}"),
            Self::Typed => describe_reply(reply),
        }
    }

    pub(super) fn stored_key(self, key: &Bytes) -> String {
        match self {
            Self::Bytes => format!("{key:?}"),
            Self::Typed => describe_stored_key(key),
        }
    }

    pub(super) fn stored_value(self, key: &Bytes, value: &Bytes) -> String {
        match self {
            Self::Bytes => format!("{value:?}"),
            Self::Typed => describe_stored_value(key, value),
        }
    }
}
