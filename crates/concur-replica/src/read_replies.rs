//! Read replies: serves the reads whose barrier or position is applied.

use crate::state::read_queue::{GrantedReads, PendingRead};
use crate::{Output, Refused, Replica, Reply};
use concur_core::StateMachine;
use concur_execution::Level;

impl<M: StateMachine> Replica<M> {
    /// Serves the reads whose barrier or position is applied.
    pub(crate) fn serve_ready_reads(&mut self, out: &mut Output) {
        let (mut granted, mut reached_quorum) = (std::mem::take(&mut self.reads.granted), false);
        for GrantedReads { reads, requested_at, .. } in granted.extract_if(.., |granted| self.sequencer.covers(&granted.frontier)) {
            self.reads.last_barrier_at = self.reads.last_barrier_at.max(requested_at);
            self.reads.count -= reads.len();
            reached_quorum |= reads.iter().any(|read| read.token.is_none());
            reads.into_iter().for_each(|read| self.serve_read(Level::Strong, read, out));
        }
        self.reads.granted = granted;
        let mut after = std::mem::take(&mut self.reads.awaiting_position);
        for (_, read) in after.extract_if(.., |(frontier, _)| self.sequencer.covers(frontier)) {
            self.reads.count -= 1;
            self.serve_read(Level::Eventual, read, out);
        }
        self.reads.awaiting_position = after;
        if reached_quorum { self.open_startup_gate(out) } else { self.serve_without_quorum(out) }
    }

    /// The first barrier since startup is applied: serves the held serializable reads, and stops holding new ones.
    fn open_startup_gate(&mut self, out: &mut Output) {
        let held = self.reads.startup_gate.take().map(|gate| gate.held).unwrap_or_default();
        self.reads.count -= held.len();
        held.into_iter().for_each(|read| self.serve_read(Level::Eventual, read, out));
    }

    /// Serves the held serializable reads from the applied state if no quorum has responded in time.
    fn serve_without_quorum(&mut self, out: &mut Output) {
        let now = self.now;
        let Some(gate) = self.reads.startup_gate.as_mut().filter(|gate| gate.quorum_deadline.is_some_and(|at| at <= now)) else { return };
        let held = std::mem::take(&mut gate.held);
        if !held.is_empty() {
            out.notes.push(("read without a quorum", None));
        }
        self.reads.count -= held.len();
        held.into_iter().for_each(|read| self.serve_read(Level::Eventual, read, out));
    }

    /// Serves a read from the current state, or rejects it if the replica has no state.
    pub(crate) fn serve_read(&self, level: Level, read: PendingRead, out: &mut Output) {
        if self.lifecycle.is_empty() {
            return reject_read(read, Refused::Busy, out);
        }
        let body = read.query.map(|query| self.machine.query(&query)).unwrap_or_default();
        out.replies.extend(read.token.map(|token| (token, Ok(Reply { body, stamp: self.stamp(level) }))));
    }
}

/// Rejects a read.
pub(crate) fn reject_read(read: PendingRead, error: Refused, out: &mut Output) {
    out.replies.extend(read.token.map(|token| (token, Err(error))));
}
