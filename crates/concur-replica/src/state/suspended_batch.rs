//! A batch that is partly applied.

use crate::api::{Output, Refused, Token};
use crate::batch_item::Item;
use concur_core::{BatchId, Time};
use concur_execution::{SessionPosition, Stamp};
use std::vec::IntoIter;

/// The context shared by all items of a batch while they are applied.
#[derive(Debug)]
pub(crate) struct BatchContext {
    pub(crate) id: BatchId,
    pub(crate) time_ms: u64,
    /// Whether this run of this replica proposed the batch.
    pub(crate) is_local: bool,
    pub(crate) stamp: Stamp,
    /// The local client of each remaining item, if any.
    pub(crate) waiting: IntoIter<Option<(Token, Time)>>,
}

impl BatchContext {
    /// Reports an unknown outcome to the clients of commands that could not be decoded.
    pub(crate) fn fail_remaining(self, out: &mut Output) {
        out.replies.extend(self.waiting.flatten().map(|(token, _)| (token, Err(Refused::Unknown))));
    }
}

/// A command that the state machine has begun and not finished.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingCommand {
    pub(crate) token: Option<Token>,
    pub(crate) session: Option<SessionPosition>,
}

/// A batch whose current command needs more steps.
#[derive(Debug)]
pub(crate) struct SuspendedBatch {
    pub(crate) context: BatchContext,
    pub(crate) command: PendingCommand,
    pub(crate) rest: IntoIter<Item>,
}
