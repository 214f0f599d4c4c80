//! `Applier` applies committed batches to the state machine, in order and exactly once.

mod batch;
mod decision_delay;
mod long_commands;
mod reconciliation;

use crate::api::{Decision, Output, Refused, RequestId};
use crate::applied_state::AppliedState;
use crate::batch_item;
use crate::batch_item::Item;
use crate::context::Context;
use crate::divergence::DivergenceDetector;
use crate::group_time::GroupTime;
use crate::lock_waiters::LockWaiters;
use crate::peers::group_view::GroupView;
use crate::proposer::Proposer;
use crate::replication::Replication;
use concur_base::{AnyInput, BatchId, Frontier, Instance, Ordering, Time, Value};
use concur_execution::{Sequencer, SessionPosition, Stamp};
use decision_delay::DecisionDelay;
use reconciliation::Reconciler;
use std::collections::BTreeSet;
use std::time::Duration;
use std::vec::IntoIter;

/// The progress of applying decisions.
#[derive(Debug)]
pub(crate) struct Applier {
    /// Whether anything was decided since execution last computed the instances that block it.
    has_new_decisions: bool,
    /// The undecided instances that block execution and have been reported to the protocol.
    requested_instances: BTreeSet<Instance>,
    /// The last step deferred applying its decisions, so that its records and acknowledgements could go out first.
    is_deferred: bool,
    /// The partly applied batch.
    suspended_batch: Option<Box<SuspendedBatch>>,
    /// This step began with a partly applied batch.
    has_resumed: bool,
    /// The estimated time that this step has spent on commands.
    step_work: Duration,
    /// A reusable buffer for the items of a batch; empty between batches.
    item_buffer: Vec<Item>,
    pub(crate) delayed_decisions: DecisionDelay,
    pub(crate) reconciler: Reconciler,
}

/// The other components that applying a batch changes.
pub(crate) struct ApplyComponents<'a, M> {
    pub(crate) cx: &'a Context,
    pub(crate) state: &'a mut AppliedState<M>,
    pub(crate) proposer: &'a mut Proposer,
    pub(crate) lock_waiters: &'a mut LockWaiters,
    pub(crate) group_time: &'a mut GroupTime,
    pub(crate) divergence_detector: &'a mut DivergenceDetector,
}

/// The context shared by all items of a batch while they are applied.
#[derive(Debug)]
struct BatchContext {
    id: BatchId,
    time_ms: u64,
    /// Whether this run of this replica proposed the batch.
    is_local: bool,
    stamp: Stamp,
    /// The local client of each remaining item, if any.
    waiting_clients: IntoIter<Option<(RequestId, Time)>>,
}

impl BatchContext {
    /// Reports an unknown outcome to the clients of commands that could not be decoded.
    fn fail_remaining(self, out: &mut Output) {
        out.replies.extend(self.waiting_clients.flatten().map(|(request_id, _)| (request_id, Err(Refused::Unknown))));
    }
}

/// A command that the state machine has begun and not finished.
#[derive(Debug, Clone, Copy)]
struct PendingCommand {
    request_id: Option<RequestId>,
    session: Option<SessionPosition>,
}

/// The reason why a batch continues in the next step.
#[derive(Debug)]
enum Suspension {
    /// The state machine has not finished this command.
    Command(PendingCommand),
    /// The step has used its share of the thread.
    Yield,
}

/// A batch that needs more steps.
#[derive(Debug)]
struct SuspendedBatch {
    context: BatchContext,
    suspension: Suspension,
    remaining_items: IntoIter<Item>,
}

impl Applier {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            has_new_decisions: false,
            requested_instances: BTreeSet::new(),
            is_deferred: false,
            suspended_batch: None,
            has_resumed: false,
            step_work: Duration::ZERO,
            item_buffer: Vec::new(),
            delayed_decisions: DecisionDelay::default(),
            reconciler: Reconciler::new(now),
        }
    }

    /// Commits a decision of this replica's protocol. In a group with local reads, it waits first.
    #[inline]
    pub(crate) fn handle_decision(&mut self, decision: Decision, sequencer: &mut Sequencer, cx: &Context, out: &mut Output) {
        if cx.decision_delay().is_zero() {
            self.commit(decision, sequencer, cx, out);
        } else {
            self.delayed_decisions.push(decision, cx);
        }
    }

    /// Commits the decisions that have waited long enough.
    #[inline]
    pub(crate) fn commit_due_decisions(&mut self, sequencer: &mut Sequencer, cx: &Context, out: &mut Output) {
        while let Some(decision) = self.delayed_decisions.pop_due(cx.now) {
            self.commit(decision, sequencer, cx, out);
        }
    }

    /// Passes a decision to the sequencer, which may apply it at once.
    pub(crate) fn commit(&mut self, decision: Decision, sequencer: &mut Sequencer, cx: &Context, out: &mut Output) {
        self.has_new_decisions = true;
        out.decisions.extend(cx.settings.is_recording_decisions.then(|| decision.clone()));
        let Decision { epoch: _, instances, value, order, dependencies } = decision;
        let required_frontier = match &value {
            Value::Batch(batch) if cx.settings.order == Ordering::Partial => batch_item::required_frontier(&batch.commands),
            _ => None,
        };
        sequencer.add_decision_after(instances, value, order, dependencies, required_frontier);
    }

    /// Defers applying the ready decisions to a later step, if other members wait for this step's records and no local client waits.
    /// It also defers after a partly applied batch, so that a series of them starves neither reads nor the engine. Returns whether it did.
    pub(crate) fn try_defer(&mut self, is_awaited: bool, cx: &Context, out: &Output) -> bool {
        self.is_deferred = cx.settings.ack_before_apply && self.has_new_decisions && !out.records.is_empty() && !is_awaited;
        self.is_deferred |= self.has_resumed && !self.is_applying();
        self.is_deferred
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    pub(crate) fn end_deferral(&mut self) {
        self.is_deferred = false;
    }

    /// Reports each undecided instance that blocks execution to the protocol, once. `awaited_frontiers` are the frontiers that reads and
    /// commands wait for. They come from clients, so only their instances that some peer has applied are trusted.
    pub(crate) fn request_missing_instances<'a>(
        &mut self,
        awaited_frontiers: impl Iterator<Item = &'a Frontier>,
        group: GroupView<'_>,
        replication: &mut Replication,
    ) {
        if !std::mem::take(&mut self.has_new_decisions) {
            return;
        }
        let mut missing_instances: BTreeSet<_> = group.sequencer.missing_decisions().into_iter().collect();
        let is_applied_by_peer = |instance: &Instance| group.peers.has_any_applied(group.cx.epoch(), *instance);
        missing_instances.extend(
            awaited_frontiers.filter_map(|required_frontier| group.sequencer.undecided_in(required_frontier)).filter(is_applied_by_peer),
        );
        self.delayed_decisions.remove_decided(&mut missing_instances);
        replication.push_inputs(missing_instances.difference(&self.requested_instances).copied().map(AnyInput::Wanted));
        self.requested_instances = missing_instances;
    }

    /// Makes the next execution recompute the instances that block it.
    pub(crate) fn recheck_missing_instances(&mut self) {
        self.has_new_decisions = true;
    }

    /// Drops the old epoch's delayed decisions, and the set of instances that were reported to its protocol.
    pub(crate) fn leave_epoch(&mut self) {
        self.delayed_decisions = DecisionDelay::default();
        self.requested_instances.clear();
        self.recheck_missing_instances();
    }
}
