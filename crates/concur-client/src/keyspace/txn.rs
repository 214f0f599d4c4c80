//! Splits a keyspace's transaction into one part per shard, and merges the parts' reads.

use super::router::{Router, refused, split};
use crate::error::write_applied;
use crate::store::paging::read_in_pages;
use crate::{ClientError, ErrorCause, Failure, Transaction, TransactionOutcome};
use bytes::Bytes;
use concur_base::Remedy;
use concur_kv::cross_txn::{CrossError, STORES_MAX, check_part_size, is_large_part};
use concur_kv::keyspace::{KeyspaceMap, RangeMerge, ShardRange, WatchCursor};
use concur_kv::{Compare, DeleteRange, Op, RangeAnswer, RangeQuery, Revision, SortOrder, Txn};
use concur_kv_api::TxnResult;
use concur_kv_api::backend::{SingleStore, advance_cursor, reads_of, txn_result};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Also returns the position of the reads, which is exact if the transaction has no writes.
pub(super) async fn run(router: &Router, txn: &Txn) -> Result<(TxnResult, WatchCursor), ClientError> {
    check_part_size(txn).map_err(|error| match error {
        CrossError::Store(error) => error.into(),
        CrossError::PartTooLarge => refused(error),
        _ => refused("a keyspace's transaction has conditions, then reads, then writes; for a failure branch, nesting, a past revision or prev_kv, send it to the store of one shard"),
    })?;
    let ranges: Vec<_> =
        txn.compare.iter().map(|compare| (&compare.key, &compare.range_end)).chain(txn.success.iter().map(bounds)).collect();
    loop {
        let attempt = |map: Arc<KeyspaceMap>| async move { Ok((commit(router, map.clone(), txn).await?, map)) };
        let ((result, cursor), map) = router.with_confirmed_map(&ranges, attempt).await?;
        let has_written = result.succeeded && !txn.is_read_only();
        match router.is_current(&map, &ranges).await {
            Ok(true) => return Ok((result, cursor)),
            _ if has_written => {
                return Err(write_applied("the write was applied, but may have missed the keys of a route that was added meanwhile"));
            }
            Ok(false) => {}
            Err(error) => return Err(error),
        }
    }
}

async fn commit(router: &Router, map: Arc<KeyspaceMap>, txn: &Txn) -> Result<(TxnResult, WatchCursor), ClientError> {
    let condition_failed = || (txn_result(false, Revision(0), Some(Vec::new())), WatchCursor::default());
    let (shards, parts): (Vec<_>, Vec<_>) = split_txn(&map, txn)?.into_iter().unzip();
    let stores = router.stores(shards.clone()).await?;
    let (reads, pending) = match &stores[..] {
        [] => (Some(Vec::new()), Vec::new()),
        [store] if !is_large_part(&parts[0]) => {
            let reads = match (store.run_txn(parts[0].clone()).await, &parts[0].compare[..], &parts[0].success[..]) {
                // The range may be too large for one response.
                (Err(ClientError::Refused(_)), [], [Op::Range(range)]) => vec![read_in_pages(store, range.clone()).await?],
                (Ok(reply), ..) if !reply.value.succeeded => return Ok(condition_failed()),
                (result, ..) => reads_of(result?.value.replies),
            };
            (Some(vec![reads]), Vec::new())
        }
        _ => {
            let home = txn.success.iter().find_map(|op| if let Op::Put(put) = op { map.shard_of(&put.key) } else { None });
            let home = &stores[shards.iter().position(|shard| Some(shard.as_str()) == home).unwrap_or(0)];
            let transaction = stores.iter().zip(parts).fold(Transaction::new(), |transaction, (store, part)| transaction.part(store, part));
            match transaction.preferred_home(home).commit().await.map_err(explain_limit)? {
                TransactionOutcome::Committed { parts, pending } => (parts.into_iter().map(|part| part.reads).collect(), pending),
                TransactionOutcome::ConditionFailed { .. } => return Ok(condition_failed()),
                outcome => return Err(outcome.into_error()),
            }
        }
    };

    let mut cursor = WatchCursor::default();
    for (store, shard_reads) in stores.iter().zip(reads.iter().flatten()) {
        if let Some(read) = shard_reads.first() {
            advance_cursor(&mut cursor, store.namespace_name(), read.revision, store.latest_history());
        }
    }
    let mut result = txn_result(true, Revision(0), reads.and_then(|reads| merge_reads(&map, txn, shards, reads)));
    result.pending = pending;
    Ok((result, cursor))
}

