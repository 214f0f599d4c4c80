//! The state with which a leader selects the voters that receive a proposal immediately.

use concur_core::{ReplicaId, ReplicaSet};

#[derive(Debug, Default)]
pub(crate) struct DeferredSendState {
    /// The voters whose acknowledgements committed the last proposal.
    pub(crate) fastest_quorum: ReplicaSet,
    /// Whether the next proposal goes to all voters immediately.
    pub(crate) probe_all: bool,
    /// The origin of the last proposal.
    pub(crate) last_origin: Option<ReplicaId>,
}
