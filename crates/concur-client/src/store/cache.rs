//! A client-side cache of a key prefix, kept current by a watch.
//!
//! The cache always holds the whole prefix at one revision, which only increases within a history. A watch alone cannot bound staleness: a
//! partitioned member sends no events, just as if the prefix had no writes. The cache therefore also fetches a summary of the prefix
//! ([`PrefixSummary`]) with a strong read. Once the cache matches the summary, it holds every write that was acknowledged before the read
//! was *sent*, and its age counts from then.
//!
//! A broken watch resumes after the cache's revision. If that revision is compacted, or the watch does not deliver the changes that a
//! summary shows, the cache reloads the prefix and serves the old copy meanwhile. It also reloads after a restore or a recovery, and
//! from the new shard after a growth.
//!
//! The cache never evicts: a missing key does not exist. If the prefix outgrows the size limit, the cache fails permanently.

use crate::error::{history_ended, is_history_ended, may_be_replaced};
use crate::lease::now;
use crate::retry::backoff;
use crate::retry::outage::retry_if_lazy;
use crate::session::history::History;
use crate::store::paging::PagedRead;
use crate::watch::ResumingWatch;
use crate::{Change, ClientError, Store, Watch};
use bytes::Bytes;
use concur_base::Level;
use concur_kv::{KvError, RangeAnswer, RangeQuery, Revision, SortOrder, SortTarget};
use concur_kv_api::backend::SingleStore;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// The number of freshness confirmations per [`CacheOptions::staleness_max`].
const CONFIRMATIONS_PER_BOUND: u32 = 4;
/// The size charged for an entry in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 128;
const UNRELATED_HISTORY: &str = "the cache belongs to another history: the cluster or the namespace was replaced; open a new cache";

/// Options of a cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheOptions {
    /// The staleness bound: a result includes every write that was acknowledged longer ago than this. Choose at least three times the
    /// latency of a strong read.
    pub staleness_max: Duration,
    /// Whether a cache that exceeds the bound still serves reads, at the level `monotonic`. Otherwise it returns an error.
    pub degrade: bool,
    /// The size limit: keys, values and 128 bytes per key. During a reload there are two copies.
    pub bytes_max: usize,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self { staleness_max: Duration::from_secs(5), degrade: false, bytes_max: 64 << 20 }
    }
}

/// The result of a cache read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cached<T> {
    /// The value.
    pub value: T,
    /// The revision at which the store held it; never below that of an earlier result, except after an offline restore.
    pub revision: Revision,
    /// [`Level::Bounded`] with the cache's age, or possibly [`Level::Monotonic`] with [`CacheOptions::degrade`].
    pub level: Level,
}

/// A local copy of a prefix, kept current until it is dropped. It has its own client, and shares no read token with the [`Store`] that
/// opened it.
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// let prices = store.cache("prices/", Default::default()).await?;
/// let put = store.put("prices/tea", "3").await?;
/// prices.wait_for(put.revision).await?;
/// let tea = prices.get("prices/tea")?;
/// println!("{:?}, {}", tea.value, tea.level);
/// # Ok(())
/// # }
/// ```
///
/// [`ClientError::NotDone`] is transient, and clears when the cache reaches a quorum again. After a restore or a recovery, the cache
/// reloads. It refuses reads while the name belongs to an unrelated namespace, such as one that was created again. If the prefix outgrows
/// the limit, the namespace is removed or the user loses read permission, the cache fails permanently, and every call returns the reason.
#[derive(Debug)]
pub struct Cache {
    prefix: Bytes,
    options: CacheOptions,
    timeout: Duration,
    state: watch::Receiver<CacheState>,
    /// The caller's store, which knows the history of the caller's writes.
    store: Store,
    updater: JoinHandle<()>,
}

impl Store {
    /// Loads all keys with this prefix and keeps them current. The cache is fresh when it opens, however long it took to load. The
    /// namespace must support watches.
    ///
    /// # Errors
    ///
    /// [`ClientError::Options`] if `staleness_max` or `bytes_max` is zero, or the prefix exceeds `bytes_max`.
    /// [`ClientError::Refused`] in a [shard](crate::Keyspace::shard), if others may have keys with the prefix. Otherwise any error of
    /// [`Store::range`] or [`Store::watch`], but a [lazy](crate::Options::lazy) client waits through an outage.
    pub async fn cache(&self, prefix: impl AsRef<[u8]>, options: CacheOptions) -> Result<Cache, ClientError> {
        if options.staleness_max.is_zero() || options.bytes_max == 0 {
            return Err(ClientError::Options("`staleness_max` and `bytes_max` must be greater than zero".into()));
        }
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        Box::pin(self.follow_growth(&prefix, |store| store.open_cache(prefix.clone(), options.clone()))).await
    }

