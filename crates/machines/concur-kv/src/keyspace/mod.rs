//! A *keyspace* spreads keys over many stores: by prefix to a *route*, and by hash to one of the route's *shards*.
//!
//! A key's shard changes only when its route [grows](growth). The old shards then refuse their keys, and every new route has new shard
//! names, so a cached [`KeyspaceMap`] may be incomplete or outdated but is never wrong.
//! [`RangeMerge`] and [`WatchCursor`] combine the shards' responses. They perform no I/O, so clients and the simulator share them. A
//! member checks requests against its [`ShardAssignment`].
//!
//! Shards are ordinary namespaces in one transaction scope. Clients do the routing, so no node sees another jurisdiction's keys. A cached
//! map may also name removed shards, so an atomic request beyond one route confirms the map with a quorum.
//!
//! A `strong` range is atomic without locks. Once every shard has answered, a second round [revalidates](crate::Query::Revalidate) each
//! answer. If no shard has changed a key of the range, the answers show the instant between the rounds:
//!
//! - A transaction that commits after that instant has applied no part in the first round.
//! - One that commits before it has applied or prepared every part. The second round waits for a prepared part, and then reports its
//!   writes, unless the first round has seen them.
//!
//! Equal keys in both rounds would prove nothing, because a key may be created and deleted in between. After a change, the client reads
//! the range again with snapshot locks.
//!
//! Frontends refuse foreign keys and bounds before they propose anything (`keyspaces.rs` in `concur-kv-grpc`). The store's admission check
//! repeats that for commands from any source. `keyspace` in `concur-directory` has the routes.

mod assignment;
pub mod growth;
mod map;
mod range_merge;
mod watch_cursor;

pub use assignment::{ForeignKey, ShardAssignment};
pub use map::{KeyspaceMap, Route, RoutingError, ShardRange, hash_tag, shard_index};
pub use range_merge::RangeMerge;
pub use watch_cursor::WatchCursor;
