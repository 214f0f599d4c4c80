//! A route's *origin* is the route to which its keys were first written. Every copy inherits it, so of all routes with one origin, at
//! most one should accept writes.
//!
//! A fence's token holds the origin in its upper 40 bits: a marker of 8 bits, and a hash of the first route. They are zero before any
//! copy. In an unfinished target, they identify its source's history instead. After a copy by an earlier release, they are random.
//! Fences and backups store this layout.

use crate::keyspace::route::ShardName;
use std::fmt;

const COUNTER_BITS: u32 = 24;
const MARKER: u64 = 0xc0;

/// Identifies a route together with all its direct and indirect copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteOrigin(u64);

impl RouteOrigin {
    /// The bits of a token that are not a part of the origin.
    pub const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;

    /// The origin of a shard's route, if that is no copy. A route that is removed and created again gets another.
    pub fn of_original(shard: &str) -> Option<Self> {
        let name = ShardName::parse(shard)?;
        let hash = concur_base::helpers::fnv1a(name.keyspace.bytes().chain(name.route_id.to_be_bytes()));
        Some(Self((MARKER << 32) | (hash >> 32)))
    }

    /// The origin of a shard whose fence has this token.
    pub fn of_shard(shard: &str, fence_token: u64) -> Option<Self> {
        match fence_token >> COUNTER_BITS {
            0 => Self::of_original(shard),
            origin => Some(Self(origin)),
        }
    }

    /// Reads the form that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }

    /// Whether it identifies the first route. One in 256 of an earlier release's tokens has the marker by chance.
    pub fn is_known(self) -> bool {
        self.0 >> 32 == MARKER
    }

    /// Whether the two routes are known not to be copies of the same keys.
    pub fn is_unrelated_to(self, other: Self) -> bool {
        self != other && self.is_known() && other.is_known()
    }

    /// The lowest token with this origin.
    pub fn first_token(self) -> u64 {
        self.0 << COUNTER_BITS
    }
}

impl fmt::Display for RouteOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010x}", self.0)
    }
}
