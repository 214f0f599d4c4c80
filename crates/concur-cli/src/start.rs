//! The ways to start a node, and its process's log and signals.
//!
//! `concur` turns the result into a plan, in `start`.

pub(crate) mod etcd;
pub(crate) mod log_writer;
pub(crate) mod logs;
pub(crate) mod serve;
pub(crate) mod signals;
pub(crate) mod threads;
pub(crate) mod zookeeper;
