//! `RequestRecord` describes a finished call, in bounded memory.

use concur_base::Level;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

/// Keys and user names are cut at this size.
const KEY_BYTES_MAX: usize = 256;

/// The facts about a call that are known at its start, and may be logged.
#[derive(Debug, Clone, Copy, Default)]
pub struct CallInfo {
    /// The client's protocol.
    pub api: &'static str,
    /// The call's name. Users see it in [`snake_case`].
    pub name: &'static str,
    /// `None` for a Unix socket, and for the cluster's own actions.
    pub client: Option<SocketAddr>,
    /// The size of the request.
    pub received_bytes: usize,
    /// Whether the call waits by design, and so is never logged as slow.
    pub may_wait: bool,
}

/// A finished call, a report of a watch, or an expiry. It never has a value, a password or a token.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "`RequestRecord` in admin.proto documents the fields")]
pub struct RequestRecord {
    pub call: CallInfo,
    pub user: String,
    pub is_write: bool,
    pub operations: Vec<KeyOperation>,
    pub omitted_operation_count: usize,
    /// Whether the call deletes keys that it does not name, as a lease's revocation does.
    pub has_unnamed_keys: bool,
    pub level: Option<Level>,
    pub outcome: Outcome,
    pub revision: u64,
    pub sent_bytes: usize,
    pub duration: Duration,
    pub lag: Option<u64>,
    pub lease: u64,
    pub traceparent: String,
}

/// An operation on a key, a range or a node.
#[derive(Debug)]
#[allow(missing_docs, reason = "`KeyOperation` in admin.proto documents the fields")]
pub struct KeyOperation {
    pub kind: &'static str,
    pub key: Vec<u8>,
    pub range_end: Vec<u8>,
}

/// How a call ended.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// It succeeded.
    #[default]
    Ok,
    /// It is a write that may still be applied.
    Unknown,
    /// It failed. This is the name of a code, because a message may quote a key.
    Failed(String),
}

impl Outcome {
    /// A failure whose code is a variant without fields.
    pub fn failed(code: impl Debug) -> Self {
        Self::Failed(snake_case(&format!("{code:?}")))
    }
}

impl RequestRecord {
    /// The most operations that a record lists.
    pub const OPERATIONS_MAX: usize = 128;

    /// Starts the record of an expiry, which no client has requested.
    pub fn expiry(name: &'static str, lease: u64) -> Self {
        Self { call: CallInfo { api: "node", name, ..CallInfo::default() }, is_write: true, lease, ..Self::default() }
    }

    /// Lists an operation, or counts it if the list is full.
    pub fn add_operation(&mut self, kind: &'static str, key: &[u8], range_end: &[u8]) {
        if self.operations.len() < Self::OPERATIONS_MAX {
            self.operations.push(KeyOperation { kind, key: cut_key(key).into(), range_end: cut_key(range_end).into() });
        } else {
            self.omitted_operation_count += 1;
        }
    }

    /// Names the caller. The first name stays, because an operator goes on to act as `root`.
    pub fn set_user(&mut self, name: &str) {
        if self.user.is_empty() {
            self.user = cut_name(name);
        }
    }

    /// Whether the call may concern a key with this prefix.
    pub(super) fn may_overlap(&self, prefix: &[u8]) -> bool {
        let prefix = cut_key(prefix);
        let overlaps = |KeyOperation { key, range_end, .. }: &KeyOperation| {
            key.starts_with(prefix) || (&key[..] < prefix && (range_end[..] == [0] || &range_end[..] > prefix))
        };
        self.has_unnamed_keys || self.omitted_operation_count > 0 || self.operations.iter().any(overlaps)
    }

    pub(super) fn size_bytes(&self) -> usize {
        let key_bytes: usize = self.operations.iter().map(|operation| operation.key.len() + operation.range_end.len()).sum();
        size_of::<Self>() + self.operations.capacity() * size_of::<KeyOperation>() + key_bytes + self.user.len() + self.traceparent.len()
    }
}

/// Converts a name such as `DeleteRange` to `delete_range`.
pub fn snake_case(name: &str) -> String {
    let mut converted = String::new();
    for character in name.chars() {
        if character.is_ascii_uppercase() && converted.ends_with(char::is_lowercase) {
            converted.push('_');
        }
        converted.push(character);
    }
    converted.to_ascii_lowercase()
}

pub(super) fn cut_name(name: &str) -> String {
    String::from_utf8_lossy(cut_key(name.as_bytes())).into_owned()
}

fn cut_key(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}
