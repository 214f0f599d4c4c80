//! The description of a keyspace, which shards one set of keys over many stores.

use crate::DecisionMaking;
use concur_base::Level;
use concur_directory::Survival;
use std::time::Duration;

/// A keyspace of a [node list](crate::System::node_list).
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Keyspace {
    /// The unique name.
    pub name: String,
    /// The routes. No prefix may begin with another.
    pub routes: Vec<Route>,
}

/// The keys of a keyspace that have one prefix, and the stores that hold them.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Route {
    /// The prefix of its keys.
    pub prefix: String,
    /// The number of its shards. It cannot change once the route exists.
    pub shards: u32,
    /// The strategy of each shard; if `None`, the system's strategy.
    pub decision_making: Option<DecisionMaking>,
    /// The number of voters of each shard; if `None`, three.
    pub replicas: Option<u32>,
    /// The failure that each shard must survive.
    pub survive: Survival,
    /// The regions in which the shards may be; if empty, any. It excludes `jurisdiction`.
    pub regions: Vec<String>,
    /// The jurisdiction that the shards must be in, or empty.
    pub jurisdiction: String,
    /// The preferred leaders; if empty, the cluster spreads the leaders over the nodes.
    pub lead: Vec<String>,
    /// The default read level; if `None`, strong reads.
    pub reads: Option<Level>,
    /// Each shard's [weight under overload](crate::Namespace::share).
    pub share: u32,
    /// The maximum size of each shard; if `None`, [`Limits::quota_bytes`](crate::Limits::quota_bytes).
    pub quota_bytes: Option<u64>,
    /// The pause between two changes of a shard's members; if `None`, zero.
    pub move_interval: Option<Duration>,
    /// Whether the shards are [open](crate::Namespace::open).
    pub open: Option<bool>,
    /// Each shard's [`history`](crate::Namespace::history); if `None`, [`System::history`](crate::System::history).
    pub history: Option<Duration>,
}

impl Keyspace {
    /// Creates a keyspace without routes.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), routes: Vec::new() }
    }
}

impl Route {
    /// Creates a route whose shards have three replicas in any regions.
    pub fn new(prefix: impl Into<String>, shards: u32) -> Self {
        Self {
            prefix: prefix.into(),
            shards,
            decision_making: None,
            replicas: None,
            survive: Survival::Node,
            regions: Vec::new(),
            jurisdiction: String::new(),
            lead: Vec::new(),
            reads: None,
            share: 1,
            quota_bytes: None,
            move_interval: None,
            open: None,
            history: None,
        }
    }
}
