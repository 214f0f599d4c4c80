//! A copy of a prefix in the client's memory, which a watch keeps current.
//!
//! The copy is always the whole prefix at one revision, and that revision only rises. A watch alone says nothing of its age: a member that is
//! cut off is as silent as a prefix that nobody writes. So the cache also asks, by a strong read, for a summary of the prefix ([`Head`]). Once the
//! copy matches that, it holds every write that was acknowledged before the read was *sent*, and its age counts from then.
//!
//! A lost watch resumes after the copy's revision. If that revision is compacted, or the watch does not deliver what a summary shows, the
//! cache loads the prefix again and serves the old copy meanwhile.
//!
//! It does not evict: a key that the copy lacks does not exist, so a prefix that outgrows the limit ends the cache.

use crate::lease::now;
use crate::retry::backoff;
use crate::{Change, ClientError, Store, Watch, Watching};
use bytes::Bytes;
use concur_core::Freshness;
use concur_kv::{KvError, RangeAnswer, RangeQuery, Revision, SortOrder, SortTarget};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Confirmations that fit into [`CacheOptions::staleness_max`].
const CONFIRMATIONS: u32 = 4;
/// Keys that one read loads.
const PAGE_KEYS_MAX: i64 = 1024;
/// What an entry counts beside its key and value.
const ENTRY_BYTES: usize = 128;

/// Options of a cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheOptions {
    /// An answer lacks no write that was acknowledged longer ago than this. Choose at least three times what a strong read takes.
    pub staleness_max: Duration,
    /// Whether an older copy answers too, at the level `monotonic`. Otherwise it refuses.
    pub degrade: bool,
    /// The limit of the copy: keys, values and 128 bytes for each key. While the prefix is loaded again there are two copies.
    pub bytes_max: usize,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self { staleness_max: Duration::from_secs(5), degrade: false, bytes_max: 64 << 20 }
    }
}

/// An answer of a cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cached<T> {
    /// The answer.
    pub value: T,
    /// The revision at which the store held it; never below that of an earlier answer.
    pub revision: Revision,
    /// [`Freshness::Bounded`] with the copy's age, or with [`CacheOptions::degrade`] possibly [`Freshness::Monotonic`].
    pub level: Freshness,
}

/// A copy of a prefix, kept current until it is dropped. It is a client of its own: it shares no token with the [`Store`] that opened it.
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// let prices = store.cache("prices/", Default::default()).await?;
/// let put = store.put("prices/tea", "3").await?;
/// prices.wait_for(put.value.revision).await?;
/// let tea = prices.get("prices/tea")?;
/// println!("{:?}, {}", tea.value, tea.level);
/// # Ok(())
/// # }
/// ```
///
/// [`ClientError::NotDone`] passes when the cache reaches a quorum again. If the prefix outgrows the limit, the cluster is restored or the user
/// may no longer read, the cache ends, and every call returns the reason.
#[derive(Debug)]
pub struct Cache {
    prefix: Bytes,
    options: CacheOptions,
    timeout: Duration,
    state: watch::Receiver<State>,
    keeper: JoinHandle<()>,
}

impl Store {
    /// Loads all keys with this prefix and keeps them current, in a namespace that has watches.
    pub async fn cache(&self, prefix: impl Into<Bytes>, options: CacheOptions) -> Result<Cache, ClientError> {
        if options.staleness_max.is_zero() || options.bytes_max == 0 {
            return Err(ClientError::Options("`staleness_max` and `bytes_max` must be greater than zero".into()));
        }
        let (prefix, client) = (prefix.into(), &self.client().shared.options);
        let (tell, state) = watch::channel(State::default());
        // With a shared token, the caller's `Client::forget` would hide a restore from the cache.
        let keeper = Keeper { store: Store::open(client.clone())?, range: range_of(&prefix), options: options.clone(), state: tell };
        keeper.load().await?;
        let watching = keeper.watch().await?;
        Ok(Cache { prefix, options, timeout: client.timeout, state, keeper: tokio::spawn(keeper.run(watching)) })
    }
}

