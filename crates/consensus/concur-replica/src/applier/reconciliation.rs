//! Reconciliation: if the members' states may have diverged, all members adopt the state of one.
//!
//! A release at feature level 0 does not delete keys from its engine when a state machine without change reports removes them, and restores
//! those keys at a restart. Members of one group may therefore hold different states. Once every member supports feature level 1, the next
//! epoch makes them equal again:
//!
//! ```text
//!  CaptureState    command   command         StateChunk (the state at CaptureState)
//!  ──┴───────────────┴─────────┴────────────────┴──────
//!   the proposer      every member buffers     … every member loads the state and replays the
//!   captures its      these commands           buffered commands on top of it
//!   state here
//! ```
//!
//! Both items are committed like commands. The result is therefore deterministic, a member's failure delays nothing, and the state contains
//! every acknowledged command. If the captured state does not arrive, another member captures its own.
//!
//! The replica does not check whether the states really differ, because it would have to contact every member. A state machine that reports
//! incremental changes is never reconciled.

use crate::api::Output;
use crate::applied_state::AppliedState;
use crate::batch_item::Item;
use crate::context::Context;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::proposer::command_queue::QueuedCommand;
use crate::storage::Storage;
use concur_base::{ApplyContext, BatchId, StateMachine, Time};
use concur_execution::{AppliedTable, CapturedEntries, ReplayEntry};

/// The number of election timeouts that a captured state may take to arrive before another member captures its own.
const CAPTURE_TIMEOUT_ELECTIONS: u32 = 8;
/// A larger state is not reconciled.
const STATE_BYTES_MAX: usize = 16 << 20;

/// Proposes and applies the items that reconcile diverged states.
#[derive(Debug)]
pub(crate) struct Reconciler {
    /// The next time to propose reconciliation, if the members' states may have diverged.
    reconcile_at: Time,
}

impl Reconciler {
    pub(super) fn new(now: Time) -> Self {
        Self { reconcile_at: now }
    }

    /// Records that the members' states may have diverged.
    pub(crate) fn mark_diverged(&mut self, applied_table: &mut AppliedTable, now: Time) {
        applied_table.mark_diverged();
        self.reconcile_at = now;
    }

    /// Proposes to capture a state for all members, if their states may have diverged. The voters stagger their proposals.
    pub(crate) fn reconcile<M: StateMachine>(
        &mut self,
        state: &AppliedState<M>,
        storage: &Storage,
        peers: &Peers,
        proposer: &mut Proposer,
        cx: &Context,
        out: &mut Output,
    ) {
        let can_propose = cx.lifecycle.is_voter() && !cx.is_stopping;
        if !(state.applied_table.is_diverged() && storage.reports_full_state() && can_propose)
            || cx.now < self.reconcile_at + peers.stagger_delay(cx)
        {
            return;
        }
        self.restart_capture_timeout(cx);
        if state.machine.image().map(|entry| entry_size_bytes(&entry)).sum::<usize>() > STATE_BYTES_MAX {
            return out.trace_notes.push(("state too large to be reconciled", None));
        }
        proposer.enqueue_command(QueuedCommand::new(None, Item::CaptureState, self.reconcile_at), cx, out);
    }

    /// Applies the item that marks the capture position. Its proposer queues the state's chunks.
    pub(super) fn apply_capture_state<M: StateMachine>(
        &mut self,
        capture_id: BatchId,
        state: &mut AppliedState<M>,
        proposer: &mut Proposer,
        cx: &Context,
        out: &mut Output,
    ) {
        state.applied_table.begin_capture(capture_id);
        self.restart_capture_timeout(cx);
        if cx.is_local(capture_id) && state.applied_table.is_diverged() {
            let chunks = split_state(&state.machine, cx);
            let chunk_count = chunks.len() as u64;
            for (chunk_index, entries) in (0..).zip(chunks) {
                proposer.enqueue_command(
                    QueuedCommand::new(None, Item::StateChunk { capture_id, chunk_index, chunk_count, entries }, self.reconcile_at),
                    cx,
                    out,
                );
            }
        }
    }

    fn restart_capture_timeout(&mut self, cx: &Context) {
        self.reconcile_at = cx.now + cx.settings.config.election * CAPTURE_TIMEOUT_ELECTIONS;
    }
}

/// Applies a chunk of the captured state. After the last chunk, loads the state and replays the buffered commands.
pub(super) fn apply_state_chunk<M: StateMachine>(
    capture_id: BatchId,
    chunk_position: (u64, u64),
    entries: CapturedEntries,
    state: &mut AppliedState<M>,
    out: &mut Output,
) {
    let Some((entries, replay_entries)) = state.applied_table.add_captured_chunk(capture_id, chunk_position, entries) else { return };
    if state.machine.load(&mut entries.into_iter()).is_err() {
        return out.trace_notes.push(("malformed state dropped", None));
    }
    for replay_entries in replay_entries {
        match replay_entries {
            ReplayEntry::Command { body, time_ms } => state.machine.apply_unanswered(&body, &ApplyContext { time_ms }),
            ReplayEntry::TimeElapsed { elapsed_ms } => state.machine.elapse(elapsed_ms),
        }
    }
    out.trace_notes.push(("states reconciled", None));
}

/// Splits the state into chunks that each fit into a message.
fn split_state<M: StateMachine>(machine: &M, cx: &Context) -> Vec<CapturedEntries> {
    let (mut chunks, mut bytes) = (vec![CapturedEntries::new()], 0);
    for entry in machine.image() {
        bytes += entry_size_bytes(&entry);
        if bytes > cx.settings.config.message_bytes_max / 4 && chunks.last().is_some_and(|chunk| !chunk.is_empty()) {
            chunks.push(CapturedEntries::new());
            bytes = entry_size_bytes(&entry);
        }
        chunks.last_mut().expect("the list starts with one chunk").push(entry);
    }
    chunks
}

fn entry_size_bytes((key, value): &(bytes::Bytes, bytes::Bytes)) -> usize {
    key.len() + value.len() + 16
}
