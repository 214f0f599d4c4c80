//! Leadership transfer: a leader that is about to stop names its successor, which skips the election.

use super::messages::{Message, ZabEpoch};
use super::state::{Attempt, Role, Transfer, Zab};
use concur_base::{Context, ReplicaId, ReplicaSet};

impl Zab {
    /// Prepares for shutdown: a leader stops proposing, and chooses the live follower with the most of its history.
    pub(super) fn handle_leave(&mut self, cx: &mut Context<Self>) {
        let (me, now, election_timeout) = (cx.config.me, cx.now, cx.config.election);
        let Role::Leader(leader) = &mut self.role else { return };
        let live_peers = leader.peers.iter().filter(|peer| peer.id != me && now.since(peer.last_contact) < election_timeout);
        // Ties go to the lowest replica id.
        let best_successor = live_peers.rev().max_by_key(|peer| (peer.is_synchronized(), peer.window.matched_length)).map(|peer| peer.id);
        leader.transfer = best_successor.map(|successor| Transfer { successor, started_at: now });
        self.transfer_leadership(cx);
    }

    /// Hands over once the successor has acknowledged the whole history. The transfer is cancelled after an election timeout.
    pub(super) fn transfer_leadership(&mut self, cx: &mut Context<Self>) {
        let length = self.history.length();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(Transfer { successor, started_at }) = leader.transfer else { return };
        if cx.now.since(started_at) >= cx.config.election {
            leader.transfer = None;
        } else if leader.peer(successor).is_some_and(|peer| peer.has_acknowledged(length)) {
            self.send_handover(successor, cx);
        }
    }

    pub(super) fn send_handover(&self, successor: ReplicaId, cx: &mut Context<Self>) {
        // The successor needs promises like any prospective leader, so nothing is contradicted if this replica restarts with no record of
        // the message.
        cx.send_after(self.accepted_epoch_ticket, ReplicaSet::one(successor), Message::Handover { epoch: self.accepted_epoch });
    }

    /// Begins discovery with all voters, at the request of this replica's leader. A prospective leader that concedes only starts an
    /// election here: a third replica may have established the epoch, and even an unsupported later epoch would depose it.
    pub(super) fn handle_handover(&mut self, from: ReplicaId, epoch: ZabEpoch, cx: &mut Context<Self>) {
        if epoch != self.accepted_epoch {
            return;
        }

        let is_from_leader = matches!(&self.role, Role::Follower(follower) if follower.leader == Some(from));
        if self.leader() == Some(from) {
            self.start_discovery(epoch, cx.config.voters(), true, cx);
        } else if is_from_leader || matches!(self.role, Role::ProspectiveLeader(_)) {
            self.start_election(Attempt::Repeated, cx);
        }
    }
}
