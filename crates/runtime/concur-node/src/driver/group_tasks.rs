//! `GroupTasks` is the interface of the background work that a kind runs beside a replica.

use super::local_replica::LocalReplica;
use crate::handle::{Answer, GroupStatus};
use bytes::Bytes;
use std::task::Context;
use std::time::Duration;

/// How much a command may be delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// An ordinary write.
    Normal,
    /// Its reply does not wait for the other members, even if the group's execution is `everywhere`.
    PromptReply,
    /// Like `PromptReply`, but its sender limits the commands in flight, so it waits under overload instead of being rejected.
    Paced,
    /// Like `PromptReply`, but it overtakes ordinary writes and is not rejected because of their load.
    Critical,
    /// Like `Critical`, but its reply waits for the other members like that of an ordinary write.
    CriticalWrite,
}

/// The background tasks that a group's state machine needs in addition to the replica.
pub trait GroupTasks<M> {
    /// Handles pending requests. Returns whether there were any. The driver calls this again when `cx` is woken, or if it returned true.
    fn poll(&mut self, cx: &mut Context<'_>, local: &mut LocalReplica<M>) -> bool;
    /// Receives the responses to [`LocalReplica::submit_for_tasks`], each with its tag, in the order of applying. All responses of a step
    /// arrive in one call, before any other method sees that step's state.
    fn handle_responses(&mut self, _responses: &mut Vec<(u64, Answer)>, _local: &mut LocalReplica<M>) {}
    /// Whether clients' commands must wait before they are submitted. Called only while there is such a command.
    fn holds_commands(&mut self, _local: &LocalReplica<M>) -> bool {
        false
    }
    /// Called before a client's command with this timeout is submitted, so that the tasks can submit one ahead of it.
    fn before_command(&mut self, _local: &mut LocalReplica<M>, _timeout: Duration) {}
    /// Called after the state or the known leader has changed.
    fn after_step(&mut self, local: &mut LocalReplica<M>);
    /// Called every 100 ms while the group is busy or [`needs_ticks`](Self::needs_ticks) holds, and otherwise at least once per second.
    /// While the group sleeps without events, up to five seconds pass between calls.
    fn tick(&mut self, local: &mut LocalReplica<M>, wall_ms: u64);
    /// Whether the tasks have timers that need a tick every 100 ms.
    fn needs_ticks(&self, local: &LocalReplica<M>) -> bool;
    /// Whether [`GroupTasks::after_step`] should be called again immediately.
    fn has_pending_work(&self) -> bool;
    /// Whether the changes since the last call will soon be overwritten, so that the engine need not store them yet. The log has them.
    fn may_defer_writes(&mut self, _machine: &M) -> bool {
        false
    }
    /// Whether clients have changed data since the last call. The engine then syncs it within about two seconds, because a member that
    /// restarts without a quorum serves its stored state.
    fn has_data_changed(&mut self, _machine: &M) -> bool {
        false
    }
    /// Whether users or permissions have changed since the last call. The step's replies then wait until the engine has stored that.
    fn has_access_changed(&mut self, _machine: &M) -> bool {
        false
    }
    /// Adds the tasks' fields to the group's status.
    fn fill_status(&self, machine: &M, status: &mut GroupStatus);
    /// Whether a command may grow the state. Only such commands are rejected when the disk is full.
    fn needs_space(&self, command: &Bytes) -> bool;
    /// The reply that rejects a client's command before it is proposed, if applying it would take too much memory or time.
    fn reject_oversized(&self, _command: &Bytes, _machine: &M) -> Option<Bytes> {
        None
    }

    /// The bytes to propose in place of a client's command; `None` proposes it unchanged.
    fn rewrite_command(&self, _command: &Bytes, _machine: &M) -> Option<Bytes> {
        None
    }

    /// How urgent a client's command is. This is called for every command, so it must be cheap.
    fn urgency(&self, _command: &Bytes) -> Urgency {
        Urgency::Normal
    }
    /// A cheap query that a group with per-key order may commit as a barrier over all keys.
    fn barrier_query(&self) -> Option<Bytes> {
        None
    }
    /// Reports whether commands that grow the state are rejected because the disk is full or has failed.
    fn set_disk_full(&self, is_full: bool);
    /// Ends the streams that can resume at another member, while the replica still serves. Called repeatedly while the node stops.
    fn redirect_clients(&mut self) {}
    /// Ends the client streams. Called repeatedly while the group stops.
    fn close(&mut self);
}
