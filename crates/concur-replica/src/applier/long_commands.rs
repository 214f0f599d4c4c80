//! Long commands. A state machine may apply a command in several steps ([`ApplyStep`](concur_core::ApplyStep)), so that the replica keeps
//! voting and sending heartbeats.
//!
//! Between those steps the applied position is ahead of the state. The replica therefore applies nothing else, serves no read, installs and
//! sends no snapshot, and flushes nothing to the engine. Events that need the state are deferred in order. A crash loses the partial
//! command, which is then replayed from the log.

use super::batch::complete_command;
use super::{Applier, ApplyParts, SuspendedBatch};
use crate::api::Output;
use concur_core::StateMachine;

impl Applier {
    /// Whether a command is partly applied.
    pub(crate) fn is_applying(&self) -> bool {
        self.suspended.is_some()
    }

    /// Runs the next step of the pending command, and the rest of its batch if that completes it. Returns whether it completed the batch.
    pub(crate) fn resume_batch<M: StateMachine>(&mut self, parts: &mut ApplyParts<'_, M>, out: &mut Output) -> bool {
        let Some(suspended) = self.suspended.take() else { return false };
        let SuspendedBatch { mut context, command, mut rest } = *suspended;
        let step = parts.state.machine.continue_apply();
        let pending = complete_command(step, command, &context, &mut parts.state.executed, out)
            .or_else(|| rest.find_map(|item| self.apply_item(item, &mut context, parts, out)));
        if let Some(command) = pending {
            self.suspended = Some(Box::new(SuspendedBatch { context, command, rest }));
            return false;
        }
        context.fail_remaining(out);
        out.state_changed = true;
        true
    }
}