fn split_txn(map: &KeyspaceMap, txn: &Txn) -> Result<BTreeMap<String, Txn>, ClientError> {
    let mut parts = BTreeMap::<_, Txn>::new();
    for compare in &txn.compare {
        // A shard without a key of the range would compare an absent key instead.
        let Ok([ShardRange { shard, key, range_end }]) = <[_; 1]>::try_from(split(map, &compare.key, &compare.range_end)?) else {
            return Err(refused("a condition must name a single key, or a range within one {tag}"));
        };
        parts.entry(shard).or_default().compare.push(Compare { key, range_end, ..compare.clone() });
    }
    for op in &txn.success {
        if let Op::Range(range) = op {
            RangeMerge::new(map, range, 1).map_err(refused)?;
        }
        let (key, range_end) = bounds(op);
        for ShardRange { shard, key, range_end } in split(map, key, range_end)? {
            parts.entry(shard).or_default().success.push(match op.clone() {
                Op::Range(range) => Op::Range(RangeQuery { key, range_end, ..range }),
                Op::DeleteRange(delete) => Op::DeleteRange(DeleteRange { key, range_end, ..delete }),
                op => op,
            });
        }
        if parts.len() > STORES_MAX {
            return Err(refused(format!("an atomic request may span at most {STORES_MAX} shards; use one route at a time")));
        }
    }
    Ok(parts)
}

fn merge_reads(map: &KeyspaceMap, txn: &Txn, shards: Vec<String>, reads: Vec<Vec<RangeAnswer>>) -> Option<Vec<RangeAnswer>> {
    let mut answers: BTreeMap<_, _> = shards.into_iter().zip(reads.into_iter().map(Vec::into_iter)).collect();
    let merge = |range: &RangeQuery| {
        let mut merged = RangeAnswer::default();
        for share in map.split(&range.key, &range.range_end) {
            let answer = answers.get_mut(&share.shard)?.next()?;
            merged.kvs.extend(answer.kvs);
            merged.count += answer.count;
            merged.more |= answer.more;
        }
        merged.kvs.sort_by(|a, b| if range.sort_order == SortOrder::Descend { b.key.cmp(&a.key) } else { a.key.cmp(&b.key) });
        if let Ok(limit @ 1..) = usize::try_from(range.limit) {
            merged.more |= merged.kvs.len() > limit;
            merged.kvs.truncate(limit);
        }
        Some(merged)
    };
    txn.success.iter().filter_map(|op| if let Op::Range(range) = op { Some(range) } else { None }).map(merge).collect()
}

fn bounds(op: &Op) -> (&Bytes, &Bytes) {
    static EMPTY: Bytes = Bytes::new();
    match op {
        Op::Range(RangeQuery { key, range_end, .. }) | Op::DeleteRange(DeleteRange { key, range_end, .. }) => (key, range_end),
        Op::Put(put) => (&put.key, &EMPTY),
        Op::Txn(_) => (&EMPTY, &EMPTY),
    }
}

/// Gives the limits of a part the remedies that a keyspace has.
fn explain_limit(error: ClientError) -> ClientError {
    let ClientError::Refused(failure) = &error else { return error };
    let message = match failure.cause() {
        ErrorCause::TooManyDeletes => format!("{failure}, or delete per shard (--per-shard)"),
        ErrorCause::LeasedKey => "an atomic request across shards may touch leased keys in only one shard; below feature level 6, read without --atomic; or delete with --per-shard".into(),
        _ => return error,
    };
    ClientError::Refused(Failure::new(failure.cause(), Remedy::DeletePerShard.with(message)))
}
