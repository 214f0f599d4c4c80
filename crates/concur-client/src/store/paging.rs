//! Reads a range of any size at one revision, in pages that grow.

use crate::{ClientError, Level, Stamped, Store};
use concur_base::{Epoch, ReadOptions};
use concur_kv::{Answer, KeyValue, Query, RangeAnswer, RangeQuery, Revision, SortOrder, SortTarget};
use concur_kv_api::backend::{MISMATCHED_REPLY, SingleStore, at_level, check_history};
use std::time::{Duration, Instant};

/// The size to which a page of one store grows.
pub(crate) const PAGE_BYTES_TARGET: usize = 4 << 20;
/// A grown page may exceed its target by this factor before the member refuses it.
const OVERSHOOT_MAX: usize = 4;
const FIRST_PAGE_KEYS: usize = 1024;
/// A response has room for this many values of the largest size.
const PAGE_KEYS_MIN: usize = 16;
const PAGE_KEYS_MAX: usize = 16_384;
const GROWTH_FACTOR: usize = 8;
/// What a response counts for an entry besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The number of keys to request next. It follows the sizes of the values so far, and the speed of the link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageSize {
    keys: usize,
    /// The size that is requested without a limit in bytes.
    keys_min: usize,
    bytes_target: usize,
}

impl PageSize {
    /// Starts at `keys`, and never falls below it.
    pub(crate) fn at_least(keys: usize, bytes_target: usize) -> Self {
        Self { keys, keys_min: keys, bytes_target }
    }

    pub(crate) fn keys(&self) -> usize {
        self.keys
    }

    /// The limit that the member enforces, because large values may follow small ones.
    pub(crate) fn bytes_max(&self) -> Option<usize> {
        (self.keys > self.keys_min).then_some(OVERSHOOT_MAX * self.bytes_target)
    }

    /// Follows a page whose entries had this mean size. A page that took over half of `attempt_time` does not grow.
    pub(crate) fn adapt(&mut self, entry_bytes: usize, elapsed: Duration, attempt_time: Duration) {
        let time_factor = (attempt_time.div_duration_f64(elapsed) / 2.0).clamp(1.0, GROWTH_FACTOR as f64);
        let keys_in_time = (self.keys as f64 * time_factor) as usize;
        let keys_in_bytes = self.bytes_target / entry_bytes.max(1);
        self.keys = keys_in_time.min(keys_in_bytes).min(PAGE_KEYS_MAX).max(self.keys_min);
    }

    /// Shrinks if the page's size may explain the error. Returns whether to try again.
    pub(crate) fn shrink_after(&mut self, error: &ClientError) -> bool {
        if !matches!(error, ClientError::Refused(_)) || self.keys <= self.keys_min {
            return false;
        }
        self.keys = (self.keys / GROWTH_FACTOR).max(self.keys_min);
        true
    }
}

/// The mean size of the entries of a page.
pub(crate) fn mean_entry_bytes(kvs: &[KeyValue]) -> usize {
    let bytes: usize = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
    ENTRY_OVERHEAD_BYTES + bytes / kvs.len().max(1)
}

/// A `strong` read of one store at the query's revision, or else at that of the first page. The store must keep its history.
pub(crate) struct PagedRead<'a> {
    store: &'a Store,
    /// The rest of the range; `None` after the last page.
    query: Option<RangeQuery>,
    size: PageSize,
    /// The number of keys that the query's limit still allows.
    remaining_keys: usize,
    history: Option<Epoch>,
}

impl<'a> PagedRead<'a> {
    pub(crate) fn new(store: &'a Store, query: RangeQuery) -> Self {
        let remaining_keys = usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let size = PageSize { keys: FIRST_PAGE_KEYS, keys_min: PAGE_KEYS_MIN, bytes_target: PAGE_BYTES_TARGET };
        Self { store, query: Some(query), size, remaining_keys, history: None }
    }

