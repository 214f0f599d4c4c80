//! A client of a tree namespace, whose nodes ZooKeeper's clients share.
//!
//! A native client has no ZooKeeper session, so it cannot create ephemeral nodes. It gets the identities that the member verifies: its IP
//! address, its certificate, and the credential of a [`digest_token`] in [`Options::token`].

use crate::retry::attempt::QueryCost;
use crate::watch::ResumingWatch;
use crate::{Client, ClientError, Level, Options, ReadOptions, Stamped};
use bytes::Bytes;
use concur_base::Wire;
use concur_tree::native::{CREATED_EVENT, encode_request, inherit_acls};
use concur_tree::{Operation, Reply};

pub use concur_tree::native::{CreatedNode, ListOptions, NewNode, NodeData, Page, Rejection, digest_token};
pub use concur_tree::{Acl, Identity, ListEntry, NodeKind, Outcome, Permissions, Read, Stat, TreeError, Write, Zxid};

/// A client of a tree. Each write is applied at most once, even if the client has to resend it.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), concur_client::tree::Error> {
/// use concur_client::tree::{ListOptions, NewNode, Tree};
/// use concur_client::{Level, Options};
///
/// let tree = Tree::open(Options { namespace: "zookeeper".into(), ..Options::new(["127.0.0.1:2379"]) })?;
/// tree.create(NewNode::new("/jobs", "")).await?;
/// let job = tree.create(NewNode::new("/jobs/job-", "resize").sequential()).await?.value;
/// assert_eq!(job.path, "/jobs/job-0000000000");
/// for child in tree.list("/jobs", &ListOptions::default(), Level::Strong).await?.value.entries {
///     println!("{}", child.name);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Tree {
    client: Client,
}

/// The reason why a request to a tree failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request did not reach the tree, or its reply did not arrive. The error says whether it may have been applied.
    #[error(transparent)]
    Client(#[from] ClientError),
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

impl From<Client> for Tree {
    fn from(client: Client) -> Self {
        Self { client }
    }
}

impl Tree {
    /// Creates a client of the tree [`Options::namespace`], which connects on its first request. Must be called on a tokio runtime.
    ///
    /// # Errors
    ///
    /// As for [`Client::open`].
    pub fn open(options: Options) -> Result<Self, ClientError> {
        Ok(Self { client: Client::open(options)? })
    }

    /// The underlying client, which holds the read token.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Creates a node.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write): for example [`TreeError::NodeExists`], or [`TreeError::NoNode`] without a parent.
    pub async fn create(&self, node: NewNode) -> Result<Stamped<CreatedNode>, Error> {
        convert(self.write(node.into()).await?, Outcome::into_created)
    }

    /// Replaces a node's data, if it has `version` or that is `None`.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write): for example [`TreeError::BadVersion`].
    pub async fn set(&self, path: &str, data: impl Into<Bytes>, version: Option<i32>) -> Result<Stamped<Stat>, Error> {
        let write = Write::SetData { path: path.into(), data: Some(data.into()), version: version.unwrap_or(-1) };
        convert(self.write(write).await?, Outcome::into_stat)
    }

    /// Deletes a node without children, if it has `version` or that is `None`.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write): for example [`TreeError::NotEmpty`].
    pub async fn delete(&self, path: &str, version: Option<i32>) -> Result<Stamped<()>, Error> {
        convert(self.write(Write::Delete { path: path.into(), version: version.unwrap_or(-1) }).await?, |_| Some(()))
    }

    /// Applies all of the writes or none, and returns the outcome of each.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write). [`Rejection::MultiFailed`] names the write that failed.
    pub async fn multi(&self, writes: Vec<Write>) -> Result<Stamped<Vec<Outcome>>, Error> {
        convert(self.execute(Operation::Multi(writes)).await?, Outcome::into_multi)
    }

    /// Applies any one write.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] if the tree rejects it, and otherwise as for [`Client::execute`].
    pub async fn write(&self, write: Write) -> Result<Stamped<Outcome>, Error> {
        self.execute(Operation::Write(write)).await
    }

    /// Reads a node's data and metadata.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read): for example [`TreeError::NoNode`].
    pub async fn get(&self, path: &str, level: Level) -> Result<Stamped<NodeData>, Error> {
        convert(self.read(Read::GetData { path: path.into() }, level).await?, Outcome::into_data)
    }

    /// Reads a node's metadata; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    pub async fn stat(&self, path: &str, level: Level) -> Result<Stamped<Option<Stat>>, Error> {
        let options = ReadOptions { level: Some(level), degrade: false };
        match self.query(Read::Exists { path: path.into() }, options).await? {
            Stamped { value: Outcome::Failed(TreeError::NoNode), stamp } => Ok(Stamped { value: None, stamp }),
            outcome => convert(outcome, |outcome| outcome.into_stat().map(Some)),
        }
    }

    /// Lists one page of a node's children. Each page is a read of its own.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    pub async fn list(&self, path: &str, options: &ListOptions, level: Level) -> Result<Stamped<Page>, Error> {
        convert(self.read(options.to_read(path), level).await?, Outcome::into_page)
    }

    /// Performs any read.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] if the tree rejects it, and otherwise as for [`Client::read_with`].
    pub async fn read(&self, read: Read, level: Level) -> Result<Stamped<Outcome>, Error> {
        self.read_with(read, ReadOptions { level: Some(level), degrade: false }).await
    }

    /// Performs any read with the given options; the defaults use the namespace's level. The stamp has the level that was served.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    pub async fn read_with(&self, read: Read, options: ReadOptions) -> Result<Stamped<Outcome>, Error> {
        convert(self.query(read, options).await?, Some)
    }

    /// Watches a node and its descendants, except for hidden descendants and theirs. The node need not exist.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if the path is invalid, or no member serves the watch.
    pub async fn watch(&self, path: &str) -> Result<TreeWatcher, Error> {
        Ok(TreeWatcher(ResumingWatch::open_subtree(self.client.clone(), path).await?))
    }

    async fn execute(&self, mut operation: Operation) -> Result<Stamped<Outcome>, Error> {
        inherit_acls(&mut operation, |read| async { self.read(read, Level::Strong).await.map(|outcome| outcome.value) }).await?;
        convert(decode(self.client.execute(encode_request(&operation)).await?)?, Some)
    }

    async fn query(&self, read: Read, options: ReadOptions) -> Result<Stamped<Outcome>, ClientError> {
        let query = encode_request(&Operation::Read(read));
        decode(self.client.read_until(options, query, QueryCost::Bounded, self.client.deadline()).await?)
    }
}

