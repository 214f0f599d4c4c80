//! Reads a range of any size at one revision.

use crate::{ClientError, Store};
use concur_kv::{RangeAnswer, RangeQuery, Revision, SortOrder, SortTarget};
use concur_kv_api::backend::{SingleStore, check_history};

const FIRST_PAGE_KEYS: usize = 16;
const PAGE_KEYS_MAX: usize = 10_000;
const PAGE_BYTES_TARGET: usize = 1 << 20;

/// Reads at the query's revision, or else at that of the first page. The store must keep its history.
pub(crate) async fn read_in_pages(store: &Store, mut query: RangeQuery) -> Result<RangeAnswer, ClientError> {
    let keys_max = usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let is_paged = query.sort_target == SortTarget::Key && !query.is_filtered();
    let (client, mut history, mut page_keys, mut whole) = (store.client(), None, FIRST_PAGE_KEYS, RangeAnswer::default());
    loop {
        let limit = if is_paged { page_keys.min(keys_max - whole.kvs.len()) as i64 } else { query.limit };
        let page = match store.run_strong_range(RangeQuery { limit, ..query.clone() }).await {
            // Large values may follow small ones.
            Err(ClientError::Refused(_)) if page_keys > FIRST_PAGE_KEYS => {
                page_keys = FIRST_PAGE_KEYS;
                continue;
            }
            result => result.map_err(|error| client.with_name(error))?,
        };
        if whole.kvs.is_empty() {
            query.revision = if query.revision > Revision::CURRENT { query.revision } else { page.revision };
            (whole.revision, whole.count, history) = (query.revision, page.count, store.latest_history());
        }
        check_history(client.namespace(), history, store.latest_history())?;

        let page_bytes: usize = page.kvs.iter().map(|entry| entry.key.len() + entry.value.len()).sum();
        page_keys = (page_keys * PAGE_BYTES_TARGET / page_bytes.max(1)).clamp(1, PAGE_KEYS_MAX.min(4 * page_keys));
        let last_key = page.kvs.last().map(|last| last.key.clone());
        whole.kvs.extend(page.kvs);
        match last_key.filter(|_| is_paged && page.more && whole.kvs.len() < keys_max) {
            Some(last) if query.sort_order == SortOrder::Descend => query.range_end = last,
            Some(last) => query.key = [&last[..], &[0]].concat().into(),
            None => return Ok(RangeAnswer { more: page.more, ..whole }),
        }
    }
}
