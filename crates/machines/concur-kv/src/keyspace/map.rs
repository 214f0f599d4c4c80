//! `KeyspaceMap` finds the shards of a key or a range.

use super::watch_cursor::WatchCursor;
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
    /// The shards that it had before each growth, oldest first. They may have been removed.
    pub earlier_shards: Vec<Vec<String>>,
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
    /// Routes overlap, share a shard, or have none, or a route has not grown by a whole factor.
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
            && routes.iter().all(|route| route.has_valid_counts() && route.generations().flatten().all(|name| names.insert(name)));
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
        self.routes.iter().find(|route| key.starts_with(&route.prefix)).map(|route| shard_among(&route.shards, key).as_str())
    }

    /// The shards that may have keys of a range, each with the range [clipped](Route::clip) to its route.
    pub fn split(&self, key: &[u8], range_end: &[u8]) -> Vec<ShardRange> {
        let shares = self.routes.iter().flat_map(|route| route.split_among(&route.shards, key, range_end));
        shares.map(|(_, share)| share).collect()
    }

    /// The shards at which a watch of a range resumes. A position in a replaced shard must be resumed there, because its children lack
    /// its changes.
    ///
    /// For each present shard, that is the youngest of itself and its ancestors that the cursor names, or else the oldest.
    pub fn split_for_cursor(&self, key: &[u8], range_end: &[u8], cursor: &WatchCursor) -> Vec<ShardRange> {
        let mut shares = Vec::new();
        let mut seen = BTreeSet::new();
        for route in &self.routes {
            for (index, share) in route.split_among(&route.shards, key, range_end) {
                let lineage = || route.generations().map(|shards| &shards[index % shards.len()]);
                let named = lineage().rfind(|shard| cursor.start_revision(shard).is_some());
                if let Some(shard) = named.or(lineage().next()).filter(|shard| seen.insert(*shard)) {
                    shares.push(ShardRange { shard: shard.clone(), ..share });
                }
            }
        }
        shares
    }

    /// The shares into which a growth has divided a shard's share. There are none unless the shard has been replaced. They may have been
    /// replaced in turn.
    pub fn children(&self, parent: &ShardRange) -> Vec<ShardRange> {
        for route in &self.routes {
            for (parents, children) in route.generations().zip(route.generations().skip(1)) {
                if let Some(parent_index) = parents.iter().position(|shard| *shard == parent.shard) {
                    let shares = route.split_among(children, &parent.key, &parent.range_end).into_iter();
                    return shares.filter(|(index, _)| index % parents.len() == parent_index).map(|(_, share)| share).collect();
                }
            }
        }
        Vec::new()
    }

    /// Whether a growth has replaced a shard.
    pub fn has_replaced(&self, shard: &str) -> bool {
        self.routes.iter().flat_map(|route| &route.earlier_shards).flatten().any(|name| name == shard)
    }

    /// Whether the same routes meet a range as in an earlier map. They may have grown since.
    pub fn has_routes_of(&self, earlier: &Self, key: &[u8], range_end: &[u8]) -> bool {
        let meets_range = |route: &&Route| route.clip(key, range_end).is_some();
        let routes = Vec::from_iter(self.routes.iter().filter(meets_range));
        let earlier_routes = Vec::from_iter(earlier.routes.iter().filter(meets_range));

        let is_same = |(route, earlier): (&&Route, &&Route)| route.generations().any(|shards| *shards == earlier.shards);
        routes.len() == earlier_routes.len() && routes.iter().zip(&earlier_routes).all(is_same)
    }

    /// Whether a range lies within one route, so that no new route can have keys of it.
    pub fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.routes.iter().any(|route| key.starts_with(&route.prefix) && ends_within(range_end, &route.prefix))
    }
}

impl Route {
    /// The route with this prefix and these shards.
    pub fn new(prefix: impl Into<Bytes>, shards: Vec<String>) -> Self {
        Self { prefix: prefix.into(), shards, earlier_shards: Vec::new() }
    }

    /// Sets [`earlier_shards`](Self::earlier_shards).
    #[must_use]
    pub fn with_earlier_shards(self, earlier_shards: Vec<Vec<String>>) -> Self {
        Self { earlier_shards, ..self }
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

    /// Its earlier shards, and then its present ones. The parent of a shard has that shard's index modulo the earlier count.
    fn generations(&self) -> impl DoubleEndedIterator<Item = &Vec<String>> {
        self.earlier_shards.iter().chain([&self.shards])
    }

    fn has_valid_counts(&self) -> bool {
        let counts = Vec::from_iter(self.generations().map(Vec::len));
        !counts.contains(&0) && counts.windows(2).all(|pair| pair[1].is_multiple_of(pair[0]))
    }

    /// The shares of a range in one generation, each with its shard's index.
    fn split_among(&self, shards: &[String], key: &[u8], range_end: &[u8]) -> Vec<(usize, ShardRange)> {
        let Some((key, range_end)) = self.clip(key, range_end) else { return Vec::new() };
        let indexes = if has_one_shard(&key, &range_end) {
            let index = shard_index(&key, shards.len() as u32) as usize;
            index..index + 1
        } else {
            0..shards.len()
        };
        indexes.map(|index| (index, ShardRange { shard: shards[index].clone(), key: key.clone(), range_end: range_end.clone() })).collect()
    }
}

fn shard_among<'a>(shards: &'a [String], key: &[u8]) -> &'a String {
    &shards[shard_index(key, shards.len() as u32) as usize]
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
