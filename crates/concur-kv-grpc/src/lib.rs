//! The code that the gRPC frontends of a key-value store share: status codes, credentials, the rules for administering a
//! namespace, and chunked reads of large range responses.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.

mod access_control;
mod backups;
pub mod chunked_body;
mod credentials;
mod namespaces;
mod range_budget;
mod range_reader;
mod request_meter;
mod status;

pub use access_control::{AccessControl, AdminScope, ConfiguredSuperusers, Protection, Requirement, is_auth_enabled};
pub use backups::BackupDestination;
pub use credentials::credentials_from;
pub use namespaces::{NamespaceCache, Namespaces, planned_members_message};
pub use range_reader::RangeReader;
pub use request_meter::{ReadSummary, RequestMeter, WriteSummary, range_fingerprint};
pub use status::{auth_status, kv_error_status, oversized_status, paced, rejection_status, token_rejection_status};
