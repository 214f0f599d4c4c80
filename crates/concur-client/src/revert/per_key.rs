//! Plans and applies a revert in batches, of which each store has two in memory.

use super::shard::{Shard, commit};
use crate::ClientError;
use crate::error::failure_in;
use bytes::Bytes;
use concur_kv::HistoryQuery;
use concur_kv::revert::{PerKeyBatch, PerKeyPlanner, RevertSummary};
use concur_kv_api::backend::SingleStore;
use futures_util::future::join;
use futures_util::stream::{FuturesUnordered, StreamExt};

const PARALLEL_SHARDS_MAX: usize = 16;
/// The number of versions that a batch reads at first.
const BATCH_VERSIONS_MAX: u32 = 4096;
/// After a failed guard, a batch shrinks by this factor, so that busy keys cannot fail it for ever.
const SHRINK_FACTOR: u32 = 4;
/// The failures in a row after which a revert gives up. The batch has one key after the first six.
const FAILURES_MAX: u32 = 9;

/// Whether a pass over the keys makes its writes, or only counts them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Count,
    Write,
}

pub(super) async fn plan(shards: &[Shard]) -> Result<RevertSummary, ClientError> {
    let (summary, result) = run_pass(shards, Pass::Count).await;
    result.map(|()| summary)
}

pub(crate) async fn apply(shards: &[Shard]) -> Result<RevertSummary, ClientError> {
    let (summary, result) = run_pass(shards, Pass::Write).await;
    match result {
        Ok(()) => Ok(summary),
        Err(error) if summary.write_count() == 0 => Err(error),
        Err(error) => {
            let progress = format!("{} keys were restored or deleted, and a repetition does the rest", summary.write_count());
            Err(ClientError::Unknown(failure_in(progress, &error)))
        }
    }
}

/// After an error it starts no further shard, and lets the others finish, so that the summary has all that was written.
async fn run_pass(shards: &[Shard], pass: Pass) -> (RevertSummary, Result<(), ClientError>) {
    let mut total = RevertSummary::default();
    let mut first_error: Option<ClientError> = None;
    let mut waiting = shards.iter();
    let mut running = FuturesUnordered::new();
    loop {
        while first_error.is_none()
            && running.len() < PARALLEL_SHARDS_MAX
            && let Some(shard) = waiting.next()
        {
            running.push(summarise_shard(shard, pass));
        }
        let Some((summary, result)) = running.next().await else { return (total, first_error.map_or(Ok(()), Err)) };

        total.merge(summary);
        // An unknown outcome must not hide behind an error which says that nothing was applied.
        if let Err(error) = result
            && (first_error.is_none() || matches!(error, ClientError::Unknown(_)))
        {
            first_error = Some(error);
        }
    }
}

async fn summarise_shard(shard: &Shard, pass: Pass) -> (RevertSummary, Result<(), ClientError>) {
    let mut summary = RevertSummary::default();
    let result = run_shard(shard, pass, &mut summary).await;
    (summary, result)
}

async fn run_shard(shard: &Shard, pass: Pass, summary: &mut RevertSummary) -> Result<(), ClientError> {
    let mut versions_max = BATCH_VERSIONS_MAX;
    let mut failure_count = 0;
    let mut first_key = shard.key.clone();
    let mut batch = read_batch(shard, first_key.clone(), versions_max).await?;
    loop {
        let write = async { if pass == Pass::Write { commit(&[(shard, &batch.part)]).await } else { Ok(true) } };
        let read_ahead = async {
            let Some(next_key) = batch.next_key.clone() else { return Ok(None) };
            read_batch(shard, next_key, versions_max).await.map(Some)
        };
        let (is_written, next_batch) = join(write, read_ahead).await;

        if is_written? {
            summary.merge(batch.summary);
            let Some(next) = batch.next_key.zip(next_batch?) else { return Ok(()) };
            (first_key, batch) = next;
            failure_count = 0;
            versions_max = (2 * versions_max).min(BATCH_VERSIONS_MAX);
        } else if failure_count < FAILURES_MAX {
            failure_count += 1;
            versions_max = (versions_max / SHRINK_FACTOR).max(1);
            batch = read_batch(shard, first_key.clone(), versions_max).await?;
        } else {
            return Err(ClientError::NotDone("keys keep being erased during the revert; repeat it later".into()));
        }
    }
}

async fn read_batch(shard: &Shard, first_key: Bytes, versions_max: u32) -> Result<PerKeyBatch, ClientError> {
    let mut planner = PerKeyPlanner::new(shard.selector.clone());
    let mut query = HistoryQuery { limit: versions_max, ..shard.query(first_key) };
    loop {
        let page = shard.store.run_history(query.clone()).await?.page;
        shard.check_page(&page)?;
        if let Some(batch) = planner.add_page(&page) {
            return Ok(batch);
        }
        // The first key has more versions than a page, so a small limit would only slow its read.
        query.limit = query.limit.saturating_mul(2);
        query.cursor = page.cursor;
    }
}
