//! The key-value API of in-process members.

use crate::RunningMember;
use bytes::Bytes;
use concur_core::{Confirmation, Footprint, ReadToken, Wire};
use concur_kv::{Answer, Command, DeleteRange, Kv, KvError, LeaseId, Oversized, Put, Query, RangeQuery, Reply};
use concur_kv_service::StoreHandle;
use concur_kv_service::watch::{KeyChange, Subscription, WatchSpec, WatchUpdate};
use concur_node::handle::{Consistency, Handle, Level, ReadOptions, Refused, TokenRefused, TokenRequest};
use std::time::Duration;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// A key-value store, accessed through one member.
///
/// It calls the member directly, and does not retry. For leases, locks, elections and recipes, open a `concur_client::Store` on
/// `RunningMember::endpoint`.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use concur::System;
/// use concur::watch::Watch;
///
/// let cluster = System::in_regions(["ireland", "tokyo", "virginia"]).concur().await?;
/// let store = cluster.store_at("tokyo")?;
/// let mut changes = store.watch(Watch { key: "greeting".into(), ..Watch::default() }).await?;
/// store.put("greeting", "hello").await?;
/// assert_eq!(store.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
/// assert_eq!(changes.next().await?[0].value.as_deref(), Some(&b"hello"[..]));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Store {
    handle: Handle<Kv>,
    store_handle: Option<StoreHandle>,
    default_read_level: Level,
    timeout: Duration,
}

/// The error of a store request.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The replica rejected the request, or the request timed out.
    #[error("{}{}", .0, remedy_for(*.0))]
    Refused(Refused),
    /// The store rejected the request.
    #[error(transparent)]
    Kv(#[from] KvError),
}

concur_core::debug_as_display!(StoreError);

fn remedy_for(refusal: Refused) -> &'static str {
    match refusal {
        Refused::Expired | Refused::Unknown => ". `RunningMember::observe` shows whether the namespace has a quorum",
        Refused::Stopping => ". Open the store again, at a running member",
        _ => "",
    }
}

/// The error of a request that carries a read token.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The replica rejected the request or its token, or the request timed out.
    #[error(transparent)]
    Refused(#[from] TokenRefused),
    /// The store rejected the request.
    #[error(transparent)]
    Kv(#[from] KvError),
}

concur_core::debug_as_display!(TokenError);

/// The response to [`Store::read`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResponse {
    /// The key's value, if it exists.
    pub value: Option<Bytes>,
    /// The level that was served. It is weaker than requested only with [`ReadOptions::degrade`].
    pub level: Level,
}

/// The parameters of a watch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Watch {
    /// The key, or the start of the range.
    pub key: Bytes,
    /// The exclusive end of the range. Empty watches a single key; a single zero byte watches all keys from `key` on.
    pub range_end: Bytes,
    /// The revision to start at; 0 for the next one.
    pub revision: u64,
    /// Whether events include the previous value.
    pub previous: bool,
}

/// An open watch on one member.
#[derive(Debug)]
pub struct WatchStream {
    subscription: Subscription,
    /// The changes that arrived with the first response.
    initial_changes: Vec<KeyChange>,
    /// All changes up to this revision have been returned.
    revision: u64,
}

/// The error that ended a watch.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The requested revision was compacted.
    #[error("the requested revision was compacted: watch from revision {oldest} or later")]
    Compacted {
        /// The oldest available revision.
        oldest: u64,
    },
    /// The store rejected the watch. Every member would reject it.
    #[error("{0}")]
    Refused(String),
    /// This member no longer serves the watch. Resume on another member, from the revision after [`WatchStream::revision`].
    #[error("this member no longer serves the watch: {0}")]
    Gone(String),
}

concur_core::debug_as_display!(WatchError);

impl<M> RunningMember<M> {
    /// Returns the store of a namespace, if this member votes in it.
    pub fn store(&self, namespace: &str) -> Option<Store> {
        let default_read_level = self.own_read_level(namespace).or(self.default_read_levels.get(namespace).copied()).unwrap_or_default();
        Some(Store {
            handle: self.machine_handle(namespace)?,
            store_handle: self.store_handle(namespace),
            default_read_level,
            timeout: REQUEST_TIMEOUT,
        })
    }
}

impl Store {
    /// Executes any store command. A lease grant without an ID is assigned one.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Refused`] if the replica rejects the request or it times out, and [`StoreError::Kv`] if the store rejects it.
    /// A write whose reply is too large fails with [`Refused::Unknown`].
    pub async fn execute(&self, command: &Command) -> Result<Reply, StoreError> {
        self.execute_confirmed(command).await.map(|(reply, _)| reply)
    }

