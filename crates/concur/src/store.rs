//! Key-value stores of members that run in this program.

use crate::Running;
use bytes::Bytes;
use concur_core::{Footprint, Freshness, ReadToken, Wire};
use concur_kv::{Answer, Command, DeleteRange, Kv, KvError, LeaseId, Oversized, Put, Query, RangeQuery, Reply};
use concur_server::handle::store::StoreHandle;
use concur_server::handle::{Consistency, Handle, Level, ReadOptions, Refused, TokenRefused, Tokened};
use concur_server::watch::{Create, Events, KeyChange, Told};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// How long a request to a store may take.
const TIME_MAX: Duration = Duration::from_secs(7);

/// A key-value store, as one member has it.
#[derive(Debug, Clone)]
pub struct Store {
    handle: Handle<Kv>,
    store: Option<StoreHandle>,
    /// The level of reads that name none.
    reads: Freshness,
    timeout: Duration,
}

/// Why a request to the store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The replica refused the request, or did not answer in time.
    #[error("{0}")]
    Refused(Refused),
    /// The store refused the request.
    #[error(transparent)]
    Kv(#[from] KvError),
}

/// Why a request with a token failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The replica refused the request or its token, or did not answer in time.
    #[error(transparent)]
    Refused(#[from] TokenRefused),
    /// The store refused the request.
    #[error(transparent)]
    Kv(#[from] KvError),
}

/// The answer to a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Served {
    /// The key's value, if it exists.
    pub value: Option<Bytes>,
    /// The level served: weaker than asked only with [`ReadOptions::degrade`].
    pub level: Freshness,
}

/// What is watched.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Watch {
    /// The key, or the first of the range.
    pub key: Bytes,
    /// The end of the range, exclusive. Empty for one key; one zero byte for all keys from the first on.
    pub range_end: Bytes,
    /// The revision to start at; 0 for the next one.
    pub revision: u64,
    /// Whether events have the previous value.
    pub previous: bool,
}

/// A watch at one member.
#[derive(Debug)]
pub struct Watching {
    events: Events,
    /// Changes that came with the first answer.
    ready: Vec<KeyChange>,
    /// Everything up to here was told.
    revision: u64,
}

/// Why a watch ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The requested revision was compacted.
    #[error("the requested revision was compacted: watch from revision {oldest} or later")]
    Compacted {
        /// The oldest available revision.
        oldest: u64,
    },
    /// The store refuses the watch, at every member.
    #[error("{0}")]
    Refused(String),
    /// This member no longer serves the watch. Another may, from the revision after [`Watching::revision`].
    #[error("this member no longer serves the watch: {0}")]
    Gone(String),
}

impl Running<Kv> {
    /// The store of a namespace, if this member votes in it.
    pub fn store(&self, namespace: &str) -> Option<Store> {
        let reads = self.reads.get(namespace).copied().unwrap_or_default();
        Some(Store { handle: self.handle(namespace)?, store: self.store_handle(namespace), reads, timeout: TIME_MAX })
    }
}

impl Store {
    /// Applies any command of the store. A lease without an ID gets one. A write whose reply is too large fails with [`Refused::Unknown`].
    pub async fn execute(&self, command: &Command) -> Result<Reply, StoreError> {
        self.execute_bounded(command).await?.map_err(|oversized| match oversized.applied {
            true => StoreError::Refused(Refused::Unknown),
            false => KvError::RequestTooLarge.into(),
        })
    }

    /// Like [`execute`](Self::execute), but says what was applied if the reply is above [`ANSWER_BYTES_MAX`](concur_kv::ANSWER_BYTES_MAX).
    pub async fn execute_bounded(&self, command: &Command) -> Result<Result<Reply, Oversized>, StoreError> {
        let body = self.handle.execute(None, encode(command), self.timeout).await.map_err(StoreError::Refused)?.body;
        Ok(match Oversized::in_reply(&body) {
            Some(oversized) => Err(oversized),
            None => Ok(decode(&body)?),
        })
    }

    /// Applies a command after everything that `token` names, and adds it to the token.
    pub async fn execute_after(&self, command: &Command, token: &mut ReadToken) -> Result<Reply, TokenError> {
        let write = Tokened::Write { session: None, body: encode(command) };
        let (reply, covering) = self.handle.with_token(token.clone(), write, self.timeout).await?;
        *token = covering;
        if Oversized::in_reply(&reply.body).is_some_and(|oversized| oversized.applied) {
            return Err(TokenRefused::Refused(Refused::Unknown).into());
        }
        Ok(decode(&reply.body)?)
    }

    /// Writes one key; returns the revision.
    pub async fn put(&self, key: &str, value: &str) -> Result<i64, StoreError> {
        self.put_bytes(key.to_owned(), value.to_owned()).await
    }

    /// Writes one key, either of any bytes; returns the revision.
    pub async fn put_bytes(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64, StoreError> {
        match self.execute(&Command::Put(Put { key: key.into(), value: value.into(), ..Put::default() })).await? {
            Reply::Put(reply) => Ok(reply.revision.0),
            _ => Err(KvError::Malformed.into()),
        }
    }

    /// Deletes one key; returns whether it existed.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool, StoreError> {
        match self.execute(&Command::DeleteRange(DeleteRange { key: key.into(), ..DeleteRange::default() })).await? {
            Reply::DeleteRange(reply) => Ok(reply.deleted > 0),
            _ => Err(KvError::Malformed.into()),
        }
    }

