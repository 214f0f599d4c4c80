//! The check that a restore does not make the source of a keyspace's copy writable beside its target.
//!
//! If a restore has both, its order keeps one of them read-only. Otherwise the fences in the cluster decide.

use super::plan::RestorePlan;
use super::report::RestoreReport;
use crate::admin::error::{Error, Result};
use crate::admin::fences::{copy_target, is_copied_from, may_be_writable_copy};
use crate::admin::handle::Admin;
use crate::admin::shard_messages::fold_shard_messages;
use concur::offline::Summary;
use concur_directory::{RestoreGap, RestoreGapKind, keyspace_of_shard, route_fingerprint};
use concur_kv::cross_txn::{Fence, FenceState};
use std::collections::{BTreeMap, BTreeSet};

/// The checks of one pass over a restore's namespaces.
pub(super) struct CopyChecker<'a> {
    admin: &'a Admin,
    plans: &'a [RestorePlan<'a>],
    allow_mixed_cuts: bool,
    /// The result for each route that has been checked, by its fingerprint and whether the snapshot is read-only.
    results: BTreeMap<(u64, bool), Result>,
}

impl<'a> CopyChecker<'a> {
    pub(super) fn new(admin: &'a Admin, plans: &'a [RestorePlan<'a>], allow_mixed_cuts: bool) -> Self {
        Self { admin, plans, allow_mixed_cuts, results: BTreeMap::new() }
    }

    /// The refused shards, and the other namespaces of their transaction scopes, whose transactions would be undone in part.
    async fn refusals(mut self, report: &mut RestoreReport) -> BTreeMap<String, Error> {
        let (mut refusals, mut refused_scopes) = (BTreeMap::new(), BTreeMap::new());
        for plan in self.plans {
            if let Err(error) = self.check(plan, report).await {
                refusals.insert(plan.name.into(), error);
                refused_scopes.extend(plan.entry.txn_scope.as_ref().filter(|_| !self.allow_mixed_cuts).map(|scope| (scope, plan.name)));
            }
        }

        for plan in self.plans {
            if let Some(refused) = plan.entry.txn_scope.as_ref().and_then(|scope| refused_scopes.get(scope)) {
                let reason = format!(
                    "{refused} is in the same transaction scope and cannot be restored, so transactions may be partial; \
                     --allow-mixed-cuts accepts that"
                );
                refusals.entry(plan.name.into()).or_insert(Error::failed(reason));
            }
        }
        refusals
    }

    /// Fails if a shard would return writable beside the other end of its copy, and warns if the fences leave that open.
    pub(super) async fn check(&mut self, plan: &RestorePlan<'_>, report: &mut RestoreReport) -> Result {
        let Some((route, summary)) = route_fingerprint(plan.name).zip(plan.store_shard()) else { return Ok(()) };
        // A read-only source needs no check. An unfinished target does, because `--finish` or `--cancel` can make it writable.
        if matches!(summary.fence(), FenceState::Frozen(_) | FenceState::Moved(_)) {
            return Ok(());
        }

        let key = (route, summary.fence().is_read_only());
        if !self.results.contains_key(&key) {
            let result = self.check_route(plan, summary, report).await;
            self.results.insert(key, result);
        }
        self.results[&key].clone()
    }

    async fn check_route(&self, plan: &RestorePlan<'_>, summary: &Summary, report: &mut RestoreReport) -> Result {
        let is_restored = |shard: &str| self.plans.iter().any(|other| other.name == shard && other.is_feasible());
        let is_kept = |shard: &&str| report.failed.contains_key(*shard) || !is_restored(shard);
        let kept_shards = Vec::from_iter(shards_with_same_prefix(plan).filter(is_kept));
        let Some(keyspace) = keyspace_of_shard(plan.name).filter(|_| !kept_shards.is_empty()) else { return Ok(()) };

        let own_shard = plan.replaced.map(|_| plan.name);
        let fences = self.admin.read_fences(kept_shards.iter().copied().chain(own_shard).collect()).await;
        let live_fence = fences.get(plan.name).map(|fence| &fence.state);
        let route = RestoredRoute { keyspace, shard: plan.name, is_unfinished: summary.fence().is_read_only(), live_fence };
        // A source that was restored unfinished has handed the writes back to its own source.
        let indirect_source = fences.iter().find_map(|(shard, fence)| match &fence.state {
            FenceState::Importing(copy) if is_copied_from(summary.fence_token(), shard) => copy.split(' ').next(),
            _ => None,
        });

        for shard in kept_shards {
            let Some(other) = keyspace_of_shard(shard) else { continue };
            let is_source = is_copied_from(summary.fence_token(), shard) || indirect_source == Some(other);
            let has_source_name = is_source || copy_target(summary.fence(), other) == Some(keyspace);
            let warning = if has_source_name && route.live_target() != Some(other) {
                route.check_source(other, fences.get(shard), is_source && !self.allow_mixed_cuts)?
            } else {
                route.check_possible_target(other, fences.get(shard))?
            };
            warning.iter().for_each(|warning| report.warn(self.admin, warning));
        }
        Ok(())
    }
}

/// A route that returns writable, or can be made so. Its checks take the fence of another keyspace's shard, if that is available, and
/// may return a warning.
struct RestoredRoute<'a> {
    keyspace: &'a str,
    shard: &'a str,
    /// Whether it was saved as the target of an unfinished copy.
    is_unfinished: bool,
    /// Its fence before the restore; `None` if it is absent or unavailable.
    live_fence: Option<&'a FenceState>,
}