    /// Like [`execute`](Self::execute), and also returns which members have not applied the command. The [`Confirmation`] is `None` unless
    /// the namespace's execution is [`Everywhere`](crate::Execution::Everywhere).
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Self::execute). A missing confirmation is not an error.
    pub async fn execute_confirmed(&self, command: &Command) -> Result<(Reply, Option<Confirmation>), StoreError> {
        let response = self.handle.execute_confirmed(None, encode_command(command), self.timeout).await;
        let (reply, confirmation) = response.map_err(StoreError::Refused)?;
        match Oversized::from_reply(&reply.body) {
            Some(oversized) if oversized.is_applied => Err(StoreError::Refused(report_oversized_reply())),
            Some(_) => Err(KvError::RequestTooLarge.into()),
            None => Ok((decode_reply(&reply.body)?, confirmation)),
        }
    }

    /// Like [`execute`](Self::execute), but if the reply exceeds [`RESPONSE_BYTES_MAX`](concur_kv::RESPONSE_BYTES_MAX), reports whether the
    /// command was applied.
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Self::execute), except that an oversized reply is the inner `Err`.
    pub async fn execute_bounded(&self, command: &Command) -> Result<Result<Reply, Oversized>, StoreError> {
        let body = self.handle.execute(None, encode_command(command), self.timeout).await.map_err(StoreError::Refused)?.body;
        Ok(match Oversized::from_reply(&body) {
            Some(oversized) => Err(oversized),
            None => Ok(decode_reply(&body)?),
        })
    }

    /// Executes a command after everything that `token` covers, and advances the token to cover the command.
    ///
    /// # Errors
    ///
    /// Returns a [`TokenError`] if the request or the token is rejected, or the request times out.
    pub async fn execute_after(&self, command: &Command, token: &mut ReadToken) -> Result<Reply, TokenError> {
        let request = TokenRequest::Write { session: None, body: encode_command(command) };
        let (reply, reply_token) = self.handle.with_token(token.clone(), request, self.timeout).await?;
        *token = reply_token;
        if Oversized::from_reply(&reply.body).is_some_and(|oversized| oversized.is_applied) {
            return Err(TokenRefused::Refused(report_oversized_reply()).into());
        }
        Ok(decode_reply(&reply.body)?)
    }

    /// Writes one key and returns the revision.
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Self::execute).
    pub async fn put(&self, key: &str, value: &str) -> Result<i64, StoreError> {
        self.put_bytes(key.to_owned(), value.to_owned()).await
    }

    /// Writes one binary key and value, and returns the revision.
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Self::execute).
    pub async fn put_bytes(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64, StoreError> {
        match self.execute(&Command::Put(Put { key: key.into(), value: value.into(), ..Put::default() })).await? {
            Reply::Put(reply) => Ok(reply.revision.0),
            _ => Err(KvError::Malformed.into()),
        }
    }

    /// Deletes one key and returns whether it existed.
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Self::execute).
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool, StoreError> {
        match self.execute(&Command::DeleteRange(DeleteRange { key: key.into(), ..DeleteRange::default() })).await? {
            Reply::DeleteRange(reply) => Ok(reply.deleted > 0),
            _ => Err(KvError::Malformed.into()),
        }
    }

    /// Reads one key linearizably, regardless of the namespace's `reads` setting.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the request is rejected or times out.
    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        self.get_at_level(key.to_owned().into(), Level::Strong).await
    }

    /// Reads one binary key linearizably.
    ///
    /// # Errors
    ///
    /// The same as for [`get`](Self::get).
    pub async fn get_bytes(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, StoreError> {
        self.get_at_level(key.into(), Level::Strong).await
    }

    /// Reads one key from this member's applied state, which may be stale.
    ///
    /// # Errors
    ///
    /// The same as for [`get`](Self::get).
    pub async fn get_eventual(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        self.get_at_level(key.to_owned().into(), Level::Eventual).await
    }

    /// Reads one key from a state at least as recent as `consistency`, for example another member's
    /// [`GroupStatus::applied`](crate::GroupStatus).
    ///
    /// # Errors
    ///
    /// The same as for [`get`](Self::get).
    pub async fn get_with(&self, key: impl Into<Bytes>, consistency: impl Into<Consistency>) -> Result<Option<Bytes>, StoreError> {
        self.get_at_level(key.into(), consistency).await
    }

    /// Reads one key at any level; the default options use the namespace's level. `token` records the client's reads and writes on all
    /// members, and is advanced to cover the response.
    ///
    /// # Errors
    ///
    /// Returns a [`TokenError`] if the request or the token is rejected, or the request times out.
    pub async fn read(&self, key: impl Into<Bytes>, options: ReadOptions, token: &mut ReadToken) -> Result<ReadResponse, TokenError> {
        let query = Query::Range(RangeQuery { key: key.into(), ..RangeQuery::default() }).to_bytes();
        let (level, response) = self.handle.read(token.clone(), options, self.default_read_level, query, self.timeout).await;
        let (reply, reply_token) = response?;
        // A token from another cluster or from before a restore is left unchanged, so that token-based read levels keep rejecting it.
        let _ = token.merge_response(&reply_token);
        match decode_reply(&reply.body)? {
            Reply::Read(Answer::Range(range)) => Ok(ReadResponse { value: range.kvs.into_iter().next().map(|kv| kv.value), level }),
            Reply::Read(Answer::Refused(error)) => Err(error.into()),
            _ => Err(KvError::Malformed.into()),
        }
    }

    async fn get_at_level(&self, key: Bytes, level: impl Into<Consistency>) -> Result<Option<Bytes>, StoreError> {
        let footprint = Footprint::read(key.clone());
        let query = RangeQuery { key, ..RangeQuery::default() };
        let read = move |kv: &Kv| if kv.check_not_moved().is_ok() { kv.range(&query) } else { Err(KvError::PermissionDenied) };
        let result = self.handle.read_with(level, footprint, self.timeout, read).await;
        let (response, _) = result.map_err(StoreError::Refused)?;
        Ok(response?.kvs.into_iter().next().map(|kv| kv.value))
    }

    /// Watches a key or a range of keys. Returns once the watch is created, so no later change is missed.
    ///
    /// # Errors
    ///
    /// Returns [`WatchError::Refused`] if the namespace keeps no history or the request is invalid, and [`WatchError::Gone`] if this member
    /// cannot serve the watch.
    pub async fn watch(&self, watch: Watch) -> Result<WatchStream, WatchError> {
        let Some(store) = &self.store_handle else {
            return Err(WatchError::Refused("this namespace does not support watches: it does not keep a history of revisions".into()));
        };
        let Watch { key, range_end, revision, previous } = watch;
        let start_revision = i64::try_from(revision).map_err(|_| WatchError::Refused(format!("revision {revision} is out of range")))?;
        let spec = WatchSpec { key, range_end, start_revision, prev_kv: previous, ..WatchSpec::default() };
        // The watch does not require a leader: nothing changes without one, and the watch continues once a leader is elected.
        let subscription = Subscription::open(store, spec, false).await.map_err(|error| WatchError::Gone(error.to_string()))?;
        let mut stream = WatchStream { subscription, initial_changes: Vec::new(), revision: 0 };
        stream.initial_changes = stream.receive().await?;
        Ok(stream)
    }
}

