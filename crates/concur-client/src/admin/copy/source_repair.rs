//! Fences those shards of a finished copy's source again that a recovery has taken back to before the cutover.

use super::Run;
use super::shard::{Shard, update_all};
use crate::ClientError;
use crate::admin::copy_fences::{copy_target, is_original, may_be_restored, origin_of};
use crate::admin::handle::Admin;
use crate::directory::ClusterView;
use concur_directory::keyspace_of_shard;
use concur_kv::cross_txn::{Fence, FenceState};
use std::collections::BTreeMap;

/// The finished copy whose cutover a source shard has provably missed. `fences` are those of shards with its prefix.
///
/// The target's fence alone is no proof, because it only names the source, and a later keyspace may have that name too.
pub(super) fn find_missed_copy(shard: &str, fences: &BTreeMap<String, Fence>, is_recovered: impl Fn(&str) -> bool) -> Option<String> {
    let (keyspace, own) = (keyspace_of_shard(shard)?, fences.get(shard)?);
    let route = Vec::from_iter(fences.iter().filter(|(name, _)| keyspace_of_shard(name) == Some(keyspace)));
    if !is_recovered(shard) || route.iter().any(|(name, fence)| !fence.state.is_read_only() && !is_recovered(name)) {
        return None;
    }

    fences.iter().find_map(|(target, fence)| {
        let FenceState::Imported(copy) = &fence.state else { return None };
        let is_direct = copy_target(&fence.state, keyspace) == Some(keyspace_of_shard(target)?);
        let serves_reads = !own.state.is_read_only() || matches!(&own.state, FenceState::Frozen(id) if id == copy);

        let has_witness =
            route.iter().any(|(_, other)| matches!(&other.state, FenceState::Frozen(id) | FenceState::Moved(id) if id == copy));
        // A recovered target may have missed a later copy of the keys back to this name.
        let is_older = origin_of(shard, own) == origin_of(target, fence) && (is_original(shard, own) || !is_recovered(target));
        (is_direct && serves_reads && (has_witness || is_older)).then(|| copy.clone())
    })
}

impl Run {
    pub(super) async fn close_recovered_sources(&mut self, view: &ClusterView) -> Result<(), ClientError> {
        let mut routes = BTreeMap::<_, BTreeMap<_, _>>::new();
        for shard in self.sources.iter().chain(&self.targets) {
            routes.entry(shard.prefix.clone()).or_default().insert(shard.name.clone(), shard.fence.clone());
        }
        update_all(&mut self.sources, |source| {
            let copy = find_missed_copy(&source.name, &routes[&source.prefix], |shard| may_be_restored(view, shard));
            async move { if let Some(copy) = copy { source.close_again(copy).await } else { Ok(source) } }
        })
        .await
    }
}

impl Admin {
    /// Says how to read the sources that were fenced late, because clients may have written to them in between.
    pub(super) async fn warn_of_late_fences(&self, sources: &[Shard]) {
        let mut reads = String::new();
        for source in sources.iter().filter(|source| source.is_frozen() && source.has_missed_cutover()) {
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
    use concur_directory::RouteOrigin;

    const SHARDS: [&str; 3] = ["a.00000001.000", "a.00000001.001", "b.00000002.000"];
    const ALL: &[usize] = &[0, 1, 2];

    fn origin(shard: &str) -> u64 {
        RouteOrigin::of_original(shard).unwrap().first_token()
    }

    /// Whether the first shard is fenced again, given the tokens of the two keyspaces and the indexes of the recovered shards.
    fn is_closed(states: [FenceState; 3], [source, target]: [u64; 2], recovered: &[usize]) -> bool {
        let fences = states.into_iter().zip([source, source, target]).map(|(state, token)| Fence { token, state });
        let fences = SHARDS.map(String::from).into_iter().zip(fences).collect();
        find_missed_copy(SHARDS[0], &fences, |name| recovered.iter().any(|&index| SHARDS[index] == name)).is_some()
    }

    #[test]
    fn source_is_closed_only_after_a_finished_copy() {
        let (copy, tokens) = (|| "a b".to_owned(), [0, origin(SHARDS[0])]);
        assert!(is_closed([Open, Open, Imported(copy())], tokens, ALL));
        assert!(is_closed([Frozen(copy()), Moved(copy()), Imported(copy())], tokens, &[0]));
        assert!(!is_closed([Open, Frozen(copy()), Importing(copy())], tokens, ALL));
        assert!(!is_closed([Moved(copy()), Moved(copy()), Imported(copy())], tokens, ALL));
        // The second shard's fence is current, so the copy was cancelled.
        assert!(!is_closed([Open, Open, Imported(copy())], tokens, &[0, 2]));
    }

    #[test]
    fn source_with_another_origin_needs_a_fenced_shard_as_proof() {
        let (copy, tokens) = (|| "a b".to_owned(), [0, origin("a.00000009.000")]);
        assert!(!is_closed([Open, Open, Imported(copy())], tokens, &[0, 1]));
        assert!(is_closed([Open, Frozen(copy()), Imported(copy())], tokens, &[0]));
    }

    #[test]
    fn copies_in_both_directions_are_ordered_only_by_a_current_fence() {
        let (states, tokens) = (["b a", "b a", "a b"].map(|copy| Imported(copy.into())), [origin("a.00000009.000"); 2]);
        assert!(is_closed(states.clone(), tokens, &[0, 1]));
        assert!(!is_closed(states, tokens, ALL));
    }
}
