//! Undoes a deletion in a store below feature level 9, which has no guard for a revert. It reads at a revision and replays a watch.

use super::{Undeleted, history_lost, no_deletion};
use crate::Watch;
use crate::error::{ClientError, failure_in};
use crate::store::Store;
use crate::watch::ResumingWatch;
use bytes::Bytes;
use concur_kv::{Compare, KeyValue, KvError, LeaseId, Op, OpReply, Put, RangeQuery, Relation, Revision, Target, Txn};
use concur_kv_api::backend::SingleStore;
use std::collections::HashSet;

/// The number of keys that are read at once. It leaves room for a transaction's nested operations.
const PAGE_KEYS: i64 = 100;
/// The size of a transaction, unless it has only one key.
const BATCH_BYTES_MAX: usize = 256 << 10;

impl Store {
    pub(super) async fn undelete_before_level_9(&self, deletion: RangeQuery) -> Result<Undeleted, ClientError> {
        let revision = deletion.revision;
        let mut counts = Undeleted::default();
        match self.restore_range(deletion, &mut counts).await {
            Err(ClientError::Store(KvError::Compacted) | ClientError::Compacted { .. }) => Err(history_lost(revision, counts.restored)),
            Err(error) if counts.restored > 0 => Err(ClientError::Unknown(failure_in(
                format!("{} keys were restored, and a repetition restores the rest", counts.restored),
                &error,
            ))),
            result => result.map(|()| counts),
        }
    }

    async fn restore_range(&self, deletion: RangeQuery, counts: &mut Undeleted) -> Result<(), ClientError> {
        // Revision 0 would read the current state, and revision 1 is the empty store.
        let previous_revision = Revision(deletion.revision.0.max(2) - 1);
        let mut query = RangeQuery { revision: previous_revision, limit: PAGE_KEYS, ..deletion.clone() };
        let mut page = self.run_strong_range(query.clone()).await?;
        let remaining = self.run_strong_range(RangeQuery { count_only: true, ..deletion.clone() }).await?;
        if page.kvs.is_empty() || remaining.count > 0 {
            return Err(no_deletion(deletion.revision));
        }

        let deleted_again = self.keys_deleted_after(deletion, remaining.revision).await?;
        loop {
            let (leased, mut kvs): (Vec<_>, Vec<_>) = page.kvs.iter().partition(|kv| kv.lease != LeaseId::NONE);
            counts.leased += leased.len() as u64;
            counts.rewritten += kvs.extract_if(.., |kv| deleted_again.contains(&kv.key[..])).count() as u64;

            let largest_bytes = kvs.iter().map(|kv| 3 * kv.key.len() + kv.value.len()).fold(1, usize::max);
            for batch in kvs.chunks((BATCH_BYTES_MAX / largest_bytes).max(1)) {
                let restored = self.put_absent_keys(batch, previous_revision).await?;
                counts.restored += restored;
                counts.rewritten += (batch.len() as u64).saturating_sub(restored);
            }

            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
            query.key = [&last.key[..], &[0]].concat().into();
            page = self.run_strong_range(query.clone()).await?;
        }
    }

    /// The keys of a range that were deleted after its revision. No comparison can tell them from keys that have stayed absent.
    async fn keys_deleted_after(&self, range: RangeQuery, current_revision: Revision) -> Result<HashSet<Vec<u8>>, ClientError> {
        let RangeQuery { key, range_end, revision, .. } = range;
        let watch = Watch::range(key, range_end).starting_at(revision.next());
        let mut watcher = ResumingWatch::open(self.client().clone(), watch).await?;

        let mut keys = HashSet::new();
        while watcher.delivered_revision() < current_revision {
            let changes = watcher.next_or_progress().await?;
            keys.extend(changes.iter().filter(|change| change.value.is_none()).map(|change| change.key.to_vec()));
        }
        Ok(keys)
    }

    /// Writes those of the keys that do not exist, and returns their number. They were read at `revision`.
    async fn put_absent_keys(&self, kvs: &[&KeyValue], revision: Revision) -> Result<u64, ClientError> {
        // This read fails the transaction if an erasure has compacted the history, or covers some of these keys and waits for its purge.
        let range_end = match kvs {
            [_, .., last] => [&last.key[..], &[0]].concat().into(),
            _ => Bytes::new(),
        };
        let guard = kvs
            .first()
            .map(|first| Op::Range(RangeQuery { key: first.key.clone(), range_end, revision, count_only: true, ..RangeQuery::default() }));
        let puts = kvs.iter().map(|kv| {
            let is_absent = Compare { key: kv.key.clone(), range_end: Bytes::new(), relation: Relation::Equal, target: Target::Version(0) };
            let put = Put { key: kv.key.clone(), value: kv.value.clone(), ..Put::default() };
            Op::Txn(Txn { compare: vec![is_absent], success: vec![Op::Put(put)], failure: Vec::new() })
        });
        let success = guard.into_iter().chain(puts).collect();

        let replies = self.run_txn(Txn { success, ..Txn::default() }).await?.value.replies;
        Ok(replies.iter().filter(|reply| matches!(reply, OpReply::Txn(put) if put.succeeded)).count() as u64)
    }
}
