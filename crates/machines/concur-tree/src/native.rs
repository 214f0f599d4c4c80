//! What the native clients and the native API of a tree share: the encoding of requests and credentials, and typed results.
//!
//! A native request is a prefix and an [`Operation`]. It has no field for identities or sessions: the frontend builds the
//! [`Command`](crate::Command) or [`Query`](crate::Query) around it. The prefix is no command or query of a store, so a request to a
//! namespace of the wrong kind fails.

use crate::{Acl, ListEntry, NodeKind, Operation, Outcome, Stat, TreeError, Write};
use bytes::Bytes;
use concur_base::Wire;
use std::time::Duration;

pub use crate::acl_inheritance::inherit_acls;

const REQUEST_PREFIX: &[u8] = b"\xff\xfftree";
const DIGEST_TOKEN_PREFIX: &str = "digest:";

/// The value of a watch's event for a node that was created.
pub const CREATED_EVENT: &[u8] = b"created";
/// The value of a watch's event for a node whose data was set.
pub const CHANGED_EVENT: &[u8] = b"changed";

/// Encodes the body of a native `Execute` or `Read` call.
pub fn encode_request(operation: &Operation) -> Bytes {
    [REQUEST_PREFIX, &operation.to_bytes()].concat().into()
}

/// Whether the body of a native call is meant for a tree.
pub fn is_request(body: &[u8]) -> bool {
    body.starts_with(REQUEST_PREFIX)
}

/// Decodes the body of a native call.
pub fn decode_request(body: &Bytes) -> Option<Operation> {
    is_request(body).then(|| Operation::from_bytes(&body.slice(REQUEST_PREFIX.len()..)).ok())?
}

/// The auth token that presents the credential `user:password` to a tree. It is not encrypted: use it only on loopback or with TLS.
pub fn digest_token(credential: &str) -> String {
    format!("{DIGEST_TOKEN_PREFIX}{}", base16ct::lower::encode_string(credential.as_bytes()))
}

/// The credential in a [`digest_token`], or `None` for any other token.
pub fn parse_digest_token(token: &str) -> Option<String> {
    let digits = token.strip_prefix(DIGEST_TOKEN_PREFIX)?;
    String::from_utf8(base16ct::mixed::decode_vec(digits).ok()?).ok()
}

/// A node to create. It is persistent and visible, and inherits its parent's ACL, unless a method says otherwise.
///
/// To inherit an ACL, the client first reads it. That needs the permission to read or administer the parent, and to administer it if the
/// ACL has a `digest` entry. The create fails with [`TreeError::NoAuth`] otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct NewNode {
    path: String,
    data: Bytes,
    acl: Vec<Acl>,
    kind: NodeKind,
    is_sequential: bool,
    is_hidden: bool,
}

impl NewNode {
    /// A node with this absolute path and data. Its parent must exist.
    pub fn new(path: impl Into<String>, data: impl Into<Bytes>) -> Self {
        Self { path: path.into(), data: data.into(), acl: Vec::new(), kind: NodeKind::Persistent, is_sequential: false, is_hidden: false }
    }

    /// Appends the parent's counter to the name, in ten digits.
    pub fn sequential(self) -> Self {
        Self { is_sequential: true, ..self }
    }

    /// Omits the node from native listings and watches of its ancestors. This is not access control.
    pub fn hidden(self) -> Self {
        Self { is_hidden: true, ..self }
    }

    /// Deletes the node after its last child. This replaces a time to live.
    pub fn container(self) -> Self {
        Self { kind: NodeKind::Container, ..self }
    }

    /// Deletes the node once it has no children and has not been modified for `ttl`. The tree must allow such nodes.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { kind: NodeKind::Ttl { ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX) }, ..self }
    }

    /// Gives the node this ACL instead of its parent's, which also saves a read.
    pub fn acl(self, acl: Vec<Acl>) -> Self {
        Self { acl, ..self }
    }
}

impl From<NewNode> for Write {
    fn from(NewNode { path, data, acl, kind, is_sequential, is_hidden }: NewNode) -> Self {
        Self::Create { path, data: Some(data), acl, kind, is_sequential, is_hidden }
    }
}

/// A node that was created.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreatedNode {
    /// Its path, with the sequence number if it has one.
    pub path: String,
    /// Its metadata.
    pub stat: Stat,
}

/// A node's data and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeData {
    /// The data; `None` if a ZooKeeper client stored null.
    pub data: Option<Bytes>,
    /// The metadata.
    pub stat: Stat,
}

/// Selects a page of a node's children. The default is the first thousand that are not hidden.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListOptions {
    /// The page begins after this name. Use the previous page's [`Page::next_after`].
    pub after: String,
    /// The most children to return, at least 1. A page also ends at about 1 MiB.
    pub limit: u32,
    /// Whether to list hidden nodes too.
    pub includes_hidden: bool,
}

impl Default for ListOptions {
    fn default() -> Self {
        Self { after: String::new(), limit: 1000, includes_hidden: false }
    }
}

impl ListOptions {
    /// The read of this page of a node's children.
    pub fn to_read(&self, path: &str) -> crate::Read {
        let (after, limit) = (self.after.clone(), self.limit.max(1));
        crate::Read::List { path: path.into(), after, limit, includes_hidden: self.includes_hidden }
    }
}

/// A page of a node's children, in the byte order of their names.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The children.
    pub entries: Vec<ListEntry>,
    /// If more children follow, the [`ListOptions::after`] of the next page.
    pub next_after: Option<String>,
}

/// The reason why a tree rejected a native request. It changed no node.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The operation failed.
    #[error(transparent)]
    Failed(TreeError),
    /// One write of a multi failed.
    #[error("the write at index {index} failed: {error}")]
    MultiFailed {
        /// The index of the write.
        index: u32,
        /// Its error.
        error: TreeError,
    },
}

concur_base::debug_as_display!(Rejection);

#[doc(hidden)]
#[allow(missing_docs, reason = "each method returns the result of one operation, or `None` for that of another")]
impl Outcome {
    pub fn into_result(self) -> Result<Self, Rejection> {
        match self {
            Self::Failed(error) => Err(Rejection::Failed(error)),
            Self::MultiFailed { index, error } => Err(Rejection::MultiFailed { index, error }),
            outcome => Ok(outcome),
        }
    }

    pub fn into_created(self) -> Option<CreatedNode> {
        if let Self::Created { path, stat } = self { Some(CreatedNode { path, stat }) } else { None }
    }

    pub fn into_data(self) -> Option<NodeData> {
        if let Self::Data { data, stat } = self { Some(NodeData { data, stat }) } else { None }
    }

    pub fn into_stat(self) -> Option<Stat> {
        if let Self::Stat(stat) = self { Some(stat) } else { None }
    }

    pub fn into_page(self) -> Option<Page> {
        let Self::Page { entries, has_more } = self else { return None };
        Some(Page { next_after: entries.last().filter(|_| has_more).map(|entry| entry.name.clone()), entries })
    }

    pub fn into_multi(self) -> Option<Vec<Self>> {
        if let Self::Multi(outcomes) = self { Some(outcomes) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_tokens_carry_any_credential() {
        assert_eq!(parse_digest_token(&digest_token("ann:pä ss:\n")).as_deref(), Some("ann:pä ss:\n"));
        for token in ["", "616e", "digest:6", "digest:+1", "digest:ff", "digest:é"] {
            assert_eq!(parse_digest_token(token), None, "{token}");
        }
    }
}
