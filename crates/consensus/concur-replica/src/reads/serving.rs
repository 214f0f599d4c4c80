//! Serving of the reads whose barrier or position is applied.

use super::{GrantedReads, PendingRead, Reads, serve_read};
use crate::api::Output;
use crate::applied_state::AppliedState;
use crate::context::Context;
use crate::lock_waiters::{BlockedRequest, LockWaiters, Retry};
use concur_base::StateMachine;
use concur_execution::Level;

impl Reads {
    /// Serves the reads whose barrier or position is applied.
    pub(crate) fn serve_ready<M: StateMachine>(
        &mut self,
        state: &AppliedState<M>,
        lock_waiters: &mut LockWaiters,
        cx: &Context,
        out: &mut Output,
    ) {
        // An answer may name the history, which a provisional epoch lacks. The next epoch gives those reads a new barrier.
        let is_ready = |granted: &mut GrantedReads| {
            let needs_history = cx.settings.configuration.is_provisional && granted.reads.iter().any(|read| read.query.is_some());
            state.sequencer.covers(&granted.frontier) && !needs_history
        };
        let (mut granted, mut has_reached_quorum) = (std::mem::take(&mut self.granted_reads), false);
        for GrantedReads { reads, requested_at, .. } in granted.extract_if(.., is_ready) {
            self.last_barrier_at = self.last_barrier_at.max(requested_at);
            self.read_count -= reads.len();
            has_reached_quorum |= reads.iter().any(|read| read.request_id.is_none());
            reads.into_iter().for_each(|read| serve_or_hold(read, state, lock_waiters, cx, out));
        }
        self.granted_reads = granted;
        let mut reads_awaiting_position = std::mem::take(&mut self.awaiting_position);
        for (_, read) in reads_awaiting_position.extract_if(.., |(frontier, _)| state.sequencer.covers(frontier)) {
            self.read_count -= 1;
            serve_read(Level::Eventual, read, state, cx, out);
        }
        self.awaiting_position = reads_awaiting_position;
        if has_reached_quorum { self.open_startup_gate(state, cx, out) } else { self.serve_without_quorum(state, cx, out) }
    }

    /// The first barrier since startup is applied: serves the held serializable reads, and stops holding new ones.
    fn open_startup_gate<M: StateMachine>(&mut self, state: &AppliedState<M>, cx: &Context, out: &mut Output) {
        let held_reads = self.startup_gate.take().map(|gate| gate.held_reads).unwrap_or_default();
        self.read_count -= held_reads.len();
        held_reads.into_iter().for_each(|read| serve_read(Level::Eventual, read, state, cx, out));
    }

    /// Serves the held serializable reads from the applied state if no quorum has responded in time.
    fn serve_without_quorum<M: StateMachine>(&mut self, state: &AppliedState<M>, cx: &Context, out: &mut Output) {
        let now = cx.now;
        let Some(gate) = self.startup_gate.as_mut().filter(|gate| gate.quorum_deadline.is_some_and(|at| at <= now)) else { return };
        let held_reads = std::mem::take(&mut gate.held_reads);
        if !held_reads.is_empty() {
            out.trace_notes.push(("read without a quorum", None));
        }
        self.read_count -= held_reads.len();
        held_reads.into_iter().for_each(|read| serve_read(Level::Eventual, read, state, cx, out));
    }
}

/// Serves a read whose barrier is applied. A locked key may lack a committed write, so a linearizable read waits.
fn serve_or_hold<M: StateMachine>(
    read: PendingRead,
    state: &AppliedState<M>,
    lock_waiters: &mut LockWaiters,
    cx: &Context,
    out: &mut Output,
) {
    let is_locked = state.machine.locks().is_some_and(|locks| locks.is_locked(&read.footprint));
    match read {
        PendingRead { request_id: Some(request_id), footprint: keys, query, deadline, is_strong: true } if is_locked => {
            lock_waiters.hold(BlockedRequest { request_id, deadline, keys, retry: Retry::Read(query) }, cx, out)
        }
        read => serve_read(if is_locked { Level::Eventual } else { Level::Strong }, read, state, cx, out),
    }
}
