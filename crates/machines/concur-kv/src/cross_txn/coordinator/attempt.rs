//! One attempt of a [`Coordinator`]: it takes locks, obtains a decision if it needs one, and releases the locks.

use super::{Coordinator, PartResult, Phase, Step, TxnOutcome, UNAVAILABLE_BACKOFF};
use crate::cross_txn::{CrossCommand, CrossError, CrossReply, Decision, Vote};
use crate::{Op, Revision};

/// The number of rounds after which unanswered `Resolve`s are left to the participants' resolvers.
const RESOLVE_ROUNDS_MAX: u32 = 3;

type Replies = std::vec::IntoIter<Option<CrossReply>>;

impl Coordinator {
    pub(super) fn prepare(&mut self) -> Step<TxnOutcome> {
        let (id, age, is_snapshot, is_only_part) = (self.id, self.age, self.is_snapshot(), self.parts.len() == 1);
        self.results = vec![PartResult::default(); self.parts.len()];
        self.holders = (0..self.parts.len()).filter(|&part| is_snapshot || part != self.home).collect();

        let command = |index: usize| {
            let part = self.parts[index].clone();
            match self.guards.as_ref().map(|guards| guards[index].clone()) {
                Some(guard) if is_snapshot => CrossCommand::Lock { id, age, part, guard, is_only_part },
                Some(guard) => CrossCommand::PrepareGuarded { id, age, part, guard },
                None => CrossCommand::Prepare { id, age, part },
            }
        };
        self.send(Phase::Preparing, self.holders.iter().map(|&part| (part, command(part))).collect())
    }

    pub(super) fn handle_votes(&mut self, mut replies: Replies) -> Step<TxnOutcome> {
        let (mut votes, mut failures) = (Vec::new(), Vec::new());
        for part in std::mem::take(&mut self.holders) {
            let reply = replies.next().flatten();
            // After a rejection, an earlier copy of the command may still hold the lock.
            let may_hold_lock = self.parts.len() > 1 && !matches!(reply, Some(CrossReply::ConditionFailed | CrossReply::Conflict));
            self.holders.extend(may_hold_lock.then_some(part));
            match self.record_vote(part, reply) {
                Ok(vote) if votes.contains(&vote) => failures.push(TxnOutcome::Refused { part, error: CrossError::InvalidParts }),
                Ok(vote) => votes.push(vote),
                Err(failure) => failures.push(failure),
            }
        }
        failures.extend(self.is_cancelled.then_some(TxnOutcome::Conflict));

        // Without a `Commit` the attempt cannot take effect, so the home need not know.
        match most_serious(failures) {
            Some(failure) => self.resolve(Err(failure), 1),
            None if self.is_snapshot() => self.unlock(votes),
            None => self.commit(votes),
        }
    }

    fn record_vote(&mut self, part: usize, reply: Option<CrossReply>) -> Result<Vote, TxnOutcome> {
        let (vote, reads, revision) = match reply {
            Some(CrossReply::Prepared { vote, reads }) => (vote, reads, None),
            Some(CrossReply::Locked { vote, reads, revision }) => (vote, reads, Some(revision)),
            reply => return Err(failure_of(part, reply.as_ref())),
        };
        let has_history = revision > Some(Revision(0));
        if reads.is_none() && !has_history {
            return Err(TxnOutcome::Refused { part, error: CrossError::ResponseTooLarge });
        }

        self.results[part] = PartResult { reads, revision };
        Ok(vote)
    }

    fn unlock(&mut self, votes: Vec<Vote>) -> Step<TxnOutcome> {
        let unlock = |(&part, vote)| (part, CrossCommand::Unlock { id: self.id, vote: Some(vote) });
        let mut commands: Vec<_> = self.holders.iter().zip(votes).map(unlock).collect();
        commands.extend(self.take_releases());
        self.send(Phase::Unlocking, commands)
    }

    pub(super) fn handle_unlocks(&mut self, mut replies: Replies) -> Step<TxnOutcome> {
        let failures = self.holders.drain(..).filter_map(|part| match replies.next().flatten() {
            Some(CrossReply::Done { .. }) => None,
            reply => Some(failure_of(part, reply.as_ref())),
        });
        let failure = most_serious(failures);
        self.end_attempt(failure)
    }

