//! Fences those shards of a finished copy's source again that a recovery has taken back to before the cutover.

use super::Run;
use super::shard::{Shard, update_all};
use crate::ClientError;
use crate::admin::copy_fences::{copy_target, may_be_restored, origin_of};
use crate::admin::error::Error;
use crate::admin::handle::Admin;
use crate::directory::ClusterView;
use concur_directory::{RouteOrigin, keyspace_of_shard};
use concur_kv::cross_txn::{Fence, FenceState};
use std::collections::BTreeMap;

/// A finished copy whose cutover a shard of its source has missed.
pub(super) struct MissedCopy {
    pub(super) id: String,
    /// The target's origin. The source may have lost its own.
    pub(super) origin: RouteOrigin,
    /// Whether a fence of the source confirms the copy. Otherwise an operator must, because the target's owner can write any fence.
    pub(super) is_confirmed: bool,
}

/// `fences` are those of shards with this shard's prefix.
pub(super) fn find_missed_copy(shard: &str, fences: &BTreeMap<String, Fence>, is_recovered: impl Fn(&str) -> bool) -> Option<MissedCopy> {
    let (keyspace, own) = (keyspace_of_shard(shard)?, fences.get(shard)?);
    let route = Vec::from_iter(fences.iter().filter(|(name, _)| keyspace_of_shard(name) == Some(keyspace)));
    if !is_recovered(shard) || route.iter().any(|(name, fence)| !fence.state.is_read_only() && !is_recovered(name)) {
        return None;
    }

    fences.iter().find_map(|(target, fence)| {
        let FenceState::Imported(copy) = &fence.state else { return None };
        let is_direct = copy_target(&fence.state, keyspace) == Some(keyspace_of_shard(target)?);
        let serves_reads = !own.state.is_read_only() || matches!(&own.state, FenceState::Frozen(id) if id == copy);

        let is_confirmed =
            route.iter().any(|(_, other)| matches!(&other.state, FenceState::Frozen(id) | FenceState::Moved(id) if id == copy));
        // The source's name may have been reused, and a restored target may have been abandoned.
        let origin = origin_of(target, fence)?;
        let is_target_current = origin_of(shard, own) == Some(origin) && !is_recovered(target);
        (is_direct && serves_reads && (is_confirmed || is_target_current)).then(|| MissedCopy { id: copy.clone(), origin, is_confirmed })
    })
}

impl Run {
    /// The sources that have missed this copy's cutover, by name.
    pub(super) fn recovered_sources(&self, view: &ClusterView) -> BTreeMap<String, MissedCopy> {
        let mut routes = BTreeMap::<_, BTreeMap<_, _>>::new();
        for shard in self.sources.iter().chain(&self.targets) {
            routes.entry(&shard.prefix).or_default().insert(shard.name.clone(), shard.fence.clone());
        }
        let find = |source: &Shard| {
            let copy = find_missed_copy(&source.name, routes.get(&source.prefix)?, |shard| may_be_restored(view, shard));
            copy.or_else(|| self.confirm_by_route(view, source))
        };
        self.sources.iter().filter_map(|source| Some((source.name.clone(), find(source)?))).collect()
    }

    /// If a route's whole target was rolled back, a fenced shard of its source confirms the copy, because another route has finished.
    fn confirm_by_route(&self, view: &ClusterView, source: &Shard) -> Option<MissedCopy> {
        let fenced = self.sources.iter().find(|other| other.prefix == source.prefix && other.is_frozen())?;
        let (id, origin) = (self.id.clone(), fenced.origin()?);
        (self.is_committed() && !source.is_frozen() && may_be_restored(view, &source.name)).then_some(MissedCopy {
            id,
            origin,
            is_confirmed: true,
        })
    }

