//! Access: operators, users and tenants.
//!
//! `concur-access` decides each call at the node.

pub(super) mod operators;
pub(super) mod tenant;
pub(super) mod users;
