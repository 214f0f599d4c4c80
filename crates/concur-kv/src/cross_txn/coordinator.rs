//! `Coordinator` is the client's side of a transaction, as rounds of commands. It may be dropped at any point.

use super::command::{Age, CrossCommand, TxnId, Vote};
use super::part::check_part;
use super::reply::{CrossError, CrossReply, Decision, STORES_MAX};
use crate::{KvError, Op, RangeAnswer, Revision, TXN_OPS_MAX, Txn};
use concur_core::{RESERVATION_DELAY, Rng};
use std::time::Duration;

/// The number of rounds after which unanswered `Resolve`s are left to the participants' resolvers.
const RESOLVE_ROUNDS_MAX: u32 = 3;
/// A backoff is random, up to 2 to the power of the number of retries or of this limit, in milliseconds.
const BACKOFF_DOUBLINGS_MAX: u32 = 5;
/// The time between renewals of a reservation, which lasts for two election timeouts.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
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
    /// When the keys were last reserved.
    reserved_at: Option<Duration>,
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
    /// The result of each read. Only the home's can be `None`: if the transaction writes, and its reply was lost or too large.
    pub reads: Option<Vec<RangeAnswer>>,
    /// A revision of the store that includes the part; `None` if it is pending.
    pub revision: Option<Revision>,
}

