//! `RangeMerge` reads a range across shards in key order, one parallel round per page.

use super::map::{KeyspaceMap, RoutingError, ShardRange};
use super::watch_cursor::WatchCursor;
use crate::{KeyValue, RangeAnswer, RangeQuery, Revision, SortOrder, SortTarget};
use concur_base::helpers::CollectMap;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// A paged read across shards. Each shard keeps the revision of its first page, but the shards share no instant.
///
/// Until it [is done](Self::is_done), send its [requests](Self::requests), [accept](Self::accept) one response to each, and
/// [take a page](Self::take_page).
#[derive(Debug, Clone)]
pub struct RangeMerge {
    shards: BTreeMap<String, ShardScan>,
    is_descending: bool,
    page_keys: usize,
    /// The number of keys that the query's limit still allows.
    remaining_keys: usize,
    count: u64,
}

#[derive(Debug, Clone)]
struct ShardScan {
    /// The range that is left to fetch. It has a revision after the first response.
    query: RangeQuery,
    has_more: bool,
    buffer: Vec<KeyValue>,
}

impl RangeMerge {
    /// Starts a read that buffers at most `page_keys` keys per shard.
    ///
    /// # Errors
    ///
    /// [`RoutingError::UnsupportedQuery`] if the query names a revision, or is not sorted by key.
    pub fn new(map: &KeyspaceMap, query: &RangeQuery, page_keys: usize) -> Result<Self, RoutingError> {
        if query.sort_target != SortTarget::Key || query.revision > Revision::CURRENT || query.is_filtered() {
            return Err(RoutingError::UnsupportedQuery);
        }
        let start_scan = |ShardRange { shard, key, range_end }| {
            let query = RangeQuery { key, range_end, revision: Revision::CURRENT, ..query.clone() };
            (shard, ShardScan { query, has_more: true, buffer: Vec::new() })
        };
        Ok(Self {
            shards: map.split(&query.key, &query.range_end).into_iter().map(start_scan).collect_map(),
            is_descending: query.sort_order == SortOrder::Descend,
            page_keys: page_keys.clamp(1, i32::MAX as usize),
            remaining_keys: usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX),
            count: 0,
        })
    }

    /// Changes the number of keys per shard for the following requests.
    pub fn set_page_keys(&mut self, page_keys: usize) {
        self.page_keys = page_keys.clamp(1, i32::MAX as usize);
    }

    /// The queries for the next page, each with its shard. They refill the buffers that are at least half empty.
    pub fn requests(&self) -> Vec<(String, RangeQuery)> {
        let capacity = self.page_keys.min(self.remaining_keys);
        let scans = self.shards.iter().filter(|(_, scan)| capacity > 0 && scan.has_more && scan.buffer.len() <= capacity / 2);
        scans
            .map(|(shard, scan)| (shard.clone(), RangeQuery { limit: (capacity - scan.buffer.len()) as i64, ..scan.query.clone() }))
            .collect()
    }

    /// Adds a shard's response to its request.
    pub fn accept(&mut self, shard: &str, answer: RangeAnswer) {
        let Some(scan) = self.shards.get_mut(shard) else { return };
        if scan.query.revision == Revision::CURRENT {
            (scan.query.revision, self.count) = (answer.revision, self.count.saturating_add(answer.count));
        }
        match answer.kvs.last().filter(|_| answer.more) {
            Some(last) if self.is_descending => scan.query.range_end = last.key.clone(),
            Some(last) => scan.query.key = [&last.key[..], &[0]].concat().into(),
            None => scan.has_more = false,
        }
        scan.buffer.extend(answer.kvs);
    }

    /// Removes the keys that no later response can precede, in order.
    pub fn take_page(&mut self) -> Vec<KeyValue> {
        let is_descending = self.is_descending;
        let compare = |a: &KeyValue, b: &KeyValue| if is_descending { b.key.cmp(&a.key) } else { a.key.cmp(&b.key) };
        let unfinished = self.shards.values().filter(|scan| scan.has_more);
        let Some(last_keys) = unfinished.map(|scan| scan.buffer.last()).collect::<Option<Vec<_>>>() else { return Vec::new() };
        let frontier = last_keys.into_iter().min_by(|a, b| compare(a, b)).cloned();
        let mut page = Vec::new();
        for ShardScan { buffer, .. } in self.shards.values() {
            page.extend(
                buffer.iter().take_while(|kv| frontier.as_ref().is_none_or(|last| compare(kv, last) != Ordering::Greater)).cloned(),
            );
        }
        page.sort_by(compare);
        page.truncate(self.remaining_keys);
        self.remaining_keys -= page.len();
        if let Some(last) = page.last() {
            self.shards.values_mut().for_each(|scan| scan.buffer.retain(|kv| compare(kv, last) == Ordering::Greater));
        }
        page
    }

    /// Whether the pages have reached the end of the range, or the query's limit.
    pub fn is_done(&self) -> bool {
        self.remaining_keys == 0 || !self.has_more()
    }

    /// Whether the range may have keys beyond the pages taken.
    pub fn has_more(&self) -> bool {
        self.shards.values().any(|scan| scan.has_more || !scan.buffer.is_empty())
    }

    /// The number of keys in the range, ignoring the limit. It is complete after the first round.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The revision at which a shard is read. It is known after the first round.
    pub fn revision_of(&self, shard: &str) -> Option<Revision> {
        self.shards.get(shard).map(|scan| scan.query.revision)
    }

    /// The position from which a watch delivers exactly the changes after this read. It is complete after the first round.
    pub fn cursor(&self) -> WatchCursor {
        let mut cursor = WatchCursor::default();
        self.shards.iter().for_each(|(shard, scan)| cursor.advance(shard, scan.query.revision));
        cursor
    }
}
