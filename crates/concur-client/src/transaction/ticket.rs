//! `Ticket` is a namespace's answer to `Begin`, which a client caches.

use crate::error::ClientError;
use concur_kv::cross_txn::{LARGE_PART_LEVEL, SNAPSHOT_LEVEL, TxnId};
use concur_kv::{HISTORY_LEVEL, Ordering};
use concur_proto::concur::txn::v1::BeginResponse;
use std::time::Instant;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket {
    /// An id without its nonce.
    pub(super) id: TxnId,
    pub(super) requested_at: Instant,
    pub(super) has_scope: bool,
    pub(super) has_snapshots: bool,
    pub(super) has_large_parts: bool,
    pub(super) has_history: bool,
    pub(super) ordering: Ordering,
}

impl Ticket {
    pub(super) fn parse(response: &BeginResponse, requested_at: Instant) -> Result<Self, ClientError> {
        let id = format!("{}-0", response.ticket).parse().map_err(|_| ClientError::Malformed("the ticket"))?;
        let ordering = if response.per_key { Ordering::PerKey } else { Ordering::Total };
        Ok(Self {
            id,
            requested_at,
            has_scope: !response.scope.is_empty(),
            has_snapshots: response.feature_level >= SNAPSHOT_LEVEL,
            has_large_parts: response.feature_level >= LARGE_PART_LEVEL,
            has_history: response.feature_level >= HISTORY_LEVEL,
            ordering,
        })
    }
}