    /// Fails if an uncommitted run would overwrite the target from a source shard that has missed the cutover of the others.
    pub(super) fn check_sources_current(&self, view: &ClusterView, to: &str) -> Result<(), Error> {
        let is_at_risk = self.sources.iter().any(Shard::is_moved) && self.targets.iter().all(Shard::is_importing);
        match self.sources.iter().find(|source| is_at_risk && source.has_missed_cutover() && may_be_restored(view, &source.name)) {
            Some(source) => Err(Error::failed(format!(
                "a recovery may have rolled {} back, so {to} may have newer keys and users. Run this copy with --cancel, make those \
                 changes in the source, and then repeat it",
                source.name
            ))),
            None => Ok(()),
        }
    }

    pub(super) async fn close_recovered_sources(&mut self, view: &ClusterView) -> Result<(), ClientError> {
        let mut copies = self.recovered_sources(view);
        update_all(&mut self.sources, |source| {
            let copy = copies.remove(&source.name);
            async move { if let Some(copy) = copy { source.close_again(copy.id, copy.origin).await } else { Ok(source) } }
        })
        .await
    }
}

impl Admin {
    /// Says how to read the sources that were fenced late, because clients may have written to them in between.
    pub(super) async fn warn_of_late_fences(&self, sources: &[Shard]) {
        let mut reads = String::new();
        for source in sources.iter().filter(|source| source.is_fenced_late()) {
            reads += &match source.revision().await {
                Ok(revision) => format!("\n  concur get '' --prefix --namespace {} --revision {revision} --output json", source.name),
                Err(error) => format!("\n  {error}; repeat the copy to get this command"),
            };
        }
        if !reads.is_empty() {
            self.connector.warn(&format!(
                "the source of a finished copy was writable after its recovery, and is closed again. If clients still used it, look \
                 for writes that the target lacks before you remove it:{reads}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use FenceState::{Frozen, Imported, Importing, Moved, Open};

    const SHARDS: [&str; 3] = ["a.00000001.000", "a.00000001.001", "b.00000002.000"];
    const ALL: &[usize] = &[0, 1, 2];

    fn origin(shard: &str) -> u64 {
        RouteOrigin::of_original(shard).unwrap().first_token()
    }

    /// What the first shard has missed, given the target's token and the indexes of the recovered shards.
    fn find(states: [FenceState; 3], token: u64, recovered: &[usize]) -> Option<MissedCopy> {
        let fences = states.into_iter().zip([0, 0, token]).map(|(state, token)| Fence { token, state });
        let fences = SHARDS.map(String::from).into_iter().zip(fences).collect();
        find_missed_copy(SHARDS[0], &fences, |name| recovered.iter().any(|&index| SHARDS[index] == name))
    }

    #[test]
    fn fence_of_the_source_confirms_only_a_finished_copy() {
        let (copy, token) = (|| "a b".to_owned(), origin(SHARDS[0]));
        assert!(find([Open, Moved(copy()), Imported(copy())], token, ALL).unwrap().is_confirmed);
        assert!(find([Frozen(copy()), Moved(copy()), Imported(copy())], token, &[0]).unwrap().is_confirmed);
        assert!(find([Open, Frozen(copy()), Importing(copy())], token, ALL).is_none());
        assert!(find([Moved(copy()), Moved(copy()), Imported(copy())], token, ALL).is_none());
    }

    #[test]
    fn target_alone_counts_only_if_it_is_current_and_has_the_same_origin() {
        let (states, token) = (|| [Open, Open, Imported("a b".into())], origin(SHARDS[0]));
        assert!(!find(states(), token, &[0, 1]).unwrap().is_confirmed);
        assert!(find(states(), token, ALL).is_none());
        assert!(find(states(), token, &[0]).is_none());
        assert!(find(states(), origin("a.00000009.000"), &[0, 1]).is_none());
    }

    #[test]
    fn source_that_missed_its_own_import_gets_the_origin_of_the_target() {
        let token = origin("x.00000009.000");
        let missed = find([Open, Moved("a b".into()), Imported("a b".into())], token, &[0]).unwrap();
        assert_eq!(missed.origin.first_token(), token);
    }
}
