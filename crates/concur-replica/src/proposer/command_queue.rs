//! The queue of commands that wait for a batch.

use crate::api::Token;
use crate::batch_item::Item;
use concur_core::{Footprint, Frontier, Time};
use std::collections::VecDeque;

/// The commands that wait for a batch.
#[derive(Debug, Default)]
pub(crate) struct CommandQueue {
    commands: VecDeque<QueuedCommand>,
    bytes: usize,
    /// The commands that are blocked until this replica has applied their required frontier. `bytes` and `total_len` include them.
    blocked: Vec<QueuedCommand>,
}

/// A command and its waiting client. The replica's own commands have no client.
#[derive(Debug)]
pub(crate) struct QueuedCommand {
    pub(crate) token: Option<Token>,
    pub(crate) item: Item,
    pub(crate) deadline: Time,
    /// Its read and write sets, if they cannot be derived from the item.
    pub(crate) footprint: Option<Box<Footprint>>,
    /// The frontier that must be applied before it.
    pub(crate) after: Option<Box<Frontier>>,
}

impl QueuedCommand {
    /// Creates a command whose read and write sets are derived from its item.
    pub(crate) fn new(token: Option<Token>, item: Item, deadline: Time) -> Self {
        Self { token, item, deadline, footprint: None, after: None }
    }
}

impl CommandQueue {
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The number of queued commands, including blocked ones.
    pub(crate) fn total_len(&self) -> usize {
        self.commands.len() + self.blocked.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push(&mut self, command: QueuedCommand) {
        self.bytes += command.item.size_bytes();
        self.commands.push_back(command);
    }

    /// Queues a command that is blocked until its required frontier is applied.
    pub(crate) fn push_blocked(&mut self, command: QueuedCommand) {
        self.bytes += command.item.size_bytes();
        self.blocked.push(command);
    }

    /// The frontiers that blocked commands require.
    pub(crate) fn awaited_frontiers(&self) -> impl Iterator<Item = &Frontier> {
        self.blocked.iter().filter_map(|command| command.after.as_deref())
    }

    /// Unblocks the commands whose required frontier is applied.
    pub(crate) fn unblock(&mut self, is_applied: impl Fn(&Frontier) -> bool) {
        let ready = |command: &mut QueuedCommand| command.after.as_ref().is_none_or(|after| is_applied(after));
        self.commands.extend(self.blocked.extract_if(.., ready));
    }

    /// Removes all blocked commands.
    pub(crate) fn reject_blocked(&mut self, on_rejected: impl FnMut(Token)) {
        let blocked = std::mem::take(&mut self.blocked);
        self.bytes -= blocked.iter().map(|command| command.item.size_bytes()).sum::<usize>();
        blocked.into_iter().filter_map(|command| command.token).for_each(on_rejected);
    }

    /// Takes the next command, if its size is at most `bytes`.
    pub(crate) fn pop(&mut self, bytes: usize) -> Option<QueuedCommand> {
        let size = self.commands.front()?.item.size_bytes();
        if size > bytes {
            return None;
        }
        self.bytes -= size;
        self.commands.pop_front()
    }

    /// Removes the commands whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time, mut on_expired: impl FnMut(Token)) {
        let bytes = &mut self.bytes;
        let mut is_live = |command: &QueuedCommand| {
            let live = command.deadline > now;
            if !live {
                *bytes -= command.item.size_bytes();
                command.token.into_iter().for_each(&mut on_expired);
            }
            live
        };
        self.commands.retain(&mut is_live);
        self.blocked.retain(is_live);
    }
}
