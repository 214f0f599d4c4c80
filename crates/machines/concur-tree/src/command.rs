//! The commands and queries of a tree. A logged command never changes its meaning.

use crate::{Acl, Identity, NodeKind, TreeError};
use bytes::Bytes;

/// Identifies a session. The tree chooses it, and never reuses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// Counts the connections of a session. Only the latest may send commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

/// A logged command. Its reply is a [`Reply`](crate::Reply).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Opens a session, and takes a zxid. The outcome is [`Outcome::Session`](crate::Outcome::Session).
    OpenSession {
        /// The hash of the session's random password.
        password_hash: Bytes,
        /// The negotiated timeout.
        timeout_ms: u32,
    },
    /// Moves a session to a new connection: raises its generation and renews it. It fails with `SessionExpired` for an unknown session or
    /// a wrong password, and then changes nothing.
    ResumeSession {
        /// The session.
        session: SessionId,
        /// The hash of the password that the client presented.
        password_hash: Bytes,
        /// The negotiated timeout.
        timeout_ms: u32,
    },
    /// An operation of a session's connection. It renews the session.
    InSession {
        /// The session.
        session: SessionId,
        /// The connection's generation. Any other than the session's fails with `SessionMoved`.
        generation: Generation,
        /// The command's number in the generation, from 0. Any other than the next fails with `OutOfOrder`.
        number: u64,
        /// The connection's identities.
        identities: Vec<Identity>,
        /// The operation.
        operation: Operation,
    },
    /// An operation of a native client, which has no session and so cannot create ephemeral nodes.
    Native {
        /// The identities that the frontend has verified.
        identities: Vec<Identity>,
        /// The operation.
        operation: Operation,
    },
    /// Renews the sessions that still have these generations. It takes no zxid.
    RenewSessions(Vec<(SessionId, Generation)>),
    /// Replaces the settings.
    Configure(Settings),
    /// Records the group's history number. If it replaces another, the zxid jumps ahead and no session can be resumed.
    RecordHistory(u64),
    /// Sets the data of `/zookeeper/config`, unless it is already that of this epoch or a later one.
    PublishEnsemble {
        /// The group's epoch.
        epoch: u64,
        /// The members, in the format of ZooKeeper's dynamic configuration.
        text: String,
    },
    /// Deletes a bounded part of a subtree, leaves first and regardless of ACLs. The outcome counts the deleted nodes, and the erasure is
    /// complete when a repetition counts none. It needs [`ERASE_LEVEL`](crate::ERASE_LEVEL).
    Erase {
        /// The subtree's root.
        path: String,
        /// Whether the node may have children.
        is_recursive: bool,
    },
}

/// An operation of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// One write. It takes a zxid, even if it fails.
    Write(Write),
    /// Writes that all succeed or all fail. They share one zxid.
    Multi(Vec<Write>),
    /// A read at this position in the log. It takes no zxid.
    Read(Read),
    /// Changes nothing. Its reply shows that the member has applied all earlier writes.
    Sync,
    /// Ends the session and deletes its ephemeral nodes.
    CloseSession,
}

/// A change to one node. A `version` of -1 matches any.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields have ZooKeeper's meaning")]
pub enum Write {
    /// Creates a node. A sequential node's name gets its parent's counter as a suffix. Native listings omit a hidden node.
    Create { path: String, data: Option<Bytes>, acl: Vec<Acl>, kind: NodeKind, is_sequential: bool, is_hidden: bool },
    /// Deletes a node without children.
    Delete { path: String, version: i32 },
    /// Replaces a node's data. Null data differs from empty data.
    SetData { path: String, data: Option<Bytes>, version: i32 },
    /// Replaces a node's ACL.
    SetAcl { path: String, acl: Vec<Acl>, version: i32 },
    /// Fails unless the node has this version.
    Check { path: String, version: i32 },
    /// A write that the frontend found invalid, such as a create with unknown flags. It fails in its turn.
    Invalid(TreeError),
}

/// A read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields have ZooKeeper's meaning")]
pub enum Read {
    /// A node's metadata.
    Exists { path: String },
    /// A node's data and metadata.
    GetData { path: String },
    /// A node's ACL and metadata.
    GetAcl { path: String },
    /// The names of all children, hidden ones included.
    GetChildren { path: String },
    /// The number of a node's descendants.
    CountDescendants { path: String },
    /// The session's ephemeral nodes whose paths have this prefix.
    GetEphemerals { prefix: String },
    /// A page of at most `limit` children whose names follow `after`, in byte order.
    List { path: String, after: String, limit: u32, includes_hidden: bool },
    /// Reads that see one state and fail separately. They cannot be nested.
    Multi(Vec<Read>),
}

/// A read outside the log. Its reply is a [`Reply`](crate::Reply).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// The identities that the frontend has verified.
    pub identities: Vec<Identity>,
    /// The read.
    pub read: Read,
}

/// The settings that affect how commands are applied. They are replicated state, so that replicas cannot diverge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Whether hard quotas reject writes.
    pub enforces_quotas: bool,
    /// Whether TTL nodes may be created.
    pub allows_ttl_nodes: bool,
    /// Whether ACLs are ignored.
    pub skips_acl: bool,
    /// The interval at which empty containers and expired TTL nodes are deleted.
    pub container_interval_ms: u64,
    /// The maximum size of all paths, data and ACLs. Writes that do not grow the tree are always accepted.
    pub quota_bytes: u64,
}

impl Default for Settings {
    /// ZooKeeper's defaults, and a quota of 2 GiB.
    fn default() -> Self {
        Self { enforces_quotas: false, allows_ttl_nodes: false, skips_acl: false, container_interval_ms: 60_000, quota_bytes: 2 << 30 }
    }
}