    fn commit(&mut self, votes: Vec<Vote>) -> Step<TxnOutcome> {
        let (id, part) = (self.id, self.parts[self.home].clone());
        let command = match &self.guards {
            Some(guards) => CrossCommand::CommitGuarded { id, age: self.age, part, guard: guards[self.home].clone(), votes },
            None => CrossCommand::Commit { id, part, votes },
        };
        self.send(Phase::Committing, vec![(self.home, command)])
    }

    pub(super) fn handle_commit(&mut self, reply: Option<CrossReply>) -> Step<TxnOutcome> {
        let failure = failure_of(self.home, reply.as_ref());
        match reply {
            Some(CrossReply::NotApplied) => self.resolve(Err(failure), 1),
            None | Some(CrossReply::Refused(_)) if self.is_read_only() => self.resolve(Err(failure), 1),
            // Another copy of the `Commit` may still succeed. An overloaded home answers `Abort`, so one follows even after the timeout.
            Some(CrossReply::Refused(error)) => self.abort(Some(error)),
            None => self.abort(None),
            reply => self.handle_decision(reply, None),
        }
    }

    pub(super) fn abort(&mut self, rejection: Option<CrossError>) -> Step<TxnOutcome> {
        self.send(Phase::Aborting(rejection), vec![(self.home, CrossCommand::Abort { id: self.id })])
    }

    pub(super) fn handle_decision(&mut self, reply: Option<CrossReply>, rejection: Option<CrossError>) -> Step<TxnOutcome> {
        let (part, is_read_only) = (self.home, self.is_read_only());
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
                if result.is_ok() && self.guards.is_some() {
                    self.reserved.remove(&part);
                }
                self.resolve(result, 1)
            }
            None if self.elapsed < self.timeout => {
                self.phase = Phase::BeforeAbort(rejection);
                Step::Sleep(UNAVAILABLE_BACKOFF)
            }
            // The ticket is invalid, so a retry would fail too.
            _ if is_read_only => {
                self.cancel();
                self.resolve(Err(failure), 1)
            }
            _ => self.finish(TxnOutcome::Unknown { id: self.id }),
        }
    }

    fn resolve(&mut self, result: Result<Vec<Vote>, TxnOutcome>, round: u32) -> Step<TxnOutcome> {
        let command = match self.is_snapshot() {
            true => CrossCommand::Unlock { id: self.id, vote: None },
            false => CrossCommand::Resolve { id: self.id, votes: result.clone().unwrap_or_default() },
        };
        let mut commands: Vec<_> = self.holders.iter().map(|&part| (part, command.clone())).collect();
        if !result.as_ref().is_err_and(|failure| self.should_queue(failure)) {
            commands.extend(self.take_releases());
        }
        self.send(Phase::Resolving(result, round), commands)
    }

    pub(super) fn handle_resolutions(
        &mut self,
        mut replies: Replies,
        result: Result<Vec<Vote>, TxnOutcome>,
        round: u32,
    ) -> Step<TxnOutcome> {
        self.holders.retain(|&part| match replies.next().flatten() {
            Some(CrossReply::Done { revision }) => {
                self.results[part].revision = Some(revision);
                false
            }
            reply => reply.is_none() || result.is_ok(),
        });
        if round < RESOLVE_ROUNDS_MAX && !self.is_late() { self.resolve(result, round + 1) } else { self.end_attempt(result.err()) }
    }

    fn end_attempt(&mut self, failure: Option<TxnOutcome>) -> Step<TxnOutcome> {
        if let Some(failure) = failure {
            return self.retry(failure);
        }
        let parts = std::mem::take(&mut self.results);
        self.finish(TxnOutcome::Committed { parts, pending: self.holders.clone() })
    }
}

fn failure_of(part: usize, reply: Option<&CrossReply>) -> TxnOutcome {
    match reply {
        Some(CrossReply::ConditionFailed) => TxnOutcome::ConditionFailed { part },
        Some(CrossReply::Conflict) => TxnOutcome::Conflict,
        Some(&CrossReply::Refused(error)) => TxnOutcome::Refused { part, error },
        _ => TxnOutcome::Unavailable { part },
    }
}

/// The first final failure, or else the first outage, or else a conflict.
fn most_serious(failures: impl IntoIterator<Item = TxnOutcome>) -> Option<TxnOutcome> {
    failures.into_iter().min_by_key(|failure| (failure.is_transient(), *failure == TxnOutcome::Conflict))
}