    async fn open_cache(self, prefix: Bytes, options: CacheOptions) -> Result<Cache, ClientError> {
        let client_options = self.options();
        self.check_whole_range(&RangeQuery::prefix(&prefix))?;
        let (sender, state) = watch::channel(CacheState::default());
        let updater =
            CacheUpdater { store: self.open_sibling()?, range: RangeQuery::prefix(&prefix), options: options.clone(), state: sender };
        let watcher = retry_if_lazy(client_options, None, || updater.connect(NextStep::Reload)).await?;

        let load_started_at = state.borrow().confirmed_at;
        let updater = tokio::spawn(updater.run(watcher));
        let cache = Cache { prefix, options, timeout: client_options.timeout, state, store: self, updater };
        cache.confirm_after_slow_load(load_started_at).await?;
        Ok(cache)
    }

    fn check_whole_range(&self, RangeQuery { key, range_end, .. }: &RangeQuery) -> Result<(), ClientError> {
        let Some(map) = self.client().inner.shard_map.get() else { return Ok(()) };
        let is_only_shard = matches!(&map.split(key, range_end)[..], [only] if only.shard == self.client().namespace());
        if is_only_shard && map.covers(key, range_end) {
            return Ok(());
        }
        Err(ClientError::Refused(
            "other shards may have keys with this prefix, so the cache would miss them; \
             cache a prefix that includes this shard's route and `{tag}`"
                .into(),
        ))
    }
}

impl Cache {
    /// Returns the value of a key, or `None` if it does not exist, without sending a request.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the key is outside the prefix. Otherwise as for [`entries`](Self::entries).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Cached<Option<Bytes>>, ClientError> {
        let key = key.as_ref();
        if !key.starts_with(&self.prefix) {
            let (key, prefix) = (key.escape_ascii(), self.prefix.escape_ascii());
            return Err(ClientError::Refused(
                format!("the key `{key}` is outside the cached prefix `{prefix}`: read it from the store").into(),
            ));
        }
        self.read_with(|state| state.entries.get(key).cloned())
    }

    /// Returns all keys and values, at one revision.
    ///
    /// # Errors
    ///
    /// [`ClientError::NotDone`] if the cache exceeds its staleness bound and `degrade` is off, or the error that ended the cache.
    pub fn entries(&self) -> Result<Cached<BTreeMap<Bytes, Bytes>>, ClientError> {
        self.read_with(|state| state.entries.clone())
    }

    /// Waits until the cache has reached a revision, such as that of the caller's own write.
    ///
    /// # Errors
    ///
    /// [`ClientError::NotDone`] after the client's timeout, or the error that ended the cache.
    pub async fn wait_for(&self, revision: Revision) -> Result<(), ClientError> {
        let mut state = self.state.clone();
        // After an offline restore, the copy from before it may have a higher revision.
        let store_epoch = *self.store.present_shard(&self.prefix)?.client().inner.token_tracker.watch_history().borrow();
        let has_reached = |state: &CacheState| state.revision >= revision && state.history().is_none_or(|it| it.epoch >= store_epoch);
        match timeout(self.timeout, state.wait_for(|state| state.error.is_some() || has_reached(state))).await {
            Ok(Ok(state)) => state.error.clone().map_or(Ok(()), Err),
            _ => Err(ClientError::NotDone(format!("the cache did not reach revision {} within {:?}", revision.0, self.timeout).into())),
        }
    }

    /// A cache's age counts from its first page, so a slow load would leave it stale, or about to be.
    async fn confirm_after_slow_load(&self, load_started_at: Duration) -> Result<(), ClientError> {
        if now().saturating_sub(load_started_at) <= self.options.staleness_max / CONFIRMATIONS_PER_BOUND {
            return Ok(());
        }
        let mut state = self.state.clone();
        match timeout(self.timeout, state.wait_for(|state| state.error.is_some() || state.confirmed_at > load_started_at)).await {
            Ok(Ok(state)) => state.error.clone().map_or(Ok(()), Err),
            // The cluster has become unavailable since the load, which the cache's reads report.
            _ => Ok(()),
        }
    }

    fn read_with<T>(&self, read: impl FnOnce(&CacheState) -> T) -> Result<Cached<T>, ClientError> {
        let state = self.state.borrow();
        state.error.clone().map_or(Ok(()), Err)?;
        let (age, age_max) = (now().saturating_sub(state.confirmed_at), self.options.staleness_max);
        if age > age_max && !self.options.degrade {
            let message =
                format!("a quorum last confirmed the cache {age:.1?} ago, but `staleness_max` is {age_max:?}: retry, or set `degrade`");
            return Err(ClientError::NotDone(message.into()));
        }
        let rounded_age = Duration::from_millis(age.as_millis() as u64 + 1).min(age_max);
        let level = if age > age_max { Level::Monotonic } else { Level::Bounded(rounded_age) };
        Ok(Cached { value: read(&state), revision: state.revision, level })
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.updater.abort();
    }
}

