//! Restores: where a backup's namespaces go, and what a restore has not brought back.
//!
//! `concur-backup` writes the state offline. An online restore is a succession, in `recovery`.

pub(crate) mod backup_records;
pub(crate) mod gap;
pub(crate) mod gap_changes;
pub(crate) mod plan;
pub(crate) mod policy;
