//! Quorum reads: a quorum reports which slots may hold values, and the replica applies all of them before it serves the read;
//! [`crate::slots::QuorumReads`] explains why this is linearizable. Revoked slots beyond the used ones hold no values, so reads do not wait
//! for them.
//!
//! In an idle group those slots are already applied. Otherwise other owners' slots may be missing locally. The replica requests them
//! immediately, and their owners skip the ones that they have not used.

use super::{Mencius, Message, QUORUM_READ};
use concur_base::{Context, Frontier, ReadId, Refusal, ReplicaId, ReplicaSet, Ticket};

impl Mencius {
    /// Starts a read round. Neither the request nor the response waits for a record.
    pub(super) fn read(&mut self, id: ReadId, cx: &mut Context<Self>) {
        if self.voter_index.is_none() {
            return cx.refuse_read(id, Refusal::Redirect(None));
        }
        if !self.reads.begin_round(id, self.me, self.used_below) {
            return cx.refuse_read(id, Refusal::Busy);
        }
        cx.send_after(Ticket(0), cx.config.others(), Message::ReadRequest { id });
        self.grant_reads(cx);
        self.start_ticking(cx);
    }

    /// Responds with the bound on the used slots, and flushes the unsent skips, which the peer will also need.
    pub(super) fn handle_read_request(&mut self, from: ReplicaId, id: ReadId, cx: &mut Context<Self>) {
        cx.send_after(Ticket(0), ReplicaSet::one(from), Message::ReadResponse { id, used_below: self.used_below });
        if !self.unsent_skips.is_empty() {
            self.flush_skips(cx);
        }
    }

    /// Records a peer's bound on the used slots.
    pub(super) fn handle_read_response(&mut self, from: ReplicaId, id: ReadId, used_below: u64, cx: &mut Context<Self>) {
        self.reads.record_response(from, id, used_below);
        self.grant_reads(cx);
    }

    /// Grants the reads to which a quorum has responded.
    fn grant_reads(&mut self, cx: &mut Context<Self>) {
        while let Some((id, used_below)) = self.reads.pop_granted(&cx.config) {
            cx.note(QUORUM_READ, None);
            self.observe_used_below(used_below, cx);
            cx.read_at(id, Frontier::slots(cx.config.epoch, used_below));
            self.request_from_all_owners(cx);
        }
    }

    /// Resends read requests to the voters that have not responded, and fails the reads that have timed out.
    pub(super) fn retry_reads(&mut self, cx: &mut Context<Self>) {
        let timeout_ticks = 4 * Self::election_ticks(cx) + 8;
        let (expired_reads, due_reads) = self.reads.tick(timeout_ticks, cx.config.voters());
        expired_reads.into_iter().for_each(|id| cx.refuse_read(id, Refusal::Lost));
        for (id, to) in due_reads {
            cx.send_after(Ticket(0), to, Message::ReadRequest { id });
        }
    }
}
