//! S3, Google Cloud Storage and Azure Blob Storage as locations of backups.
//!
//! `providers` configures a client from the environment, and `bucket` makes it a [`BackupStorage`](concur_backup::BackupStorage).
//! `transport` sends each request once, `failure` finds the cause of an error, and `retry` decides whether to repeat the request.
//! The layout, the encryption and the retention are in `concur-backup`, which builds without this crate.

mod bucket;
mod failure;
#[cfg(test)]
mod mock_bucket;
#[cfg(test)]
mod mock_bucket_tests;
mod providers;
mod retry;
mod transport;

pub use providers::open;