impl WatchStream {
    /// Waits for the next changes and returns them in order.
    ///
    /// # Errors
    ///
    /// Returns a [`WatchError`] when the watch ends.
    pub async fn next(&mut self) -> Result<Vec<KeyChange>, WatchError> {
        let mut changes = std::mem::take(&mut self.initial_changes);
        while changes.is_empty() {
            changes = self.receive().await?;
        }
        Ok(changes)
    }

    /// Returns the revision up to which all changes have been returned.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    async fn receive(&mut self) -> Result<Vec<KeyChange>, WatchError> {
        match self.subscription.next().await {
            Some(WatchUpdate::Changes(changes, revision)) => {
                self.revision = self.revision.max(revision);
                Ok(changes)
            }
            Some(WatchUpdate::Compacted(oldest)) => Err(WatchError::Compacted { oldest }),
            Some(WatchUpdate::Denied(error)) => Err(WatchError::Refused(error.to_string())),
            Some(WatchUpdate::Ended(reason)) => Err(WatchError::Refused(reason)),
            Some(WatchUpdate::Unavailable(reason)) => Err(WatchError::Gone(reason)),
            None => Err(WatchError::Gone("the member stopped".into())),
        }
    }
}

/// The released errors have no variant for a write whose reply is too large, so only the log can name that cause.
fn report_oversized_reply() -> Refused {
    tracing::warn!("a write was applied, but its reply is too large to return; `Store::execute_bounded` reports that as a result");
    Refused::Unknown
}

/// Encodes a command, assigning an ID to a lease grant that has none.
fn encode_command(command: &Command) -> Bytes {
    let Command::LeaseGrant { id: LeaseId(0), ttl_s } = *command else { return command.to_bytes() };
    // A collision between random 63-bit IDs is negligible.
    Command::LeaseGrant { id: LeaseId(concur_node::random::random_id().cast_signed()), ttl_s }.to_bytes()
}

fn decode_reply(body: &Bytes) -> Result<Reply, KvError> {
    match Reply::from_bytes(body) {
        Ok(Reply::Refused(error)) => Err(error),
        Ok(reply) => Ok(reply),
        Err(_) if Oversized::from_reply(body).is_some() => Err(KvError::RequestTooLarge),
        Err(_) if concur_kv::cross_txn::CrossError::from_reply(body).is_some() => Err(KvError::PermissionDenied),
        Err(_) => Err(KvError::Malformed),
    }
}
