//! The choice of a node, and the connection to it.

pub(crate) mod address;
pub(crate) mod channel;
pub(crate) mod cluster_check;
pub(crate) mod distance;
pub(crate) mod headers;
pub(crate) mod link;
pub(crate) mod members;
pub(crate) mod nearest;
pub(crate) mod pipeline;
pub(crate) mod pool;
pub(crate) mod relay;
pub(crate) mod scope;
pub(crate) mod search;
