//! What stores report of their erasures with a deadline, and what the directory keeps of that.

use concur_base::{Epoch, wire_struct};
use std::collections::BTreeMap;

/// What a store's queue of erasures has that the directory may lack. Repeated and late reports are harmless.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErasureReport {
    /// The store's history.
    pub history: Epoch,
    /// The erasures that follow the directory's last one, in order.
    pub queued: Vec<ErasureRecord>,
    /// The purges since the directory's last one.
    pub purge: Option<PurgeRecord>,
}

/// A queued erasure. The fields without a comment are those of [`ErasureQueued`](crate::AuditEvent::ErasureQueued).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with the event")]
pub struct ErasureRecord {
    /// Its position among the store's erasures.
    pub number: u64,
    /// Who has ordered it.
    pub operator: String,
    pub erasure: u64,
    pub key_count: u64,
    pub revision: u64,
    pub deadline_ms: u64,
    pub history_only: bool,
    pub repeats: u64,
    pub spared_count: u64,
}

/// A purge of all erasures up to one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PurgeRecord {
    /// The number of the last one.
    pub number: u64,
    /// Its id; 0 if the store has released it, and it is the directory's last one.
    pub erasure: u64,
    /// The store's epoch at the purge, or a later one.
    pub epoch: Epoch,
    /// When nodes must begin to scrub.
    pub scrub_at_ms: u64,
    /// The earliest deadline of the purged erasures.
    pub deadline_ms: u64,
    /// The number of the store's last erasure.
    pub last_queued: u64,
    /// The earliest deadline of the erasures after the purged ones.
    pub next_deadline_ms: Option<u64>,
}

/// How far a namespace's erasures have come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ErasureProgress {
    pub(super) history: Epoch,
    /// The number of the last erasure in the audit log.
    pub(super) queued_number: u64,
    /// Its id.
    pub(super) queued_id: u64,
    pub(super) purged_number: u64,
    /// The earliest deadline of the erasures that wait for their purge.
    pub(super) deadline_ms: Option<u64>,
    /// The unfinished orders, oldest first.
    pub(super) orders: Vec<PurgeOrder>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PurgeOrder {
    /// Its id among the directory's erasures.
    pub(super) id: u64,
    pub(super) first_number: u64,
    pub(super) deadline_ms: u64,
    /// When each node must scrub. A later holder does so at once.
    pub(super) scrub_at_ms: BTreeMap<String, u64>,
}

impl ErasureProgress {
    pub(crate) fn has_unpurged(&self) -> bool {
        self.queued_number > self.purged_number
    }

    /// The ids of its unfinished orders among the directory's erasures.
    pub(crate) fn order_ids(&self) -> impl Iterator<Item = u64> {
        self.orders.iter().map(|order| order.id)
    }
}

wire_struct!(ErasureReport { history, queued, purge });
wire_struct!(ErasureRecord { number, operator, erasure, key_count, revision, deadline_ms, history_only, repeats, spared_count });
wire_struct!(PurgeRecord { number, erasure, epoch, scrub_at_ms, deadline_ms, last_queued, next_deadline_ms });
wire_struct!(ErasureProgress { history, queued_number, queued_id, purged_number, deadline_ms, orders });
wire_struct!(PurgeOrder { id, first_number, deadline_ms, scrub_at_ms });
