//! Recovery: the commands that bring back a cluster, a namespace or the directory.
//!
//! `concur-client` carries them out, in `admin/recovery`.

pub(crate) mod directory;
pub(crate) mod namespace;
pub(crate) mod recover;
