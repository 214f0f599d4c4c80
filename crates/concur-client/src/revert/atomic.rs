//! Plans and applies a revert as one transaction.

use super::shard::{Shard, Target, commit};
use crate::ClientError;
use crate::keyspace::router::refused;
use concur_kv::revert::{AtomicPlan, AtomicPlanner, PlanTooLarge, RevertSummary};
use concur_kv::{HISTORY_TRANSACTIONS_MAX, HistoryQuery};
use concur_kv_api::backend::{HistoryScan, MISMATCHED_REPLY, ShardPage, SingleStore};
use std::collections::BTreeMap;

/// How often a revert plans again after its keys have changed.
const REPLANS_MAX: usize = 3;

pub(super) async fn plan(target: &Target, shards: &[Shard]) -> Result<AtomicPlan, ClientError> {
    let by_name: BTreeMap<_, _> = shards.iter().map(|shard| (shard.store.namespace_name().to_owned(), shard)).collect();
    let mut planner = AtomicPlanner::default();
    let mut scan = HistoryScan::new(by_name.iter().map(|(name, shard)| (name.clone(), shard.query(shard.key.clone()))).collect());
    while let Some(pages) = scan.next_round(target.backend()).await? {
        for ShardPage { shard: name, page, .. } in pages {
            let shard = by_name.get(&name).ok_or(MISMATCHED_REPLY)?;
            shard.check_page(&page)?;
            planner.add_page(&name, &page, &shard.selector).map_err(too_large)?;
        }
    }

    look_up_transactions(target, &mut planner).await?;
    planner.finish().map_err(too_large)
}

pub(super) async fn apply(target: &Target, shards: &[Shard], mut current: AtomicPlan) -> Result<RevertSummary, ClientError> {
    let mut replan_count = 0;
    loop {
        let parts = Vec::from_iter(shards.iter().filter_map(|shard| Some((shard, current.parts.get(shard.store.namespace_name())?))));
        if commit(&parts).await? {
            return Ok(current.summary);
        }
        if replan_count == REPLANS_MAX {
            let reason = "the keys to revert keep changing, or other keys keep being erased; stop their writer, or select fewer changes";
            return Err(ClientError::NotDone(reason.into()));
        }
        replan_count += 1;
        current = plan(target, shards).await?;
    }
}

/// It must follow the reads of the range: by then, every store has applied or prepared its part of each transaction that they have seen.
async fn look_up_transactions(target: &Target, planner: &mut AtomicPlanner) -> Result<(), ClientError> {
    let transactions = planner.transactions();
    if transactions.is_empty() {
        return Ok(());
    }

    let stores = target.transaction_scope().await?;
    for ids in transactions.chunks(HISTORY_TRANSACTIONS_MAX) {
        let lookup = HistoryQuery { transactions: ids.to_vec(), ..HistoryQuery::default() };
        let mut scan = HistoryScan::new(stores.iter().map(|store| (store.clone(), lookup.clone())).collect());
        while let Some(pages) = scan.next_round(target.backend()).await? {
            for ShardPage { shard, page, .. } in pages {
                planner.add_lookup(&shard, &page);
            }
        }
    }
    Ok(())
}

fn too_large(error: PlanTooLarge) -> ClientError {
    refused(format!("{error}; select fewer changes, or revert per key (--per-key), which may split transactions"))
}
