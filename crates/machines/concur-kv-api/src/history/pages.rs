//! [`HistoryPages`] lists the changes that a filter selects.

use super::filter::{HistoryFilter, check_author_is_visible, shard_queries};
use super::scan::HistoryScan;
use super::shard_page::ShardPage;
use crate::backend::Backend;
use crate::watcher::change;
use crate::{Change, ClientError};
use bytes::Bytes;
use concur_kv::KeyValue;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The changes of a range, page by page. Those of one store or shard are ordered by key, and then by revision.
///
/// An erased version is missing, and a key that was wholly erased has no changes.
#[derive(Debug)]
#[must_use = "the history is read only by `next`"]
pub struct HistoryPages<'a> {
    backend: &'a dyn Backend,
    filter: HistoryFilter,
    /// `None` before the first call.
    scan: Option<HistoryScan>,
    /// Each shard's last version so far, because its key may continue on the next page.
    last_versions: BTreeMap<String, KeyValue>,
    start_time: Option<SystemTime>,
}

impl HistoryPages<'_> {
    /// The next changes, each with its previous value; `None` after the last. Dropping the future loses no change.
    ///
    /// # Errors
    ///
    /// [`ClientError::History`] if a point is older than the retained history, or is a time that a wrong clock has made ambiguous. A
    /// namespace that is ordered per key has no history. After a [transient](ClientError::is_transient) error, calling again retries.
    pub async fn next(&mut self) -> Result<Option<Vec<Change>>, ClientError> {
        loop {
            let scan = match &mut self.scan {
                Some(scan) => scan,
                unopened => {
                    let queries = shard_queries(self.backend, &self.filter).await?;
                    unopened.insert(HistoryScan::new(queries).within_cursors_of(&self.filter))
                }
            };
            let Some(pages) = scan.next_round(self.backend).await? else { return Ok(None) };

            let mut changes = Vec::new();
            for page in pages {
                check_author_is_visible(self.filter.author.as_ref(), &page.page)?;
                self.add_changes(page, &mut changes);
            }
            if !changes.is_empty() {
                return Ok(Some(changes));
            }
        }
    }

    /// The time since which the history of all shards is retained, once they have been read. It is `None` if no change is missing, or
    /// none has a time.
    pub fn start_time(&self) -> Option<SystemTime> {
        self.start_time
    }

    fn add_changes(&mut self, ShardPage { shard, page, .. }: ShardPage, changes: &mut Vec<Change>) {
        let oldest_ms = page.oldest_ms.filter(|_| !page.is_complete);
        self.start_time = self.start_time.max(oldest_ms.and_then(|time_ms| UNIX_EPOCH.checked_add(Duration::from_millis(time_ms))));

        let namespace = Arc::from(shard.as_str());
        let mut last_version = self.last_versions.remove(&shard);
        for history in page.keys {
            last_version = history.base.or(last_version.filter(|last| last.key == history.key));
            for version in history.changes {
                let index = page.revisions.binary_search_by_key(&version.mod_revision, |info| info.revision);
                let info = index.ok().map(|index| &page.revisions[index]);
                if self.filter.author.as_ref().is_none_or(|author| info.is_some_and(|info| info.author == *author)) {
                    let value = (version.version > 0).then(|| version.value.clone());
                    let previous = last_version.as_ref().map_or_else(Bytes::new, |last| last.value.clone());
                    changes.push(change(&namespace, version.mod_revision, history.key.clone(), value, previous, false, info));
                }
                last_version = Some(version);
            }
        }
        if let Some(version) = last_version.filter(|_| !page.cursor.is_empty()) {
            self.last_versions.insert(shard, version);
        }
    }
}

/// Begins to list changes.
pub fn history(backend: &dyn Backend, filter: HistoryFilter) -> HistoryPages<'_> {
    HistoryPages { backend, filter, scan: None, last_versions: BTreeMap::new(), start_time: None }
}
