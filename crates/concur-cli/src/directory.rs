//! `concur namespace`, `keyspace`, `node`, `region`, `where`, `audit` and `erase`: the commands that use the cluster's directory.
//!
//! The directory records a request at once, and the nodes follow in the background. A command then polls the directory and prints progress.
//! Interrupting it cancels nothing, and repeating it resumes the wait.

mod args;
mod audit;
mod audit_list;
mod audit_receipt;
pub(crate) mod audit_report;
mod erase;
mod erase_from;
mod erase_within;
pub(crate) mod evidence;
mod holders;
mod keyspace;
mod namespace;
mod node;
mod recover;
mod recover_directory;
mod region;
mod restore;

pub(crate) use audit::AuditCommand;
pub(crate) use audit_list::AuditListArgs;
pub(crate) use erase::EraseArgs;
pub(crate) use holders::WhereArgs;
pub(crate) use keyspace::KeyspaceCommand;
pub(crate) use namespace::{NamespaceCommand, namespaces_table};
pub(crate) use node::NodeCommand;
pub(crate) use region::RegionCommand;
