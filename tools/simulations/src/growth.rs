//! Runs in which a route grows twice under load, while shards and the directory crash, are cut off, and are recovered.
//!
//! The stores, the driver of the growth, the directory, the rules of recovery, the coordinator, the cut and the watch's cursor are the real
//! ones. A growth changes no protocol, so a group is only a log here: its leader applies each command at once, and one follower lags. Every
//! request to a group may be lost, repeated or late.
//!
//! `world` has the state, and `shard` one group. `network` carries the requests of `clients`, `leaders`, `drivers` and the `operator`.
//! `ledger` checks what the stores apply. It learns whether a store serves by asking it, as a client would.

mod clients;
mod directory;
mod drivers;
mod keys;
mod leaders;
mod ledger;
mod network;
mod operator;
mod recoveries;
mod run;
mod shard;
mod watchers;
mod world;

pub(crate) use run::SUITE;
pub use run::run;
