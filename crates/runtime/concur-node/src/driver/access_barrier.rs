//! `AccessBarrier` holds the reply to a change of users or permissions until the engine has stored that change.
//!
//! The log alone is not enough. A member that restarts without a quorum serves weak reads under the rules in its stored state.

use concur_base::Frontier;
use concur_replica::{Output, Refused, Reply, RequestId};
use std::time::{Duration, Instant};

/// A full or stalled disk must not keep an operator from revoking access.
const HOLD_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct AccessBarrier {
    /// The steps that have changed the rules, in their order.
    steps: Vec<HeldStep>,
}

struct HeldStep {
    frontier: Frontier,
    is_stored: bool,
    deadline: Instant,
    replies: Vec<(RequestId, Result<Reply, Refused>)>,
    unconfirmed_members: Vec<(RequestId, concur_base::ReplicaSet)>,
}

impl AccessBarrier {
    /// Takes the replies of a step that has applied everything up to `frontier`.
    pub(super) fn hold(&mut self, output: &mut Output, frontier: Frontier, now: Instant) {
        self.steps.push(HeldStep {
            frontier,
            is_stored: false,
            deadline: now + HOLD_TIME_MAX,
            replies: std::mem::take(&mut output.replies),
            unconfirmed_members: std::mem::take(&mut output.unconfirmed_members),
        });
    }

    pub(super) fn record_stored(&mut self, stored: &Frontier) {
        for step in &mut self.steps {
            step.is_stored |= stored.covers(&step.frontier);
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Adds the replies that may leave to the output of a later step.
    pub(super) fn release(&mut self, output: &mut Output, now: Instant) {
        for step in self.steps.extract_if(.., |step| step.is_stored || now >= step.deadline) {
            output.replies.extend(step.replies);
            output.unconfirmed_members.extend(step.unconfirmed_members);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::Epoch;

    #[test]
    fn reply_waits_for_the_engine_or_the_deadline() {
        let now = Instant::now();
        for (stored_count, delay, reply_count) in [(4, Duration::ZERO, 0), (5, Duration::ZERO, 1), (4, HOLD_TIME_MAX, 1)] {
            let mut barrier = AccessBarrier::default();
            let mut output = Output::default();
            output.replies.push((RequestId(1), Err(Refused::Unknown)));
            barrier.hold(&mut output, Frontier::slots(Epoch(1), 5), now);

            barrier.record_stored(&Frontier::slots(Epoch(1), stored_count));
            barrier.release(&mut output, now + delay);
            assert_eq!(output.replies.len(), reply_count, "{stored_count} stored after {delay:?}");
        }
    }
}
