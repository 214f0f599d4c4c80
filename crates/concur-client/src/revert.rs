//! [`RevertPlan`] undoes changes with ordinary writes. `concur_kv::revert` has the rules, and this module makes the calls.

mod atomic;
pub(crate) mod per_key;
pub(crate) mod shard;

use crate::keyspace::router::refused;
use crate::{ClientError, Keyspace, Store};
use concur_kv::revert::{AtomicPlan, RevertSummary};
use concur_kv_api::HistoryFilter;
use shard::{Shard, Target};

/// What a revert would write and keep. Nothing is changed until it is [applied](Self::apply).
///
/// A revert returns each key to its value before the selected changes. It keeps a key that somebody else has written since, that has
/// a lease, or whose history was erased. It cannot see writes that have only read an undone value.
///
/// # Examples
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// use concur_client::kv::{Author, HistoryFilter};
/// use std::time::{Duration, SystemTime};
///
/// let before_deployment = SystemTime::now() - Duration::from_mins(20);
/// let damage = HistoryFilter::prefix("app/").since(before_deployment).by(Author::User("deployer".into()));
/// let plan = store.plan_revert(damage).await?;
/// println!("it would write {} keys", plan.summary().write_count());
/// plan.apply().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a plan changes nothing until it is applied"]
pub struct RevertPlan {
    target: Target,
    shards: Vec<Shard>,
    writes: PlannedWrites,
}

#[derive(Debug)]
enum PlannedWrites {
    Atomic(AtomicPlan),
    /// Each batch is planned again when it is written, so that the plan needs no memory for its keys.
    PerKey(RevertSummary),
}

impl RevertPlan {
    /// What the plan does with each key.
    pub fn summary(&self) -> &RevertSummary {
        match &self.writes {
            PlannedWrites::Atomic(plan) => &plan.summary,
            PlannedWrites::PerKey(summary) => summary,
        }
    }

    /// Makes the writes, and returns what it has done. That differs from the plan if keys were written or erased since: it keeps those
    /// too, and never undoes a change that is later than the plan.
    ///
    /// # Errors
    ///
    /// [`ClientError::NotDone`] if the keys keep changing. After [`ClientError::Unknown`], an atomic revert is applied wholly or not
    /// at all, and one per key may be applied in part. It is safe to plan and apply either again.
    pub async fn apply(self) -> Result<RevertSummary, ClientError> {
        match self.writes {
            PlannedWrites::Atomic(plan) => atomic::apply(&self.target, &self.shards, plan).await,
            PlannedWrites::PerKey(_) => per_key::apply(&self.shards).await,
        }
    }

    async fn atomic(target: Target, filter: HistoryFilter) -> Result<Self, ClientError> {
        let shards = open_shards(&target, &filter).await?;
        let writes = PlannedWrites::Atomic(atomic::plan(&target, &shards).await?);
        Ok(Self { target, shards, writes })
    }

    async fn per_key(target: Target, filter: HistoryFilter) -> Result<Self, ClientError> {
        let shards = open_shards(&target, &filter).await?;
        let writes = PlannedWrites::PerKey(per_key::plan(&shards).await?);
        Ok(Self { target, shards, writes })
    }
}

impl Store {
    /// Plans to undo the changes that a filter selects, in one transaction. Each earlier transaction is undone wholly or not at all, so
    /// one with changes beyond the filter, or with parts in other namespaces, is kept.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the filter lacks a past `since` or has an empty prefix, or if the writes exceed 4,096 keys or 1.5 MiB. Any
    /// error of [`HistoryPages::next`](crate::kv::HistoryPages::next).
    pub async fn plan_revert(&self, filter: HistoryFilter) -> Result<RevertPlan, ClientError> {
        RevertPlan::atomic(Target::Store(self.clone()), filter).await
    }

    /// Like [`plan_revert`](Self::plan_revert), but without a limit. It treats each key by itself and writes in batches, so it may undo
    /// half of a transaction.
    ///
    /// # Errors
    ///
    /// As for [`plan_revert`](Self::plan_revert).
    pub async fn plan_revert_per_key(&self, filter: HistoryFilter) -> Result<RevertPlan, ClientError> {
        RevertPlan::per_key(Target::Store(self.clone()), filter).await
    }
}

impl Keyspace {
    /// Like [`Store::plan_revert`], with the limits for each shard. If the filter selects a transaction across shards, it logs in to all
    /// shards of the keyspace, and asks them for that transaction's other parts.
    ///
    /// # Errors
    ///
    /// As for [`Store::plan_revert`].
    pub async fn plan_revert(&self, filter: HistoryFilter) -> Result<RevertPlan, ClientError> {
        RevertPlan::atomic(Target::Keyspace(self.clone()), filter).await
    }

    /// Like [`Store::plan_revert_per_key`].
    ///
    /// # Errors
    ///
    /// As for [`Store::plan_revert`].
    pub async fn plan_revert_per_key(&self, filter: HistoryFilter) -> Result<RevertPlan, ClientError> {
        RevertPlan::per_key(Target::Keyspace(self.clone()), filter).await
    }
}

async fn open_shards(target: &Target, filter: &HistoryFilter) -> Result<Vec<Shard>, ClientError> {
    if filter.key.is_empty() {
        return Err(refused(r#"the key or the prefix is empty; to revert all keys, pass the range from "\0" to "\0""#));
    }
    if filter.since.is_none() {
        return Err(refused("a revert needs the point to which it returns; set the filter's `since`"));
    }
    target.open_shards(filter).await
}
