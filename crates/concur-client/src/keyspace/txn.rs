//! Splits a keyspace's transaction into one part per shard, and merges the parts' reads.

use super::router::{Router, refused, split};
use crate::error::write_applied;
use crate::store::MISMATCHED_REPLY;
use crate::transaction::read_in_pages;
use crate::{ClientError, ErrorCause, Failure, Transaction, TransactionOutcome};
use bytes::Bytes;
use concur_kv::cross_txn::{CrossError, STORES_MAX, check_part_size, is_large_part};
use concur_kv::keyspace::{KeyspaceMap, RangeMerge, ShardRange};
use concur_kv::{Compare, DeleteRange, Op, OpReply, RangeAnswer, RangeQuery, Revision, SortOrder, Txn};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The result of [`Keyspace::txn`](super::Keyspace::txn).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
#[must_use]
pub struct KeyspaceTxnReply {
    /// Whether the conditions held, so that the transaction was applied.
    pub succeeded: bool,
    /// The result of each read. `None` after a false condition, or if the transaction wrote and its home's reply was lost or too large.
    pub reads: Option<Vec<RangeAnswer>>,
    /// The shards that have not confirmed their parts. Reads below `strong` may not see those yet.
    pub pending: Vec<String>,
}

impl KeyspaceTxnReply {
    pub(super) fn into_read(self) -> Result<RangeAnswer, ClientError> {
        let lost = || write_applied("the write was applied, but its reply was lost or too large");
        self.reads.ok_or_else(lost)?.pop().ok_or(MISMATCHED_REPLY)
    }
}

pub(super) async fn run(router: &Router, txn: &Txn) -> Result<KeyspaceTxnReply, ClientError> {
    check_part_size(txn).map_err(|error| match error {
        CrossError::Store(error) => error.into(),
        CrossError::PartTooLarge => refused(error),
        _ => refused("a keyspace's transaction has conditions, then reads, then writes; only a single shard's can have a failure branch, nesting, a past revision or prev_kv"),
    })?;
    let ranges: Vec<_> =
        txn.compare.iter().map(|compare| (&compare.key, &compare.range_end)).chain(txn.success.iter().map(bounds)).collect();
    loop {
        let attempt = |map: Arc<KeyspaceMap>| async move { Ok((commit(router, map.clone(), txn).await?, map)) };
        let (reply, map) = router.with_confirmed_map(&ranges, attempt).await?;
        let has_written = reply.succeeded && !txn.is_read_only();
        match router.is_current(&map, &ranges).await {
            Ok(true) => return Ok(reply),
            _ if has_written => {
                return Err(write_applied("the write was applied, but may have missed the keys of a route that was added meanwhile"));
            }
            Ok(false) => {}
            Err(error) => return Err(error),
        }
    }
}

async fn commit(router: &Router, map: Arc<KeyspaceMap>, txn: &Txn) -> Result<KeyspaceTxnReply, ClientError> {
    let (shards, parts): (Vec<_>, Vec<_>) = split_txn(&map, txn)?.into_iter().unzip();
    let stores = router.stores(shards.clone()).await?;
    let (reads, pending) = match &stores[..] {
        [] => (Some(Vec::new()), Vec::new()),
        [store] if !is_large_part(&parts[0]) => {
            let reply = match (store.txn(parts[0].clone()).await, &parts[0].compare[..], &parts[0].success[..]) {
                // The range may be too large for one response.
                (Err(ClientError::Refused(_)), [], [Op::Range(range)]) => {
                    let read = RangeAnswer { revision: Revision(0), ..read_in_pages(store, range.clone()).await? };
                    return Ok(KeyspaceTxnReply { succeeded: true, reads: Some(vec![read]), pending: Vec::new() });
                }
                (result, ..) => result?.value,
            };
            if !reply.succeeded {
                return Ok(KeyspaceTxnReply::default());
            }
            let reads = reply.replies.into_iter().filter_map(|reply| if let OpReply::Range(read) = reply { Some(read) } else { None });
            (Some(vec![reads.collect()]), Vec::new())
        }
        _ => {
            let home = txn.success.iter().find_map(|op| if let Op::Put(put) = op { map.shard_of(&put.key) } else { None });
            let home = &stores[shards.iter().position(|shard| Some(shard.as_str()) == home).unwrap_or(0)];
            let transaction = stores.iter().zip(parts).fold(Transaction::new(), |transaction, (store, part)| transaction.part(store, part));
            match transaction.preferred_home(home).commit().await.map_err(explain_limit)? {
                TransactionOutcome::Committed { parts, pending } => (parts.into_iter().map(|part| part.reads).collect(), pending),
                TransactionOutcome::ConditionFailed { .. } => return Ok(KeyspaceTxnReply::default()),
                outcome => return Err(outcome.into_error()),
            }
        }
    };
    Ok(KeyspaceTxnReply { succeeded: true, reads: reads.and_then(|reads| merge_reads(&map, txn, shards, reads)), pending })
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
    ClientError::Refused(Failure::new(failure.cause(), message))
}
