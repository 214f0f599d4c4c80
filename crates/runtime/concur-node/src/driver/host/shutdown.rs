//! Graceful shutdown: the node turns clients away and finishes their calls, the groups transfer leadership, and the drivers exit.
//!
//! The order matters, because a stopping replica refuses requests, and etcd's clients never repeat a refused write.
//!
//! The first driver exits last, because the others need the host until then. A fatal error skips all of these steps.

use super::state::{Host, ShutdownPhase};
use crate::driver::group::GroupNotice;
use crate::driver::notices::Notice;
use crate::driver::proxy::GroupThread;
use std::task::{Context, Poll};
use std::time::Instant;

impl Host {
    /// Returns true if shutdown has just been requested, or the listeners have just drained.
    pub(super) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> bool {
        let phase = self.shutdown_phase;
        match phase {
            ShutdownPhase::Running if self.resources.shutdown_signal.as_mut().poll(cx).is_ready() => self.begin_shutdown(Instant::now()),
            ShutdownPhase::DrainingClients(started_at) if self.poll_client_drain(cx) => self.stop_groups(started_at),
            ShutdownPhase::DrainingListeners { started_at, .. } if self.poll_listener_drain(cx) => {
                self.shutdown_phase = ShutdownPhase::DrainingGroups(started_at)
            }
            _ => return false,
        }
        true
    }

    /// Advances to the next phase when the groups are ready or the timeout has elapsed.
    pub(super) fn advance_shutdown(&mut self, now: Instant) {
        let timeout = self.resources.shutdown_timeout;
        let is_drained = |started_at| now > started_at + timeout * 3 / 4 || self.groups.values().all(|group| group.condition.is_drained);
        match self.shutdown_phase {
            ShutdownPhase::Running if self.is_removal_complete() => self.begin_shutdown(now),
            // The remaining calls wait for something, and the replicas' refusals end them.
            ShutdownPhase::DrainingClients(started_at) if now >= started_at + timeout / 4 => self.stop_groups(started_at),
            ShutdownPhase::TransferringLeadership(started_at) if is_drained(started_at) => {
                let deadline = (now + timeout / 4).min(started_at + timeout);
                self.shutdown_phase = ShutdownPhase::DrainingListeners { started_at, deadline };
                self.notify_all_groups(GroupNotice::CloseStreams);
            }
            ShutdownPhase::DrainingListeners { deadline, .. } if now >= deadline => self.stop_threads(),
            ShutdownPhase::DrainingGroups(started_at) if is_drained(started_at) => self.stop_threads(),
            _ => {}
        }
        if self.shutdown_phase == ShutdownPhase::StoppingThreads && self.resources.threads.iter().all(GroupThread::has_ended) {
            self.notices.push_back(Notice::Stop);
        }
    }

    fn begin_shutdown(&mut self, now: Instant) {
        self.shutdown_phase = ShutdownPhase::DrainingClients(now);
        self.cancel_pending_starts();
        self.resources.client_close_sender.send_replace(true);
        self.notify_all_groups(GroupNotice::RedirectClients);
    }

    fn poll_client_drain(&mut self, cx: &mut Context<'_>) -> bool {
        while let Poll::Ready(Some(_)) = self.resources.client_tasks.poll_join_next(cx) {}
        self.resources.client_tasks.is_empty()
    }

    fn poll_listener_drain(&mut self, cx: &mut Context<'_>) -> bool {
        self.poll_client_drain(cx) && self.resources.drain_listeners.as_mut().poll(cx).is_ready()
    }

    fn stop_groups(&mut self, started_at: Instant) {
        self.shutdown_phase = ShutdownPhase::TransferringLeadership(started_at);
        self.notify_all_groups(GroupNotice::BeginShutdown);
    }

    fn stop_threads(&mut self) {
        self.shutdown_phase = ShutdownPhase::StoppingThreads;
        self.resources.threads.iter().for_each(|thread| thread.notify(Notice::Stop));
    }
}
