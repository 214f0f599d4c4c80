//! [`Shard`] is a revert's selection in one store, with its times resolved to revisions.

use crate::keyspace::router::try_join_history;
use crate::transaction::{TransactionOutcome, commit_guarded};
use crate::{Client, ClientError, Keyspace, Store};
use bytes::Bytes;
use concur_kv::cross_txn::StoreId;
use concur_kv::revert::{ChangeSelector, RevertPart};
use concur_kv::{HistoryBound, HistoryPage, HistoryQuery, Revision};
use concur_kv_api::HistoryFilter;
use concur_kv_api::backend::{Backend, HistoryScan, MISMATCHED_REPLY, SingleStore, check_author_is_visible, shard_queries};
use concur_kv_api::error::history_unsupported;
use futures_util::future::try_join;

/// What a revert changes.
#[derive(Debug)]
pub(crate) enum Target {
    Store(Store),
    Keyspace(Keyspace),
}

/// One store's share of a revert. Its revisions are fixed, so a later plan never selects more than the first.
#[derive(Debug, Clone)]
pub(crate) struct Shard {
    pub(super) store: Store,
    /// The store's history from before the first read. A restore ends it, and so fails every write of the revert.
    id: StoreId,
    pub(super) key: Bytes,
    range_end: Bytes,
    /// The revision to which the keys return.
    from: Revision,
    pub(super) selector: ChangeSelector,
    /// Whether any key of the store was erased after `from`.
    pub(crate) has_later_erasure: bool,
}

impl Target {
    pub(super) fn backend(&self) -> &dyn Backend {
        match self {
            Self::Store(store) => store,
            Self::Keyspace(keyspace) => keyspace,
        }
    }

    pub(crate) async fn open_shards(&self, filter: &HistoryFilter) -> Result<Vec<Shard>, ClientError> {
        let queries = shard_queries(self.backend(), filter).await?;
        let stores = match self {
            Self::Store(store) => vec![store.clone()],
            Self::Keyspace(keyspace) => keyspace.router.stores(queries.iter().map(|(shard, _)| shard.clone()).collect()).await?,
        };
        let calls = stores.into_iter().zip(queries).map(|(store, (_, query))| Shard::open(store, query, filter.clone()));
        try_join_history(calls.collect()).await
    }

    /// The stores that may have parts of the target's transactions. A store has none to ask, because it cannot undo the other parts.
    pub(super) async fn transaction_scope(&self) -> Result<Vec<String>, ClientError> {
        let Self::Keyspace(keyspace) = self else { return Ok(Vec::new()) };
        let unbounded = Bytes::from_static(&[0]);
        let shares = keyspace.split_range(unbounded.clone(), unbounded).await?;
        Ok(shares.into_iter().map(|share| share.shard).collect())
    }
}

impl Shard {
    async fn open(store: Store, query: HistoryQuery, filter: HistoryFilter) -> Result<Self, ClientError> {
        let name = store.namespace_name();
        let id = store.client().id_at_history_level().await?.ok_or_else(|| history_unsupported(name))?;

        let (since, until) = try_join(resolve(&store, &query, query.from, &filter), resolve(&store, &query, query.to, &filter)).await?;
        check_author_is_visible(filter.author.as_ref(), &since)?;

        let HistoryQuery { key, range_end, .. } = query;
        let selector = ChangeSelector { until: until.to, author: filter.author };
        Ok(Self { store, id, key, range_end, from: since.to, selector, has_later_erasure: since.has_later_erasure })
    }

    /// The query for the changes up to the present, from a key on. Those after the selection decide what is kept.
    pub(super) fn query(&self, first_key: Bytes) -> HistoryQuery {
        let (range_end, from) = (self.range_end.clone(), HistoryBound::Revision(self.from));
        HistoryQuery { key: first_key, range_end, from, to: HistoryBound::Latest, changed_only: true, ..HistoryQuery::default() }
    }

    /// Fails if the caller has lost the right to see authors, which would make every change look like another author's.
    pub(super) fn check_page(&self, page: &HistoryPage) -> Result<(), ClientError> {
        check_author_is_visible(self.selector.author.as_ref(), page)
    }
}

/// Finds the revision of a bound, and returns the page that names it.
async fn resolve(store: &Store, range: &HistoryQuery, bound: HistoryBound, filter: &HistoryFilter) -> Result<HistoryPage, ClientError> {
    let query = HistoryQuery { from: bound, to: bound, ..range.clone() };
    let mut scan = HistoryScan::new(vec![(store.namespace_name().into(), query)]).within_cursors_of(filter);
    let first_page = scan.next_round(store).await?.and_then(|mut pages| pages.pop()).ok_or(MISMATCHED_REPLY)?;
    if matches!(bound, HistoryBound::TimeMs(_)) {
        // The pages have no changes, but each checks that the time is unambiguous for its keys.
        while scan.next_round(store).await?.is_some() {}
    }
    Ok(first_page.page)
}

/// Commits the parts as one transaction. Returns false if a guard has failed, and nothing was written.
pub(super) async fn commit(parts: &[(&Shard, &RevertPart)]) -> Result<bool, ClientError> {
    let to_guarded =
        |(shard, part): &(&Shard, &RevertPart)| -> (Client, _) { (shard.store.client().clone(), part.to_guarded_txn(shard.id)) };
    let guarded_parts = Vec::from_iter(parts.iter().filter(|(_, part)| !part.is_empty()).map(to_guarded));
    if guarded_parts.is_empty() {
        return Ok(true);
    }
    match commit_guarded(guarded_parts).await? {
        TransactionOutcome::Committed { .. } => Ok(true),
        TransactionOutcome::ConditionFailed { .. } => Ok(false),
        outcome => Err(outcome.into_error()),
    }
}
