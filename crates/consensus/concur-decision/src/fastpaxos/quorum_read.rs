//! Quorum reads; [`QuorumReads`] explains why they are linearizable. A phase 1 quorum intersects every fast and every classic quorum.
//! Abandoned slots are decided by the coordinator, which learns of them at the next tick.

use super::election::election_ticks;
use super::messages::Message;
use super::state::FastPaxos;
use super::{BARRIER_READ, only_replica};
use concur_base::{Context, Frontier, ReadId, Refusal, ReplicaId, Ticket};

impl FastPaxos {
    /// Starts a read round. Neither the request nor the response waits for a record, because a restart can lose only votes that were not
    /// durable.
    pub(super) fn read(&mut self, id: ReadId, cx: &mut Context<Self>) {
        if self.voter_index.is_none() {
            return cx.refuse_read(id, Refusal::Redirect(None));
        }
        if self.is_leaving || !self.reads.begin_round(id, self.me, self.slots.known_below()) {
            return cx.refuse_read(id, Refusal::Busy);
        }
        cx.send_after(Ticket(0), cx.config.others(), Message::ReadRequest { id });
        self.grant_reads(cx);
    }

    pub(super) fn handle_read_request(&mut self, from: ReplicaId, id: ReadId, cx: &mut Context<Self>) {
        // The bound covers at least all durable votes.
        cx.send_after(Ticket(0), only_replica(from), Message::ReadResponse { id, known_below: self.slots.known_below() });
    }

    pub(super) fn handle_read_response(&mut self, from: ReplicaId, id: ReadId, known_below: u64, cx: &mut Context<Self>) {
        self.reads.record_response(from, id, known_below);
        self.grant_reads(cx);
    }

    fn grant_reads(&mut self, cx: &mut Context<Self>) {
        while let Some((id, known_below)) = self.reads.pop_granted(&cx.config.clone()) {
            self.slots.observe_slots_below(known_below);
            cx.note(BARRIER_READ, None);
            cx.read_at(id, Frontier::slots(cx.config.epoch, known_below));
        }
    }

    /// Resends read requests to the voters that have not responded, and fails the reads that have timed out.
    pub(super) fn retry_reads(&mut self, cx: &mut Context<Self>) {
        let (expired_reads, due_reads) = self.reads.tick(4 * election_ticks(cx) + 8, cx.config.voters());
        for id in expired_reads {
            cx.refuse_read(id, Refusal::Lost);
        }
        for (id, missing_voters) in due_reads {
            cx.send_after(Ticket(0), missing_voters, Message::ReadRequest { id }); // A request makes no promise.
        }
    }
}
