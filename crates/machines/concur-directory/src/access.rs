//! Access: the cluster's operators, and what a caller may see of the directory.
//!
//! `concur-access` decides each call.

pub(crate) mod operator_changes;
pub(crate) mod operators;
pub(crate) mod redaction;
