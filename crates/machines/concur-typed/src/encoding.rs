//! The encodings of commands, queries and replies.
//!
//! A command starts with the version that it needs, as a little-endian `u32`, so that all members reject it alike whether or not they can
//! decode it. The rest is MessagePack, as are queries, and replies, which are a `Result<T, Rejection>`.

use crate::lossy_option::has_lossy_option;
use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Bounds the stack that decoding a recursive type takes. Logged commands depend on it, so it cannot change.
const REQUEST_DEPTH_MAX: usize = 64;

/// Why a typed machine rejected a command or a query. The request had no effect.
///
/// `Debug` prints the same text as `Display`, so that `main` and `unwrap` show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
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
    #[error("the state machine cannot decode the request: check the namespace, the name of its events or outbox, and both sides' versions")]
    Malformed,
    /// The machine panicked.
    #[error("the state machine panicked, and the request had no effect: see the member's standard error")]
    Panicked,
    /// The request contains a value such as `Some(None)` or `Some(())`.
    #[error("the request contains `Some(None)` or `Some(())`, which would be decoded as `None`: use an enum instead")]
    LossyOption,
    /// The command would exceed the limit of an `Outbox`.
    #[error("the outbox `{outbox}` has its limit of {limit} effects: retry when some have been delivered")]
    OutboxFull {
        /// The outbox's name.
        outbox: String,
        /// Its limit.
        limit: u64,
    },
    /// An effect's claim has been replaced by a later one, or the effect is complete.
    #[error("the claim of the effect is no longer valid")]
    ClaimLost,
    /// The events at a cursor have been dropped.
    #[error("the events at the cursor were compacted: query the state and its cursor again")]
    Compacted,
    /// A cursor belongs to another namespace, or predates a restore or a recovery.
    #[error("the cursor belongs to another history of the namespace: query the state and its cursor again")]
    HistoryMismatch,
}

impl std::fmt::Debug for Rejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

/// Decodes a response as a client with the type `T` does, and encodes what that client sees.
///
/// # Errors
///
/// The decoder's message, if the response has another type.
pub fn reencode_reply<T: Serialize + DeserializeOwned>(reply: &[u8]) -> Result<Bytes, String> {
    encode(&decode::<Result<T, Rejection>>(reply)?)
}

/// Decodes the response to a command or a query; `None` if it has another type.
pub fn decode_reply<T: DeserializeOwned>(reply: &[u8]) -> Option<Result<T, Rejection>> {
    decode(reply).ok()
}

/// An application's value in its encoding, which can be stored, compared and sent without running the application's code.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Encoded(pub Bytes);

impl Encoded {
    /// The value; `None` if it has another type.
    pub fn decode<T: DeserializeOwned>(&self) -> Option<T> {
        self.try_decode().ok()
    }

    /// The value.
    ///
    /// # Errors
    ///
    /// The decoder's message, if the value has another type.
    pub fn try_decode<T: DeserializeOwned>(&self) -> Result<T, String> {
        decode(&self.0)
    }
}

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Encoded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(Bytes::copy_from_slice(bytes)))
    }
}

pub(crate) fn encode_versioned(version: u32, payload: &(impl Serialize + DeserializeOwned)) -> Bytes {
    [&version.to_le_bytes()[..], &encode_request(payload)[..]].concat().into()
}

pub(crate) fn encode_request(request: &(impl Serialize + DeserializeOwned)) -> Bytes {
    encode(request).ok().filter(|_| !has_lossy_option(request)).unwrap_or_default()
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

#[cfg(test)]
thread_local!(pub(crate) static DECODE_COUNT: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    #[cfg(test)]
    DECODE_COUNT.set(DECODE_COUNT.get() + 1);
    rmp_serde::from_slice(bytes).map_err(|error| error.to_string())
}

fn remedy(outdated_members: &[String]) -> String {
    match outdated_members {
        [] => "start or remove the members that have never run".into(),
        members => format!("upgrade or remove {}", members.join(", ")),
    }
}
