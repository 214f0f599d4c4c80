//! Quorum reads: a quorum reports the slots in which it has voted, and the replica applies all of them before it serves the read
//! (`slots/quorum_read` explains why this is linearizable).
//!
//! Slots that were only prepared do not count, because an acknowledged write has a quorum's votes. So a read waits only for slots that have
//! reached phase 2 when it arrives.

use super::messages::Message;
use super::{BARRIER_READ, Paxos};
use concur_base::{Context, Frontier, ReadId, Refusal, ReplicaId, ReplicaSet, Ticket};

impl Paxos {
    /// Starts a read round.
    pub(super) fn read(&mut self, id: ReadId, cx: &mut Context<Self>) {
        if cx.config.index().is_none() {
            return cx.refuse_read(id, Refusal::Redirect(None));
        }
        if self.is_leaving || !self.reads.begin_round(id, cx.config.me, self.voted_below) {
            return cx.refuse_read(id, Refusal::Busy);
        }
        // A request makes no promise.
        cx.send_after(Ticket(0), cx.config.others(), Message::ReadRequest { id });
        self.grant_reads(cx);
        self.start_ticking(cx);
    }

    /// Responds with the bound on this replica's votes.
    pub(super) fn handle_read_request(&self, from: ReplicaId, id: ReadId, cx: &mut Context<Self>) {
        cx.send_after(Ticket(0), ReplicaSet::one(from), Message::ReadResponse { id, voted_below: self.voted_below });
    }

    /// Records that a peer has not voted in any slot from `voted_below` on.
    pub(super) fn handle_read_response(&mut self, from: ReplicaId, id: ReadId, voted_below: u64, cx: &mut Context<Self>) {
        self.reads.record_response(from, id, voted_below);
        self.grant_reads(cx);
    }

    /// Grants the reads to which a quorum has responded, and watches the slots below so that abandoned ones are recovered.
    fn grant_reads(&mut self, cx: &mut Context<Self>) {
        while let Some((id, below)) = self.reads.pop_granted(&cx.config) {
            self.slots.observe_slots_below(below);
            cx.note(BARRIER_READ, None);
            cx.read_at(id, Frontier::slots(cx.config.epoch, below));
        }
    }

    /// Resends read requests to the voters that have not responded, and fails the reads that have timed out.
    pub(super) fn retry_reads(&mut self, cx: &mut Context<Self>) {
        let timeout_ticks = 4 * self.election_ticks(cx) + 8;
        let (expired_reads, due_reads) = self.reads.tick(timeout_ticks, cx.config.voters());
        expired_reads.into_iter().for_each(|id| cx.refuse_read(id, Refusal::Lost));
        due_reads.into_iter().for_each(|(id, to)| cx.send_after(Ticket(0), to, Message::ReadRequest { id }));
    }
}
