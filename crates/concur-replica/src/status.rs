//! Status reporting of a replica.

use crate::state::lifecycle::Lifecycle;
use crate::state::peers::Peer;
use crate::{PeerStatus, Replica, Status};
use concur_core::{Inspection, ReplicaId, StateMachine};

impl<M: StateMachine> Replica<M> {
    /// This replica's status.
    pub fn status(&self) -> Status {
        Status {
            protocol: self.inspect(),
            executed: self.sequencer.frontier(),
            stored: self.stored.clone(),
            peers: self.peer_status(),
            pending_commands: self.pending.len(),
            batches_in_flight: self.inflight.len(),
            unexecuted: self.sequencer.waiting(),
            fetching: self.transfers.fetching(),
            configuration: self.settings.configuration.clone(),
            role: self.role(),
            follows: self.feed_receiver.source(),
            change: self.inflight.pending_change(),
            pending_leader_transfer: self.pending_leader_transfer(),
            epoch_change_duration: self.epoch_change_duration,
        }
    }

    /// The protocol's view of its state; empty if the replica is not a voter.
    pub fn inspect(&self) -> Inspection {
        self.lifecycle.protocol().map(|protocol| protocol.inspect()).unwrap_or_default()
    }

    /// The number of uncommitted batches from this replica's clients.
    pub fn batches_in_flight(&self) -> usize {
        self.inflight.len()
    }

    /// The name of this replica's current role in the group.
    pub fn role(&self) -> &'static str {
        match &self.lifecycle {
            Lifecycle::Empty => "joining",
            Lifecycle::Voter(_) => "voter",
            Lifecycle::ChangingEpoch(_) => "sealed",
            Lifecycle::Removed => "removed",
            Lifecycle::Outdated(_) => "outdated",
            // A voter whose disk may not vote yet is still joining.
            Lifecycle::Learner => match self.settings.configuration.member(self.me()) {
                Some(member) if !member.role.votes() => member.role.name(),
                _ => "joining",
            },
        }
    }

    /// The known status of the other members.
    pub(crate) fn peer_status(&self) -> Vec<(ReplicaId, PeerStatus)> {
        let status = |(&id, peer): (&ReplicaId, &Peer)| {
            let (executed, stored) = (peer.executed.clone()?, peer.stored.clone()?);
            let (silent_for, incarnation, lag) = (self.now.since(peer.last_contact), peer.incarnation, self.lag(peer));
            Some((id, PeerStatus { executed, stored, silent_for, incarnation, lag }))
        };
        self.peers.iter().filter_map(status).collect()
    }
}
