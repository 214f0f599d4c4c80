//! `KeyspaceMap` finds the shards of a key or a range.

use bytes::Bytes;
use concur_base::helpers::prefix_end;
use std::collections::BTreeSet;

/// As in etcd, the lowest key also ends an unbounded range.
pub(super) const UNBOUNDED: &[u8] = &[0];

/// The routes of a keyspace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyspaceMap {
    routes: Vec<Route>,
}

/// The shards of the keys with one prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// The prefix, which may be empty.
    pub prefix: Bytes,
    /// The shards' namespaces, by [index](shard_index).
    pub shards: Vec<String>,
}

/// One shard's part of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRange {
    /// The shard's namespace.
    pub shard: String,
    /// The first key.
    pub key: Bytes,
    /// The exclusive end; empty for a single key.
    pub range_end: Bytes,
}

/// Why a map, a query or a cursor is unusable.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RoutingError {
    /// Routes overlap, share a shard, or have none.
    #[error("each route of a keyspace needs its own prefix and its own shards")]
    InvalidRoutes,
    /// The query needs revisions that compare across shards, or another order than that of the keys.
    #[error("a range across shards is sorted by key and cannot select revisions, because each shard has its own")]
    UnsupportedQuery,
    /// The text is not that of a [`WatchCursor`](super::WatchCursor).
    #[error("invalid watch cursor: expected SHARD=REVISION, separated by commas")]
    InvalidCursor,
}

concur_base::debug_as_display!(RoutingError);

/// The bytes between a key's first `{` and the next `}`, unless they are empty. A route's keys with one tag share a shard.
pub fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|&byte| byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|&byte| byte == b'}')?]).filter(|tag| !tag.is_empty())
}

/// The CRC-32 of a key's [tag](hash_tag), or else of the whole key, modulo the number of shards.
pub fn shard_index(key: &[u8], count: u32) -> u32 {
    crc32fast::hash(hash_tag(key).unwrap_or(key)) % count.max(1)
}

impl KeyspaceMap {
    /// Creates the map of these routes.
    ///
    /// # Errors
    ///
    /// [`RoutingError::InvalidRoutes`] unless every route has its own keys and shards.
    pub fn new(mut routes: Vec<Route>) -> Result<Self, RoutingError> {
        routes.sort_by(|a, b| a.prefix.cmp(&b.prefix));
        let mut names = BTreeSet::new();
        let is_valid = routes.windows(2).all(|pair| !pair[1].prefix.starts_with(&pair[0].prefix))
            && routes.iter().all(|route| !route.shards.is_empty() && route.shards.iter().all(|name| names.insert(name)));
        if is_valid { Ok(Self { routes }) } else { Err(RoutingError::InvalidRoutes) }
    }

    /// The routes, in key order.
    pub fn routes(&self) -> &[Route] {
        &self.routes
    }

    /// The namespaces of all shards.
    pub fn shards(&self) -> impl Iterator<Item = &str> {
        self.routes.iter().flat_map(|route| &route.shards).map(String::as_str)
    }

    /// A key's shard, if it has a route.
    pub fn shard_of(&self, key: &[u8]) -> Option<&str> {
        self.routes.iter().find(|route| key.starts_with(&route.prefix)).map(|route| route.shard_of(key).as_str())
    }

    /// The shards that may have keys of a range, each with the range [clipped](Route::clip) to its route.
    pub fn split(&self, key: &[u8], range_end: &[u8]) -> Vec<ShardRange> {
        let mut ranges = Vec::new();
        for route in &self.routes {
            let Some((key, range_end)) = route.clip(key, range_end) else { continue };
            let shards = if has_one_shard(&key, &range_end) { std::slice::from_ref(route.shard_of(&key)) } else { &route.shards };
            ranges.extend(shards.iter().map(|shard| ShardRange { shard: shard.clone(), key: key.clone(), range_end: range_end.clone() }));
        }
        ranges
    }

    /// Whether a range lies within one route, so that no new route can have keys of it.
    pub fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.routes.iter().any(|route| key.starts_with(&route.prefix) && ends_within(range_end, &route.prefix))
    }
}

impl Route {
    /// The route with this prefix and these shards.
    pub fn new(prefix: impl Into<Bytes>, shards: Vec<String>) -> Self {
        Self { prefix: prefix.into(), shards }
    }

    /// The part of a range that has this prefix, if any. A bound may be another jurisdiction's key, so a shard must get only this part.
    pub fn clip(&self, key: &[u8], range_end: &[u8]) -> Option<(Bytes, Bytes)> {
        if range_end.is_empty() {
            return key.starts_with(&self.prefix).then(|| (Bytes::copy_from_slice(key), Bytes::new()));
        }
        let start = key.max(&self.prefix[..]).max(UNBOUNDED);
        let end = if ends_within(range_end, &self.prefix) { range_end.to_vec() } else { prefix_end(&self.prefix) };
        (end == UNBOUNDED || start < &end[..]).then(|| (Bytes::copy_from_slice(start), end.into()))
    }

    fn shard_of(&self, key: &[u8]) -> &String {
        &self.shards[shard_index(key, self.shards.len() as u32) as usize]
    }
}

/// Whether a range ends no later than the keys with a prefix.
fn ends_within(range_end: &[u8], prefix: &[u8]) -> bool {
    let limit = prefix_end(prefix);
    limit == UNBOUNDED || (range_end != UNBOUNDED && range_end <= &limit[..])
}

/// Whether a range is a single key, or all its keys have the same tag.
fn has_one_shard(key: &[u8], range_end: &[u8]) -> bool {
    let tagged_prefix = || Some(&key[..key.iter().position(|&byte| byte == b'{')? + hash_tag(key)?.len() + 2]);
    range_end.is_empty() || tagged_prefix().is_some_and(|prefix| ends_within(range_end, prefix))
}
