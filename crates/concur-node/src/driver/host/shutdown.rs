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
        match self.shutdown_phase {
            ShutdownPhase::Running if self.resources.shutdown_signal.as_mut().poll(cx).is_ready() => self.begin_shutdown(Instant::now()),
            ShutdownPhase::DrainingListeners(started_at) if self.resources.drain_listeners.as_mut().poll(cx).is_ready() => {
                self.shutdown_phase = ShutdownPhase::DrainingGroups(started_at)
            }
            _ => return false,
        }
        true
    }

    /// Advances to the next phase when the groups are ready or the timeout has elapsed.
    pub(super) fn advance_shutdown(&mut self, now: Instant) {
        let timeout = self.resources.shutdown_timeout;
        let is_drained = |started_at| now > started_at + timeout / 2 || self.groups.values().all(|group| group.condition.is_drained);
        match self.shutdown_phase {
            ShutdownPhase::Running if self.is_removal_complete() => self.begin_shutdown(now),
            ShutdownPhase::TransferringLeadership(started_at) if is_drained(started_at) => {
                self.shutdown_phase = ShutdownPhase::DrainingListeners(started_at);
                self.notify_all_groups(GroupNotice::CloseStreams);
            }
            ShutdownPhase::DrainingListeners(started_at) if now >= started_at + timeout => self.stop_threads(),
            ShutdownPhase::DrainingGroups(started_at) if is_drained(started_at) => self.stop_threads(),
            _ => {}
        }
        if self.shutdown_phase == ShutdownPhase::StoppingThreads && self.resources.threads.iter().all(GroupThread::has_ended) {
            self.notices.push_back(Notice::Stop);
        }
    }

    fn begin_shutdown(&mut self, now: Instant) {
        self.shutdown_phase = ShutdownPhase::TransferringLeadership(now);
        self.cancel_pending_starts();
        self.notify_all_groups(GroupNotice::BeginShutdown);
    }

    fn stop_threads(&mut self) {
        self.shutdown_phase = ShutdownPhase::StoppingThreads;
        self.resources.threads.iter().for_each(|thread| thread.notify(Notice::Stop));
    }
}
