//! Keeps a source that was restored or recovered from overwriting newer keys in its unfinished target.
//!
//! The token of a claimed target begins with a *fingerprint* of its source shards and their histories. A run continues only if that
//! still matches. A cancellation claims the target too, and thereby accepts the source as it is.

use super::Run;
use super::shard::Shard;
use crate::ClientError;
use crate::keyspace::router::try_join_all;
use bytes::Bytes;
use concur_base::Epoch;
use std::collections::BTreeMap;

/// A token's lower bits count up from a random number.
const COUNTER_BITS: u32 = 32;
const HASH_BITS: u32 = 20;
/// Distinguishes a fingerprint from an earlier release's random token. The highest bit is clear, unlike in an origin or a repair.
const MARKER: u64 = 0x5a3;

/// The history of each source shard, by route.
#[derive(Default)]
pub(super) struct SourceHistories(BTreeMap<Bytes, BTreeMap<String, Epoch>>);

impl SourceHistories {
    /// The token with which a run claims the target shards of a route.
    pub(super) fn target_token(&self, prefix: &Bytes, random: u64) -> u64 {
        // The counter starts in the lower half of its range, so that it never reaches the fingerprint.
        (self.fingerprint(prefix) << COUNTER_BITS) | (random % (1 << (COUNTER_BITS - 1))) | 1
    }

    /// Names the unfinished target routes that were filled from another history of their source.
    pub(super) fn describe_rollback(&self, targets: &[Shard], from: &str, to: &str) -> Option<String> {
        let affected = targets.iter().filter(|target| target.is_importing() && self.is_rolled_back(&target.prefix, target.fence.token));
        let mut routes = Vec::from_iter(affected.map(|target| format!("`{}`", target.prefix.escape_ascii())));
        routes.dedup();
        (!routes.is_empty()).then(|| {
            format!("{from} was restored or recovered, so {to} may have newer keys and users in these routes: {}", routes.join(", "))
        })
    }

    /// Whether a target's keys may come from this source, and not from a removed one with the same name.
    pub(super) fn may_have_supplied(&self, source: &Shard, target: &Shard) -> bool {
        let recorded = target.fence.token >> COUNTER_BITS;
        let is_foreign = has_fingerprint(target.fence.token) && recorded != self.fingerprint(&target.prefix);
        // Every run claims its source, but a restore can undo that.
        source.prefix == target.prefix && (self.is_restored(&source.prefix) || (source.fence.token != 0 && !is_foreign))
    }

    fn is_rolled_back(&self, prefix: &Bytes, target_token: u64) -> bool {
        self.is_restored(prefix) && target_token >> COUNTER_BITS != self.fingerprint(prefix)
    }

    fn is_restored(&self, prefix: &Bytes) -> bool {
        self.shards(prefix).any(|(_, history)| history.0 > 0)
    }

    fn fingerprint(&self, prefix: &Bytes) -> u64 {
        let bytes = self.shards(prefix).flat_map(|(name, history)| history.0.to_le_bytes().into_iter().chain(name.bytes()));
        (MARKER << HASH_BITS) | (concur_base::helpers::fnv1a(bytes) >> (u64::BITS - HASH_BITS))
    }

    fn shards(&self, prefix: &Bytes) -> impl Iterator<Item = (&String, &Epoch)> {
        self.0.get(prefix).into_iter().flatten()
    }
}

pub(super) fn has_fingerprint(token: u64) -> bool {
    token >> (COUNTER_BITS + HASH_BITS) == MARKER
}

impl Run {
    pub(super) async fn read_source_histories(&self) -> Result<SourceHistories, ClientError> {
        let epochs = try_join_all(self.sources.iter().cloned().map(Shard::history).collect()).await?;
        let mut histories = SourceHistories::default();
        for (source, history) in self.sources.iter().zip(epochs) {
            histories.0.entry(source.prefix.clone()).or_default().insert(source.name.clone(), history);
        }
        Ok(histories)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histories(own: u64, other_route: u64) -> SourceHistories {
        let routes = [("k", "a.00000001.000", own), ("x", "a.00000002.000", other_route)];
        SourceHistories(routes.map(|(prefix, shard, history)| (prefix.into(), [(shard.into(), Epoch(history))].into())).into())
    }

    #[test]
    fn token_matches_only_the_history_of_its_route() {
        let prefix = Bytes::from("k");
        let token = histories(1000, 0).target_token(&prefix, u64::MAX) + (1 << 31);
        assert_eq!(token >> 63, 0);
        assert!(has_fingerprint(token) && !has_fingerprint(u64::MAX));
        assert!(!histories(1000, 2000).is_rolled_back(&prefix, token));
        assert!((1001..2000).all(|history| histories(history, 0).is_rolled_back(&prefix, token)));
    }

    #[test]
    fn source_that_was_never_restored_accepts_the_token_of_an_earlier_release() {
        assert!(!histories(0, 1000).is_rolled_back(&"k".into(), u64::MAX));
        assert!(histories(1000, 0).is_rolled_back(&"k".into(), u64::MAX));
    }
}
