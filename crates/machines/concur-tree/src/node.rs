//! The kinds of nodes, and their metadata.

/// A transaction id: the tree's count of its writes. It is independent of log positions, leaders and epochs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Zxid(pub u64);

/// The lifetime of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NodeKind {
    /// It exists until it is deleted.
    #[default]
    Persistent,
    /// It is deleted with the session that created it.
    Ephemeral,
    /// It is deleted after its last child.
    Container,
    /// It is deleted once it has no children and has not been modified for the time to live.
    Ttl {
        /// The time to live.
        ttl_ms: u64,
    },
}

/// A node's metadata, with ZooKeeper's field names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stat {
    /// The write that created the node.
    pub czxid: Zxid,
    /// The write that last set its data.
    pub mzxid: Zxid,
    /// The creation time, in milliseconds since 1970.
    pub ctime_ms: u64,
    /// The time at which its data was last set.
    pub mtime_ms: u64,
    /// The number of changes to its data.
    pub version: i32,
    /// The number of changes to its children.
    pub cversion: i32,
    /// The number of changes to its ACL.
    pub aversion: i32,
    /// The session that owns an ephemeral node; otherwise 0.
    pub ephemeral_owner: u64,
    /// The size of its data.
    pub data_length: u32,
    /// The number of its children.
    pub child_count: u32,
    /// The write that last created or deleted a child.
    pub pzxid: Zxid,
}
