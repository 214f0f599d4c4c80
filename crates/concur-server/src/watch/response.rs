//! Responses to watch streams. All recipients of a change share it, and share the front end's encoding of it.

use bytes::Bytes;
use concur_kv::{KeyValue, KvError, Record, Revision};
use std::sync::{Arc, OnceLock};

/// The watch of a response that concerns none, or all of a stream's.
pub const NO_WATCH: i64 = -1;

/// The approximate size of a response without its changes.
const HEAD_BYTES: usize = 32;

/// A change of one key.
#[derive(Debug)]
pub struct Change {
    record: Record,
    previous: Option<KeyValue>,
    encoded: OnceLock<Bytes>,
}

impl Change {
    pub(crate) fn new(record: &Record, previous: Option<KeyValue>) -> Arc<Self> {
        Arc::new(Self { record: record.clone(), previous, encoded: OnceLock::new() })
    }

    /// Whether the key was deleted.
    pub fn is_delete(&self) -> bool {
        self.record.is_delete()
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        self.record.revision()
    }

    /// The key as it is from then on; of one that was deleted only its name.
    pub fn key_value(&self) -> KeyValue {
        self.record.key_value()
    }

    /// What was there before, if that was asked for and there was something.
    pub fn previous(&self) -> Option<&KeyValue> {
        self.previous.as_ref()
    }

    /// The shared encoding of the change, which the first caller makes.
    pub fn encoded(&self, encode: impl FnOnce(&Self) -> Bytes) -> &Bytes {
        self.encoded.get_or_init(|| encode(self))
    }

    /// About how many bytes it takes.
    pub(super) fn size(&self) -> usize {
        self.record.as_ref().len() + self.previous.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len()) + HEAD_BYTES
    }
}

/// A response about one watch of a stream.
#[derive(Debug, Clone)]
pub struct Response {
    /// The watch's id, or [`NO_WATCH`].
    pub watch: i64,
    /// The store's revision.
    pub revision: Revision,
    /// The leader's term.
    pub term: u64,
    /// What happened.
    pub kind: Kind,
}

/// What can happen to a watch.
#[derive(Debug, Clone)]
pub enum Kind {
    /// It was created.
    Created,
    /// It was refused.
    NotCreated(NotCreated),
    /// The client cancelled it.
    Cancelled,
    /// The node cancelled it, for this reason.
    Aborted(String),
    /// It is over: its next changes were compacted. This is the oldest revision that is left.
    Compacted(Revision),
    /// Changes in their order; without any, that everything up to the revision was sent.
    Changes {
        /// The changes.
        changes: Vec<Arc<Change>>,
        /// Whether more of the same revision follow.
        more: bool,
    },
}

impl Response {
    /// About how many bytes it takes.
    pub(super) fn size(&self) -> usize {
        let changes = if let Kind::Changes { changes, .. } = &self.kind { &changes[..] } else { &[] };
        HEAD_BYTES + changes.iter().map(|change| change.size()).sum::<usize>()
    }
}

/// Why a watch was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotCreated {
    /// There is no such revision.
    #[error("there is no such revision")]
    NoRevision,
    /// The user may not read these keys.
    #[error("{0}")]
    Denied(KvError),
    /// The namespace keeps no common history.
    #[error("{0}")]
    NoHistory(KvError),
    /// No key lies in the range.
    #[error("mvcc: watcher range is empty")]
    Empty,
    /// The stream has a watch of this id.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    Duplicate,
    /// There are too many watches.
    #[error("there are too many watches")]
    TooMany,
    /// The front end could not authenticate the user; this is its message.
    #[error("{0}")]
    Unknown(String),
}

/// Why the node ends a stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// No leader has been known for too long.
    #[error("no leader is known")]
    NoLeader,
    /// The node stops.
    #[error("the node is stopping")]
    Stopped,
    /// There are too many streams, or this one asks more than it reads.
    #[error("too many requests wait")]
    TooMany,
    /// The stream's request cannot be read. The front end chooses code and message.
    #[error("{why}")]
    Unread {
        /// The status code.
        code: i32,
        /// The message.
        why: String,
    },
}
