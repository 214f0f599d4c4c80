//! The state of a command's writes between their validation and their outcomes.

use crate::nodes::Lifetime;
use crate::{Acl, Identity, Outcome, Permissions, SessionId, Write};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// A partly applied multi. Each write moves from `writes` to `mutations`, and once all are valid, to `outcomes`.
#[derive(Debug)]
pub(crate) struct Multi {
    pub(crate) writes: VecDeque<Write>,
    pub(crate) mutations: VecDeque<Mutation>,
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) validation: ValidationState,
    pub(crate) identities: Vec<Identity>,
    pub(crate) session: Option<SessionId>,
    pub(crate) time_ms: u64,
}

/// A validated write. Its ACL is expanded only when it is applied, so a multi holds one expansion at a time.
#[derive(Debug)]
pub(crate) enum Mutation {
    Nothing,
    Create { path: String, data: Option<Bytes>, acl: Vec<Acl>, lifetime: Lifetime, is_hidden: bool },
    Delete { path: String },
    SetData { path: String, data: Option<Bytes>, version: i32 },
    SetAcl { path: String, acl: Vec<Acl>, aversion: i32 },
}

/// The properties of a node that later checks depend on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeView {
    /// The permissions that its ACL grants to the command's client.
    pub(crate) granted: Permissions,
    pub(crate) acl_bytes: usize,
    pub(crate) version: i32,
    pub(crate) aversion: i32,
    pub(crate) created_count: i32,
    pub(crate) child_count: usize,
    pub(crate) data_len: usize,
    pub(crate) is_ephemeral: bool,
}

/// The effects of a command's accepted writes.
#[derive(Debug)]
pub(crate) struct ValidationState {
    /// The nodes that the accepted writes have accessed, changed or deleted. A single write needs none.
    pub(crate) overlay: Option<BTreeMap<String, Option<NodeView>>>,
    /// The tree's size after the accepted writes.
    pub(crate) used_bytes: u64,
    pub(crate) exceeds_soft_quota: bool,
    /// The estimated time of the ACL checks that the tree has not counted yet.
    pub(crate) work_ns: usize,
}
