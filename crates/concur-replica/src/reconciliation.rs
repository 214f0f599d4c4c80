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
use crate::batch_item::Item;
use crate::replica::Replica;
use crate::state::command_queue::QueuedCommand;
use concur_core::{ApplyContext, BatchId, StateMachine};
use concur_execution::{CapturedEntries, ReplayEntry};

/// The number of election timeouts that a captured state may take to arrive before another member captures its own.
const CAPTURE_TIMEOUT_ELECTIONS: u32 = 8;
/// A larger state is not reconciled.
const STATE_BYTES_MAX: usize = 16 << 20;

impl<M: StateMachine> Replica<M> {
    /// Proposes to capture a state for all members, if their states may have diverged. The voters stagger their proposals.
    pub(crate) fn reconcile(&mut self, out: &mut Output) {
        let can_propose = self.lifecycle.is_voter() && !self.stopping;
        if !(self.executed.is_diverged() && self.flush_state.reports_full_state() && can_propose)
            || self.now < self.reconcile_at + self.stagger_delay()
        {
            return;
        }
        self.restart_capture_timeout();
        if self.machine.image().map(|entry| entry_size_bytes(&entry)).sum::<usize>() > STATE_BYTES_MAX {
            return out.notes.push(("state too large to be reconciled", None));
        }
        self.enqueue_command(QueuedCommand::new(None, Item::CaptureState, self.reconcile_at), out);
    }

    fn restart_capture_timeout(&mut self) {
        self.reconcile_at = self.now + self.settings.config.election * CAPTURE_TIMEOUT_ELECTIONS;
    }

    /// Applies the item that marks the capture position. Its proposer queues the state's parts.
    pub(crate) fn apply_capture_state(&mut self, of: BatchId, is_local: bool, out: &mut Output) {
        self.executed.begin_capture(of);
        self.restart_capture_timeout();
        if is_local && self.executed.is_diverged() {
            let parts = self.split_state();
            let count = parts.len() as u64;
            for (part, entries) in (0..).zip(parts) {
                self.enqueue_command(QueuedCommand::new(None, Item::StatePart { of, part, parts: count, entries }, self.reconcile_at), out);
            }
        }
    }

    /// Splits the state into parts that each fit into a message.
    fn split_state(&self) -> Vec<CapturedEntries> {
        let (mut parts, mut bytes) = (vec![CapturedEntries::new()], 0);
        for entry in self.machine.image() {
            bytes += entry_size_bytes(&entry);
            if bytes > self.settings.config.message_bytes_max / 4 && parts.last().is_some_and(|part| !part.is_empty()) {
                parts.push(CapturedEntries::new());
                bytes = entry_size_bytes(&entry);
            }
            parts.last_mut().expect("there is always a last part").push(entry);
        }
        parts
    }

    /// Applies a part of the captured state. After the last part, loads the state and replays the buffered commands.
    pub(crate) fn apply_state_part(&mut self, of: BatchId, part: (u64, u64), entries: CapturedEntries, out: &mut Output) {
        let Some((entries, since)) = self.executed.add_captured_part(of, part, entries) else { return };
        if self.machine.load(&mut entries.into_iter()).is_err() {
            return out.notes.push(("malformed state dropped", None));
        }
        for since in since {
            match since {
                ReplayEntry::Command { body, time_ms } => self.machine.apply_unanswered(&body, &ApplyContext { time_ms }),
                ReplayEntry::Elapsed { by_ms } => self.machine.elapse(by_ms),
            }
        }
        out.notes.push(("states reconciled", None));
    }
}

fn entry_size_bytes((key, value): &(bytes::Bytes, bytes::Bytes)) -> usize {
    key.len() + value.len() + 16
}
