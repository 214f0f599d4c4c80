//! The values that a group decides: batches of commands, reconfiguration entries and no-ops.

use crate::{BatchId, Footprint, wire_enum, wire_struct};
use bytes::Bytes;

/// The value decided in one instance.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Value {
    /// A no-op, which fills a gap or an instance whose owner abandoned its value.
    Noop,
    /// A batch of commands.
    Batch(Batch),
    /// A reconfiguration entry, which ends the epoch.
    Seal(ReconfigEntry),
}

/// Commands that are decided together.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Batch {
    /// The batch's unique id.
    pub id: BatchId,
    /// The proposer's wall clock, in milliseconds since 1970. In a total order the time that commands see never decreases: a lower value is
    /// raised to the previous one.
    pub logged_ms: u64,
    /// The union of its commands' read and write sets.
    pub footprint: Footprint,
    /// The commands, in the replica's encoding.
    pub commands: Bytes,
}

/// A reconfiguration entry: the decision that ends an epoch. It conflicts with every command.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReconfigEntry {
    /// The entry's unique id.
    pub id: BatchId,
    /// The next configuration, as `concur-peers` encodes it.
    pub body: Bytes,
}

impl Value {
    /// The value's id; a no-op has none.
    pub fn id(&self) -> Option<BatchId> {
        match self {
            Self::Noop => None,
            Self::Batch(batch) => Some(batch.id),
            Self::Seal(reconfig) => Some(reconfig.id),
        }
    }

    /// Its read and write sets. A no-op touches nothing.
    pub fn footprint(&self) -> &Footprint {
        static NOTHING: Footprint = Footprint::NOTHING;
        match self {
            Self::Noop => &NOTHING,
            Self::Batch(batch) => &batch.footprint,
            Self::Seal(_) => &Footprint::Everything,
        }
    }

    /// Whether it is a reconfiguration entry.
    pub fn is_reconfig(&self) -> bool {
        matches!(self, Self::Seal(_))
    }

    /// Whether it is a no-op.
    pub fn is_noop(&self) -> bool {
        matches!(self, Self::Noop)
    }

    /// Whether the two conflict, so that their order matters. A no-op conflicts with nothing, not even a reconfiguration entry.
    pub fn interferes(&self, other: &Value) -> bool {
        !self.is_noop() && !other.is_noop() && self.footprint().interferes(other.footprint())
    }

    /// The approximate size in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Noop => 1,
            Self::Batch(batch) => 48 + batch.footprint.size_bytes() + batch.commands.len(),
            Self::Seal(reconfig) => 32 + reconfig.body.len(),
        }
    }
}

wire_struct!(Batch { id, logged_ms, footprint, commands });
wire_struct!(ReconfigEntry { id, body });
wire_enum!(Value { 0 => Noop, 1 => Batch(batch), 2 => Seal(reconfig) });
