//! Quorum reads: finding the frontier that makes a read linearizable.
//!
//! A quorum has acknowledged every entry that was committed before the read arrived, and no log loses a committed entry that its replica
//! acknowledged. So the longest log in any set that intersects those quorums covers all of them. A replica queries all voters, waits for
//! responses from such a set, waits until it has committed that many entries, and serves the read itself, without the primary.

use super::{Message, QUORUM_READ, Viewstamped};
use crate::PendingRead;
use concur_core::{Context, Frontier, Phase, ReadId, Refusal, ReplicaId, ReplicaSet, Ticket};

/// The maximum number of pending reads. A replica batches all its concurrent reads into one.
const READS_MAX: usize = 1024;

impl Viewstamped {
    /// Requests the log length from every voter. The local log may not be durable, which can only make the read wait for more entries.
    pub(super) fn read(&mut self, id: ReadId, cx: &mut Context<Self>) {
        if self.reads.len() >= READS_MAX {
            return cx.refuse_read(id, Refusal::Busy);
        }
        let read = PendingRead { responders: ReplicaSet::one(cx.config.me), length: self.log.length(), arrived_at: cx.now };
        self.reads.insert(id, read);
        cx.send_after(Ticket(0), cx.config.others(), Message::ReadRequest { id }); // A request makes no promise.
        self.serve_reads(cx);
    }

    pub(super) fn handle_read_request(&self, from: ReplicaId, id: ReadId, cx: &mut Context<Self>) {
        cx.send(ReplicaSet::one(from), Message::ReadResponse { id, length: self.log.length() });
    }

    pub(super) fn handle_read_response(&mut self, from: ReplicaId, id: ReadId, length: u64, cx: &mut Context<Self>) {
        if let Some(read) = self.reads.get_mut(&id) {
            read.responders.insert(from);
            read.length = read.length.max(length);
            self.serve_reads(cx);
        }
    }

    /// Grants each read that has a quorum of responses and whose read index is committed locally.
    pub(super) fn serve_reads(&mut self, cx: &mut Context<Self>) {
        let quorums = &cx.config.quorums;
        let is_ready = |read: &PendingRead| read.length <= self.commit_number && quorums.is_quorum(Phase::Prepare, read.responders);
        let ready_reads: Vec<(ReadId, u64)> =
            self.reads.iter().filter(|(_, read)| is_ready(read)).map(|(&id, read)| (id, read.length)).collect();
        for (id, length) in ready_reads {
            self.reads.remove(&id);
            cx.note(QUORUM_READ, None);
            cx.read_at(id, Frontier::slots(cx.config.epoch, length));
        }
    }

    /// Resends read requests, and fails reads older than an election timeout, because the entry that they wait for may have been replaced.
    pub(super) fn retry_reads(&mut self, cx: &mut Context<Self>) {
        let (now, election_timeout, others) = (cx.now, cx.config.election, cx.config.others());
        self.reads.retain(|&id, read| {
            let is_pending = now.since(read.arrived_at) < election_timeout;
            if is_pending {
                cx.send_after(Ticket(0), others.minus(read.responders), Message::ReadRequest { id }); // A request makes no promise.
            } else {
                cx.refuse_read(id, Refusal::Lost);
            }
            is_pending
        });
    }
}
