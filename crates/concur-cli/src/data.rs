//! The commands on the keys of a store and the nodes of a tree.

pub(crate) mod defrag;
pub(crate) mod history;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod listing_file;
pub(crate) mod load;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod point;
pub(crate) mod revert;
pub(crate) mod store;
pub(crate) mod tree;
pub(crate) mod txn;
pub(crate) mod undelete;
pub(crate) mod watch;
