//! `Cut` finds views of a scope's stores in which every transaction is whole or absent.
//!
//! It reads each store's [version](super::CrossStatus::version) while no part is prepared, and then pins the views. If no version has changed,
//! there was an instant between the two rounds at which no transaction was in progress, and every view has exactly the transactions before
//! it. The reservations only make that likely, so safety does not depend on them.

use super::command::{Age, CrossCommand};
use super::locks::all_keys_exclusively;
use super::reply::{CrossError, CrossReply};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The procedure that makes a consistent cut for a backup.
#[derive(Debug)]
pub struct Cut {
    store_count: usize,
    nonce: u128,
    timeout: Duration,
    phase: Phase,
}

/// The next action of a [`Cut`]'s driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CutStep {
    /// Send each command to the store with that index, in parallel.
    Send(Vec<(usize, CrossCommand)>),
    /// Wait.
    Sleep(Duration),
    /// Pin a view of each store after a read barrier, in place of any earlier view. The reply is [`CrossReply::Status`], from a state that
    /// is at least as new as the view.
    Pin,
    /// Stop. After a success, the pinned views are the cut.
    Done(Result<(), CutError>),
}

/// The reason why there is no cut.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CutError {
    /// A store did not answer.
    #[error("the namespace did not answer in time")]
    Unavailable(usize),
    /// A store's transactions did not end.
    #[error("the namespace has unfinished transactions; see `concur txn list`")]
    Busy(usize),
    /// A store rejected the reservation.
    #[error("{1}")]
    Refused(usize, CrossError),
}

concur_base::debug_as_display!(CutError);

#[derive(Debug)]
enum Phase {
    BeforeAttempt,
    Reserving,
    Pinning(Vec<u64>),
    Releasing(Result<(), CutError>),
}

impl CutError {
    /// The index of the store.
    pub fn store(self) -> usize {
        let (Self::Unavailable(store) | Self::Busy(store) | Self::Refused(store, _)) = self;
        store
    }
}

impl Cut {
    /// Creates the procedure for all stores of a scope. `nonce` is random.
    pub fn new(store_count: usize, nonce: u128, timeout: Duration) -> Self {
        Self { store_count, nonce, timeout, phase: Phase::BeforeAttempt }
    }

    /// Returns the next step. The arguments are those of [`Coordinator::advance`](super::Coordinator::advance).
    pub fn advance(&mut self, replies: Vec<Option<CrossReply>>, elapsed: Duration) -> CutStep {
        let is_overdue = replies.contains(&Some(CrossReply::Conflict));
        let result = match (&self.phase, self.idle_versions(replies)) {
            (Phase::BeforeAttempt, _) => {
                return self.send(Phase::Reserving, &CrossCommand::ReserveKeys { nonce: self.nonce, keys: all_keys_exclusively() });
            }
            (Phase::Releasing(result), _) => return CutStep::Done(*result),
            (Phase::Reserving, Ok(versions)) => {
                self.phase = Phase::Pinning(versions);
                return CutStep::Pin;
            }
            (Phase::Pinning(before), Ok(after)) => {
                (0..after.len()).find(|&store| before[store] != after[store]).map(CutError::Busy).map_or(Ok(()), Err)
            }
            (_, Err(error)) => Err(error),
        };
        if matches!(result, Err(CutError::Busy(_) | CutError::Unavailable(_))) && !is_overdue && elapsed < self.timeout {
            self.phase = Phase::BeforeAttempt;
            return CutStep::Sleep(POLL_INTERVAL);
        }
        self.send(Phase::Releasing(result), &CrossCommand::Release { age: Age::oldest(self.nonce) })
    }

    fn idle_versions(&self, replies: Vec<Option<CrossReply>>) -> Result<Vec<u64>, CutError> {
        let mut replies = replies.into_iter();
        let version = |store| match replies.next().flatten() {
            Some(CrossReply::Status(status)) if status.part_count == 0 => Ok(status.version),
            Some(CrossReply::Refused(error)) => Err(CutError::Refused(store, error)),
            Some(_) => Err(CutError::Busy(store)),
            None => Err(CutError::Unavailable(store)),
        };
        (0..self.store_count).map(version).collect()
    }

    fn send(&mut self, phase: Phase, command: &CrossCommand) -> CutStep {
        self.phase = phase;
        CutStep::Send((0..self.store_count).map(|store| (store, command.clone())).collect())
    }
}
