//! S3, Google Cloud Storage and Azure Blob Storage as locations of backups.
//!
//! `providers` configures a client from the environment, and `bucket` makes it a [`BackupStorage`](concur_backup::BackupStorage).
//! The layout, the encryption and the retention are in `concur`, which builds without this crate.

mod bucket;
mod providers;

pub use providers::open;
