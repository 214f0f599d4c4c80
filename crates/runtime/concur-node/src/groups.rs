//! The set of a node's groups: which ones it runs, how they start and stop, how frontends find them, and the state that they share.
//!
//! The [driver](crate::driver) runs each group's replica.

pub(crate) mod cluster_level;
pub(crate) mod control;
pub(crate) mod group_table;
pub(crate) mod group_view;
pub(crate) mod launcher;
pub(crate) mod machine_service;
pub(crate) mod memberships;
pub(crate) mod memory_budget;
pub(crate) mod serving_gate;
