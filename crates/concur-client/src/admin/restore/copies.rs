//! The check that a restore does not make the source of a keyspace's copy writable beside its target.
//!
//! If a restore has both, it replaces the read-only one first. Otherwise the fences in the cluster decide.

use super::plan::RestorePlan;
use super::{RestoreOptions, RestoreReport};
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use concur_directory::{keyspace_of_shard, route_fingerprint};
use concur_kv::cross_txn::{CrossCommand, CrossReply, FenceState};
use std::collections::BTreeMap;

/// A shard of another keyspace with the same prefix, which the restore does not replace.
struct KeptShard<'a> {
    keyspace: &'a str,
    name: &'a str,
}

impl Admin {
    /// The errors of [`check_copies`](Self::check_copies) if it refuses every plan, so that the restore can end before it changes anything.
    pub(super) async fn refusals_of_all(
        &self,
        plans: &[RestorePlan<'_>],
        options: &RestoreOptions,
        report: &mut RestoreReport,
    ) -> Option<BTreeMap<String, Error>> {
        let mut refusals = BTreeMap::new();
        for plan in plans {
            refusals.insert(plan.name.into(), self.check_copies(plan, plans, options, report).await.err()?);
        }
        (!refusals.is_empty()).then_some(refusals)
    }

    /// Fails if a shard would return writable beside the other end of its copy. `plans` has all namespaces of the restore.
    pub(super) async fn check_copies(
        &self,
        plan: &RestorePlan<'_>,
        plans: &[RestorePlan<'_>],
        options: &RestoreOptions,
        report: &mut RestoreReport,
    ) -> Result {
        let Some((keyspace, (prefix, _))) = keyspace_of_shard(plan.name).zip(plan.entry.route.as_ref()) else { return Ok(()) };
        let Some(summary) = plan.writable_shard() else { return Ok(()) };

        let is_kept = |shard: &&String| report.failed.contains_key(*shard) || plans.iter().all(|other| other.name != *shard);
        let other_keyspaces = plan.cluster.keyspaces.iter().filter(|other| other.name != keyspace);
        let kept_shards = Vec::from_iter(
            other_keyspaces
                .filter_map(|other| Some(KeptShard { keyspace: &other.name, name: other.route(prefix)?.shards.iter().find(is_kept)? })),
        );
        if kept_shards.is_empty() {
            return Ok(());
        }

        let own_fence = if plan.replaced.is_some() { self.read_fence(plan.name).await } else { None };
        for other in &kept_shards {
            self.check_not_target(keyspace, own_fence.as_ref(), other, report).await?;
            if route_fingerprint(other.name) == Some(summary.fence_token()) && !options.allow_mixed_cuts {
                self.check_source_is_read_only(keyspace, other, report).await?;
            }
        }

        if let Some(target) = own_fence.as_ref().and_then(|fence| copy_target(fence, keyspace))
            && plan.cluster.keyspace(target).is_none()
        {
            let warning =
                format!("{keyspace} was copied to the removed {target}; if that was copied too, two keyspaces will accept writes");
            report.warn(self, &warning);
        }
        Ok(())
    }

    /// Fails if `other` has taken over the writes of `source`, or is about to.
    async fn check_not_target(
        &self,
        source: &str,
        own_fence: Option<&FenceState>,
        other: &KeptShard<'_>,
        report: &mut RestoreReport,
    ) -> Result {
        let target = other.keyspace;
        let names_both = |fence: &FenceState| copy_target(fence, source) == Some(target);
        // The target still names a source that was removed and created again, so the source's own fence takes precedence.
        if own_fence.is_some_and(|fence| !names_both(fence)) {
            return Ok(());
        }

        match (own_fence, self.read_fence(other.name).await) {
            (None, None) => {
                report.warn(self, &format!("{target} is unavailable; if it is a copy of {source}, both will accept writes"));
                Ok(())
            }
            (None, Some(fence)) if !names_both(&fence) => Ok(()),
            (_, Some(FenceState::Importing(copy))) => {
                Err(Error::failed(format!("its copy to {target} may still finish; first run `concur keyspace copy {copy} --cancel`")))
            }
            _ => Err(Error::failed(format!(
                "{source} was copied to {target} after the backup, and both would accept writes. To go back, first remove {target}; to \
                 read the saved keys, restore a shard with --as"
            ))),
        }
    }

    async fn check_source_is_read_only(&self, target: &str, other: &KeptShard<'_>, report: &mut RestoreReport) -> Result {
        let source = other.keyspace;
        match self.read_fence(other.name).await {
            Some(fence) if fence.is_read_only() => Ok(()),
            Some(_) => Err(Error::failed(format!(
                "{target} is a copy of {source}, and both would accept writes. First restore {source} from a backup after the copy, or \
                 remove it; --allow-mixed-cuts accepts both"
            ))),
            None => {
                report.warn(self, &format!("{source} is unavailable, and may accept writes beside its copy {target}"));
                Ok(())
            }
        }
    }

    /// `None` if the shard is unavailable.
    async fn read_fence(&self, shard: &str) -> Option<FenceState> {
        let keyspace = self.keyspace(keyspace_of_shard(shard)?).ok()?;
        let store = keyspace.router.stores(vec![shard.to_owned()]).await.ok()?.pop()?;
        let reply = store.client().execute_cross(&CrossCommand::ReadFence, store.client().deadline()).await.ok()?.0;
        if let CrossReply::Fence(fence) = reply { Some(fence.state) } else { None }
    }
}

/// The keyspace to which a fence shows that `source` has handed over its writes, or is doing so.
fn copy_target<'a>(fence: &'a FenceState, source: &str) -> Option<&'a str> {
    let (FenceState::Frozen(copy) | FenceState::Moved(copy) | FenceState::Imported(copy)) = fence else { return None };
    let mut names = copy.split(' ');
    if names.next() == Some(source) { names.next() } else { None }
}
