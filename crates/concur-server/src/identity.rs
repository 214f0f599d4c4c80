//! The identity that a node presents to etcd clients, and the etcd API version.

/// The version of the etcd API that Concur implements.
pub const ETCD_VERSION: &str = "3.7.0";

/// The cluster and member ids in response headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster: u64,
    /// The member's id.
    pub member: u64,
}
