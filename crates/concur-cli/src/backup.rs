//! Backups: the commands that save, inspect and remove them, and restore them offline.
//!
//! `concur-client` saves them, in `admin/backup`.

pub(crate) mod files;
pub(crate) mod snapshot;
pub(crate) mod storage;
