//! The replica retries and rejects the [requests that wait for locks](crate::lock_waiters).

use super::Replica;
use crate::api::{Output, Priority, Refused};
use crate::batch_item::Item;
use crate::lock_waiters::{BlockedRequest, LockWaiters, Retry};
use crate::proposer::command_queue::QueuedCommand;
use crate::reads::PendingRead;
use concur_base::{StateMachine, Time};

impl<M: StateMachine> Replica<M> {
    /// Retries the requests whose keys are free, and updates the reservation for the others.
    pub(super) fn retry_lock_waiters(&mut self, out: &mut Output) {
        if self.lock_waiters.wake_at().is_none() || self.is_applying() || !self.can_await_locks() {
            return;
        }
        let Some(locks) = self.state.machine.locks() else { return };
        for BlockedRequest { request_id, deadline, keys, retry } in self.lock_waiters.take_released(locks) {
            match retry {
                Retry::Propose(item) => {
                    // It was admitted once, so it is not shed.
                    let (priority, command) = (Priority::Maintenance, QueuedCommand::new(Some(request_id), item, deadline));
                    self.proposer.enqueue_command(QueuedCommand { priority, footprint: Some(Box::new(keys)), ..command }, &self.cx, out);
                }
                Retry::Read(query) => {
                    let read = PendingRead { request_id: Some(request_id), footprint: keys, query, deadline, is_strong: true };
                    self.reads.resume_read(read, self.state.sequencer.frontier());
                }
            }
        }
        if let Some(body) = self.lock_waiters.take_reservation_command(locks, &self.cx) {
            out.trace_notes.push(("reservation proposed", None));
            let deadline = self.cx.now + self.cx.settings.config.election;
            self.proposer.enqueue_command(QueuedCommand::new(None, Item::Command { session: None, body }, deadline), &self.cx, out);
        }
    }

    /// Forgets the waiters that this step has answered, or rejects all if the replica has stopped serving.
    pub(super) fn end_lock_waits(&mut self, first_reply: usize, out: &mut Output) {
        if self.lock_waiters.wake_at().is_some() && !self.can_await_locks() {
            self.lock_waiters.reject(Time(u64::MAX), Refused::Stopping, out);
            self.lock_waiters = LockWaiters::default();
        }
        self.lock_waiters.remove_answered(first_reply, self.cx.now, out);
    }

    fn can_await_locks(&self) -> bool {
        let cx = &self.cx;
        !(cx.is_stopping || cx.is_removed() || cx.is_diverged() || cx.lifecycle.is_outdated()) && self.state.machine.locks().is_some()
    }
}
