//! The responses on watch streams. All recipients of a change share one copy of it, and of the frontend's encoding.

use bytes::Bytes;
use concur_kv::{KeyValue, KvError, Record, Revision, RevisionInfo};
use std::sync::{Arc, OnceLock};

/// The watch id of a response that applies to no watch, or to all watches of a stream.
pub const NO_WATCH: i64 = -1;

/// The approximate size of a response without its changes.
const HEADER_BYTES: usize = 32;
/// The approximate size of a revision's info with a transaction's id, but without a name.
const REVISION_INFO_BYTES: usize = 96;

/// A change of one key.
#[derive(Debug)]
pub struct Change {
    record: Record,
    previous: Option<KeyValue>,
    revision_info: Option<Arc<RevisionInfo>>,
    encoded: OnceLock<Bytes>,
}

impl Change {
    /// Creates a change, with the previous version and the revision's info if a watcher requested them.
    pub fn new(record: &Record, previous: Option<KeyValue>, revision_info: Option<Arc<RevisionInfo>>) -> Arc<Self> {
        Arc::new(Self { record: record.clone(), previous, revision_info, encoded: OnceLock::new() })
    }

    /// Whether the key was deleted.
    pub fn is_delete(&self) -> bool {
        self.record.is_delete()
    }

    /// Whether the key did not exist before.
    pub(super) fn is_create(&self) -> bool {
        self.record.is_create()
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        self.record.revision()
    }

    /// The key-value pair after the change. For a deletion it has no value.
    pub fn key_value(&self) -> KeyValue {
        self.record.key_value()
    }

    /// The previous key-value pair, if it was requested and existed.
    pub fn previous(&self) -> Option<&KeyValue> {
        self.previous.as_ref()
    }

    /// The time, the author and the transaction of the change, if they were requested and are known.
    pub fn revision_info(&self) -> Option<&Arc<RevisionInfo>> {
        self.revision_info.as_ref()
    }

    /// Returns the shared encoding of the change, which the first caller computes.
    pub fn encoded(&self, encode: impl FnOnce(&Self) -> Bytes) -> &Bytes {
        self.encoded.get_or_init(|| encode(self))
    }

    /// The approximate size in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        let previous_bytes = self.previous.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
        let info_bytes = self.revision_info.as_ref().map_or(0, |info| REVISION_INFO_BYTES + info.author.name().map_or(0, str::len));
        self.record.as_ref().len() + previous_bytes + info_bytes + HEADER_BYTES
    }
}

/// A response about one watch of a stream.
#[derive(Debug, Clone)]
pub struct Response {
    /// The watch's id, or [`NO_WATCH`].
    pub watch_id: i64,
    /// The store's revision.
    pub revision: Revision,
    /// The leader's term.
    pub term: u64,
    /// The content of the response.
    pub kind: ResponseKind,
}

/// The kinds of watch response.
#[derive(Debug, Clone)]
pub enum ResponseKind {
    /// The watch was created.
    Created,
    /// The request to create the watch was rejected.
    CreateFailed(CreateError),
    /// The client cancelled the watch.
    Cancelled,
    /// The node cancelled the watch for this reason.
    Aborted(String),
    /// The watch ended because its next changes were compacted. This is the oldest remaining revision.
    Compacted(Revision),
    /// Changes, in order. An empty list is a progress notification: all changes up to the revision have been sent.
    Changes {
        /// The changes.
        changes: Vec<Arc<Change>>,
        /// Whether more fragments of the same revision follow.
        has_more_fragments: bool,
    },
}

impl Response {
    /// The approximate size in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        let changes = if let ResponseKind::Changes { changes, .. } = &self.kind { &changes[..] } else { &[] };
        HEADER_BYTES + changes.iter().map(|change| change.size_bytes()).sum::<usize>()
    }
}

/// Why a watch could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CreateError {
    /// There is no such revision.
    #[error("there is no such revision")]
    InvalidRevision,
    /// The user may not read these keys.
    #[error("{0}")]
    PermissionDenied(KvError),
    /// The namespace is ordered per key, so it has no global history.
    #[error("{0}")]
    NoHistory(KvError),
    /// The range is empty.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The stream already has a watch with this id.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// There are too many watches.
    #[error("there are too many watches")]
    TooManyWatches,
    /// The frontend could not authenticate the user; this is its error message.
    #[error("{0}")]
    Unauthenticated(String),
}

/// Why the node ends a stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StreamEndReason {
    /// No leader has been known for too long.
    #[error("no leader is known")]
    NoLeader,
    /// The node is shutting down.
    #[error("the node is stopping")]
    Stopped,
    /// There are too many streams, or this one sends requests faster than it reads responses.
    #[error("too many requests are queued")]
    Overloaded,
    /// A growth has replaced the store, and its watches have all its changes.
    #[error("{}", KvError::ShardSplit)]
    ShardSplit,
    /// The stream's request cannot be decoded. The frontend chooses the code and the message.
    #[error("{message}")]
    InvalidRequest {
        /// The status code.
        code: i32,
        /// The message.
        message: String,
    },
}
