//! Health: the commands that show a cluster's state and its load.
//!
//! `concur-client` gathers the reports, in `admin/health`.

pub(crate) mod console;
mod history;
pub(crate) mod insight;
pub(crate) mod status;
mod top_requests;
