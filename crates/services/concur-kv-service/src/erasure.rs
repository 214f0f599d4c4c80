//! Erasure removes keys from a store, from its revision history and from the nodes' files. This module is the part that a store's leader
//! performs for an erasure with a deadline.
//!
//! The store deletes the keys at once, and queues the rest of the work ([`concur_kv::purge`]). [`maintain_erasures`] purges the history of
//! the queued erasures when they are due, and reports them to the directory (`duties`). The same task records the copies of keyspaces
//! that the audit log lacks, so that an erasure's receipt lists them (`copy_records`). Frontends queue erasures through [`ErasureStore`].
//!
//! The next step is in `concur-directory`, whose `erasure/` folder orders the nodes to scrub their files.

mod copy_records;
mod duties;

pub use duties::{ErasureError, ErasureStore, erasure_report, maintain_erasures};
