//! Deferred sends: selects the protocol messages that may be delayed briefly
//! ([`Output::deferrable_sends`](crate::Output::deferrable_sends)), so that their receiver handles several with one wake-up and one sync.
//!
//! | message | receivers that need it immediately |
//! | --- | --- |
//! | a commit notice | the members whose clients wait for it |
//! | a leader's proposal | the member whose clients wait for it, and a quorum |
//!
//! That quorum consists of the voters that responded first to the previous proposal. If one of them falls behind, the other voters commit
//! the proposal slightly later and become the new quorum. Once per heartbeat interval a proposal goes to all voters immediately, to
//! rediscover the fastest. While all writes arrive through one member, the quorum includes that member.
//!
//! These are only hints to the driver. Every message is sent, and the replica's behaviour does not depend on them.
//!
//! The node defers a message by up to 3 ms, and only on a busy link. So a write takes up to 3 ms longer if a voter of that quorum stalls,
//! and watches and local reads at the other voters lag by as much.

use crate::context::Context;
use concur_base::{AnyInput, Phase, ReplicaId, ReplicaSet, Value};

/// The state with which a leader selects the voters that receive a proposal immediately.
#[derive(Debug, Default)]
pub(crate) struct DeferredSendState {
    /// The voters whose acknowledgements committed the last proposal.
    fastest_quorum: ReplicaSet,
    /// Whether the next proposal goes to all voters immediately.
    should_probe_all: bool,
    /// The origin of the last proposal.
    last_origin: Option<ReplicaId>,
}

impl DeferredSendState {
    /// The members for which the messages caused by this input may be deferred.
    pub(crate) fn deferrable_receivers(&mut self, input: &AnyInput, cx: &Context) -> ReplicaSet {
        let AnyInput::Submit(Value::Batch(batch)) = input else { return ReplicaSet::EMPTY };
        let (up_to_date, origin) = (up_to_date_voters(cx), batch.id.origin);
        let sole_origin = self.last_origin.replace(origin).filter(|previous_origin| *previous_origin == origin);
        if std::mem::take(&mut self.should_probe_all) || up_to_date.is_empty() {
            return ReplicaSet::EMPTY;
        }
        // A node handles no message while it syncs, so the write waits for the leader's sync and its origin's sync in any case.
        let mut quorum = ReplicaSet::one(cx.me());
        let mut voters = sole_origin.into_iter().chain(self.fastest_quorum.iter()).filter(|id| up_to_date.contains(*id));
        while !cx.settings.config.quorums.is_quorum(Phase::Accept, quorum) {
            let Some(next) = voters.next() else { return ReplicaSet::EMPTY };
            quorum.insert(next);
        }
        cx.other_members().minus(quorum.with(origin))
    }

    /// Records the voters that acknowledged the decision which the protocol has just reported.
    pub(crate) fn record_fastest_quorum(&mut self, cx: &Context) {
        self.fastest_quorum = up_to_date_voters(cx);
    }

    /// Sends the next proposal to all voters immediately.
    pub(crate) fn probe_all_voters(&mut self) {
        self.should_probe_all = true;
    }
}

fn up_to_date_voters(cx: &Context) -> ReplicaSet {
    cx.lifecycle.protocol().map_or(ReplicaSet::EMPTY, |protocol| protocol.up_to_date())
}
