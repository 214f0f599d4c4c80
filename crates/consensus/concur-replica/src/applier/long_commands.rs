//! Long commands. A state machine may apply a command in several steps ([`ApplyStep`](concur_base::ApplyStep)), so that the replica keeps
//! voting and sending heartbeats. For the same reason, the replica suspends a batch of many expensive commands between two of them.
//!
//! Between those steps the applied position is ahead of the state. The replica therefore applies nothing else, serves no read, installs and
//! sends no snapshot, and flushes nothing to the engine. Events that need the state are deferred in order. A crash loses the partial
//! command, which is then replayed from the log.

use super::batch::complete_command;
use super::{Applier, ApplyComponents, BatchContext, SuspendedBatch, Suspension};
use crate::api::Output;
use crate::batch_item::Item;
use concur_base::StateMachine;
use std::time::Duration;

/// The estimated work after which a step applies no further command.
const STEP_WORK_MAX: Duration = Duration::from_millis(32);
/// The work that a byte of a reply counts. It limits the replies of one step to 8 MB and one more reply.
const REPLY_BYTE_NS: u64 = 4;

impl Applier {
    /// Whether a command is partly applied.
    pub(crate) fn is_applying(&self) -> bool {
        self.suspended_batch.is_some()
    }

    pub(crate) fn has_resumed(&self) -> bool {
        self.has_resumed
    }

    pub(crate) fn begin_step(&mut self, machine: &mut impl StateMachine) {
        // Queries between two steps are not this step's work.
        machine.take_work_estimate();
        (self.has_resumed, self.step_work) = (self.is_applying(), Duration::ZERO);
    }

    /// Applies an item, and returns the reason to suspend its batch, if any.
    pub(super) fn apply_metered<M: StateMachine>(
        &mut self,
        item: Item,
        context: &mut BatchContext,
        components: &mut ApplyComponents<'_, M>,
        out: &mut Output,
    ) -> Option<Suspension> {
        let reply_count = out.replies.len();
        let pending_command = self.apply_item(item, context, components, out);
        let reply_bytes: usize = out.replies[reply_count..].iter().flat_map(|(_, reply)| reply).map(|reply| reply.body.len()).sum();
        self.step_work += Duration::from_nanos(reply_bytes as u64 * REPLY_BYTE_NS);
        self.step_work += components.state.machine.take_work_estimate().min(STEP_WORK_MAX);
        pending_command.map(Suspension::Command).or((self.step_work >= STEP_WORK_MAX).then_some(Suspension::Yield))
    }

    /// Runs the next step of the pending command, and the rest of its batch if that completes it. Returns whether it completed the batch.
    pub(crate) fn resume_batch<M: StateMachine>(&mut self, components: &mut ApplyComponents<'_, M>, out: &mut Output) -> bool {
        let Some(suspended_batch) = self.suspended_batch.take() else { return false };
        let SuspendedBatch { mut context, suspension, mut remaining_items } = *suspended_batch;
        let pending_command = match suspension {
            Suspension::Command(command) => {
                let step = components.state.machine.continue_apply();
                complete_command(step, command, &context, components.state, components.cx, out)
            }
            Suspension::Yield => None,
        };
        let apply_rest = || remaining_items.find_map(|item| self.apply_metered(item, &mut context, components, out));
        if let Some(suspension) = pending_command.map(Suspension::Command).or_else(apply_rest) {
            self.suspended_batch = Some(Box::new(SuspendedBatch { context, suspension, remaining_items }));
            return false;
        }
        context.fail_remaining(out);
        out.has_state_changed = true;
        true
    }
}
