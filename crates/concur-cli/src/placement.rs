//! Placement: the commands for nodes, regions, namespaces and their members.
//!
//! The directory records a request at once, and the nodes follow in the background. A command then polls the directory and prints progress.
//! Interrupting it cancels nothing, and repeating it resumes the wait. `concur-client` sends the requests, in `admin/placement`.

pub(crate) mod member;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod region;
pub(crate) mod strategies;
