//! Starts a system's members.
//!
//! `concur-server` assembles each node from the plan that this module makes.

pub(crate) mod builder;
pub(crate) mod byte_machine;
#[cfg(feature = "serve")]
pub(crate) mod free_ports;
pub(crate) mod launch;
#[cfg(feature = "serve")]
pub(crate) mod node_list;
#[cfg(feature = "serve")]
pub(crate) mod referral_policy;
pub(crate) mod run_error;
#[cfg(feature = "serve")]
mod security_check;
#[cfg(feature = "serve")]
pub(crate) mod serve_options;
pub(crate) mod server_plan;
#[cfg(feature = "serve")]
pub(crate) mod standalone;
