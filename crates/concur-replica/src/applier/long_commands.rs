//! Long commands. A state machine may apply a command in several steps ([`ApplyStep`](concur_core::ApplyStep)), so that the replica keeps
//! voting and sending heartbeats.
//!
//! Between those steps the applied position is ahead of the state. The replica therefore applies nothing else, serves no read, installs and
//! sends no snapshot, and flushes nothing to the engine. Events that need the state are deferred in order. A crash loses the partial
//! command, which is then replayed from the log.

use super::batch::complete_command;
use super::{Applier, ApplyComponents, SuspendedBatch};
use crate::api::Output;
use concur_core::StateMachine;

impl Applier {
    /// Whether a command is partly applied.
    pub(crate) fn is_applying(&self) -> bool {
        self.suspended_batch.is_some()
    }

    /// Runs the next step of the pending command, and the rest of its batch if that completes it. Returns whether it completed the batch.
    pub(crate) fn resume_batch<M: StateMachine>(&mut self, components: &mut ApplyComponents<'_, M>, out: &mut Output) -> bool {
        let Some(suspended_batch) = self.suspended_batch.take() else { return false };
        let SuspendedBatch { mut context, command, mut remaining_items } = *suspended_batch;
        let step = components.state.machine.continue_apply();
        let pending_command = complete_command(step, command, &context, components.state, out)
            .or_else(|| remaining_items.find_map(|item| self.apply_item(item, &mut context, components, out)));
        if let Some(command) = pending_command {
            self.suspended_batch = Some(Box::new(SuspendedBatch { context, command, remaining_items }));
            return false;
        }
        context.fail_remaining(out);
        out.has_state_changed = true;
        true
    }
}
