//! Messages that wait until records are durable.

use bytes::Bytes;
use concur_core::ReplicaSet;

/// A message that waits until records are durable.
#[derive(Debug)]
pub(crate) struct HeldMessage {
    pub(crate) to: ReplicaSet,
    pub(crate) message: Bytes,
    pub(crate) urgent: bool,
}
