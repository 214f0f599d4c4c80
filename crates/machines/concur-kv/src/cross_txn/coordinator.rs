//! `Coordinator` is the client's side of a transaction, as rounds of commands. It may be dropped at any point.
//!
//! It leaves locks behind only if the transaction writes, and its commit may have reached a home that does not answer. The clients for
//! Python and Go have ports of it, which replay its traces in `tests/sdk/coordinator.txt`.

mod attempt;
mod retry;

use super::command::{Age, CrossCommand, TxnId, Vote};
use super::part::{Guard, check_part_size};
use super::reply::{CrossError, CrossReply, STORES_MAX};
use crate::{KvError, RangeAnswer, Revision, Txn};
use concur_base::Rng;
use std::collections::BTreeSet;
use std::time::Duration;

/// The pause before a store that gave no answer is tried again.
const UNAVAILABLE_BACKOFF: Duration = Duration::from_millis(100);

/// Runs one transaction, and retries it after conflicts until its timeout.
#[derive(Debug)]
pub struct Coordinator {
    parts: Vec<Txn>,
    home: usize,
    id: TxnId,
    ticket: u64,
    age: Age,
    timeout: Duration,
    elapsed: Duration,
    rng: Rng,
    retry_count: u32,
    phase: Phase,
    results: Vec<PartResult>,
    /// The participants that may hold this attempt's parts.
    holders: Vec<usize>,
    /// The stores that may hold a reservation, and when it is due for renewal.
    reserved: BTreeSet<usize>,
    renew_at: Duration,
    /// Each part's guard; `None` if a store is below [`SNAPSHOT_LEVEL`](super::SNAPSHOT_LEVEL).
    guards: Option<Vec<Guard>>,
    has_awaited_turn: bool,
    is_function: bool,
    is_cancelled: bool,
}

/// The next action of a [`Coordinator`]'s driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step<T> {
    /// Send each command to the store with that index, in parallel.
    Send(Vec<(usize, CrossCommand)>),
    /// Wait.
    Sleep(Duration),
    /// Stop, with this result.
    Done(T),
}

/// The result of a transaction. Except for `Committed` and `Unknown`, it wrote nothing and never will.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnOutcome {
    /// All parts took effect at one instant.
    Committed {
        /// The result of each part.
        parts: Vec<PartResult>,
        /// The parts whose stores have not confirmed. Reads below `strong` may not see them yet.
        pending: Vec<usize>,
    },
    /// A condition was false.
    ConditionFailed {
        /// The index of its part.
        part: usize,
    },
    /// Other transactions held the keys until the timeout, or an overdue one holds them.
    Conflict,
    /// A store rejected its part.
    Refused {
        /// The index of the part.
        part: usize,
        /// The reason.
        error: CrossError,
    },
    /// A store did not answer in time.
    Unavailable {
        /// The index of its part.
        part: usize,
    },
    /// The home's decision could not be obtained. The transaction is applied completely or not at all.
    Unknown {
        /// The last attempt.
        id: TxnId,
    },
}

/// The result of a committed part.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartResult {
    /// The result of each read. The home's is `None` if the transaction writes, and its reply was lost or too large. A [`Coordinator`]
    /// also leaves the large reads of a [snapshot](Coordinator::is_snapshot) to its driver.
    pub reads: Option<Vec<RangeAnswer>>,
    /// A revision of the store that includes the part; `None` if it is pending.
    pub revision: Option<Revision>,
}

/// The round or the pause that is in progress.
#[derive(Debug)]
enum Phase {
    BeforeAttempt,
    BeforeQueueing,
    Reserving,
    AwaitingTurn,
    /// This store gave no answer. Nothing is locked elsewhere until it gives one.
    BeforeProbe(usize),
    Probing(usize),
    Preparing,
    Unlocking,
    Committing,
    /// The error is the home's rejection of `Commit`.
    Aborting(Option<CrossError>),
    BeforeAbort(Option<CrossError>),
    /// The attempt has committed with these votes, or failed. The number counts the rounds.
    Resolving(Result<Vec<Vote>, TxnOutcome>, u32),
    Finishing(TxnOutcome),
}

impl Coordinator {
    /// Creates a transaction whose home has the part at index `home`. `first_id` has a recent ticket and a random nonce, and `started_ms` is
    /// the wall clock.
    ///
    /// # Errors
    ///
    /// The index of an invalid part, and the reason.
    pub fn new(parts: Vec<Txn>, home: usize, first_id: TxnId, started_ms: u64, timeout: Duration) -> Result<Self, (usize, CrossError)> {
        if home >= parts.len() || parts.len() > STORES_MAX {
            return Err((0, CrossError::InvalidParts));
        }
        parts.iter().enumerate().try_for_each(|(index, part)| check_part_size(part).map_err(|error| (index, error)))?;
        Ok(Self {
            parts,
            home,
            id: first_id,
            ticket: first_id.ticket,
            age: Age { started_ms: started_ms.max(1), nonce: first_id.nonce },
            timeout,
            elapsed: Duration::ZERO,
            rng: Rng::new(first_id.nonce as u64),
            retry_count: 0,
            phase: Phase::BeforeAttempt,
            results: Vec::new(),
            holders: Vec::new(),
            reserved: BTreeSet::new(),
            renew_at: Duration::ZERO,
            guards: None,
            has_awaited_turn: false,
            is_function: false,
            is_cancelled: false,
        })
    }