/// An open watch of a subtree. If its member fails, it resumes at another without missing or repeating an event.
#[derive(Debug)]
pub struct TreeWatcher(ResumingWatch);

/// One change of a node. It carries no data.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The kind of change.
    pub kind: EventKind,
    /// The node's path.
    pub path: String,
    /// The write that made the change.
    pub zxid: Zxid,
}

/// The kind of an [`Event`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// The node was created.
    Created,
    /// Its data was set.
    Changed,
    /// It was deleted.
    Deleted,
}

impl TreeWatcher {
    /// Waits for the next events, and returns them in order. Nodes that the client may not read have none.
    ///
    /// # Errors
    ///
    /// - [`ClientError::NotDone`] if no member serves the watch within the client's timeout. Calling again retries.
    /// - [`ClientError::Compacted`] if events were missed: start a new watch, and then list the nodes again.
    /// - [`ClientError::Refused`] if the watch cannot continue, as after a restore or the removal of its namespace.
    pub async fn next(&mut self) -> Result<Vec<Event>, ClientError> {
        Ok(self.0.next().await?.into_iter().map(to_event).collect())
    }

    /// Like [`next`](Self::next), but waits through outages of any length.
    ///
    /// # Errors
    ///
    /// [`ClientError::Compacted`] or [`ClientError::Refused`] if the watch cannot continue.
    pub async fn next_retrying(&mut self) -> Result<Vec<Event>, ClientError> {
        Ok(self.0.next_retrying().await?.into_iter().map(to_event).collect())
    }
}

fn to_event(change: crate::Change) -> Event {
    let kind = match change.value.as_deref() {
        None => EventKind::Deleted,
        Some(CREATED_EVENT) => EventKind::Created,
        Some(_) => EventKind::Changed,
    };
    Event { kind, path: String::from_utf8_lossy(&change.key).into_owned(), zxid: Zxid(change.revision.0.cast_unsigned()) }
}

fn decode(Stamped { value, stamp }: Stamped<Bytes>) -> Result<Stamped<Outcome>, ClientError> {
    let reply = Reply::from_bytes(&value).map_err(|malformed| ClientError::Malformed(malformed.what))?;
    Ok(Stamped { value: reply.outcome, stamp })
}

fn convert<T>(Stamped { value, stamp }: Stamped<Outcome>, extract: impl FnOnce(Outcome) -> Option<T>) -> Result<Stamped<T>, Error> {
    let value = extract(value.into_result()?).ok_or(ClientError::Malformed("the reply's type does not match the request"))?;
    Ok(Stamped { value, stamp })
}
