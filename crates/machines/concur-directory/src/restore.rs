//! Restores: where a backup's namespaces go, and the *gaps*, which record what a restore has not brought back.
//!
//! `concur-backup` writes the state offline. An online restore is a succession, in `recovery`, which `admin/restore` in
//! `concur-client` checks and requests. Both take their placement from `plan`, and their differences from `policy`.
//!
//! A history that begins offline starts in a *provisional* epoch, which applies no command. Its first reconfiguration skips to an epoch
//! that it derives from the clock, so that fencing tokens rise (`history.rs` in `concur-peers`).

pub(crate) mod backup_records;
pub(crate) mod gap;
pub(crate) mod gap_changes;
mod kept_history;
pub(crate) mod plan;
pub(crate) mod policy;
