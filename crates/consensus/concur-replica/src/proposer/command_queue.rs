//! The queue of commands that wait for a batch.

use crate::api::{ClientId, Priority, RequestId};
use crate::batch_item::Item;
use concur_base::{Footprint, Frontier, Time};
use std::collections::VecDeque;
use std::time::Duration;

/// The commands that wait for a batch.
#[derive(Debug, Default)]
pub(crate) struct CommandQueue {
    commands: VecDeque<QueuedCommand>,
    bytes: usize,
    /// The commands that are blocked until this replica has applied their required frontier. `bytes` and `total_len` include them.
    blocked_commands: Vec<QueuedCommand>,
}

/// A command and its waiting client. The replica's own commands have no client.
#[derive(Debug)]
pub(crate) struct QueuedCommand {
    pub(crate) request_id: Option<RequestId>,
    pub(crate) item: Item,
    pub(crate) deadline: Time,
    pub(crate) priority: Priority,
    pub(crate) client: ClientId,
    /// When it entered the queue.
    pub(crate) queued_at: Time,
    /// Its read and write sets, if they cannot be derived from the item.
    pub(crate) footprint: Option<Box<Footprint>>,
    /// The frontier that must be applied before it.
    pub(crate) required_frontier: Option<Box<Frontier>>,
}

impl QueuedCommand {
    /// Creates a command whose read and write sets are derived from its item.
    pub(crate) fn new(request_id: Option<RequestId>, item: Item, deadline: Time) -> Self {
        let priority = if request_id.is_some() { Priority::Normal } else { Priority::Maintenance };
        Self { request_id, item, deadline, priority, client: ClientId(0), queued_at: Time(0), footprint: None, required_frontier: None }
    }

    /// The time that it had left when it entered the queue.
    pub(crate) fn timeout(&self) -> Duration {
        self.deadline.since(self.queued_at)
    }
}

impl CommandQueue {
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The number of queued commands, including blocked ones.
    pub(crate) fn total_len(&self) -> usize {
        self.commands.len() + self.blocked_commands.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The commands that are not blocked, from the oldest.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &QueuedCommand> {
        self.commands.iter()
    }

    /// When the next command entered the queue.
    pub(crate) fn oldest_queued_at(&self) -> Option<Time> {
        self.commands.front().map(|command| command.queued_at)
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.commands.shrink_to_fit();
        self.blocked_commands.shrink_to_fit();
    }

    pub(crate) fn push(&mut self, command: QueuedCommand) {
        self.bytes += command.item.size_bytes();
        self.commands.push_back(command);
    }

    /// Queues a command that is blocked until its required frontier is applied.
    pub(crate) fn push_blocked(&mut self, command: QueuedCommand) {
        self.bytes += command.item.size_bytes();
        self.blocked_commands.push(command);
    }

    /// The frontiers that blocked commands require.
    pub(crate) fn awaited_frontiers(&self) -> impl Iterator<Item = &Frontier> {
        self.blocked_commands.iter().filter_map(|command| command.required_frontier.as_deref())
    }

    /// Unblocks the commands whose required frontier is applied.
    pub(crate) fn unblock(&mut self, now: Time, is_applied: impl Fn(&Frontier) -> bool) {
        let is_ready = |command: &mut QueuedCommand| command.required_frontier.as_ref().is_none_or(|frontier| is_applied(frontier));
        self.commands.extend(self.blocked_commands.extract_if(.., is_ready).map(|command| QueuedCommand { queued_at: now, ..command }));
    }

    /// Removes all blocked commands.
    pub(crate) fn reject_blocked(&mut self, on_rejected: impl FnMut(RequestId)) {
        let blocked_commands = std::mem::take(&mut self.blocked_commands);
        self.bytes -= blocked_commands.iter().map(|command| command.item.size_bytes()).sum::<usize>();
        blocked_commands.into_iter().filter_map(|command| command.request_id).for_each(on_rejected);
    }

    /// Takes the next command, if its size is at most `bytes_max`.
    pub(crate) fn pop(&mut self, bytes_max: usize) -> Option<QueuedCommand> {
        let size = self.commands.front()?.item.size_bytes();
        if size > bytes_max {
            return None;
        }
        self.bytes -= size;
        self.commands.pop_front()
    }

    /// Removes the oldest commands that `may_reject` selects, until the queue holds at most `bytes_max`.
    pub(crate) fn trim(&mut self, bytes_max: usize, may_reject: impl Fn(&QueuedCommand) -> bool, mut on_rejected: impl FnMut(RequestId)) {
        self.commands.retain(|command| {
            let is_rejected = self.bytes > bytes_max && may_reject(command);
            if is_rejected {
                self.bytes -= command.item.size_bytes();
                command.request_id.into_iter().for_each(&mut on_rejected);
            }
            !is_rejected
        });
    }

    /// Removes the commands whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time, mut on_expired: impl FnMut(RequestId)) {
        let bytes = &mut self.bytes;
        let mut is_live = |command: &QueuedCommand| {
            let is_before_deadline = command.deadline > now;
            if !is_before_deadline {
                *bytes -= command.item.size_bytes();
                command.request_id.into_iter().for_each(&mut on_expired);
            }
            is_before_deadline
        };
        self.commands.retain(&mut is_live);
        self.blocked_commands.retain(is_live);
    }
}