impl Cache {
    /// The value of a key, which must begin with the prefix; `None` if it does not exist. Sends nothing.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Cached<Option<Bytes>>, ClientError> {
        let key = key.as_ref();
        if !key.starts_with(&self.prefix) {
            let (key, prefix) = (key.escape_ascii(), self.prefix.escape_ascii());
            return Err(ClientError::Refused(format!("the key `{key}` is outside the cached prefix `{prefix}`: read it from the store")));
        }
        self.answer(|state| state.entries.get(key).cloned())
    }

    /// All keys and values, at one revision.
    pub fn entries(&self) -> Result<Cached<BTreeMap<Bytes, Bytes>>, ClientError> {
        self.answer(|state| state.entries.clone())
    }

    /// Waits, within the client's timeout, until the copy has reached a revision, such as that of the caller's own write.
    pub async fn wait_for(&self, revision: Revision) -> Result<(), ClientError> {
        let mut state = self.state.clone();
        match timeout(self.timeout, state.wait_for(|state| state.ended.is_some() || state.revision >= revision)).await {
            Ok(Ok(state)) => state.ended.clone().map_or(Ok(()), Err),
            _ => Err(ClientError::NotDone(format!("the cache did not reach revision {} within {:?}", revision.0, self.timeout))),
        }
    }

    fn answer<T>(&self, read: impl FnOnce(&State) -> T) -> Result<Cached<T>, ClientError> {
        let state = self.state.borrow();
        state.ended.clone().map_or(Ok(()), Err)?;
        let (age, age_max) = (now().saturating_sub(state.confirmed), self.options.staleness_max);
        if age > age_max && !self.options.degrade {
            let why =
                format!("a quorum last confirmed the cache {age:.1?} ago, and `staleness_max` is {age_max:?}: try again, or set `degrade`");
            return Err(ClientError::NotDone(why));
        }
        let rounded = Duration::from_millis(age.as_millis() as u64 + 1).min(age_max);
        let level = if age > age_max { Freshness::Monotonic } else { Freshness::Bounded(rounded) };
        Ok(Cached { value: read(&state), revision: state.revision, level })
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

/// The background task of a cache.
struct Keeper {
    store: Store,
    range: RangeQuery,
    options: CacheOptions,
    state: watch::Sender<State>,
}

/// How the cache goes on after a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Resume,
    Reload,
}

impl Keeper {
    async fn run(self, watching: Watching) {
        let client = &self.store.client().shared.options;
        let mut outcome = self.follow(watching).await;
        let mut failures = 0_u32;
        let error = loop {
            let next = match outcome {
                Ok(next) => next,
                Err(ClientError::NotDone(_) | ClientError::Unknown(_)) => Next::Resume,
                Err(ClientError::Compacted { .. } | ClientError::Store(KvError::Compacted)) => Next::Reload,
                Err(error) => break error,
            };
            sleep(backoff(failures, client.backoff_min, client.backoff_max)).await;
            let confirmed = self.state.borrow().confirmed;
            outcome = self.reconnect(next).await;
            failures = if self.state.borrow().confirmed > confirmed { 0 } else { failures.saturating_add(1) };
        };
        self.state.send_replace(State { ended: Some(error), ..State::default() });
    }

    async fn reconnect(&self, next: Next) -> Result<Next, ClientError> {
        if next == Next::Reload {
            self.load().await?;
        }
        self.follow(self.watch().await?).await
    }

    /// Replaces the copy. All pages are read at the revision of the first.
    async fn load(&self) -> Result<(), ClientError> {
        let mut loaded = State { confirmed: now(), ..State::default() };
        let mut query = RangeQuery { limit: PAGE_KEYS_MAX, ..self.range.clone() };
        let mut page = self.read(query.clone()).await?;
        (loaded.revision, query.revision) = (page.revision, page.revision);
        loop {
            for kv in &page.kvs {
                loaded.set(&kv.key, Some(&kv.value));
                loaded.check_size(self.options.bytes_max)?;
            }
            let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
            query.key = [&last.key[..], &[0]].concat().into();
            page = self.read(query.clone()).await?;
        }
        self.state.send_replace(loaded);
        Ok(())
    }

    async fn watch(&self) -> Result<Watching, ClientError> {
        let revision = self.state.borrow().revision.next().0.cast_unsigned();
        self.store.watch(Watch { key: self.range.key.clone(), range_end: self.range.range_end.clone(), revision, previous: false }).await
    }

    async fn follow(&self, watching: Watching) -> Result<Next, ClientError> {
        // A watch does not name its history, so a read checks that before the first change of each connection is applied.
        let head = self.head().await?;
        tokio::select! {
            next = self.apply(watching) => next,
            next = self.confirm(head) => next,
        }
    }

