//! The encodings of commands, queries and replies.
//!
//! A command starts with the version that it needs, as a little-endian `u32`, so that all members reject it alike whether or not they can
//! decode it. The rest is MessagePack, as are queries, and replies, which are a `Result<T, Rejection>`.

use crate::machine::Machine;
use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

/// Bounds the stack that decoding a recursive type takes. Logged commands depend on it, so it cannot change.
const REQUEST_DEPTH_MAX: usize = 64;

/// Why a typed machine rejected a command or a query. The request had no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// Some member may not know the command.
    #[error("the command needs version {required} of the state machine, but version {active} is active: {}", remedy(.outdated_members))]
    InactiveVersion {
        /// The version that introduced the command.
        required: u32,
        /// The group's active version.
        active: u32,
        /// The members that have announced an earlier version. If it is empty, a member has not announced any yet.
        outdated_members: Vec<String>,
    },
    /// The request does not have the machine's type, or is nested too deeply.
    #[error("the state machine cannot decode the request: check the namespace, and the versions of the client and the member")]
    Malformed,
    /// The machine panicked.
    #[error("the state machine panicked, and the request had no effect: see the member's standard error")]
    Panicked,
}

/// Encodes a command. If its `Serialize` fails, the machine rejects the result as [malformed](Rejection::Malformed).
pub fn encode_command<M: Machine>(command: &M::Command) -> Bytes {
    encode_versioned(M::introduced_in(command).max(1), command)
}

/// Encodes a query. If its `Serialize` fails, the machine rejects the result as [malformed](Rejection::Malformed).
pub fn encode_query<M: Machine>(query: &M::Query) -> Bytes {
    encode(query).unwrap_or_default()
}

/// Decodes the response to a command or a query; `None` if it has another type.
pub fn decode_reply<T: DeserializeOwned>(reply: &[u8]) -> Option<Result<T, Rejection>> {
    decode(reply).ok()
}

pub(crate) fn encode_versioned(version: u32, payload: &impl Serialize) -> Bytes {
    [&version.to_le_bytes()[..], &encode(payload).unwrap_or_default()[..]].concat().into()
}

pub(crate) fn split_version(command: &[u8]) -> Result<(u32, &[u8]), Rejection> {
    let (version, payload) = command.split_first_chunk().ok_or(Rejection::Malformed)?;
    Ok((u32::from_le_bytes(*version), payload))
}

pub(crate) fn encode_reply(reply: impl Serialize) -> Bytes {
    encode(&Ok::<_, Rejection>(reply)).expect("a reply must be serialisable")
}

impl From<Rejection> for Bytes {
    fn from(rejection: Rejection) -> Self {
        encode(&Err::<(), _>(rejection)).expect("a rejection is serialisable")
    }
}

pub(crate) fn decode_request<T: DeserializeOwned>(request: &[u8]) -> Result<T, Rejection> {
    // The library does not count the nesting of enums, unless it skips them.
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(request);
    deserializer.set_max_depth(REQUEST_DEPTH_MAX);
    IgnoredAny::deserialize(&mut deserializer).and_then(|_| rmp_serde::from_slice(request)).map_err(|_| Rejection::Malformed)
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Bytes, String> {
    // Maps retain the result, so it has no spare capacity.
    rmp_serde::to_vec_named(value).map(|bytes| bytes.into_boxed_slice().into()).map_err(|error| error.to_string())
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|error| error.to_string())
}

fn remedy(outdated_members: &[String]) -> String {
    match outdated_members {
        [] => "start or remove the members that have never run".into(),
        members => format!("upgrade or remove {}", members.join(", ")),
    }
}
