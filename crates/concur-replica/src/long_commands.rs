//! Long commands. A state machine may apply a command in several steps ([`ApplyStep::CommandQueue`]), so that the replica keeps voting and
//! sending heartbeats.
//!
//! Between those steps the applied position is ahead of the state. The replica therefore applies nothing else, serves no read, installs and
//! sends no snapshot, and flushes nothing to the engine. Events that need the state are deferred in order. A crash loses the partial
//! command, which is then replayed from the log.

use crate::api::{Event, Output, Refused};
use crate::replica::Replica;
use crate::state::suspended_batch::SuspendedBatch;
#[cfg(doc)]
use concur_core::ApplyStep;
use concur_core::StateMachine;

impl<M: StateMachine> Replica<M> {
    /// Whether a command is partly applied. Until it is complete, the driver must not read the [state machine](Self::machine) for clients.
    pub fn is_applying(&self) -> bool {
        self.suspended.is_some()
    }

    /// Defers an event until the state is consistent again.
    pub(crate) fn defer_event(&mut self, event: Event, out: &mut Output) {
        match event {
            event if self.deferred_events.len() < self.settings.pending_reads_max => self.deferred_events.push(event),
            Event::Request { token, .. } => out.replies.push((token, Err(Refused::Busy))),
            _ => out.notes.push(("inbox full: messages dropped", None)),
        }
    }

    /// Runs the next step of the pending command, and the rest of its batch if that completes it.
    pub(crate) fn resume_batch(&mut self, out: &mut Output) {
        let Some(suspended) = self.suspended.take() else { return };
        let SuspendedBatch { mut context, command, mut rest } = *suspended;
        let step = self.machine.continue_apply();
        let pending =
            self.complete_command(step, command, &context, out).or_else(|| rest.find_map(|item| self.apply_item(item, &mut context, out)));
        if let Some(command) = pending {
            self.suspended = Some(Box::new(SuspendedBatch { context, command, rest }));
            return;
        }
        context.fail_remaining(out);
        out.state_changed = true;
        self.deferred_events.drain(..).rev().for_each(|event| self.inbox.push_front(event));
    }
}
