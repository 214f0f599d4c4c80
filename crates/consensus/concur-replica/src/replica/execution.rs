//! Execution: the replica takes the ready decisions from the sequencer, records them in the feed, and applies them.

use super::Replica;
use crate::api::Output;
use bytes::Bytes;
use concur_base::{StateMachine, Value};
use concur_execution::NextDecision;

impl<M: StateMachine> Replica<M> {
    /// Applies all decisions that are ready, then reports to the protocol the undecided instances that block execution.
    pub(super) fn execute(&mut self, out: &mut Output) {
        while !self.cx.lifecycle.is_outdated()
            && !self.is_applying()
            && let Some(decision) = self.state.sequencer.pop()
        {
            self.apply_decision(decision, out);
        }
        self.proposer.unblock_commands(&self.state.sequencer, self.cx.now);
        self.append_noops_to_feed();
        let awaited_frontiers = self.proposer.awaited_frontiers().chain(self.reads.awaited_frontiers());
        self.applier.request_missing_instances(awaited_frontiers, self.peers.view(&self.state.sequencer, &self.cx), &mut self.replication);
    }

    /// Applies the ready decisions, unless the applier defers them to a later step.
    pub(super) fn execute_or_defer(&mut self, out: &mut Output) {
        let is_awaited = !self.proposer.is_idle() || !self.reads.is_idle();
        if !self.applier.try_defer(is_awaited, &self.cx, out) {
            self.execute(out);
        }
    }

    /// Applies one decision, from this replica's protocol or from a feed.
    pub(super) fn apply_decision(&mut self, decision: NextDecision, out: &mut Output) {
        out.has_state_changed = true;
        let NextDecision { instance, value, order } = decision;
        if self.cx.settings.is_recording_decisions {
            out.applied_instances.push((self.cx.epoch(), instance, value.id()));
        }
        // Record it first, because applying a reconfiguration entry changes the epoch under which it would be recorded.
        self.append_to_feed(NextDecision { instance, value: value.clone(), order });
        match value {
            Value::Noop => {}
            Value::Batch(batch) => {
                let (applier, mut components) = self.split_applier();
                applier.apply_batch(&batch, &mut components, out);
            }
            Value::Seal(reconfig) => self.apply_reconfig(&reconfig, out),
        }
    }

    /// Continues a partly applied batch. Once it is complete, the events that waited for it are handled next.
    pub(super) fn resume_long_command(&mut self, out: &mut Output) {
        let (applier, mut components) = self.split_applier();
        if applier.resume_batch(&mut components, out) {
            self.inbox.requeue_deferred();
        }
    }

    /// Appends the no-ops that the dependency graph applied internally, because followers need them too.
    pub(super) fn append_noops_to_feed(&mut self) {
        for instance in self.state.sequencer.take_noops() {
            self.append_to_feed(NextDecision { instance, value: Value::Noop, order: Bytes::new() });
        }
    }

    pub(super) fn append_to_feed(&mut self, decision: NextDecision) {
        self.feeds.sender.append(decision, self.snapshots.sender.retained_feed_start(), &self.cx);
    }
}
