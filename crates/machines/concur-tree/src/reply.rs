//! The replies of a tree.

use crate::{Acl, Generation, NodeKind, SessionId, Stat, TreeError, Zxid};
use bytes::Bytes;

/// The reply to a command or a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The tree's zxid after the command.
    pub zxid: Zxid,
    /// The outcome.
    pub outcome: Outcome,
}

/// The result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields have ZooKeeper's meaning")]
pub enum Outcome {
    /// The operation succeeded and returns nothing.
    Done,
    /// The operation failed.
    Failed(TreeError),
    /// A session was opened or resumed.
    Session { session: SessionId, generation: Generation },
    /// A node was created.
    Created { path: String, stat: Stat },
    /// The result of `Exists`, `SetData` and `SetAcl`.
    Stat(Stat),
    /// The result of `GetData`.
    Data { data: Option<Bytes>, stat: Stat },
    /// The result of `GetAcl`.
    Acl { acl: Vec<Acl>, stat: Stat },
    /// The result of `GetChildren`.
    Children { names: Vec<String>, stat: Stat },
    /// The result of `CountDescendants`.
    Count(u64),
    /// The result of `GetEphemerals`.
    Paths(Vec<String>),
    /// The result of `List`.
    Page { entries: Vec<ListEntry>, has_more: bool },
    /// The results of a `Multi` that succeeded, or of a `Read::Multi`.
    Multi(Vec<Outcome>),
    /// A `Multi` failed at the write with this index, and changed no node.
    MultiFailed { index: u32, error: TreeError },
    /// The sessions of a `RenewSessions` that have ended or moved. All others were renewed.
    Renewed { rejected: Vec<SessionId> },
}

/// A child in a page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListEntry {
    /// The child's name.
    pub name: String,
    /// Its lifetime.
    pub kind: NodeKind,
    /// Whether it is hidden.
    pub is_hidden: bool,
    /// Its metadata.
    pub stat: Stat,
}
