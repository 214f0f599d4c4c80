//! The check that a restore does not make the source of a keyspace's copy writable beside its target.

use super::plan::RestorePlan;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use concur_directory::{keyspace_of_shard, route_fingerprint};
use concur_kv::cross_txn::{CrossCommand, CrossReply, FenceState};

impl Admin {
    /// Fails if a shard's keys have moved to a keyspace that keeps its data. `plans` has all namespaces of the restore.
    pub(super) async fn check_not_copied(&self, plan: &RestorePlan<'_>, plans: &[RestorePlan<'_>]) -> Result {
        let Some((source, (prefix, _))) = keyspace_of_shard(plan.name).zip(plan.entry.route.as_ref()) else { return Ok(()) };

        for target in plan.cluster.keyspaces.iter().filter(|keyspace| keyspace.name != source) {
            let first_shard = target.route(prefix).and_then(|route| route.shards.first());
            let Some(shard) = first_shard.filter(|shard| plans.iter().all(|other| other.name != *shard)) else { continue };

            // The target still names a source that was removed and created again, so the source's own fence takes precedence.
            let own_fence = if plan.replaced.is_some() { self.read_fence(plan.name).await } else { None };
            let fence = if own_fence.is_some() { own_fence } else { self.read_fence(shard).await };
            let target = target.name.as_str();
            match fence {
                Some(FenceState::Frozen(copy) | FenceState::Moved(copy) | FenceState::Imported(copy))
                    if copy.split(' ').take(2).eq([source, target]) =>
                {
                    return Err(Error::failed(format!(
                        "{source} was copied to {target} after the backup, and both would accept writes. To go back, first remove \
                         {target}; to read the saved keys, restore a shard with --as"
                    )));
                }
                Some(_) => {}
                None => self.connector.warn(&format!("{target} is unavailable; if it is a copy of {source}, both will accept writes")),
            }
        }
        Ok(())
    }

    /// Fails if a shard has taken over the writes of a route that accepts writes in the cluster, and is not restored with it.
    pub(super) async fn check_source_is_read_only(
        &self,
        plan: &RestorePlan<'_>,
        plans: &[RestorePlan<'_>],
        source_fingerprint: u64,
    ) -> Result {
        let is_kept_source =
            |name: &&str| route_fingerprint(name) == Some(source_fingerprint) && plans.iter().all(|other| other.name != *name);
        let Some(shard) = plan.cluster.serving_namespaces().map(|namespace| namespace.name.as_str()).find(is_kept_source) else {
            return Ok(());
        };
        let Some((source, target)) = keyspace_of_shard(shard).zip(keyspace_of_shard(plan.name)) else { return Ok(()) };

        match self.read_fence(shard).await {
            Some(fence) if fence.is_read_only() => {}
            Some(_) => {
                return Err(Error::failed(format!(
                    "{target} is a copy of {source}, and both would accept writes. First remove {source}, or accept that with \
                     --allow-mixed-cuts"
                )));
            }
            None => self.connector.warn(&format!("{source} is unavailable, and may accept writes beside its copy {target}")),
        }
        Ok(())
    }

    /// `None` if the shard is unavailable.
    async fn read_fence(&self, shard: &str) -> Option<FenceState> {
        let keyspace = self.keyspace(keyspace_of_shard(shard)?).ok()?;
        let store = keyspace.router.stores(vec![shard.to_owned()]).await.ok()?.pop()?;
        let reply = store.client().execute_cross(&CrossCommand::ReadFence, store.client().deadline()).await.ok()?.0;
        if let CrossReply::Fence(fence) = reply { Some(fence.state) } else { None }
    }
}
