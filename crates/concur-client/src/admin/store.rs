//! Single calls to one store, through the native API or etcd's.

pub(super) mod client;
pub(super) mod defragmentation;
pub(super) mod etcd_kv;
pub(super) mod etcd_leases;
pub(super) mod etcd_watch;
mod remaining_ttls;
