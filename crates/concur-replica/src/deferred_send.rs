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

use crate::replica::Replica;
use concur_core::{AnyInput, Phase, ReplicaSet, StateMachine, Value};

impl<M: StateMachine> Replica<M> {
    /// The members for which the messages caused by this input may be deferred.
    pub(crate) fn deferrable_receivers(&mut self, input: &AnyInput) -> ReplicaSet {
        let AnyInput::Submit(Value::Batch(batch)) = input else { return ReplicaSet::EMPTY };
        let (up_to_date, origin) = (self.up_to_date(), batch.id.origin);
        let sole_origin = self.deferred_send.last_origin.replace(origin).filter(|before| *before == origin);
        if std::mem::take(&mut self.deferred_send.probe_all) || up_to_date.is_empty() {
            return ReplicaSet::EMPTY;
        }
        // A node handles no message while it syncs, so the write waits for the leader's sync and its origin's sync in any case.
        let mut quorum = ReplicaSet::one(self.me());
        let mut voters = sole_origin.into_iter().chain(self.deferred_send.fastest_quorum.iter()).filter(|id| up_to_date.contains(*id));
        while !self.settings.config.quorums.is_quorum(Phase::Accept, quorum) {
            let Some(next) = voters.next() else { return ReplicaSet::EMPTY };
            quorum.insert(next);
        }
        self.other_members().minus(quorum.with(origin))
    }

    /// Records the voters that acknowledged the decision which the protocol has just reported.
    pub(crate) fn record_fastest_quorum(&mut self) {
        self.deferred_send.fastest_quorum = self.up_to_date();
    }

    fn up_to_date(&self) -> ReplicaSet {
        self.lifecycle.protocol().map_or(ReplicaSet::EMPTY, |protocol| protocol.up_to_date())
    }
}