/// The background task that keeps a cache current.
struct CacheUpdater {
    store: Store,
    range: RangeQuery,
    options: CacheOptions,
    state: watch::Sender<CacheState>,
}

/// The next step after a watch has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextStep {
    Resume,
    Reload,
}

impl CacheUpdater {
    async fn run(mut self, first_watcher: ResumingWatch) {
        let client_options = self.store.options().clone();
        let mut connection = Ok(first_watcher);
        let mut step = NextStep::Resume;
        let mut failure_count = 0_u32;
        let error = loop {
            let has_reload_failed = step == NextStep::Reload && connection.is_err();
            let confirmed_at = self.state.borrow().confirmed_at;
            let outcome = match connection {
                Ok(watcher) => self.follow_watch(watcher).await,
                Err(error) => Err(error),
            };
            let outcome = match outcome {
                Err(error) if may_be_replaced(&error) => self.move_to_child(error).await,
                outcome => outcome,
            };
            failure_count = if self.state.borrow().confirmed_at > confirmed_at { 0 } else { failure_count.saturating_add(1) };

            step = match outcome {
                Ok(next_step) => next_step,
                Err(error) if error.is_transient() && !has_reload_failed => NextStep::Resume,
                Err(error @ ClientError::Options(_)) => break error,
                Err(error) if has_reload_failed && is_permanent(&error) => break error,
                // A watch has several errors for a restore. If the cause is another, the reload meets it too.
                Err(_) => NextStep::Reload,
            };
            sleep(backoff(failure_count, client_options.backoff_min, client_options.backoff_max)).await;
            connection = self.connect(step).await;
        };
        self.state.send_replace(CacheState { error: Some(error), ..CacheState::default() });
    }

    /// Moves to the shard that has the prefix after a growth. Any other error is returned as it is.
    async fn move_to_child(&mut self, error: ClientError) -> Result<NextStep, ClientError> {
        self.store.await_replacement(error).await?;
        let child = self.store.present_shard(&self.range.key)?;
        child.check_whole_range(&self.range)?;
        self.store = child.open_sibling()?;
        // The routes have shown that the child continues the entries. Its history does not compare with its parent's.
        self.state.send_modify(|state| state.source = None);
        Ok(NextStep::Reload)
    }

    async fn connect(&self, step: NextStep) -> Result<ResumingWatch, ClientError> {
        if step == NextStep::Reload {
            self.load_prefix().await?;
        }
        self.open_watch().await
    }

    /// Reloads the prefix. All pages are read at the revision of the first.
    async fn load_prefix(&self) -> Result<(), ClientError> {
        let source = self.store.bound();
        let mut new_state = CacheState { confirmed_at: now(), source: Some(source.clone()), ..CacheState::default() };
        let mut pages = PagedRead::new(&source, self.range.clone());
        while let Some(page) = pages.next().await? {
            self.check_succession(new_state.history())?;
            new_state.revision = page.revision;
            for kv in &page.kvs {
                new_state.set(&kv.key, Some(&kv.value));
                new_state.check_size(self.options.bytes_max)?;
            }
        }
        self.state.send_replace(new_state);
        Ok(())
    }

    /// Fails unless a history continues that of the cache. An unrelated one need not be final: a new cluster may await its restore.
    fn check_succession(&self, history: Option<&History>) -> Result<(), ClientError> {
        let Some(cached_history) = self.state.borrow().history().cloned() else { return Ok(()) };
        let Some(history) = history else { return Err(history_ended()) };
        if history.continues(&cached_history) {
            return Ok(());
        }
        self.state.send_modify(|state| state.error = Some(ClientError::Refused(UNRELATED_HISTORY.into())));
        Err(history_ended())
    }

    async fn open_watch(&self) -> Result<ResumingWatch, ClientError> {
        let watch = Watch::range(&self.range.key, &self.range.range_end).starting_at(self.state.borrow().revision.next());
        ResumingWatch::open(self.store.client().clone(), watch).await
    }

    async fn follow_watch(&self, watcher: ResumingWatch) -> Result<NextStep, ClientError> {
        // A new watch accepts any history, so a read checks the history before its first change is applied.
        let summary = self.read_summary().await?;
        tokio::select! {
            next_step = self.apply_changes(watcher) => next_step,
            next_step = self.confirm_freshness(summary) => next_step,
        }
    }

