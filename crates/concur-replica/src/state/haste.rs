//! What a leader remembers in order to choose who gets a proposal at once.

use concur_core::{ReplicaId, ReplicaSet};

#[derive(Debug, Default)]
pub(crate) struct Haste {
    /// The voters whose votes made the last decision.
    pub(crate) quickest: ReplicaSet,
    /// Whether the next proposal goes to everybody at once.
    pub(crate) seeks_quickest: bool,
    /// Where the last proposal came from.
    pub(crate) origin: Option<ReplicaId>,
}