    /// Uses snapshots and turns, for which all stores must be at [`SNAPSHOT_LEVEL`](super::SNAPSHOT_LEVEL). A missing guard is empty.
    #[must_use]
    pub fn with_guards(self, age: Age, mut guards: Vec<Guard>) -> Self {
        guards.resize(self.parts.len(), Guard::default());
        Self { age, guards: Some(guards), ..self }
    }

    /// Commits one run of a transaction function. After a conflict or a false condition, it waits until it [has its turn](Self::has_turn),
    /// and stops. `has_turn` is the result of the previous run, which must have had the same age.
    #[must_use]
    pub fn for_function(self, has_turn: bool) -> Self {
        Self { is_function: true, reserved: (0..self.parts.len()).filter(|_| has_turn).collect(), ..self }
    }

    /// Skips the first attempt, and waits for a turn as after a conflict. It is for parts that the caller expects to conflict.
    #[must_use]
    pub fn starting_in_queue(self) -> Self {
        Self { phase: Phase::BeforeQueueing, ..self }
    }

    /// Whether the finished coordinator has left its keys reserved, so that its function should run again.
    pub fn has_turn(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Whether the transaction only fixes revisions, at which its large reads remain to be made.
    pub fn is_snapshot(&self) -> bool {
        self.guards.is_some() && self.is_read_only()
    }

    /// Makes the remaining steps only release locks, and complete a commit that has been sent.
    pub fn cancel(&mut self) {
        (self.is_cancelled, self.timeout) = (true, Duration::ZERO);
    }

    /// The id of the current attempt.
    pub fn id(&self) -> TxnId {
        self.id
    }

    /// The latest ticket that the home has issued.
    pub fn ticket(&self) -> u64 {
        self.ticket
    }

    /// Returns the next step. After [`Step::Send`], `replies` has the reply to each command in order, or `None` where none arrived.
    /// `elapsed` is the time since the start. Rounds that release locks may follow the timeout.
    pub fn advance(&mut self, replies: Vec<Option<CrossReply>>, elapsed: Duration) -> Step<TxnOutcome> {
        self.elapsed = elapsed;
        let mut replies = replies.into_iter();
        match std::mem::replace(&mut self.phase, Phase::BeforeAttempt) {
            Phase::BeforeAttempt if self.is_cancelled => self.finish(TxnOutcome::Conflict),
            Phase::BeforeAttempt => self.prepare(),
            Phase::BeforeQueueing => self.queue(),
            Phase::Reserving => self.handle_reservations(replies.as_slice()),
            Phase::AwaitingTurn => self.handle_turns(replies.as_slice()),
            Phase::BeforeProbe(part) => self.probe(part),
            Phase::Probing(part) if replies.next().flatten().is_none() || self.is_late() => self.pause_for(part),
            Phase::Probing(_) => self.prepare(),
            Phase::Preparing => self.handle_votes(replies),
            Phase::Unlocking => self.handle_unlocks(replies),
            Phase::Committing => self.handle_commit(replies.next().flatten()),
            Phase::Aborting(error) => self.handle_decision(replies.next().flatten(), error),
            Phase::BeforeAbort(error) => self.abort(error),
            Phase::Resolving(result, round) => self.handle_resolutions(replies, result, round),
            Phase::Finishing(outcome) => {
                self.phase = Phase::Finishing(outcome.clone());
                Step::Done(outcome)
            }
        }
    }

    fn send(&mut self, phase: Phase, commands: Vec<(usize, CrossCommand)>) -> Step<TxnOutcome> {
        self.phase = phase;
        if commands.is_empty() { self.advance(Vec::new(), self.elapsed) } else { Step::Send(commands) }
    }

    fn is_read_only(&self) -> bool {
        self.parts.iter().all(Txn::is_read_only)
    }

    fn is_late(&self) -> bool {
        self.elapsed >= self.timeout
    }

    fn finish(&mut self, outcome: TxnOutcome) -> Step<TxnOutcome> {
        let releases = self.take_releases();
        self.send(Phase::Finishing(outcome), releases)
    }

    fn take_releases(&mut self) -> Vec<(usize, CrossCommand)> {
        self.renew_at = Duration::ZERO;
        std::mem::take(&mut self.reserved).into_iter().map(|part| (part, CrossCommand::Release { age: self.age })).collect()
    }
}

impl TxnOutcome {
    fn is_transient(&self) -> bool {
        matches!(self, Self::Conflict | Self::Unavailable { .. } | Self::Refused { error: CrossError::Store(KvError::AuthOldRevision), .. })
    }
}