impl RestoredRoute<'_> {
    fn live_target(&self) -> Option<&str> {
        copy_target(self.live_fence?, self.keyspace)
    }

    fn check_source(&self, source: &str, fence: Option<&Fence>, refuses_writable: bool) -> Result<Option<String>> {
        let target = self.keyspace;
        match fence {
            Some(fence) if fence.state.is_read_only() => Ok(None),
            Some(fence) if copy_target(&fence.state, target) == Some(source) => self.check_possible_target(source, Some(fence)),
            Some(_) if refuses_writable => Err(Error::failed(format!(
                "{target} is a copy of {source}, and both would accept writes. First restore {source} from a backup after the copy, or \
                 remove it; --allow-mixed-cuts accepts both"
            ))),
            _ => Ok(Some(format!("{target} is a copy of a keyspace named {source}, which may accept writes too"))),
        }
    }

    fn check_possible_target(&self, target: &str, fence: Option<&Fence>) -> Result<Option<String>> {
        let source = self.keyspace;
        let is_copy_of = |origin: &str| fence.and_then(|fence| copy_target(&fence.state, origin)) == Some(target);
        let has_fingerprint = fence.is_some_and(|fence| is_copied_from(fence.token, self.shard));
        let is_target = match self.live_target() {
            Some(next) => next == target || is_copy_of(next),
            // The target still names a source that was removed and created again, so the source's own fence takes precedence.
            None if self.live_fence.is_some_and(|fence| !fence.is_read_only()) => return Ok(None),
            // This route is an unfinished target, which may reuse the name of an earlier source. Only the fingerprint tells them apart.
            None if self.live_fence.is_some() || self.is_unfinished => has_fingerprint,
            None => has_fingerprint || is_copy_of(source),
        };

        match fence.map(|fence| &fence.state) {
            Some(FenceState::Importing(copy)) if is_target => {
                Err(Error::failed(format!("its copy to {target} may still finish; first run `concur keyspace copy {copy} --cancel`")))
            }
            _ if is_target => Err(Error::failed(format!(
                "{source} was copied to {target} after the backup, and both would accept writes. To go back, first remove {target}; to \
                 read the saved keys, restore a shard with --as"
            ))),
            // A fence names only the last copy of a chain.
            _ if fence.is_some_and(may_be_writable_copy) => {
                Ok(Some(format!("{target} may be a copy; if its keys came from {source}, both will accept writes")))
            }
            Some(_) => Ok(None),
            None => Ok(Some(format!("{target} is unavailable; if it is a copy of {source}, both will accept writes"))),
        }
    }
}

impl Admin {
    /// Moves the plans that would be refused to the report's failures, before any namespace is changed.
    pub(super) async fn remove_refused_plans(&self, plans: &mut Vec<RestorePlan<'_>>, allow_mixed_cuts: bool, report: &mut RestoreReport) {
        // A refused shard keeps its present fence, so the other end of its copy must be checked again.
        let mut refused_plans = Vec::new();
        loop {
            let refusals = CopyChecker::new(self, plans, allow_mixed_cuts).refusals(report).await;
            if refusals.is_empty() {
                break;
            }
            refused_plans.extend(plans.extract_if(.., |plan| refusals.contains_key(plan.name)));
            report.failed.extend(refusals);
        }

        let restored_scopes = BTreeSet::from_iter(plans.iter().filter_map(|plan| plan.entry.txn_scope.as_ref()));
        refused_plans.retain(|plan| plan.entry.txn_scope.as_ref().is_some_and(|scope| restored_scopes.contains(scope)));
        let mut warnings = Vec::new();
        for RestorePlan { name, .. } in refused_plans {
            let warning = format!("{name} is not restored with the rest of its transaction scope, so transactions may be partial");
            report.gaps.push(RestoreGap::new(name, RestoreGapKind::Manual, &warning));
            warnings.push((name, warning));
        }
        fold_shard_messages(warnings).iter().for_each(|warning| report.warn(self, warning));
    }

    /// Sorts the writable snapshots of shards after all others. Those that replace a read-only shard, such as a copy's source, come last.
    pub(super) async fn sort_ends_of_copies(&self, plans: &mut [RestorePlan<'_>]) {
        let planned = BTreeSet::from_iter(plans.iter().map(|plan| plan.name));
        let is_planned = |shard: &str| planned.contains(shard);
        let possible_ends = plans.iter().filter(|plan| plan.replaced.is_some() && shards_with_same_prefix(plan).any(is_planned));
        let fences = self.read_fences(Vec::from_iter(possible_ends.map(|plan| plan.name))).await;
        let rank = |fence: Option<&Fence>| match fence.map(|fence| fence.state.is_read_only()) {
            Some(false) => 0,
            None => 1,
            Some(true) => 2,
        };
        plans.sort_by_key(|plan| plan.writable_shard().map(|_| rank(fences.get(plan.name))));
    }
}

/// The shards of the cluster's other keyspaces whose route has the same prefix, as the two ends of a copy do.
fn shards_with_same_prefix<'a>(plan: &'a RestorePlan<'_>) -> impl Iterator<Item = &'a str> {
    let other_keyspaces = plan.cluster.keyspaces.iter().filter(|other| keyspace_of_shard(plan.name) != Some(&other.name));
    other_keyspaces.filter_map(|other| other.route(&plan.entry.route.as_ref()?.0)).flat_map(|route| &route.shards).map(String::as_str)
}
