//! A batch that is partly applied.

use crate::api::{Output, Refused, Token};
use crate::item::Item;
use concur_core::{BatchId, Time};
use concur_execution::{InSession, Stamp};
use std::vec::IntoIter;

/// What all items of a batch share while they are applied.
#[derive(Debug)]
pub(crate) struct BatchContext {
    pub(crate) id: BatchId,
    pub(crate) time_ms: u64,
    /// Whether this run of this replica proposed the batch.
    pub(crate) mine: bool,
    pub(crate) stamp: Stamp,
    /// The client of each remaining item, if it waits here.
    pub(crate) waiting: IntoIter<Option<(Token, Time)>>,
}

impl BatchContext {
    /// Answers the clients that waited for commands which could not be decoded.
    pub(crate) fn refuse_remaining(self, out: &mut Output) {
        out.replies.extend(self.waiting.flatten().map(|(token, _)| (token, Err(Refused::Unknown))));
    }
}

/// A command that the state machine has begun and not finished.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingCommand {
    pub(crate) token: Option<Token>,
    pub(crate) session: Option<InSession>,
}

/// A batch whose present command needs more steps.
#[derive(Debug)]
pub(crate) struct SuspendedBatch {
    pub(crate) context: BatchContext,
    pub(crate) command: PendingCommand,
    pub(crate) rest: IntoIter<Item>,
}