    /// Reads one key, linearizably, whatever the namespace's `reads` is.
    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        self.look(key.to_owned().into(), Level::Strong).await
    }

    /// Reads one key of any bytes, linearizably.
    pub async fn get_bytes(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, StoreError> {
        self.look(key.into(), Level::Strong).await
    }

    /// Reads one key from what this member has applied, which may be old.
    pub async fn get_eventual(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        self.look(key.to_owned().into(), Level::Eventual).await
    }

    /// Reads one key and misses nothing that `consistency` names: another member's [`GroupStatus::applied`](crate::GroupStatus), say.
    pub async fn get_with(&self, key: impl Into<Bytes>, consistency: impl Into<Consistency>) -> Result<Option<Bytes>, StoreError> {
        self.look(key.into(), consistency).await
    }

    /// Reads one key at any level; with the default options, at the namespace's. `token` names what the caller has seen and written at any
    /// member, and the answer is added to it.
    pub async fn read(&self, key: impl Into<Bytes>, options: ReadOptions, token: &mut ReadToken) -> Result<Served, TokenError> {
        let query = Query::Range(RangeQuery { key: key.into(), ..RangeQuery::default() }).to_bytes();
        let (level, answer) = self.handle.read(token.clone(), options, self.reads, query, self.timeout).await;
        let (reply, covering) = answer?;
        // A token of another history stays as it is, so that the levels that rest on it go on refusing it.
        let _ = token.learn(&covering);
        match decode(&reply.body)? {
            Reply::Read(Answer::Range(range)) => Ok(Served { value: range.kvs.into_iter().next().map(|kv| kv.value), level }),
            Reply::Read(Answer::Refused(error)) => Err(error.into()),
            _ => Err(KvError::Malformed.into()),
        }
    }

    async fn look(&self, key: Bytes, level: impl Into<Consistency>) -> Result<Option<Bytes>, StoreError> {
        let footprint = Footprint::read(key.clone());
        let query = RangeQuery { key, ..RangeQuery::default() };
        let looked = self.handle.look(level, footprint, self.timeout, move |kv: &Kv| kv.range(&query)).await;
        let (answer, _) = looked.map_err(StoreError::Refused)?;
        Ok(answer?.kvs.into_iter().next().map(|kv| kv.value))
    }

    /// Watches a key or a range of keys, in a namespace that keeps its history. Returns once the watch is created: no later change is missed.
    pub async fn watch(&self, watch: Watch) -> Result<Watching, WatchError> {
        let Some(store) = &self.store else {
            return Err(WatchError::Refused("this namespace has no watches: it does not keep a history of revisions".into()));
        };
        let Watch { key, range_end, revision, previous } = watch;
        let start = i64::try_from(revision).map_err(|_| WatchError::Refused(format!("revision {revision} is out of range")))?;
        let create = Create { key, range_end, start, prev_kv: previous, ..Create::default() };
        // Without a leader nothing changes, and the watch goes on behind it.
        let events = Events::open(store, create, false).await.map_err(|refusal| WatchError::Gone(refusal.to_string()))?;
        let mut watching = Watching { events, ready: Vec::new(), revision: 0 };
        watching.ready = watching.take().await?;
        Ok(watching)
    }
}

impl Watching {
    /// Waits for the next changes, in order.
    pub async fn next(&mut self) -> Result<Vec<KeyChange>, WatchError> {
        let mut changes = std::mem::take(&mut self.ready);
        while changes.is_empty() {
            changes = self.take().await?;
        }
        Ok(changes)
    }

    /// The revision up to which all changes were returned.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    async fn take(&mut self) -> Result<Vec<KeyChange>, WatchError> {
        match self.events.next().await {
            Some(Told::Changes(changes, revision)) => {
                self.revision = self.revision.max(revision);
                Ok(changes)
            }
            Some(Told::Compacted(oldest)) => Err(WatchError::Compacted { oldest }),
            Some(Told::Ended(why)) => Err(WatchError::Refused(why)),
            Some(Told::Elsewhere(why)) => Err(WatchError::Gone(why)),
            None => Err(WatchError::Gone("the member stopped".into())),
        }
    }
}

/// Encodes a command. A lease without an ID gets one.
fn encode(command: &Command) -> Bytes {
    let Command::LeaseGrant { id: LeaseId(0), ttl_s } = *command else { return command.to_bytes() };
    // One that is drawn at random and taken is as good as impossible.
    let id = RandomState::new().hash_one(ttl_s) >> 1;
    Command::LeaseGrant { id: LeaseId(i64::try_from(id.max(1)).unwrap_or(1)), ttl_s }.to_bytes()
}

fn decode(body: &Bytes) -> Result<Reply, KvError> {
    match Reply::from_bytes(body) {
        Ok(Reply::Refused(error)) => Err(error),
        Ok(reply) => Ok(reply),
        Err(_) if Oversized::in_reply(body).is_some() => Err(KvError::RequestTooLarge),
        Err(_) => Err(KvError::Malformed),
    }
}
