//! Reads a range of any size: the keys in parts, and large values only when they are [sent](super::slices).

use super::{kv_error, oversized, reads_all, refused};
use crate::handle::Level;
use crate::handle::store::StoreHandle;
use concur_kv::{Asker, Kv, LazyRange, RangeQuery, Revision, SortTarget};
use std::time::Instant;
use tonic::Status;

/// Keys that are read at once.
const PART_KEYS: usize = 4096;

pub(crate) struct RangeReader<'a> {
    pub(crate) store: &'a StoreHandle,
    pub(crate) asker: &'a Asker,
    pub(crate) deadline: Instant,
}

impl RangeReader<'_> {
    /// The keys of a range. Many are read in parts, all at the revision of the first, so that others have their turn in between.
    pub(crate) async fn read(&self, query: RangeQuery, level: Level) -> Result<LazyRange, Status> {
        let in_order = query.is_in_default_order() && query.sort_target == SortTarget::Key && !query.is_filtered();
        if !in_order || query.count_only || query.limit > 0 || query.range_end.is_empty() {
            return self.part(query, None, level).await;
        }
        let mut range = self.part(query.clone(), Some(PART_KEYS), level).await?;
        let revision = if query.revision > Revision::CURRENT { query.revision } else { range.answer.revision };
        while let (true, Some(last)) = (range.answer.more, range.answer.kvs.last()) {
            let rest = RangeQuery { key: [&last.key[..], &[0]].concat().into(), revision, ..query.clone() };
            match self.part(rest, Some(PART_KEYS), Level::Eventual).await {
                Ok(part) => range.extend(part),
                // It was compacted meanwhile, or revisions are each key's own.
                Err(_) => return self.part(query, None, level).await,
            }
        }
        range.answer.count = range.answer.kvs.len() as u64;
        Ok(range)
    }

    async fn part(&self, query: RangeQuery, keys_max: Option<usize>, level: Level) -> Result<LazyRange, Status> {
        let asker = self.asker.clone();
        let read = move |kv: &Kv| match kv.check_sort_size(&query) {
            Ok(()) => kv.range_lazily_as(&asker, &query, keys_max).map(Ok),
            Err(too_large) => kv.auth().check_read(&asker, &query.key, &query.range_end).map(|()| Err(too_large)),
        };
        self.store.read(level, reads_all(), self.deadline, read).await.map_err(refused)?.map_err(kv_error)?.map_err(oversized)
    }
}
