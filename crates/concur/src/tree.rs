//! The tree API of in-process members.
//!
//! The embedding program owns the member's disk, so a [`Tree`] bypasses ACLs unless it is [restricted](Tree::with_identities). It has no
//! ZooKeeper session, and so cannot create ephemeral nodes.

use crate::cluster::store::REQUEST_TIMEOUT;
use crate::{Refused, RunningMember, TokenRefused};
use bytes::Bytes;
use concur_base::{Level, ReadToken, Wire};
use concur_node::handle::TokenRequest;
use concur_tree::{Command, Operation, Query, Reply};
use concur_tree_service::TreeHandle;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use concur_tree::native::{CreatedNode, ListOptions, NewNode, NodeData, Page, Rejection};
pub use concur_tree::{Acl, Identity, ListEntry, NodeKind, Outcome, Permissions, Read, Stat, TreeError, Write, Zxid};

/// A tree, accessed through one member. Clones share the read token that the session-based read levels need.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use concur::tree::NewNode;
/// use concur::{Level, Namespace, Network, System};
///
/// let system = System { network: Network::InProcess, namespaces: vec![Namespace::tree("jobs")], ..System::default() };
/// let cluster = system.concur().await?;
/// let tree = cluster.members()[0].tree("jobs").ok_or("not a member")?;
/// let job = tree.create(NewNode::new("/job-", "resize").sequential()).await?;
/// assert_eq!(tree.get(&job.path, Level::Strong).await?.data.as_deref(), Some(&b"resize"[..]));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Tree {
    handle: TreeHandle,
    identities: Vec<Identity>,
    token: Arc<Mutex<ReadToken>>,
}

/// The reason why a request to a tree failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The replica rejected the request or its token, or the request timed out. After [`Refused::Unknown`], a write may still be applied.
    #[error(transparent)]
    Refused(#[from] TokenRefused),
    /// The tree rejected the request.
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

concur_base::debug_as_display!(Error);

impl Error {
    /// The tree's reason, if it rejected the request.
    pub fn tree_error(&self) -> Option<TreeError> {
        match self {
            Self::Rejected(Rejection::Failed(error) | Rejection::MultiFailed { error, .. }) => Some(*error),
            _ => None,
        }
    }
}

const MALFORMED_REPLY: Rejection = Rejection::Failed(TreeError::Marshalling);

impl RunningMember {
    /// Returns the tree of a namespace, if it is one and this member has it.
    pub fn tree(&self, namespace: &str) -> Option<Tree> {
        Some(Tree { handle: self.tree_handle(namespace)?, identities: vec![Identity::superuser()], token: Arc::default() })
    }
}

impl Tree {
    /// Returns a tree that has only the permissions of these identities.
    #[must_use]
    pub fn with_identities(&self, identities: Vec<Identity>) -> Self {
        Self { identities, ..self.clone() }
    }

    /// The positions that this tree and its clones have read and written.
    pub fn token(&self) -> ReadToken {
        self.lock_token().clone()
    }

    /// Merges the [token](Self::token) of another client, so that reads at the session-based levels see what it has read and written.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the token belongs to another cluster or history.
    pub fn merge_token(&self, token: &ReadToken) -> Result<(), Error> {
        let mut own_token = self.lock_token();
        own_token.join(token).map_err(TokenRefused::from)?;
        Ok(own_token.merge_response(token).map_err(TokenRefused::from)?)
    }

    /// Creates a node.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write): for example [`TreeError::NodeExists`], or [`TreeError::NoNode`] without a parent.
    pub async fn create(&self, node: NewNode) -> Result<CreatedNode, Error> {
        Ok(self.write(node.into()).await?.into_created().ok_or(MALFORMED_REPLY)?)
    }

    /// Replaces a node's data, if it has `version` or that is `None`.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write): for example [`TreeError::BadVersion`].
    pub async fn set(&self, path: &str, data: impl Into<Bytes>, version: Option<i32>) -> Result<Stat, Error> {
        let write = Write::SetData { path: path.into(), data: Some(data.into()), version: version.unwrap_or(-1) };
        Ok(self.write(write).await?.into_stat().ok_or(MALFORMED_REPLY)?)
    }

    /// Deletes a node without children, if it has `version` or that is `None`.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write): for example [`TreeError::NotEmpty`].
    pub async fn delete(&self, path: &str, version: Option<i32>) -> Result<(), Error> {
        self.write(Write::Delete { path: path.into(), version: version.unwrap_or(-1) }).await.map(drop)
    }

    /// Applies all of the writes or none, and returns the outcome of each.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write). [`Rejection::MultiFailed`] names the write that failed.
    pub async fn multi(&self, writes: Vec<Write>) -> Result<Vec<Outcome>, Error> {
        Ok(self.execute(Operation::Multi(writes)).await?.into_multi().ok_or(MALFORMED_REPLY)?)
    }

    /// Applies any one write.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] if the tree rejects it, and [`Error::Refused`] if the replica does or it times out.
    pub async fn write(&self, write: Write) -> Result<Outcome, Error> {
        self.execute(Operation::Write(write)).await
    }

    /// Reads a node's data and metadata.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read): for example [`TreeError::NoNode`].
    pub async fn get(&self, path: &str, level: Level) -> Result<NodeData, Error> {
        Ok(self.read(Read::GetData { path: path.into() }, level).await?.into_data().ok_or(MALFORMED_REPLY)?)
    }

    /// Reads a node's metadata; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    pub async fn stat(&self, path: &str, level: Level) -> Result<Option<Stat>, Error> {
        match self.read(Read::Exists { path: path.into() }, level).await {
            Err(error) if error.tree_error() == Some(TreeError::NoNode) => Ok(None),
            result => Ok(Some(result?.into_stat().ok_or(MALFORMED_REPLY)?)),
        }
    }

    /// Lists one page of a node's children. Each page is a read of its own.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    pub async fn list(&self, path: &str, options: &ListOptions, level: Level) -> Result<Page, Error> {
        Ok(self.read(options.to_read(path), level).await?.into_page().ok_or(MALFORMED_REPLY)?)
    }

    /// Performs any read.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] if the tree rejects it, and [`Error::Refused`] if the replica does or it times out.
    pub async fn read(&self, read: Read, level: Level) -> Result<Outcome, Error> {
        let body = Query { identities: self.identities.clone(), read }.to_bytes();
        self.send(TokenRequest::Read { level, body }).await
    }

    async fn execute(&self, mut operation: Operation) -> Result<Outcome, Error> {
        concur_tree::native::inherit_acls(&mut operation, |read| self.read(read, crate::Level::Strong)).await?;
        let body = Command::Native { identities: self.identities.clone(), operation }.to_bytes();
        self.send(TokenRequest::Write { session: None, body }).await
    }

    async fn send(&self, request: TokenRequest) -> Result<Outcome, Error> {
        let wait_result = tokio::time::timeout(REQUEST_TIMEOUT, self.handle.wait_until_serving()).await;
        wait_result.map_err(|_| TokenRefused::Refused(Refused::Expired))?;
        let (reply, token) = self.handle.handle().with_token(self.token(), request, REQUEST_TIMEOUT).await?;
        // The reply must not be lost, so a token of another history is left for the next request to reject.
        let _ = self.lock_token().merge_response(&token);
        Ok(Reply::from_bytes(&reply.body).map_err(|_| MALFORMED_REPLY)?.outcome.into_result()?)
    }

    fn lock_token(&self) -> MutexGuard<'_, ReadToken> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
