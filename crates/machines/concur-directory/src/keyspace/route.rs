//! A keyspace's routes, and the names of their shards.

use crate::spec::{NamespaceSettings, Placement, RegionRule};
use bytes::Bytes;
use concur_base::wire_struct;
use concur_peers::FIRST_STRATEGIES;

/// The maximum number of shards of a route.
pub const SHARDS_PER_ROUTE_MAX: u32 = 256;
/// The maximum number of routes of a keyspace.
pub const ROUTES_MAX: usize = 64;
/// The maximum number of keyspaces.
pub const KEYSPACES_MAX: usize = 1024;
/// The maximum length of a route's prefix.
pub const PREFIX_BYTES_MAX: usize = 256;
/// The maximum length of a keyspace's name. It leaves room for the rest of a shard's name.
pub const KEYSPACE_NAME_CHARS_MAX: usize = 48;
/// The beginning of the name of a keyspace's transaction scope.
pub(crate) const SCOPE_PREFIX: &str = "keyspace.";

/// A route to add to a keyspace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewRoute {
    /// The prefix of its keys. It must not overlap another route's.
    pub prefix: Bytes,
    /// The number of its shards, from 1 to 256. It can later [grow](crate::KeyspaceChange::SetShardCount) to a multiple.
    pub shard_count: u32,
    /// The name of the shards' strategy.
    pub strategy: String,
    /// How the planner chooses each shard's voters.
    pub placement: Placement,
    /// The regions in which the shards may be.
    pub regions: RegionRule,
    /// The settings of each shard.
    pub settings: NamespaceSettings,
    /// A restored shard of a custom state machine, which cannot store its route. With it, that route is listed, and no shard is created.
    pub restored_shard: Option<String>,
}

/// The directory's entry of a route. It refers to its shards by name, because a recovery or a restore changes their ids.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// A random number in its shards' names. A client with the map of a removed route therefore finds none of a later route's shards.
    pub id: u32,
    /// The prefix of its keys.
    pub prefix: Bytes,
    /// The number of its shards.
    pub shard_count: u32,
    /// Whether its shards are stores. Custom state machines have no keys that a node could check, and no transactions.
    pub has_stores: bool,
    /// Whether its shards are finishing their transactions, after which they are erased.
    pub is_removing: bool,
}

/// The parts of a name of the form `KEYSPACE.ROUTE.INDEX`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShardName<'a> {
    pub(crate) keyspace: &'a str,
    pub(crate) route_id: u32,
    pub(crate) index: u32,
}

/// The keyspace in a name that has the form of a shard's.
pub fn keyspace_of_shard(namespace: &str) -> Option<&str> {
    ShardName::parse(namespace).map(|name| name.keyspace)
}

impl NewRoute {
    /// A route whose shards run Raft, with three replicas in any regions.
    pub fn new(prefix: impl Into<Bytes>, shard_count: u32) -> Self {
        let (placement, regions, settings) = Default::default();
        Self {
            prefix: prefix.into(),
            shard_count,
            strategy: FIRST_STRATEGIES[0].into(),
            placement,
            regions,
            settings,
            restored_shard: None,
        }
    }
}

impl Route {
    /// The namespaces of its shards, by index.
    pub fn shard_names(&self, keyspace: &str) -> impl Iterator<Item = String> {
        (0..self.shard_count).map(move |index| self.shard_name(keyspace, index))
    }

    /// The namespace of its shard with this index.
    pub fn shard_name(&self, keyspace: &str, index: u32) -> String {
        format!("{keyspace}.{:08x}.{index:03}", self.id)
    }

    /// Whether the keys of each shard of a route with this number would all come from one of its shards.
    pub(crate) fn can_grow_to(&self, shard_count: u32) -> bool {
        shard_count > self.shard_count && shard_count.is_multiple_of(self.shard_count)
    }

    pub(crate) fn overlaps(&self, prefix: &[u8]) -> bool {
        self.prefix.starts_with(prefix) || prefix.starts_with(&self.prefix)
    }

    pub(crate) fn txn_scope(&self, keyspace: &str) -> Option<String> {
        (self.has_stores && !self.is_removing).then(|| format!("{SCOPE_PREFIX}{keyspace}"))
    }
}

impl<'a> ShardName<'a> {
    pub(crate) fn parse(name: &'a str) -> Option<Self> {
        let split_number = |text: &'a str, width: usize, radix: u32| {
            let (rest, digits) = text.split_at_checked(text.len().checked_sub(width)?)?;
            let rest = rest.strip_suffix('.').filter(|_| digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')))?;
            Some((rest, u32::from_str_radix(digits, radix).ok()?))
        };
        let (rest, index) = split_number(name, 3, 10)?;
        split_number(rest, 8, 16).map(|(keyspace, route_id)| Self { keyspace, route_id, index })
    }
}

wire_struct!(NewRoute { prefix, shard_count, strategy, placement, regions, settings, restored_shard });
wire_struct!(Route { id, prefix, shard_count, has_stores, is_removing });