/// The round or the pause that is in progress.
#[derive(Debug)]
enum Phase {
    BeforeAttempt,
    Reserving,
    Preparing,
    /// `Commit` or `Abort` was sent. The error is the home's rejection of the former.
    Deciding(Option<CrossError>),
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
        parts.iter().enumerate().try_for_each(|(index, part)| check_part(part, TXN_OPS_MAX).map_err(|error| (index, error)))?;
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
            reserved_at: None,
        })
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
            Phase::BeforeAttempt => self.prepare(),
            Phase::Reserving if replies.any(|reply| reply == Some(CrossReply::Conflict)) => self.finish(TxnOutcome::Conflict),
            Phase::Reserving => self.back_off(),
            Phase::Preparing => self.handle_votes(replies),
            Phase::Deciding(error) => self.handle_decision(replies.next().flatten(), error),
            Phase::BeforeAbort(error) => self.send(Phase::Deciding(error), vec![(self.home, CrossCommand::Abort { id: self.id })]),
            Phase::Resolving(result, round) => {
                self.holders.retain(|&part| {
                    let Some(Some(CrossReply::Done { revision })) = replies.next() else { return true };
                    self.results[part].revision = Some(revision);
                    false
                });
                if round < RESOLVE_ROUNDS_MAX && elapsed < self.timeout {
                    self.resolve(result, round + 1)
                } else {
                    self.end_attempt(result)
                }
            }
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

    fn prepare(&mut self) -> Step<TxnOutcome> {
        self.results = vec![PartResult::default(); self.parts.len()];
        self.holders = (0..self.parts.len()).filter(|&part| part != self.home).collect();
        let prepare = |&part: &usize| (part, CrossCommand::Prepare { id: self.id, age: self.age, part: self.parts[part].clone() });
        self.send(Phase::Preparing, self.holders.iter().map(prepare).collect())
    }

    fn handle_votes(&mut self, mut replies: impl Iterator<Item = Option<CrossReply>>) -> Step<TxnOutcome> {
        let (mut votes, mut failures) = (Vec::new(), Vec::new());
        for part in std::mem::take(&mut self.holders) {
            let reply = replies.next().flatten();
            self.holders.extend(matches!(reply, None | Some(CrossReply::Prepared { .. })).then_some(part));
            failures.push(match reply {
                Some(CrossReply::Prepared { vote, .. }) if votes.contains(&vote) => {
                    TxnOutcome::Refused { part, error: CrossError::InvalidParts }
                }
                Some(CrossReply::Prepared { reads: None, .. }) => TxnOutcome::Refused { part, error: CrossError::ResponseTooLarge },
                Some(CrossReply::Prepared { vote, reads }) => {
                    votes.push(vote);
                    self.results[part].reads = reads;
                    continue;
                }
                Some(CrossReply::ConditionFailed) => TxnOutcome::ConditionFailed { part },
                Some(CrossReply::Conflict) => TxnOutcome::Conflict,
                Some(CrossReply::Refused(error)) => TxnOutcome::Refused { part, error },
                _ => TxnOutcome::Unavailable { part },
            });
        }
        // Without a `Commit` the attempt cannot take effect, so the home need not know.
        if let Some(failure) = failures.into_iter().min_by_key(|failure| (failure.is_transient(), *failure == TxnOutcome::Conflict)) {
            return self.resolve(Err(failure), 1);
        }
        let commit = CrossCommand::Commit { id: self.id, part: self.parts[self.home].clone(), votes };
        self.send(Phase::Deciding(None), vec![(self.home, commit)])
    }

    fn handle_decision(&mut self, reply: Option<CrossReply>, rejection: Option<CrossError>) -> Step<TxnOutcome> {
        let (part, is_read_only) = (self.home, self.parts.iter().all(Txn::is_read_only));
        let failure = rejection.map_or(TxnOutcome::Unavailable { part }, |error| TxnOutcome::Refused { part, error });
        match reply {
            Some(CrossReply::Decided { decision, reads, revision, ticket }) => {
                let has_reads = matches!(self.parts[part].success.first(), Some(Op::Range(_)));
                let is_oversized = has_reads && reads.as_ref().is_some_and(Vec::is_empty);
                let reads = reads.filter(|_| !is_oversized);
                self.ticket = ticket;
                self.results[part] = PartResult { reads: if has_reads { reads } else { Some(Vec::new()) }, revision: Some(revision) };
                let result = match decision {
                    Decision::Committed(_) if is_read_only && is_oversized => {
                        Err(TxnOutcome::Refused { part, error: CrossError::ResponseTooLarge })
                    }
                    Decision::Committed(_) if is_read_only && self.results[part].reads.is_none() => Err(failure),
                    Decision::Committed(votes) => Ok(votes),
                    Decision::ConditionFailed => Err(TxnOutcome::ConditionFailed { part }),
                    Decision::Conflict => Err(TxnOutcome::Conflict),
                    Decision::Aborted => Err(failure),
                };
                self.resolve(result, 1)
            }
            // Another copy of the `Commit` may still succeed.
            Some(CrossReply::Refused(error)) if rejection.is_none() => {
                self.send(Phase::Deciding(Some(error)), vec![(part, CrossCommand::Abort { id: self.id })])
            }
            None if self.elapsed < self.timeout => {
                self.phase = Phase::BeforeAbort(rejection);
                Step::Sleep(UNAVAILABLE_BACKOFF)
            }
            _ => self.finish(TxnOutcome::Unknown { id: self.id }),
        }
    }

    fn resolve(&mut self, result: Result<Vec<Vote>, TxnOutcome>, round: u32) -> Step<TxnOutcome> {
        let resolve = CrossCommand::Resolve { id: self.id, votes: result.clone().unwrap_or_default() };
        let mut commands: Vec<_> = self.holders.iter().map(|&part| (part, resolve.clone())).collect();
        if result.is_ok() {
            commands.extend(self.take_releases());
        }
        self.send(Phase::Resolving(result, round), commands)
    }

    fn end_attempt(&mut self, result: Result<Vec<Vote>, TxnOutcome>) -> Step<TxnOutcome> {
        let Err(failure) = result else {
            let parts = std::mem::take(&mut self.results);
            return self.finish(TxnOutcome::Committed { parts, pending: self.holders.clone() });
        };
        if !failure.is_transient() || self.elapsed >= self.timeout {
            return self.finish(failure);
        }
        self.retry_count += 1;
        self.id = TxnId { ticket: self.ticket, nonce: self.id.nonce.wrapping_add(1), ..self.id };
        if failure != TxnOutcome::Conflict {
            return Step::Sleep(UNAVAILABLE_BACKOFF);
        }
        if self.elapsed < self.reserved_at.map_or(RESERVATION_DELAY, |at| at + RENEWAL_INTERVAL) {
            return self.back_off();
        }
        self.reserved_at = Some(self.elapsed);
        let reserve = |part: &Txn| CrossCommand::Reserve { age: self.age, part: without_values(part.clone()) };
        self.send(Phase::Reserving, self.parts.iter().map(reserve).enumerate().collect())
    }

    fn back_off(&mut self) -> Step<TxnOutcome> {
        Step::Sleep(Duration::from_micros(self.rng.below(1000 << self.retry_count.min(BACKOFF_DOUBLINGS_MAX))))
    }

    fn finish(&mut self, outcome: TxnOutcome) -> Step<TxnOutcome> {
        let releases = self.take_releases();
        self.send(Phase::Finishing(outcome), releases)
    }

    fn take_releases(&mut self) -> Vec<(usize, CrossCommand)> {
        let count = if self.reserved_at.take().is_some() { self.parts.len() } else { 0 };
        (0..count).map(|part| (part, CrossCommand::Release { age: self.age })).collect()
    }
}

impl TxnOutcome {
    fn is_transient(&self) -> bool {
        matches!(self, Self::Conflict | Self::Unavailable { .. } | Self::Refused { error: CrossError::Store(KvError::AuthOldRevision), .. })
    }
}

fn without_values(mut part: Txn) -> Txn {
    for op in &mut part.success {
        if let Op::Put(put) = op {
            put.value.clear();
        }
    }
    part
}
