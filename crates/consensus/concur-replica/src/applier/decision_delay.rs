//! `DecisionDelay` holds the protocol's decisions back in a group with local reads, so that a read barrier stays valid for a whole
//! [lease](crate::reads).
//!
//! Every decision waits for [`Context::decision_delay`] of its own epoch:
//!
//! - A no-op waits, because it may fill the gap before a later write.
//! - A reconfiguration entry waits, because the next epoch may have a shorter delay, or none.
//! - A decision that a restart finds in the log waits, because the replica cannot know how long ago it was made.
//!
//! Feeds, relays and snapshots bypass the queue. They carry only applied decisions, which have waited at their source.
//!
//! The delay runs on the replica's monotonic clock. The wall clock may jump, and sleep both stops and advances the protocol's clock.
//! The queue needs no limit of its own: a batch counts as in flight at its proposer until it is applied.

use crate::api::Decision;
use crate::context::Context;
use concur_base::{Instance, Time};
use std::collections::{BTreeSet, VecDeque};

/// The delayed decisions with their deadlines. All of an epoch's decisions wait equally long, so the deadlines ascend.
#[derive(Debug, Default)]
pub(crate) struct DecisionDelay {
    queue: VecDeque<(Time, Decision)>,
}

impl DecisionDelay {
    pub(super) fn push(&mut self, decision: Decision, cx: &Context) {
        let due_at = cx.now + cx.decision_delay();
        self.queue.push_back((due_at, decision));
    }

    /// Takes the oldest decision, if it has waited long enough.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<Decision> {
        let is_due = self.wake_at()? <= now;
        if is_due { self.queue.pop_front().map(|(_, decision)| decision) } else { None }
    }

    /// When the oldest decision is due.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.queue.front().map(|(due_at, _)| *due_at)
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Removes the delayed instances from `missing_instances`. The protocol has decided them, and must not fetch or recover them.
    pub(super) fn remove_decided(&self, missing_instances: &mut BTreeSet<Instance>) {
        for (_, decision) in &self.queue {
            if missing_instances.is_empty() {
                return;
            }

            let first = decision.instances.first;
            let end = Instance { number: first.number.saturating_add(decision.instances.count), ..first };
            while let Some(&instance) = missing_instances.range(first..end).next() {
                missing_instances.remove(&instance);
            }
        }
    }
}
