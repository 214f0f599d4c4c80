//! Copies the keys again to those shards of a finished copy's target that have lost them in a restore or a recovery.
//!
//! The other shards already accept writes, so the source must stay fenced. The repair reads it at an explicit revision.
//! If one of its shards has lost its fence too, that shard may be older than the target, and supplies only the keys that are missing.

use super::mirror::{next_window, write};
use super::shard::{BATCH_KEYS_MIN, Shard, count_keys, has_same_value, is_copied, retry, update_all};
use super::{Run, check_route, select_routes};
use crate::ClientError;
use crate::admin::error::Error;
use crate::admin::handle::Admin;
use crate::admin::keyspace::copy_fences::{is_original, may_be_restored};
use crate::admin::keyspace::shard_messages::join_namespaces;
use crate::directory::ClusterView;
use crate::keyspace::router::try_join_all;
use crate::retry::random_nonzero;
use concur_kv::cross_txn::FenceState;
use concur_kv::keyspace::KeyspaceMap;
use concur_kv::{KeyValue, RangeQuery};
use std::collections::BTreeMap;

/// Set in the tokens of a repair, so that the next run repeats an interrupted one. The next bit is clear, unlike in an origin.
const REPAIR_TOKEN_BIT: u64 = 1 << 63;
/// The number of keys that are looked up in the source at once.
const LOOKUPS_MAX: i64 = 64;

/// Whether a target shard may lack keys after the cutover. An interrupted cutover alone leaves it read-only, but complete.
fn needs_repair(view: &ClusterView, target: &Shard) -> bool {
    let may_be_incomplete = may_be_restored(view, &target.name) || target.fence.token & REPAIR_TOKEN_BIT != 0;
    (target.is_importing() && may_be_incomplete) || is_original(&target.name, &target.fence)
}

impl Admin {
    /// Completes a committed copy as far as it can, and fails if a source shard or a damaged target shard still accepts writes.
    pub(super) async fn repair_and_open(&self, run: &mut Run, view: &ClusterView, from: &str, to: &str) -> Result<(), Error> {
        run.close_recovered_sources(view).await?;
        self.warn_of_late_fences(&run.sources).await;
        let source_check = run.check_source_closed(from, to);
        let closed = Vec::from_iter(run.sources.iter().filter(|source| source.is_frozen()).map(|source| source.prefix.clone()));
        run.retain_routes(|prefix| closed.contains(prefix));

        let damaged = Vec::from_iter(run.targets.extract_if(.., |target| needs_repair(view, target)));
        let names = Vec::from_iter(damaged.iter().map(|target| target.name.clone()));
        let outdated = Vec::from_iter(run.sources.iter().filter(|source| source.has_missed_cutover()).map(|source| source.name.clone()));
        for route in &run.routes {
            if select_routes(view, to, Some(&route.prefix)).is_err() {
                let prefix = route.prefix.escape_ascii();
                self.connector
                    .warn(&format!("{to} lacks the route `{prefix}`, whose keys are only in {from}; add it, and repeat the copy"));
            } else if damaged.iter().any(|target| target.prefix == route.prefix) {
                check_route(view, route, to)?;
                self.keyspace_admin(to)
                    .await?
                    .repair_users(view, &self.keyspace_admin(from).await?, &route.prefix, &names, &outdated)
                    .await?;
            }
        }

        let (mut repairable, mut written) = (Vec::new(), Vec::new());
        for target in damaged {
            if target.is_importing() || target.clone().count().await?.count == 0 { repairable.push(target) } else { written.push(target) }
        }
        if !repairable.is_empty() {
            let names = join_names(&repairable);
            self.connector.warn(&format!("the copy has finished except in {names}, which gets the keys of {from} again"));

            let is_used = |source: &&Shard| repairable.iter().any(|target| target.prefix == source.prefix);
            let open = join_names(run.sources.iter().filter(|source| source.has_missed_cutover()).filter(is_used));
            if !open.is_empty() {
                self.connector.warn(&format!("keys that come from {open} may be outdated or deleted since, because it missed the copy"));
            }
            Box::pin(run.repair_targets(repairable)).await?;
        }
        run.sources.retain(Shard::is_frozen);
        run.open_target().await?;

        if written.is_empty() {
            return source_check;
        }
        Err(Error::failed(format!(
            "the copied keys are missing from {}, to which clients have written since. Keep {from}. Save and delete those new keys with \
             --namespace, repeat the copy, and write them again",
            join_names(&written)
        )))
    }
}

