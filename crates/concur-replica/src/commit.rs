//! Commit: decisions go to the sequencer, and stored state advances the epoch and the truncation point.

use crate::api::{Decision, Output};
use crate::batch_item;
use crate::replica::Replica;
use concur_core::{Frontier, Ordering, StateMachine, Value};

impl<M: StateMachine> Replica<M> {
    /// Passes a decision of the protocol to the sequencer.
    pub(crate) fn commit(&mut self, decision: Decision, out: &mut Output) {
        self.has_new_decisions = true;
        out.decided.extend(self.settings.record_executions.then(|| decision.clone()));
        let Decision { epoch: _, run, value, order, dependencies } = decision;
        let after = match &value {
            Value::Batch(batch) if self.settings.order == Ordering::Partial => batch_item::required_frontier(&batch.commands),
            _ => None,
        };
        self.sequencer.add_decision_after(run, value, order, dependencies, after);
    }

    /// Handles the engine's report that the state up to `frontier` is durable.
    pub(crate) fn handle_stored(&mut self, frontier: Frontier, out: &mut Output) {
        self.stored.join(&frontier);
        if self.lifecycle.has_no_durable_state() {
            self.progress_due = self.now;
        }
        self.notify_snapshot_stored();
        self.begin_epoch(out);
        self.advance_floor();
    }
}
