//! Reconciliation: if the members' states may have diverged, all members adopt the state of one.
//!
//! The first release did not delete keys from its engine when a state machine without change reports removed them, and restored those keys
//! at a restart. Members of one group may therefore hold different states. Once every member runs a fixed release, the next epoch makes
//! them equal again:
//!
//! ```text
//!  CaptureState    command   command         StatePart (the state at CaptureState)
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
use concur_core::{ApplyContext, BatchId, StateMachine, Time};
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
    pub(crate) fn mark_diverged(&mut self, executed: &mut AppliedTable, now: Time) {
        executed.mark_diverged();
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
        let can_propose = cx.lifecycle.is_voter() && !cx.stopping;
        if !(state.executed.is_diverged() && storage.reports_full_state() && can_propose)
            || cx.now < self.reconcile_at + peers.stagger_delay(cx)
        {
            return;
        }
        self.restart_capture_timeout(cx);
        if state.machine.image().map(|entry| entry_size_bytes(&entry)).sum::<usize>() > STATE_BYTES_MAX {
            return out.notes.push(("state too large to be reconciled", None));
        }
        proposer.enqueue_command(QueuedCommand::new(None, Item::CaptureState, self.reconcile_at), cx, out);
    }

    /// Applies the item that marks the capture position. Its proposer queues the state's parts.
    pub(super) fn apply_capture_state<M: StateMachine>(
        &mut self,
        of: BatchId,
        state: &mut AppliedState<M>,
        proposer: &mut Proposer,
        cx: &Context,
        out: &mut Output,
    ) {
        state.executed.begin_capture(of);
        self.restart_capture_timeout(cx);
        if cx.is_local(of) && state.executed.is_diverged() {
            let parts = split_state(&state.machine, cx);
            let count = parts.len() as u64;
            for (part, entries) in (0..).zip(parts) {
                proposer.enqueue_command(
                    QueuedCommand::new(None, Item::StatePart { of, part, parts: count, entries }, self.reconcile_at),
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

/// Applies a part of the captured state. After the last part, loads the state and replays the buffered commands.
pub(super) fn apply_state_part<M: StateMachine>(
    of: BatchId,
    part: (u64, u64),
    entries: CapturedEntries,
    state: &mut AppliedState<M>,
    out: &mut Output,
) {
    let Some((entries, since)) = state.executed.add_captured_part(of, part, entries) else { return };
    if state.machine.load(&mut entries.into_iter()).is_err() {
        return out.notes.push(("malformed state dropped", None));
    }
    for since in since {
        match since {
            ReplayEntry::Command { body, time_ms } => state.machine.apply_unanswered(&body, &ApplyContext { time_ms }),
            ReplayEntry::Elapsed { by_ms } => state.machine.elapse(by_ms),
        }
    }
    out.notes.push(("states reconciled", None));
}

/// Splits the state into parts that each fit into a message.
fn split_state<M: StateMachine>(machine: &M, cx: &Context) -> Vec<CapturedEntries> {
    let (mut parts, mut bytes) = (vec![CapturedEntries::new()], 0);
    for entry in machine.image() {
        bytes += entry_size_bytes(&entry);
        if bytes > cx.settings.config.message_bytes_max / 4 && parts.last().is_some_and(|part| !part.is_empty()) {
            parts.push(CapturedEntries::new());
            bytes = entry_size_bytes(&entry);
        }
        parts.last_mut().expect("there is always a last part").push(entry);
    }
    parts
}

fn entry_size_bytes((key, value): &(bytes::Bytes, bytes::Bytes)) -> usize {
    key.len() + value.len() + 16
}
