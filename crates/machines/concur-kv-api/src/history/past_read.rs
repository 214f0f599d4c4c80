//! Reads a range at a point in its history.

use super::filter::{HistoryFilter, HistoryPoint, shard_queries};
use super::scan::HistoryScan;
use super::shard_page::ShardPage;
use crate::backend::{Backend, advance_cursor, listing};
use crate::{ClientError, Listing, Stamp};
use concur_base::{ErrorCause, Level};
use concur_kv::keyspace::WatchCursor;
use concur_kv::{KeyHistory, KeyValue, RangeAnswer, RangeQuery, SortOrder};

/// Also returns the stamp of the last page, unless the range meets no shard.
pub(crate) async fn read_at(
    backend: &dyn Backend,
    level: Option<Level>,
    range: RangeQuery,
    point: HistoryPoint,
) -> Result<(Listing, Option<Stamp>), ClientError> {
    let is_time = matches!(point, HistoryPoint::Time(_));
    let filter = HistoryFilter::range(&range.key, &range.range_end).since(point.clone()).until(point);
    let mut queries = shard_queries(backend, &filter).await?;

    let is_one_store = queries.len() == 1;
    let is_atomic = !is_time || queries.len() <= 1;
    if !is_atomic && level.is_none_or(|level| level == Level::Strong) {
        let reason = "each shard finds a time by its own clock, so the keys could show half of a transaction; \
            to accept that, read at the level `eventual` (--level eventual)";
        return Err(ClientError::Refused(reason.into()));
    }
    for (_, query) in &mut queries {
        query.changed_only = false;
        query.keys_only = range.keys_only || range.count_only;
    }

    let mut scan = HistoryScan::new(queries).within_cursors_of(&filter);
    let mut answer = RangeAnswer::default();
    let mut cursor = WatchCursor::default();
    let mut last_stamp = None;
    while let Some(pages) = scan.next_round(backend).await? {
        for ShardPage { shard, page, stamp, history } in pages {
            advance_cursor(&mut cursor, &shard, page.to, history);
            last_stamp = Some(stamp);
            if is_one_store {
                answer.revision = page.to;
            }
            add_versions(&mut answer, page.keys, &range)?;
        }
        // The count needs every page, but the memory need not.
        if range.limit > 0 {
            sort_and_limit(&mut answer, &range);
        }
    }
    sort_and_limit(&mut answer, &range);
    Ok((listing(answer, if is_atomic { Level::Strong } else { Level::Eventual }, cursor), last_stamp))
}

fn add_versions(answer: &mut RangeAnswer, keys: Vec<KeyHistory>, range: &RangeQuery) -> Result<(), ClientError> {
    for KeyHistory { key, base, has_erased_versions, .. } in keys {
        if has_erased_versions {
            let reason = format!("the history of `{}` is erased, so its value at that point is unknown", key.escape_ascii());
            return Err(ClientError::Refused(crate::Failure::new(ErrorCause::Compacted, reason)));
        }
        if let Some(version) = base {
            answer.count += 1;
            answer.kvs.extend((!range.count_only).then_some(version));
        }
    }
    Ok(())
}

fn sort_and_limit(answer: &mut RangeAnswer, range: &RangeQuery) {
    let is_descending = range.sort_order == SortOrder::Descend;
    answer.kvs.sort_by(|a: &KeyValue, b| if is_descending { b.key.cmp(&a.key) } else { a.key.cmp(&b.key) });
    if let Ok(limit @ 1..) = usize::try_from(range.limit) {
        answer.more |= answer.kvs.len() > limit;
        answer.kvs.truncate(limit);
    }
}
