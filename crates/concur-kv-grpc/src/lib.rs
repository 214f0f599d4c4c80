//! The code that the gRPC frontends of a key-value store share: status codes, credentials, the rules for administering a
//! namespace, and chunked reads of large range responses.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.

#[path = "../../concur-access/src/access_control.rs"]
mod access_control;
#[path = "../../concur-access/src/access_log.rs"]
mod access_log;
#[path = "../../concur-access/src/authorization.rs"]
mod authorization;
#[path = "../../concur-access/src/backups.rs"]
mod backups;
pub mod chunked_body;
mod command_trace;
mod credentials;
#[path = "../../concur-access/src/identification.rs"]
mod identification;
mod keyspaces;
#[path = "../../concur-access/src/login.rs"]
mod login;
#[path = "../../concur-access/src/machine_access.rs"]
mod machine_access;
mod metadata;
mod metering;
#[path = "../../concur-access/src/namespaces.rs"]
mod namespaces;
#[path = "../../concur-access/src/operator_mirror.rs"]
mod operator_mirror;
#[path = "../../concur-access/src/protection.rs"]
mod protection;
mod range_budget;
mod range_reader;
#[path = "../../concur-access/src/rescue_login.rs"]
mod rescue_login;
#[path = "../../concur-access/src/revocation.rs"]
mod revocation;
#[path = "../../concur-access/src/root_reset.rs"]
mod root_reset;
mod service_macro;
mod status;
#[path = "../../concur-access/src/strict_access.rs"]
mod strict_access;
mod transaction_duties;
mod transactions;
#[path = "../../concur-access/src/user_store.rs"]
mod user_store;

pub use access_control::{AccessControl, ConfiguredSuperusers, is_auth_enabled, read_auth};
pub use access_log::AccessLog;
pub use authorization::{AdminScope, Caller};
pub use backups::{BackupDestination, BackupRecorder};
pub use command_trace::{CommandTrace, describe_cross_command, describe_cross_reply, user_name};
pub use credentials::credentials_from;
pub use identification::{StoreAccess, VerifiedOperator};
pub use login::{Grant, Login};
pub use machine_access::MachineRequest;
pub use metadata::{
    check_namespace_id, directory_error_status, namespace_response, not_applied, parse_timeout, rejection, requested_namespace_id,
};
pub use metering::{ReadSummary, WriteSummary, describe_status, measure_error, range_bytes, range_fingerprint, start_meter};
pub use namespaces::{NamespaceCache, Namespaces, planned_members_message};
pub use operator_mirror::new_credential;
pub use protection::{Protection, QuorumCheck};
pub use range_reader::RangeReader;
pub use revocation::Revocation;
pub use status::{auth_status, kv_error_status, oversized_status, paced, rejection_status, token_rejection_status};
pub use strict_access::Interruption;
pub use transaction_duties::maintain_transactions;
pub use transactions::{TransactionStore, cross_error_status};
