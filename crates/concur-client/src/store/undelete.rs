//! Undoes a deletion, as a revert per key of its one revision.

mod before_level_9;

use crate::error::ClientError;
use crate::keyspace::router::refused;
use crate::revert::per_key;
use crate::revert::shard::Target;
use crate::store::Store;
use concur_kv::revert::RevertAction;
use concur_kv::{HistoryError, RangeQuery, Revision, check_range};
use concur_kv_api::HistoryFilter;
use concur_kv_api::backend::{HistoryScan, shard_queries};

/// The result of [`Store::undelete`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Undeleted {
    /// The number of keys that were written again.
    pub restored: u64,
    /// The number of keys that were skipped because they have been written since the deletion.
    pub rewritten: u64,
    /// The number of keys that were skipped because they had a lease.
    pub leased: u64,
}

impl Store {
    /// Restores the keys that the [deletion](Self::delete_range) of this range removed at `revision`, which its reply reports. It skips
    /// keys that had a lease, keys that have been written since, and erased keys. A restored key is a new write.
    ///
    /// The keys return in batches. After a failure, a repetition restores the rest.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the history is compacted, or has no such deletion. Below feature level 9, an erasure compacts it too.
    /// Otherwise as for [`txn`](Self::txn).
    pub async fn undelete(&self, key: impl AsRef<[u8]>, range_end: impl AsRef<[u8]>, revision: Revision) -> Result<Undeleted, ClientError> {
        let deletion = RangeQuery { revision, ..RangeQuery::range(key, range_end) };
        if self.client().id_at_history_level().await?.is_none() {
            return self.undelete_before_level_9(deletion).await;
        }
        check_range(&deletion)?;
        if revision <= Revision::EMPTY {
            return Err(no_deletion(revision));
        }

        let filter = HistoryFilter::range(&deletion.key, &deletion.range_end).since(Revision(revision.0 - 1)).until(revision);
        match self.revert_deletion(&filter, revision).await {
            Err(ClientError::History { error: HistoryError::Compacted { .. }, .. }) => Err(history_lost(revision, 0)),
            result => result,
        }
    }

    async fn revert_deletion(&self, filter: &HistoryFilter, revision: Revision) -> Result<Undeleted, ClientError> {
        let shards = Target::Store(self.clone()).open_shards(filter).await?;
        if !self.is_deletion(filter).await? {
            let may_be_erased = shards.iter().any(|shard| shard.has_later_erasure);
            return Err(if may_be_erased { history_lost(revision, 0) } else { no_deletion(revision) });
        }

        let summary = per_key::apply(&shards).await?;
        Ok(Undeleted {
            restored: summary.count(RevertAction::Restore),
            rewritten: summary.count(RevertAction::KeepWrittenSince),
            leased: summary.count(RevertAction::KeepLeased),
        })
    }

    /// Whether the filter's revision has deleted some keys of the range, and left none.
    async fn is_deletion(&self, filter: &HistoryFilter) -> Result<bool, ClientError> {
        let mut queries = shard_queries(self, filter).await?;
        for (_, query) in &mut queries {
            query.changed_only = false;
            query.keys_only = true;
        }

        let mut scan = HistoryScan::new(queries);
        let mut has_deleted = false;
        // A key whose version ends a page has its change in the next one.
        let mut live_key = None;
        while let Some(pages) = scan.next_round(self).await? {
            for history in pages.into_iter().flat_map(|page| page.page.keys) {
                if live_key.as_ref().is_some_and(|key| *key != history.key) {
                    return Ok(false);
                }
                let last_version = history.changes.last().or(history.base.as_ref());
                has_deleted |= last_version.is_some_and(|version| version.version == 0);
                live_key = last_version.filter(|version| version.version > 0).map(|_| history.key.clone());
            }
        }
        Ok(has_deleted && live_key.is_none())
    }
}

fn no_deletion(revision: Revision) -> ClientError {
    refused(format!("revision {revision} did not delete this key or range"))
}

fn history_lost(revision: Revision, restored_count: u64) -> ClientError {
    refused(format!(
        "the history before revision {revision} is compacted or erased, so only a backup can have the keys; {restored_count} were restored"
    ))
}
