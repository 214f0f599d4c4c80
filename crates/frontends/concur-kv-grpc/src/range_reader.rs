//! `RangeReader` reads a range without a size limit: keys in batches, and large values only when they are [sent](crate::chunked_body).

use crate::range_budget::RangeCharge;
use crate::status::{kv_error_status, oversized_status, rejection_status};
use crate::transactions::cross_error_status;
use bytes::Bytes;
use concur_base::StateMachine;
use concur_kv::{Account, Kv, LazyRange, RangeQuery, Revision, SortTarget};
use concur_kv_service::StoreHandle;
use concur_node::handle::Level;
use futures_util::{FutureExt, TryFutureExt};
use std::time::Instant;
use tonic::{Code, Status};

/// The number of keys in the first batch, and in each further one.
const FIRST_BATCH_KEYS: usize = 512;
const BATCH_KEYS: usize = 2048;

/// Reads ranges on behalf of one request.
#[derive(Debug, Clone, Copy)]
pub struct RangeReader<'a> {
    /// The store.
    pub store: &'a StoreHandle,
    /// The user.
    pub account: &'a Account,
    /// When the client stops waiting.
    pub deadline: Instant,
}

impl RangeReader<'_> {
    /// Reads a range. A long one is read in batches at the first batch's revision, so that other requests can run in between.
    /// Long ranges take turns for their batches, so that many of them delay other requests no more than a few.
    ///
    /// With per-key order, a strong read must follow a committed query of the same range. It fails if that has been locked since.
    pub fn read(self, query: RangeQuery, level: Level) -> impl Future<Output = Result<LazyRange, Status>> {
        let is_in_key_order = query.is_in_default_order() && query.sort_target == SortTarget::Key && !query.is_filtered();
        // With per-key ordering, no revision keeps the batches consistent.
        if !is_in_key_order || self.store.serving_state().is_per_key() || query.count_only || query.limit > 0 || query.range_end.is_empty()
        {
            return self.read_whole(query, level).left_future();
        }
        // Boxed, so that the future of every read stays small.
        Box::pin(self.read_in_batches(query, level)).right_future()
    }

    fn read_whole(self, query: RangeQuery, level: Level) -> impl Future<Output = Result<LazyRange, Status>> {
        self.read_batch(query, None, level, RangeCharge::default()).map_ok(|(range, _)| range)
    }

    async fn read_in_batches(self, query: RangeQuery, level: Level) -> Result<LazyRange, Status> {
        let (mut range, mut charge) = self.read_batch(query.clone(), Some(FIRST_BATCH_KEYS), level, RangeCharge::default()).await?;
        let revision = if query.revision > Revision::CURRENT { query.revision } else { range.answer.revision };
        let mut batches: Vec<LazyRange> = Vec::new();
        while let Some(key) = next_key(batches.last().unwrap_or(&range)) {
            let next_query = RangeQuery { key, revision, ..query.clone() };
            let _permit = self.store.scan_permit(self.deadline).await.map_err(rejection_status)?;
            match self.read_batch(next_query, Some(BATCH_KEYS), Level::Eventual, charge).await {
                Ok((batch, total_charge)) => {
                    batches.push(batch);
                    charge = total_charge;
                }
                Err(status) if matches!(status.code(), Code::ResourceExhausted | Code::Unavailable) => return Err(status),
                // The revision was compacted meanwhile. Fall back to a single read.
                Err(_) => return self.read_whole(query, level).await,
            }
        }
        // Growing the list while reading would copy all of it in one poll.
        range.answer.kvs.reserve_exact(batches.iter().map(|batch| batch.answer.kvs.len()).sum());
        for (index, batch) in batches.into_iter().enumerate() {
            if index > 0 {
                tokio::task::yield_now().await;
            }
            range.extend(batch);
        }
        range.answer.count = range.answer.kvs.len() as u64;
        Ok(range)
    }

    /// Reads a batch, and adds it to `charge`.
    fn read_batch(
        self,
        query: RangeQuery,
        keys_max: Option<usize>,
        level: Level,
        mut charge: RangeCharge,
    ) -> impl Future<Output = Result<(LazyRange, RangeCharge), Status>> {
        let (account, footprint) = (self.account.clone(), query.footprint());
        let checks_locks = level == Level::Strong && self.store.serving_state().is_per_key();
        let level = if checks_locks { Level::Eventual } else { level };
        // The store's thread checks the budget, because it may answer many reads before their tasks run.
        let read_range = move |kv: &Kv| {
            if checks_locks && kv.locks().is_some_and(|locks| locks.is_locked(&query.footprint())) {
                return Err(Status::unavailable("a transaction has locked the range; retry"));
            }
            if let Err(oversized) = kv.check_sort_size(&query) {
                kv.auth().check_read(&account, &query.key, &query.range_end).map_err(kv_error_status)?;
                return Err(oversized_status(oversized));
            }
            let range = kv.lazy_range_as(&account, &query, keys_max).map_err(kv_error_status)?;
            if query.revision <= Revision::CURRENT {
                kv.check_not_moved().map_err(cross_error_status)?;
            }
            charge.add(&range);
            charge.check().map(|()| (range, charge))
        };
        self.store.read(level, footprint, self.deadline, read_range).map(|result| result.map_err(rejection_status)?)
    }
}

/// The first key of the batch after this one, if there is one.
fn next_key(batch: &LazyRange) -> Option<Bytes> {
    batch.answer.kvs.last().filter(|_| batch.answer.more).map(|kv| [&kv.key[..], &[0]].concat().into())
}
