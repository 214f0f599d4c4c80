//! Read index: the conditions under which a Multi-Paxos leader may serve a read.

use super::messages::{Message, Timer};
use super::state::{MultiPaxos, Role};
use crate::slots::{ForwardedReads, LeaderReads, ReadIndex};
use concur_core::{Ballot, Context, Frontier, Phase, ReadId, ReplicaId};

impl ReadIndex for MultiPaxos {
    type Decided = u64;
    const RETRY_TIMER: Timer = Timer::ReadRetry;

    fn leader_reads(&mut self) -> Option<&mut LeaderReads<u64>> {
        if let Role::Leader(leader) = &mut self.role { Some(&mut leader.reads) } else { None }
    }

    fn forwarded(&mut self) -> &mut ForwardedReads {
        &mut self.forwarded
    }

    fn remote_leader(&self) -> Option<ReplicaId> {
        self.leader()
    }

    /// The leader must first decide every slot found in phase 1; only then does it know all decisions made before its ballot.
    fn read_index(&self) -> Option<u64> {
        let Role::Leader(leader) = &self.role else { return None };
        Some(self.slots.decided()).filter(|&decided| decided >= leader.first_new_slot)
    }

    /// Whether a phase 2 quorum has responded. A leader of a higher ballot has a quorum's promises, and that quorum intersects this one in
    /// a voter that had not promised the higher ballot when it responded. A phase 1 quorum proves nothing, because two of those need not
    /// intersect.
    fn is_leadership_confirmed(&self, round: u64, cx: &Context<Self>) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let acknowledged = leader.voters_where(|peer| peer.id == cx.config.me || peer.heartbeat_round >= round);
        cx.config.quorums.is_quorum(Phase::Accept, acknowledged)
    }

    fn send_round(&mut self, cx: &mut Context<Self>) {
        self.send_heartbeat(cx);
    }

    fn frontier(decided: u64, cx: &Context<Self>) -> Frontier {
        Frontier::slots(cx.config.epoch, decided)
    }

    fn read_request(id: ReadId) -> Message {
        Message::ReadIndexRequest { id }
    }

    fn read_response(&self, id: ReadId, decided: u64) -> Message {
        Message::ReadIndexResponse { id, ballot: self.promised, decided }
    }

    fn read_rejection(id: ReadId) -> Message {
        Message::ReadIndexRejected { id }
    }
}

impl MultiPaxos {
    /// Handles the leader's response to a forwarded read, which carries the decided prefix at its ballot.
    pub(super) fn handle_read_index_response(&mut self, id: ReadId, ballot: Ballot, decided: u64, cx: &mut Context<Self>) {
        if self.forwarded.remove(id) {
            if ballot == self.promised {
                self.learn_decided_prefix(decided, u64::MAX, cx);
            }
            cx.read_at(id, Self::frontier(decided, cx));
        }
    }
}
