//! The layout of the data: a keyspace for a load that one namespace cannot carry.
//!
//! Shards on one machine share its capacity, so `sizing` counts nodes. It repeats a candidate's voters in several *node sets*, each of
//! which carries an equal part of the load. `keyspaces` then writes the shards into the node list, and asks the cluster's planner whether
//! it would spread them in that way.

mod combined_load;
mod keyspaces;
mod rates;
mod sizing;

pub(crate) use combined_load::{check_combined_load, combined_load_warning};
pub use keyspaces::SizedKeyspace;
pub(crate) use sizing::{headroom_warning, overload_finding};
