//! Placement: changes of a cluster's nodes, and of a namespace's members, leader, strategy and quorums.
//!
//! `concur-directory` decides where namespaces go.

pub(super) mod member_list;
pub(super) mod nodes;
pub(super) mod reconfiguration;
