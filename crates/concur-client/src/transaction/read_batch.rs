//! Reads several keys of one store in one request, for [`TransactionView::get_many`].

use super::ticket::Ticket;
use super::view::{Source, TransactionView};
use crate::{Client, ClientError, Level, ReadOptions, Store};
use bytes::Bytes;
use concur_kv::{Answer, Op, OpReply, Ordering, Query, RangeQuery, TXN_OPS_MAX, Txn};
use concur_kv_api::backend::MISMATCHED_REPLY;
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};

/// A store that is ordered per key logs a read of several keys, which costs more than a few reads.
const PER_KEY_BATCH_MIN: usize = 8;
/// Larger values are better read singly, because a member streams those answers.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// A batch of longer keys might exceed the size of a message, which looks like overload.
const KEY_BYTES_MAX: usize = 2 << 10;

impl TransactionView {
    /// Reads keys in batches, so that the parts know them. It leaves out the keys of a refused batch.
    pub(super) async fn prefetch(&self, keys: &[Bytes]) -> Result<(), ClientError> {
        let shares = self.group_by_store(keys).await?;
        try_join_all(Vec::from_iter(shares.into_values().map(|(client, keys)| self.prefetch_in(client, keys)))).await?;
        Ok(())
    }

    async fn group_by_store(&self, keys: &[Bytes]) -> Result<BTreeMap<String, (Client, BTreeSet<Bytes>)>, ClientError> {
        let mut shares = BTreeMap::new();
        for key in keys.iter().filter(|key| !key.is_empty()) {
            let client = match &self.source {
                Source::Store(client) => client.clone(),
                Source::Keyspace(router) => router.with_shard(key, |client| std::future::ready(Ok(client))).await?,
            };
            let (_, share) = shares.entry(client.namespace().to_owned()).or_insert((client, BTreeSet::new()));
            share.insert(key.clone());
        }

        if let Source::Keyspace(router) = &self.source {
            // This limits the concurrent logins.
            router.stores(shares.keys().cloned().collect()).await?;
        }
        Ok(shares)
    }

    async fn prefetch_in(&self, client: Client, keys: BTreeSet<Bytes>) -> Result<(), ClientError> {
        let (client, ticket) = self.enlist(client).await?;
        let unknown = self.with_part(&client, ticket, |part| Vec::from_iter(keys.into_iter().filter(|key| part.get(key).is_none())))?;

        let size = batch_size(ticket, &unknown);
        try_join_all(Vec::from_iter(unknown.chunks(size).map(|batch| self.read_batch(&client, ticket, batch)))).await?;
        Ok(())
    }

    async fn read_batch(&self, client: &Client, ticket: Ticket, keys: &[Bytes]) -> Result<(), ClientError> {
        let queries = Vec::from_iter(keys.iter().map(|key| RangeQuery { key: key.clone(), ..RangeQuery::default() }));
        if let [query] = &queries[..] {
            return self.read(client.clone(), query.clone()).await.map(drop);
        }

        let txn = Txn { success: queries.iter().cloned().map(Op::Range).collect(), ..Txn::default() };
        let strong = ReadOptions { level: Some(Level::Strong), degrade: false };
        let result = Store::of(client.clone()).query_within(strong, Query::Txn(txn), Some(ANSWER_BYTES_MAX)).await;
        let replies = match result.map(|answer| answer.value) {
            Ok(Answer::Txn(reply)) => reply.replies,
            Ok(_) => return Err(MISMATCHED_REPLY),
            Err(error) if error.is_transient() => return Err(client.with_name(error)),
            // The limits of a transaction do not apply to single reads.
            Err(_) => return Ok(()),
        };

        self.with_record(|record| record.read_count += 1)?;
        for (query, reply) in queries.iter().zip(replies) {
            let OpReply::Range(answer) = reply else { return Err(MISMATCHED_REPLY) };
            self.record_answer(client, ticket, query, answer)?;
        }
        Ok(())
    }
}

fn batch_size(ticket: Ticket, keys: &[Bytes]) -> usize {
    // Members below feature level 7 would ignore the limit of the answer.
    let limits_answers = ticket.has_large_parts;
    let is_worth_logging = ticket.ordering != Ordering::PerKey || keys.len() >= PER_KEY_BATCH_MIN;
    let has_short_keys = keys.iter().all(|key| key.len() <= KEY_BYTES_MAX);
    if limits_answers && is_worth_logging && has_short_keys { TXN_OPS_MAX } else { 1 }
}
