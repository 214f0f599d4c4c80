//! The requests to a typed machine, and the permissions that they need.
//!
//! Concur's own commands have an announcement's version field, which earlier releases refuse from clients. No released log contains them.

use crate::encoding::{Encoded, Rejection, decode_request, encode_request, encode_versioned, split_version};
use crate::events::Cursor;
use crate::machine::Machine;
use crate::monitor::reject_panic;
use crate::outbox::Claim;
use crate::versions::{Announcement, INTERNAL_MARKER};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// It is followed by the length of the caller's name in one byte, that name, and the caller's command.
const CALLER_PREFIX: &[u8] = &[0, 0, 0, 0, INTERNAL_MARKER, b'c'];
const OUTBOX_PREFIX: &[u8] = &[0, 0, 0, 0, INTERNAL_MARKER, b'o'];
/// It is followed by a client's command that the proposing member could decode.
pub(crate) const DECODED_PREFIX: &[u8] = &[0, 0, 0, 0, INTERNAL_MARKER, b'd'];

/// Encodes a command. If its `Serialize` fails or would lose a `Some`, the machine rejects the result as [malformed](Rejection::Malformed).
pub fn encode_command<M: Machine>(command: &M::Command) -> Bytes {
    encode_versioned(M::introduced_in(command).max(1), command)
}

/// Encodes a query. If its `Serialize` fails or would lose a `Some`, the machine rejects the result as [malformed](Rejection::Malformed).
pub fn encode_query<M: Machine>(query: &M::Query) -> Bytes {
    encode_request(query)
}

/// A command that understates its version is malformed, as it is for the members that do not know it.
pub(crate) fn decode_command<M: Machine>(command: &[u8]) -> Result<M::Command, Rejection> {
    let (version, payload) = split_version(command)?;
    Some(decode_request(payload)?).filter(|command| M::introduced_in(command).max(1) <= version).ok_or(Rejection::Malformed)
}

/// A step in the delivery of an outbox's effects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxCommand {
    /// Claims due effects. The reply is a `Vec<ClaimedEffect>`.
    Claim {
        /// The most effects to claim.
        count_max: usize,
        /// The time for which nobody else can claim them.
        lease_ms: u64,
    },
    /// Removes an effect and applies its follow-up, from [`encode_command`], in one transaction. The reply is `()`.
    Complete(Claim, Option<Encoded>),
    /// Ends a claim, and makes its effect due after a backoff. The reply is `()`.
    Retry(Claim),
}

impl OutboxCommand {
    /// Encodes the command for the outbox with this name.
    pub fn to_command(&self, outbox: &str) -> Bytes {
        [OUTBOX_PREFIX, &encode_request(&(outbox.to_owned(), self.clone()))].concat().into()
    }

    pub(crate) fn parse(command: &[u8]) -> Option<(String, Self)> {
        decode_request(command.strip_prefix(OUTBOX_PREFIX)?).ok()
    }
}

/// A query of the collection with a name. A member delays it for a while if its answer would be empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CollectionQuery {
    /// The `EventPage` at a cursor, or else an empty one at the end.
    Events(String, Option<Cursor>),
    /// Whether an outbox has an effect to claim.
    HasDueEffects(String),
}

impl CollectionQuery {
    /// Encodes the query.
    pub fn to_query(&self) -> Bytes {
        [&[INTERNAL_MARKER][..], &encode_request(self)].concat().into()
    }

    /// Decodes a query; `None` if it is the application's.
    pub fn parse(query: &[u8]) -> Option<Self> {
        decode_request(query.strip_prefix(&[INTERNAL_MARKER])?).ok()
    }
}

/// Whether only members may send a command.
pub fn is_reserved(command: &[u8]) -> bool {
    Announcement::matches(command) || command.starts_with(CALLER_PREFIX)
}

/// Wraps a command with its verified caller; `None` if the name is too long.
pub fn with_caller(caller: &str, command: &[u8]) -> Option<Bytes> {
    let length = u8::try_from(caller.len()).ok()?;
    Some([CALLER_PREFIX, &[length], caller.as_bytes(), command].concat().into())
}

/// Reverses [`with_caller`]. Any other command has the empty caller.
pub(crate) fn split_caller(command: &[u8]) -> (&[u8], &[u8]) {
    let envelope = command.strip_prefix(CALLER_PREFIX).and_then(<[u8]>::split_first);
    envelope.and_then(|(length, rest)| rest.split_at_checked(usize::from(*length))).unwrap_or((&[], command))
}

/// The permissions that a client needs for a command.
///
/// # Errors
///
/// Fails if the command is malformed, or the machine panics.
pub fn command_permissions<M: Machine>(command: &[u8]) -> Result<Vec<String>, Rejection> {
    let permission_of = |command: &[u8]| reject_panic(|| Ok(M::permission(&decode_command::<M>(command)?).to_owned()));
    let Some((outbox, step)) = OutboxCommand::parse(command) else { return Ok(vec![permission_of(command)?]) };

    let mut permissions = vec![format!("outbox/{outbox}")];
    if let OutboxCommand::Complete(_, Some(follow_up)) = step {
        permissions.push(permission_of(&follow_up.0)?);
    }
    Ok(permissions)
}

/// The permission that a client needs for a query.
///
/// # Errors
///
/// Fails if the query is malformed, or the machine panics.
pub fn query_permission<M: Machine>(query: &[u8]) -> Result<String, Rejection> {
    match CollectionQuery::parse(query) {
        Some(CollectionQuery::Events(name, _)) => Ok(format!("events/{name}")),
        Some(CollectionQuery::HasDueEffects(name)) => Ok(format!("outbox/{name}")),
        None => reject_panic(|| Ok(M::query_permission(&decode_request(query)?).to_owned())),
    }
}
