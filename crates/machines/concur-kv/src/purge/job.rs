//! `ErasureJob` is the state of an erasure's command between two slices.

use super::QueuedErasure;
use crate::erasure::Removal;
use bytes::Bytes;

/// The rest of a partially applied command.
#[derive(Debug)]
pub(crate) enum ErasureJob {
    Delete {
        erasure: QueuedErasure,
        next_key: Bytes,
        spared_keys: Vec<Bytes>,
    },
    RemoveVersions(Removal),
    FinishCompaction,
    /// With per-key ordering, removes the tombstones from this key on.
    PurgeTombstones(Vec<u8>),
}
