//! S3, Google Cloud Storage and Azure Blob Storage as locations of backups.
