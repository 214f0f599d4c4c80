//! A graceful stop: the groups hand over what only this node can do, clients get what they wait for, and the drivers end.
//!
//! The first driver ends last, since the others need the host until then. An error takes none of these steps.

use super::state::{Host, Phase};
use crate::node::driver::exchange::Notice;
use crate::node::driver::proxy::GroupThread;
use std::task::Context;
use std::time::Instant;

impl Host {
    /// Returns whether the node was told to stop, or its listeners have finished.
    pub(super) fn poll_stop(&mut self, cx: &mut Context<'_>) -> bool {
        match self.phase {
            Phase::Running if self.parts.stop.as_mut().poll(cx).is_ready() => self.leave(Instant::now()),
            Phase::Draining(began) if self.parts.drained.as_mut().poll(cx).is_ready() => self.phase = Phase::Drained(began),
            _ => return false,
        }
        true
    }

    /// Goes on to the next phase when the groups are ready for it, or time is up.
    pub(super) fn look_at_the_stop(&mut self, now: Instant) {
        let time_max = self.parts.stop_time_max;
        let is_settled = |began| now > began + time_max / 2 || self.groups.values().all(|group| group.condition.settled);
        match self.phase {
            Phase::Running if self.is_gone() => self.leave(now),
            Phase::Leaving(began) if is_settled(began) => {
                self.phase = Phase::Draining(began);
                self.notify_all(Notice::Close);
            }
            Phase::Draining(began) if now >= began + time_max => self.end_threads(),
            Phase::Drained(began) if is_settled(began) => self.end_threads(),
            _ => {}
        }
        if self.phase == Phase::Ending && self.parts.threads.iter().all(GroupThread::has_ended) {
            self.notices.push_back(Notice::End);
        }
    }

    fn leave(&mut self, now: Instant) {
        self.phase = Phase::Leaving(now);
        self.notify_all(Notice::Leave);
    }

    fn end_threads(&mut self) {
        self.phase = Phase::Ending;
        self.parts.threads.iter().for_each(|thread| thread.notify(Notice::End));
    }
}
