//! The commands of a growth, and the reasons why a store refuses one.

use crate::{AuthRevision, LeaseId, Revision};
use bytes::Bytes;
use concur_base::{Epoch, wire_enum, wire_struct};
use std::collections::BTreeMap;

/// The feature level from which a [`GrowthCommand`] may be proposed.
pub const GROWTH_LEVEL: u32 = 9;

/// A step of a growth. A node sends it as [`CrossCommand::Growth`](crate::cross_txn::CrossCommand::Growth), and the reply has the store's
/// [status](super::GrowthStatus) after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GrowthCommand {
    /// Makes a shard a parent. A repetition changes nothing.
    Begin {
        /// The id of the new route.
        route: u64,
        /// Its number of shards.
        count: u32,
    },
    /// Undoes the `Begin` of this route, if the store has it and is not sealed.
    Cancel {
        /// The id of the new route.
        route: u64,
    },
    /// Ends the parent's service for ever. Its reply must await confirmations like that of a write.
    Seal {
        /// The id of the new route.
        route: u64,
    },
    /// Advances a closed child, or makes an empty store one. A child that is open, or whose position the import does not continue,
    /// ignores it.
    Import(Box<Import>),
}

/// One child's share of an [`ImportPage`](super::ImportPage).
#[derive(Clone, PartialEq, Eq)]
pub struct Import {
    pub(super) from: ImportPosition,
    pub(super) to: ImportPosition,
    /// Encoded records, in the order of their ids.
    pub(super) records: Vec<Bytes>,
    /// The leases of those records. `LeaseTerms` is encoded only at the end of a value.
    pub(super) leases: BTreeMap<LeaseId, Bytes>,
    /// State entries of users and roles.
    pub(super) auth_entries: Vec<(Bytes, Bytes)>,
    pub(super) opening: Option<Opening>,
}

/// What a child needs to open, besides the end of its last import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Opening {
    pub(super) lease_clock_ms: Option<u64>,
}

/// How much of its parent a child has imported. A greater position is further on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImportPosition {
    pub(super) source: Source,
    /// The id of the next version.
    pub(super) next_id: (Revision, u64),
    /// The users and roles follow the last version. A change of them starts them again.
    pub(super) auth_revision: AuthRevision,
    pub(super) auth_entry_count: u64,
}

/// One uninterrupted copy. Between two of them, the parent may have lost writes or compacted deletions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) history: Epoch,
    /// The parent's revision at `Begin`.
    pub(super) start_revision: Revision,
}

/// The reason why a store refuses a [`GrowthCommand`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GrowthError {
    /// `Begin` was sent to a store that is no open shard, or the new number of shards is no larger multiple of the old one.
    #[error("only an open shard grows, and only to a larger multiple of its route's number of shards")]
    NotDivisible,
    /// `Begin` was sent to a store that another growth occupies, or `Seal` to one that lacks its `Begin`.
    #[error("the shard takes part in another growth, or has not begun this one")]
    OtherGrowth,
    /// `Begin` was sent to a store whose fence is closed.
    #[error("the shard has an unfinished copy; end it with `concur keyspace copy --cancel`")]
    UnfinishedCopy,
    /// See [`Kv::has_untagged_lease`](crate::Kv::has_untagged_lease).
    #[error(
        "the route's only shard has a leased key without a tag, and such locks and services need a route with one shard; put a tag such \
         as {{name}} into their names first"
    )]
    UntaggedLease,
    /// An import was sent to a store that has data of its own.
    #[error("the new shard already has data; cancel the growth, and start it again")]
    NotEmpty,
}

concur_base::debug_as_display!(GrowthError);

impl Import {
    /// Whether it opens the child.
    pub fn opens(&self) -> bool {
        self.opening.is_some()
    }

    /// Whether it only advances the child's position.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.auth_entries.is_empty() && !self.opens()
    }
}

/// Omits the keys, values and password hashes.
impl std::fmt::Debug for Import {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Import");
        fields.field("from", &self.from).field("to", &self.to);
        fields.field("record_count", &self.records.len()).field("opens", &self.opens()).finish_non_exhaustive()
    }
}

impl ImportPosition {
    /// The parent's revision up to which the child has all changes.
    pub fn revision(self) -> Revision {
        Revision(self.next_id.0.0.saturating_sub(1))
    }

    pub(super) fn start_of(source: Source) -> Self {
        Self { source, next_id: (Revision::EMPTY, 0), auth_revision: AuthRevision(0), auth_entry_count: 0 }
    }
}

wire_enum!(GrowthCommand { 0 => Begin { route, count }, 1 => Cancel { route }, 2 => Seal { route }, 3 => Import(import) });
wire_struct!(Import { from, to, records, leases, auth_entries, opening });
wire_struct!(Opening { lease_clock_ms });
wire_struct!(ImportPosition { source, next_id, auth_revision, auth_entry_count });
wire_struct!(Source { history, start_revision });
wire_enum!(GrowthError { 0 => NotDivisible, 1 => OtherGrowth, 2 => UnfinishedCopy, 3 => UntaggedLease, 4 => NotEmpty });
