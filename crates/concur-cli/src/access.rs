//! Access: the commands for operators, users and roles.
//!
//! `concur-client` carries them out, in `admin/access`.

pub(crate) mod auth;
pub(crate) mod operator;
pub(crate) mod password;
