//! Graceful shutdown: the groups transfer leadership, pending client requests complete, and the drivers exit.
//!
//! The first driver exits last, because the others need the host until then. A fatal error skips all of these steps.

use super::state::{Host, ShutdownPhase};
use crate::driver::group::GroupNotice;
use crate::driver::notices::Notice;
use crate::driver::proxy::GroupThread;
use std::task::Context;
use std::time::Instant;

impl Host {
    /// Returns true if shutdown has just been requested, or the listeners have just drained.
    pub(super) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> bool {
        match self.phase {
            ShutdownPhase::Running if self.resources.stop.as_mut().poll(cx).is_ready() => self.begin_shutdown(Instant::now()),
            ShutdownPhase::Draining(start) if self.resources.drained.as_mut().poll(cx).is_ready() => {
                self.phase = ShutdownPhase::Drained(start)
            }
            _ => return false,
        }
        true
    }

    /// Advances to the next phase when the groups are ready or the timeout has elapsed.
    pub(super) fn advance_shutdown(&mut self, now: Instant) {
        let time_max = self.resources.stop_time_max;
        let is_drained = |start| now > start + time_max / 2 || self.groups.values().all(|group| group.condition.is_drained);
        match self.phase {
            ShutdownPhase::Running if self.is_removal_complete() => self.begin_shutdown(now),
            ShutdownPhase::Leaving(start) if is_drained(start) => {
                self.phase = ShutdownPhase::Draining(start);
                self.notify_all(GroupNotice::CloseStreams);
            }
            ShutdownPhase::Draining(start) if now >= start + time_max => self.stop_threads(),
            ShutdownPhase::Drained(start) if is_drained(start) => self.stop_threads(),
            _ => {}
        }
        if self.phase == ShutdownPhase::Stopping && self.resources.threads.iter().all(GroupThread::has_ended) {
            self.notices.push_back(Notice::Stop);
        }
    }

    fn begin_shutdown(&mut self, now: Instant) {
        self.phase = ShutdownPhase::Leaving(now);
        self.cancel_pending_starts();
        self.notify_all(GroupNotice::Leave);
    }

    fn stop_threads(&mut self) {
        self.phase = ShutdownPhase::Stopping;
        self.resources.threads.iter().for_each(|thread| thread.notify(Notice::Stop));
    }
}