    async fn apply(&self, mut watching: Watching) -> Result<Next, ClientError> {
        while let Some(changes) = watching.next_here().await? {
            self.state.send_modify(|state| state.apply(&changes));
            self.state.borrow().check_size(self.options.bytes_max)?;
        }
        Ok(Next::Resume)
    }

    async fn confirm(&self, mut head: Head) -> Result<Next, ClientError> {
        let lag_max = self.store.client().shared.options.attempt_time_max;
        let mut state = self.state.subscribe();
        while timeout(lag_max, state.wait_for(|state| state.covers(&head))).await.is_ok() {
            self.state.send_modify(|state| (state.revision, state.confirmed) = (state.revision.max(head.revision), head.sent));
            sleep((self.options.staleness_max / CONFIRMATIONS).saturating_sub(now().saturating_sub(head.sent))).await;
            head = self.head().await?;
        }
        Ok(Next::Reload)
    }

    async fn head(&self) -> Result<Head, ClientError> {
        let (sent, known) = (now(), self.state.borrow().revision);
        let newest = RangeQuery {
            limit: 1,
            keys_only: true,
            min_mod_revision: known.next(),
            sort_target: SortTarget::Mod,
            sort_order: SortOrder::Descend,
            ..self.range.clone()
        };
        let RangeAnswer { revision, kvs, count, .. } = self.read(newest).await?;
        Ok(Head { sent, revision, count, modified: kvs.first().map_or(known, |kv| kv.mod_revision) })
    }

    /// A strong read in the copy's history.
    async fn read(&self, query: RangeQuery) -> Result<RangeAnswer, ClientError> {
        let known = self.state.borrow().revision;
        let answer = self.store.range(Freshness::Strong, query).await?.value;
        if self.store.client().shared.past.is_void() || answer.revision < known {
            let why = "the cache is of another history: the cluster was restored or replaced. Open another cache";
            return Err(ClientError::Refused(why.into()));
        }
        Ok(answer)
    }
}

/// A summary of the prefix at one revision.
struct Head {
    /// When the cache asked for it.
    sent: Duration,
    revision: Revision,
    /// How many keys exist.
    count: u64,
    /// None of them was written after this revision.
    modified: Revision,
}

#[derive(Debug, Default)]
struct State {
    entries: BTreeMap<Bytes, Bytes>,
    bytes: usize,
    revision: Revision,
    /// The copy holds every write that was acknowledged before this time.
    confirmed: Duration,
    ended: Option<ClientError>,
}

impl State {
    /// Applies whole revisions. A confirmation may have passed over some, which created keys and deleted them again.
    fn apply(&mut self, changes: &[Change]) {
        let known = self.revision.0.cast_unsigned();
        for change in changes.iter().filter(|change| change.revision > known) {
            self.set(&change.key, change.value.as_deref());
            self.revision = Revision(change.revision.cast_signed());
        }
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let bytes = |value: &[u8]| ENTRY_BYTES + key.len() + value.len();
        self.bytes -= self.entries.remove(key).map_or(0, |old| bytes(&old));
        if let Some(value) = value {
            self.bytes += bytes(value);
            // A slice would keep the whole message that it came in.
            self.entries.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
    }

    /// From `modified` on the copy has every key of the head as the head has it; with as many keys, it has no other.
    fn covers(&self, head: &Head) -> bool {
        self.revision >= head.revision || (self.revision >= head.modified && self.entries.len() as u64 == head.count)
    }

    fn check_size(&self, bytes_max: usize) -> Result<(), ClientError> {
        if self.bytes > bytes_max {
            let why =
                format!("the prefix takes at least {} bytes, and `bytes_max` is {bytes_max}: raise it, or cache fewer keys", self.bytes);
            return Err(ClientError::Options(why));
        }
        Ok(())
    }
}

/// All keys with a prefix. One zero byte is both the smallest key and the end of a range that has none.
fn range_of(prefix: &Bytes) -> RangeQuery {
    let zero = || Bytes::from_static(&[0]);
    let after = |last: usize| [&prefix[..last], &[prefix[last] + 1]].concat().into();
    let range_end = prefix.iter().rposition(|&byte| byte != 0xff).map_or_else(zero, after);
    RangeQuery { key: if prefix.is_empty() { zero() } else { prefix.clone() }, range_end, ..RangeQuery::default() }
}