fn join_names<'a>(shards: impl IntoIterator<Item = &'a Shard>) -> String {
    join_namespaces(shards.into_iter().map(|shard| shard.name.as_str()))
}

impl Run {
    async fn repair_targets(&mut self, mut targets: Vec<Shard>) -> Result<(), ClientError> {
        let token = REPAIR_TOKEN_BIT | (random_nonzero() >> 3);
        update_all(&mut targets, |shard| shard.claim_target(token, FenceState::Importing(self.id.clone()))).await?;

        let (target_map, mut key_count) = (retry(|| self.target.router.refresh()).await?, 0);
        for source in &self.sources {
            if targets.iter().any(|target| target.prefix == source.prefix) {
                key_count += copy_keys(source, &target_map, &mut targets).await?;
            }
        }

        let has_surplus = count_keys(&targets).await? != key_count;
        for target in targets {
            let target = if has_surplus { self.delete_surplus_keys(target).await? } else { target };
            self.targets.push(target);
        }
        Ok(())
    }

    /// Deletes the keys that were deleted or given a lease in the source since an earlier run copied them.
    async fn delete_surplus_keys(&self, mut target: Shard) -> Result<Shard, ClientError> {
        let source_map = retry(|| self.source.router.refresh()).await?;
        let mut window = RangeQuery { limit: LOOKUPS_MAX, keys_only: true, ..RangeQuery::prefix(&target.prefix) };
        loop {
            let (entries, mut lookups) = (target.clone().read_page(window.clone()).await?.kvs, Vec::new());
            let Some(last) = entries.last() else { return Ok(target) };
            window.key = [&last.key[..], &[0]].concat().into();

            for KeyValue { key, .. } in entries {
                let source = source_map.shard_of(&key).and_then(|name| self.sources.iter().find(|source| source.name == name));
                if let Some(source) = source.filter(|source| !source.has_missed_cutover()) {
                    let lookup = source.clone().read_page(RangeQuery { key: key.clone(), ..RangeQuery::default() });
                    lookups.push(async move { Ok((!lookup.await?.kvs.iter().any(is_copied)).then_some((key, None))) });
                }
            }

            let deletions = Vec::from_iter(try_join_all(lookups).await?.into_iter().flatten());
            target = target.write(deletions).await?;
        }
    }
}

/// Writes those of a source's keys that belong to one of `targets` and differ there. Returns how many belong to them.
async fn copy_keys(source: &Shard, target_map: &KeyspaceMap, targets: &mut Vec<Shard>) -> Result<u64, ClientError> {
    let (mut window, mut key_count) = (RangeQuery { limit: BATCH_KEYS_MIN as i64, ..RangeQuery::prefix(&source.prefix) }, 0);
    loop {
        let entries = source.clone().read_page(window.clone()).await?.kvs;
        let Some(last) = entries.last() else { return Ok(key_count) };
        window = next_window(window, &last.key, entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum());

        let mut differing = Vec::new();
        for target in targets.iter() {
            let belongs = |entry: &&KeyValue| is_copied(entry) && target_map.shard_of(&entry.key) == Some(&target.name);
            let mut wanted = BTreeMap::from_iter(entries.iter().filter(belongs).map(|entry| (entry.key.clone(), entry)));
            key_count += wanted.len() as u64;

            for present in target.clone().read(wanted.keys().cloned().collect()).await? {
                // An earlier TTL of the same value may be shorter.
                let is_current =
                    !present.lease.is_private() && wanted.get(&present.key).is_some_and(|entry| has_same_value(entry, &present));
                if source.has_missed_cutover() || is_current {
                    wanted.remove(&present.key);
                }
            }
            differing.extend(wanted.into_values().cloned());
        }
        write(target_map, targets, source.clone().writes_for(differing).await?).await?;
    }
}
