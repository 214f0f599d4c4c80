//! Read index: the conditions under which a Multi-Paxos leader may serve a read.

use super::messages::{Message, Timer};
use super::state::{MultiPaxos, Role};
use crate::slots::{ForwardedReads, LeaderReads, ReadIndex};
use concur_base::{Ballot, Context, Frontier, Phase, ReadId, ReplicaId};

impl ReadIndex for MultiPaxos {
    type DecidedPrefix = u64;
    const RETRY_TIMER: Timer = Timer::ReadRetry;

    fn leader_reads(&mut self) -> Option<&mut LeaderReads<u64>> {
        if let Role::Leader(leader) = &mut self.role { Some(&mut leader.reads) } else { None }
    }

    fn forwarded_reads(&mut self) -> &mut ForwardedReads {
        &mut self.forwarded_reads
    }

    fn remote_leader(&self) -> Option<ReplicaId> {
        self.leader()
    }

    fn decided_length(&self) -> u64 {
        self.slots.decided_below()
    }

    fn vote_end(&self) -> u64 {
        self.slots.stored_below()
    }

    /// The leader must first decide every slot found in phase 1; only then does it know all decisions made before its ballot.
    fn read_index(&self) -> Option<u64> {
        let Role::Leader(leader) = &self.role else { return None };
        Some(self.slots.decided_below()).filter(|&decided_below| decided_below >= leader.first_new_slot)
    }

    /// Whether a phase 2 quorum has responded. A leader of a higher ballot has a quorum's promises, and that quorum intersects this one in
    /// a voter that had not promised the higher ballot when it responded. A phase 1 quorum proves nothing, because two of those need not
    /// intersect.
    fn is_leadership_confirmed(&self, round: u64, cx: &Context<Self>) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let acknowledged_by = leader.voters_where(|peer| peer.id == cx.config.me || peer.heartbeat_round >= round);
        cx.config.quorums.is_quorum(Phase::Accept, acknowledged_by)
    }

    fn send_round(&mut self, cx: &mut Context<Self>) {
        self.send_heartbeat(cx);
    }

    fn frontier(decided_below: u64, cx: &Context<Self>) -> Frontier {
        Frontier::slots(cx.config.epoch, decided_below)
    }

    fn read_request(id: ReadId) -> Message {
        Message::ReadIndexRequest { id }
    }

    fn read_response(&self, id: ReadId, decided_below: u64) -> Message {
        Message::ReadIndexResponse { id, ballot: self.promised_ballot, decided_below }
    }

    fn read_rejection(id: ReadId) -> Message {
        Message::ReadIndexRejected { id }
    }
}

impl MultiPaxos {
    /// Handles the leader's response to a forwarded read, which carries the decided prefix at its ballot.
    pub(super) fn handle_read_index_response(&mut self, id: ReadId, ballot: Ballot, decided_below: u64, cx: &mut Context<Self>) {
        if self.forwarded_reads.record_response(id, cx.now) {
            if ballot == self.promised_ballot {
                self.learn_decided_prefix(decided_below, u64::MAX, cx);
            }
            cx.read_at(id, Self::frontier(decided_below, cx));
        }
    }
}
