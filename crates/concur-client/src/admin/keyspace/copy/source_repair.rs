//! Fences those shards of a finished copy's source again that a recovery has taken back to before the cutover.

use super::Run;
use super::shard::{Shard, update_all};
use crate::ClientError;
use crate::admin::handle::Admin;
use crate::admin::keyspace::copy_fences::{copy_target, may_be_restored, origin_of};
use crate::directory::ClusterView;
use bytes::Bytes;
use concur_directory::{RouteOrigin, keyspace_of_shard};
use concur_kv::cross_txn::{Fence, FenceState};
use std::collections::BTreeMap;

pub(super) type FencesByPrefix = BTreeMap<Bytes, BTreeMap<String, Fence>>;

/// A copy whose cutover a shard of its source has missed.
pub(super) struct MissedCopy {
    pub(super) id: String,
    /// The route's origin, which the shard may have lost.
    pub(super) origin: RouteOrigin,
    /// Whether a fence of the source confirms the copy. Otherwise an operator must, because the target's owner can write any fence.
    pub(super) is_confirmed: bool,
}

pub(super) fn find_missed_copy(shard: &str, routes: &FencesByPrefix, is_recovered: impl Fn(&str) -> bool) -> Option<MissedCopy> {
    let (fences, own) = routes.values().find_map(|fences| Some((fences, fences.get(shard)?)))?;
    let keyspace = keyspace_of_shard(shard)?;
    let route = Vec::from_iter(fences.iter().filter(|(name, _)| keyspace_of_shard(name) == Some(keyspace)));
    if !is_recovered(shard) || route.iter().any(|(name, fence)| !fence.state.is_read_only() && !is_recovered(name)) {
        return None;
    }

    // A moved shard needs no witness in the target, which may have been copied on: its route is unusable until a cancellation anyway.
    let from_source = route.iter().filter_map(|(name, fence)| {
        let copy = match &fence.state {
            FenceState::Moved(copy) => copy,
            FenceState::Frozen(copy) if is_imported(routes, copy) => copy,
            _ => return None,
        };
        Some(MissedCopy { id: copy.clone(), origin: origin_of(name, fence)?, is_confirmed: true })
    });
    // The source's name may have been reused, and a restored target may have been abandoned.
    let from_target = fences.iter().filter(|(target, _)| !is_recovered(target)).filter_map(|(target, fence)| {
        let FenceState::Imported(copy) = &fence.state else { return None };
        let origin = origin_of(target, fence).filter(|origin| origin_of(shard, own) == Some(*origin))?;
        let is_direct = copy_target(&fence.state, keyspace) == Some(keyspace_of_shard(target)?);
        is_direct.then(|| MissedCopy { id: copy.clone(), origin, is_confirmed: false })
    });
    from_source.chain(from_target).find(|copy| !own.state.is_read_only() || matches!(&own.state, FenceState::Frozen(id) if *id == copy.id))
}

/// Whether a shard in any route of a copy's target shows that it has finished.
pub(super) fn is_imported(routes: &FencesByPrefix, copy: &str) -> bool {
    let mut targets = routes.values().flatten().filter(|(shard, _)| keyspace_of_shard(shard) == copy.split(' ').nth(1));
    targets.any(|(_, fence)| matches!(&fence.state, FenceState::Imported(id) if id == copy))
}

impl Run {
    /// The sources that have missed this copy's cutover, by name.
    pub(super) fn recovered_sources(&self, view: &ClusterView) -> BTreeMap<String, MissedCopy> {
        let mut routes = FencesByPrefix::new();
        for shard in self.sources.iter().chain(&self.targets) {
            routes.entry(shard.prefix.clone()).or_default().insert(shard.name.clone(), shard.fence.clone());
        }
        let find = |source: &Shard| find_missed_copy(&source.name, &routes, |shard| may_be_restored(view, shard));
        self.sources.iter().filter_map(|source| Some((source.name.clone(), find(source)?))).collect()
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
                "the source of a copy was writable after its recovery, and is closed again. If you had cancelled that copy, cancel it \
                 again. If clients still used the source, look for writes that the target lacks before you remove it:{reads}"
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

    /// What the first shard has missed, given the others' token and the indexes of the recovered shards.
    fn find(states: [FenceState; 3], token: u64, recovered: &[usize]) -> Option<MissedCopy> {
        let fences = states.into_iter().zip([0, token, token]).map(|(state, token)| Fence { token, state });
        let fences = SHARDS.map(String::from).into_iter().zip(fences).collect();
        find_missed_copy(SHARDS[0], &[("k".into(), fences)].into(), |name| recovered.iter().any(|&index| SHARDS[index] == name))
    }

    #[test]
    fn fence_of_the_source_confirms_only_a_cutover() {
        let (copy, token) = (|| "a b".to_owned(), origin(SHARDS[0]));
        assert!(find([Open, Moved(copy()), Imported(copy())], token, ALL).unwrap().is_confirmed);
        assert!(find([Frozen(copy()), Moved(copy()), Imported(copy())], token, &[0]).unwrap().is_confirmed);
        assert!(find([Open, Frozen(copy()), Imported(copy())], token, ALL).unwrap().is_confirmed);
        assert!(find([Open, Moved(copy()), Moved("b c".into())], token, ALL).unwrap().is_confirmed);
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
    fn source_that_missed_its_own_import_gets_the_origin_of_its_route() {
        let token = origin("x.00000009.000");
        let missed = find([Open, Moved("a b".into()), Imported("a b".into())], token, &[0]).unwrap();
        assert_eq!(missed.origin.first_token(), token);
    }
}
