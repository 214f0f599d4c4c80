//! The check that a copy's commands do not make a route writable while a third keyspace with the same origin is in use. That takes a
//! removal or a restore, so an ordinary copy reads no other keyspace.

use super::shard::Shard;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::admin::keyspace::copy_fences::{copy_target, is_in_use, may_be_restored, origin_of};
use crate::directory::ClusterView;
use concur_directory::keyspace_of_shard;
use concur_kv::cross_txn::FenceState;
use std::collections::{BTreeMap, BTreeSet};

impl Admin {
    /// Checks the read-only sources that a claim would make writable again.
    pub(super) async fn check_reopened_sources(&self, view: &ClusterView, to: &str, sources: &[Shard], targets: &[Shard]) -> Result {
        let may_be_outdated = |source: &&Shard| {
            let mut targets = targets.iter().filter(|target| target.prefix == source.prefix);
            // An open target of a read-only source may have been created again.
            targets.clone().all(|target| target.fence.state == FenceState::Open)
                || targets.any(|target| {
                    target.is_importing()
                        && (source.is_moved() || may_be_restored(view, &target.name) || may_be_restored(view, &source.name))
                })
        };
        let reopened = Vec::from_iter(sources.iter().filter(|source| source.is_frozen()).filter(may_be_outdated));
        self.check_other_copies(view, to, reopened).await
    }

    /// Fails if another copy of these shards' keys is in use, and warns if the fences leave that open.
    pub(super) async fn check_other_copies(&self, view: &ClusterView, to: &str, shards: Vec<&Shard>) -> Result {
        let routes = BTreeMap::from_iter(shards.into_iter().map(|shard| (&shard.prefix, shard)));
        let mut warnings = BTreeSet::new();
        for (prefix, own) in routes {
            let Some(keyspace) = keyspace_of_shard(&own.name) else { continue };
            let others = view.keyspaces.iter().filter(|other| other.name != keyspace && other.name != to);
            let shards = Vec::from_iter(others.filter_map(|other| other.route(prefix)).flat_map(|route| &route.shards).map(String::as_str));
            let fences = self.read_fences(shards.clone()).await;

            for shard in shards {
                let Some(other) = keyspace_of_shard(shard) else { continue };
                let Some(fence) = fences.get(shard) else {
                    warnings.insert(format!("{other} is unavailable; if it is a copy of {keyspace}, both will accept writes"));
                    continue;
                };
                let origins = own.origin().zip(origin_of(shard, fence));
                if !is_in_use(fence, &fences) || origins.is_some_and(|(own, other)| own.is_unrelated_to(other)) {
                    continue;
                }

                // An orphaned target has no origin, so its name decides, although a removed keyspace may have had that too.
                if origins.map_or(copy_target(&fence.state, keyspace) == Some(other), |(own, other)| own == other) {
                    return Err(Error::failed(format!(
                        "{keyspace} and {other} are copies of the same keys, and both would accept writes. Keep using {other}; to go \
                         back and lose its writes, first remove that route from it"
                    )));
                }
                warnings.insert(format!("{keyspace} and {other} may be copies of the same keys, and both will accept writes"));
            }
        }
        warnings.iter().for_each(|warning| self.connector.warn(warning));
        Ok(())
    }
}