    /// The next page, which names the revision that was read. There is at least one.
    pub(crate) async fn next(&mut self) -> Result<Option<RangeAnswer>, ClientError> {
        let Some(mut query) = self.query.take() else { return Ok(None) };
        let mut page = self.fetch(&query).await?;
        check_history(self.store.namespace_name(), self.history, self.store.latest_history())?;
        self.history = self.history.or(self.store.latest_history());

        if query.revision <= Revision::CURRENT {
            query.revision = page.revision;
        }
        page.revision = query.revision;
        self.remaining_keys = self.remaining_keys.saturating_sub(page.kvs.len());

        let continues = is_pageable(&query) && page.more && self.remaining_keys > 0;
        if let Some(last) = page.kvs.last().filter(|_| continues) {
            if query.sort_order == SortOrder::Descend {
                query.range_end = last.key.clone();
            } else {
                query.key = [&last.key[..], &[0]].concat().into();
            }
            self.query = Some(query);
        }
        Ok(Some(page))
    }

    async fn fetch(&mut self, query: &RangeQuery) -> Result<RangeAnswer, ClientError> {
        if !is_pageable(query) {
            return self.store.run_strong_range(query.clone()).await;
        }
        loop {
            let limit = self.size.keys().min(self.remaining_keys) as i64;
            let sent_at = Instant::now();
            match self.store.read_page(at_level(Level::Strong), RangeQuery { limit, ..query.clone() }, self.size).await {
                Ok(page) => {
                    self.size.adapt(mean_entry_bytes(&page.value.kvs), sent_at.elapsed(), self.store.options().attempt_time_max);
                    return Ok(page.value);
                }
                Err(error) if self.size.shrink_after(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl Store {
    /// Reads a range within the bytes that a page of this size may have.
    pub(crate) async fn read_page(
        &self,
        options: ReadOptions,
        query: RangeQuery,
        size: PageSize,
    ) -> Result<Stamped<RangeAnswer>, ClientError> {
        match self.query_within(options, Query::Range(query), size.bytes_max()).await? {
            Stamped { value: Answer::Range(value), stamp } => Ok(Stamped { value, stamp }),
            _ => Err(MISMATCHED_REPLY),
        }
    }
}

/// Reads all pages of a range.
pub(crate) async fn read_in_pages(store: &Store, query: RangeQuery) -> Result<RangeAnswer, ClientError> {
    let mut pages = PagedRead::new(store, query);
    let mut whole = RangeAnswer::default();
    while let Some(page) = pages.next().await.map_err(|error| store.client().with_name(error))? {
        whole.revision = page.revision;
        // Each page counts the keys from its own start, so the first has the largest count.
        whole.count = whole.count.max(page.count);
        whole.more = page.more;
        whole.kvs.extend(page.kvs);
    }
    Ok(whole)
}

fn is_pageable(query: &RangeQuery) -> bool {
    query.sort_target == SortTarget::Key && !query.is_filtered()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ATTEMPT_TIME: Duration = Duration::from_secs(2);

    fn first_size() -> PageSize {
        PageSize { keys: FIRST_PAGE_KEYS, keys_min: PAGE_KEYS_MIN, bytes_target: PAGE_BYTES_TARGET }
    }

    fn count_pages(key_count: usize, entry_bytes: usize, round_trip: Duration) -> usize {
        let mut size = first_size();
        let mut remaining_keys = key_count;
        let mut page_count = 0;
        while remaining_keys > 0 {
            remaining_keys = remaining_keys.saturating_sub(size.keys());
            size.adapt(entry_bytes, round_trip, ATTEMPT_TIME);
            page_count += 1;
        }
        page_count
    }

    #[test]
    fn distant_client_reads_100_000_keys_in_few_pages() {
        assert_eq!(count_pages(100_000, 100, Duration::from_millis(200)), 8);
        assert_eq!(count_pages(100_000, 600, Duration::from_millis(200)), 16, "these keys fill a cache of the default size");
    }

    #[test]
    fn slow_page_does_not_grow() {
        let mut size = first_size();
        size.adapt(100, Duration::from_millis(1500), ATTEMPT_TIME);
        assert_eq!(size.keys(), FIRST_PAGE_KEYS);
    }

    #[test]
    fn refused_page_shrinks_until_it_needs_no_limit() {
        let mut size = first_size();
        assert!(!size.shrink_after(&ClientError::NotDone("no member".into())));
        while size.shrink_after(&ClientError::Refused("too large".into())) {}
        assert_eq!(size.keys(), PAGE_KEYS_MIN);
        assert_eq!(size.bytes_max(), None);
    }
}
