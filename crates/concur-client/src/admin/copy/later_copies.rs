//! A copy's target may itself have been copied further, and then have been removed, or restored to its unfinished state. Finishing or
//! cancelling the first copy would then make outdated keys writable beside the current ones.

use super::shard::Shard;
use crate::admin::error::{Error, Result};
use crate::admin::fences::{is_copied_from, may_be_writable_copy};
use crate::admin::handle::Admin;
use crate::directory::{ClusterView, NamespaceView};
use bytes::Bytes;
use concur_directory::keyspace_of_shard;
use concur_kv::cross_txn::FenceState;
use std::collections::{BTreeMap, BTreeSet};

/// Every restore and recovery raises the epoch at least this far.
const RESTORED_EPOCH_MIN: u64 = 1000;

/// The routes of a copy's target that may have been copied further: each prefix, with one of its shards if the route still exists.
pub(super) type SuspectRoutes<'a> = BTreeMap<&'a Bytes, Option<&'a str>>;

/// The routes whose target was restored unfinished, or removed. An ordinary copy has none, and so reads no other keyspace.
pub(super) fn suspect_routes<'a>(view: &ClusterView, sources: &'a [Shard], targets: &'a [Shard]) -> SuspectRoutes<'a> {
    // An open target of a read-only source may have been created again.
    let has_target = |source: &Shard| targets.iter().any(|target| target.prefix == source.prefix && target.fence.state != FenceState::Open);
    let removed = sources.iter().filter(|source| source.is_frozen() && !has_target(source)).map(|source| (&source.prefix, None));

    let may_be_restored = |namespace: &NamespaceView| namespace.epoch >= RESTORED_EPOCH_MIN;
    let restored = targets.iter().filter(|shard| shard.is_importing() && view.namespace(&shard.name).is_some_and(may_be_restored));
    removed.chain(restored.map(|shard| (&shard.prefix, Some(shard.name.as_str())))).collect()
}

impl Admin {
    /// Fails if a third keyspace is a finished copy of one of these routes of `to`, and warns if the fences leave that open.
    pub(super) async fn check_later_copies(&self, view: &ClusterView, from: &str, to: &str, routes: SuspectRoutes<'_>) -> Result {
        self.later_copy_warnings(view, from, to, routes).await?.iter().for_each(|warning| self.connector.warn(warning));
        Ok(())
    }

    /// The same check, which returns its warnings.
    pub(super) async fn later_copy_warnings(
        &self,
        view: &ClusterView,
        from: &str,
        to: &str,
        routes: SuspectRoutes<'_>,
    ) -> Result<BTreeSet<String>> {
        let mut warnings = BTreeSet::new();
        for (prefix, target_shard) in routes {
            let others = view.keyspaces.iter().filter(|other| other.name != from && other.name != to);
            let shards = Vec::from_iter(others.filter_map(|other| other.route(prefix)).flat_map(|route| &route.shards).map(String::as_str));
            let fences = self.read_fences(shards.clone()).await;

            for shard in shards {
                let Some(other) = keyspace_of_shard(shard) else { continue };
                let Some(fence) = fences.get(shard) else {
                    warnings.insert(format!("{other} is unavailable; if it is a copy of {to}, two keyspaces will accept writes"));
                    continue;
                };

                // A name alone proves nothing, because a keyspace may have been removed and created again.
                if target_shard.is_some_and(|target| is_copied_from(fence.token, target)) {
                    return Err(Error::failed(format!(
                        "{to} was copied to {other}, so two keyspaces would accept writes. Keep using the later copy; to go back and \
                         lose its writes, first remove {other}"
                    )));
                }
                if may_be_writable_copy(fence) {
                    warnings.insert(format!("{other} may be a copy; if its keys came from {to}, two keyspaces will accept writes"));
                }
            }
        }
        Ok(warnings)
    }
}
