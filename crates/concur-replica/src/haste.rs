//! Haste: which of the protocol's messages may wait a moment for the next ([`Output::unhurried`](crate::Output::unhurried)). Their
//! receiver then takes several with one wake-up and one sync.
//!
//! | message | who needs it at once |
//! | --- | --- |
//! | a notice of a decision | the members at which clients wait for it |
//! | a leader's proposal | the member at which clients wait for it, and a quorum |
//!
//! That quorum is the one that answered first last time. If one of them falls behind, the others' votes decide a moment later, and they
//! become the quorum. Once a heartbeat a proposal goes to everybody at once, so the quickest are found again. While all writes come through
//! one member, that one is of the quorum.
//!
//! These are hints to the driver. Every message is sent, and nothing that a replica does depends on them.

use crate::replica::Replica;
use concur_core::{AnyInput, Phase, ReplicaSet, StateMachine, Value};

impl<M: StateMachine> Replica<M> {
    /// The members that can wait for the messages to which this input leads.
    pub(crate) fn can_wait_for(&mut self, input: &AnyInput) -> ReplicaSet {
        let AnyInput::Submit(Value::Batch(batch)) = input else { return ReplicaSet::EMPTY };
        let (up_to_date, origin) = (self.up_to_date(), batch.id.origin);
        let sole_origin = self.haste.origin.replace(origin).filter(|before| *before == origin);
        if std::mem::take(&mut self.haste.seeks_quickest) || up_to_date.is_empty() {
            return ReplicaSet::EMPTY;
        }
        // A node takes no message while it syncs. So the write waits for this one's sync anyway, and for that of its origin.
        let mut quorum = ReplicaSet::one(self.me());
        let mut voters = sole_origin.into_iter().chain(self.haste.quickest.iter()).filter(|id| up_to_date.contains(*id));
        while !self.settings.config.quorums.is_quorum(Phase::Accept, quorum) {
            let Some(next) = voters.next() else { return ReplicaSet::EMPTY };
            quorum.insert(next);
        }
        self.other_members().minus(quorum.with(origin))
    }

    /// Notes who made the decision that the protocol has just reported.
    pub(crate) fn note_quickest(&mut self) {
        self.haste.quickest = self.up_to_date();
    }

    fn up_to_date(&self) -> ReplicaSet {
        self.life.vote().map_or(ReplicaSet::EMPTY, |protocol| protocol.up_to_date())
    }
}