    async fn apply_changes(&self, mut watcher: ResumingWatch) -> Result<NextStep, ClientError> {
        while let Some(changes) = watcher.next_from_stream().await? {
            self.state.send_modify(|state| state.apply(&changes));
            self.state.borrow().check_size(self.options.bytes_max)?;
        }
        Ok(NextStep::Resume)
    }

    async fn confirm_freshness(&self, mut summary: PrefixSummary) -> Result<NextStep, ClientError> {
        let lag_max = self.store.client().inner.options.attempt_time_max;
        let mut state = self.state.subscribe();
        while timeout(lag_max, state.wait_for(|state| state.covers(&summary))).await.is_ok() {
            self.state.send_modify(|state| (state.revision, state.confirmed_at) = (state.revision.max(summary.revision), summary.sent_at));
            sleep((self.options.staleness_max / CONFIRMATIONS_PER_BOUND).saturating_sub(now().saturating_sub(summary.sent_at))).await;
            summary = self.read_summary().await?;
        }
        Ok(NextStep::Reload)
    }

    async fn read_summary(&self) -> Result<PrefixSummary, ClientError> {
        let (sent_at, cached_revision) = (now(), self.state.borrow().revision);
        let newest_key_query = RangeQuery {
            limit: 1,
            keys_only: true,
            min_mod_revision: cached_revision.next(),
            sort_target: SortTarget::Mod,
            sort_order: SortOrder::Descend,
            ..self.range.clone()
        };
        let RangeAnswer { revision, kvs, count: key_count, .. } = self.read_range(newest_key_query).await?;
        Ok(PrefixSummary { sent_at, revision, key_count, last_mod_revision: kvs.first().map_or(cached_revision, |kv| kv.mod_revision) })
    }

    /// Performs a strong read, and checks that it belongs to the cache's history.
    async fn read_range(&self, query: RangeQuery) -> Result<RangeAnswer, ClientError> {
        let cached_revision = self.state.borrow().revision;
        let source = self.state.borrow().source.clone().expect("the cache is loaded before it is confirmed");
        let response = source.run_strong_range(query).await?;
        // Early releases name no history.
        if response.revision < cached_revision {
            return Err(history_ended());
        }
        Ok(response)
    }
}

/// Whether the error of a reload would also end the next one.
fn is_permanent(error: &ClientError) -> bool {
    let is_compacted = matches!(error, ClientError::Compacted { .. } | ClientError::Store(KvError::Compacted));
    !(error.is_transient() || is_history_ended(error) || is_compacted)
}

/// A summary of the prefix at one revision.
struct PrefixSummary {
    /// When the cache sent the request.
    sent_at: Duration,
    revision: Revision,
    /// The number of keys.
    key_count: u64,
    /// No key was written after this revision.
    last_mod_revision: Revision,
}

#[derive(Debug, Default)]
struct CacheState {
    entries: BTreeMap<Bytes, Bytes>,
    bytes: usize,
    revision: Revision,
    /// The cache holds every write that was acknowledged before this time.
    confirmed_at: Duration,
    /// The store, bound to the history of the entries.
    source: Option<Store>,
    /// Why all reads fail. Only a reload clears it.
    error: Option<ClientError>,
}

impl CacheState {
    fn history(&self) -> Option<&History> {
        self.source.as_ref()?.client().bound_history()
    }

    /// Applies whole revisions. A confirmation may have skipped revisions whose keys were created and then deleted.
    fn apply(&mut self, changes: &[Change]) {
        let cached_revision = self.revision;
        for change in changes.iter().filter(|change| change.revision > cached_revision) {
            self.set(&change.key, change.value.as_deref());
            self.revision = change.revision;
        }
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let bytes = |value: &[u8]| ENTRY_OVERHEAD_BYTES + key.len() + value.len();
        self.bytes -= self.entries.remove(key).map_or(0, |old| bytes(&old));
        if let Some(value) = value {
            self.bytes += bytes(value);
            // A slice would keep the whole response buffer alive.
            self.entries.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
    }

    /// Whether the cache matches the summary. From revision `last_mod_revision` on, the cache has the summary's version of every key; if
    /// the counts are equal, it has no other keys.
    fn covers(&self, summary: &PrefixSummary) -> bool {
        self.revision >= summary.revision || (self.revision >= summary.last_mod_revision && self.entries.len() as u64 == summary.key_count)
    }

    fn check_size(&self, bytes_max: usize) -> Result<(), ClientError> {
        if self.bytes > bytes_max {
            let message =
                format!("the prefix takes at least {} bytes, and `bytes_max` is {bytes_max}: raise it, or cache fewer keys", self.bytes);
            return Err(ClientError::Options(message));
        }
        Ok(())
    }
}
