//! Follows the copies that `concur keyspace copy` has made. Any shard of a route may have the keys of any shard at the other end.

use super::History;
use crate::keyspace_of_shard;
use std::collections::BTreeSet;

/// The part of a shard's name that the shards of its route share; `None` for any other namespace.
pub(super) fn route_of_shard(name: &str) -> Option<&str> {
    keyspace_of_shard(name)?;
    name.rsplit_once('.').map(|(route, _)| route)
}

impl History {
    /// The other routes that may have the keys which a shard had at a time: the sources and the targets of its route's copies until
    /// then, and theirs at any time.
    pub(super) fn routes_sharing_keys(&self, shard: &str, time_ms: u64) -> BTreeSet<&str> {
        let own_route = route_of_shard(shard);
        let mut routes = BTreeSet::new();
        let mut pending = Vec::from_iter(own_route.map(|route| (route, time_ms)));

        while let Some((route, until_ms)) = pending.pop() {
            for ((target, source), _) in self.route_copies_ms.iter().filter(|(_, copied_ms)| **copied_ms <= until_ms) {
                for (near, far) in [(target, source), (source, target)] {
                    if near == route && Some(far.as_str()) != own_route && routes.insert(far.as_str()) {
                        pending.push((far, u64::MAX));
                    }
                }
            }
        }
        routes
    }

    /// The routes to which a shard's route was copied, directly or through others, each with the time of the copy into it.
    pub(super) fn copies_of_route(&self, shard: &str) -> Vec<(&str, u64)> {
        let mut copies = Vec::new();
        let mut pending = Vec::from_iter(route_of_shard(shard));

        while let Some(route) = pending.pop() {
            for ((target, _), &copied_ms) in self.route_copies_ms.iter().filter(|((_, source), _)| source == route) {
                if !copies.contains(&(target.as_str(), copied_ms)) {
                    copies.push((target.as_str(), copied_ms));
                    pending.push(target);
                }
            }
        }
        copies
    }
}
