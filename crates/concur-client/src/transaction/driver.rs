//! `Driver` sends the rounds of a [`Coordinator`]. It runs in a task, so that it releases its locks even if its caller is dropped.

use super::TransactionOutcome;
use super::calls::is_commit;
use super::reservations::Reservations;
use super::ticket::Ticket;
use crate::client::Client;
use crate::error::ClientError;
use crate::error::texts::Cause;
use crate::retry::random_nonzero;
use crate::transaction::function_run::waits_for_function;
use concur_kv::Txn;
use concur_kv::cross_txn::{Age, Coordinator, CrossCommand, CrossError, CrossReply, Step, TxnId, TxnOutcome};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::oneshot;

/// The time that a round has even after the timeout, so that it can release locks.
const ROUND_TIME_MIN: Duration = Duration::from_secs(1);

pub(super) struct Driver {
    clients: Vec<Client>,
    age: Age,
    deadline: Instant,
    /// Each part's first rejection, or else its first failure.
    errors: BTreeMap<usize, ClientError>,
    /// The parts with a write that some members have not confirmed under `everywhere`.
    unconfirmed: BTreeSet<usize>,
}

/// The end of a coordinator.
pub(super) struct Completion {
    pub(super) result: Result<TransactionOutcome, ClientError>,
    refused_part: Option<usize>,
    /// Present if a function should run again.
    pub(super) turn: Option<Reservations>,
}

impl Completion {
    /// The participant that has refused its part because of a leased key, and so must be the home.
    pub(super) fn leased_part(&self) -> Option<usize> {
        self.refused_part.filter(|_| self.result.as_ref().is_err_and(|error| error.error_cause() == Cause::LeasedKey))
    }
}

impl Driver {
    pub(super) fn new(clients: Vec<Client>, age: Age, deadline: Instant) -> Self {
        Self { clients, age, deadline, errors: BTreeMap::new(), unconfirmed: BTreeSet::new() }
    }

    pub(super) fn coordinator(&self, parts: Vec<Txn>, home: usize, ticket: Ticket) -> Result<Coordinator, ClientError> {
        // A snapshot of one store takes no lock, and so waits for no turn.
        let takes_locks = !matches!(&parts[..], [only] if only.is_read_only());
        if takes_locks && self.clients.iter().zip(&parts).any(|(client, part)| waits_for_function(client.namespace(), part)) {
            return Err(nesting_error());
        }

        let (id, timeout) = (TxnId { nonce: random_nonce(), ..ticket.id }, self.deadline.saturating_duration_since(Instant::now()));
        Coordinator::new(parts, home, id, self.age.started_ms, timeout).map_err(|(part, error)| self.clients[part].rejection(error))
    }

    pub(super) async fn run(self, coordinator: Coordinator) -> Result<Completion, ClientError> {
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(self.drive(coordinator, sender));
        receiver.await.map_err(|_| ClientError::Unknown("the runtime is shutting down".into()))
    }

    async fn drive(mut self, mut coordinator: Coordinator, caller: oneshot::Sender<Completion>) {
        let (started_at, mut replies) = (Instant::now(), Vec::new());
        let outcome = loop {
            if caller.is_closed() {
                coordinator.cancel();
            }
            match coordinator.advance(std::mem::take(&mut replies), started_at.elapsed()) {
                Step::Send(commands) => replies = self.send(commands).await,
                Step::Sleep(delay) => tokio::time::sleep(delay).await,
                Step::Done(outcome) => break outcome,
            }
        };

        let refused_part = if let TxnOutcome::Refused { part, .. } = outcome { Some(part) } else { None };
        if refused_part.is_some() {
            self.clients.iter().for_each(|client| *client.cached_ticket() = None);
        }
        let turn = coordinator
            .has_turn()
            .then(|| Reservations { age: self.age, renewals: self.clients.iter().cloned().zip(coordinator.reserve_commands()).collect() });
        let _ = caller.send(Completion { result: self.finish(outcome), refused_part, turn });
    }

    async fn send(&mut self, commands: Vec<(usize, CrossCommand)>) -> Vec<Option<CrossReply>> {
        let (sent_at, mut calls) = (Instant::now(), FuturesUnordered::new());
        for (index, (part, command)) in commands.iter().enumerate() {
            // The other namespaces hold locks meanwhile, so a round does not take all the time.
            let client = self.clients[*part].clone();
            let attempt_time = client.inner.distance().attempt_time_max(&client.inner.options);
            let time = self.deadline.saturating_duration_since(sent_at).min(attempt_time.saturating_mul(2));
            calls.push(async move { (index, client.execute_cross(command, sent_at + time.max(ROUND_TIME_MIN)).await) });
        }

        let mut replies = vec![None; commands.len()];
        while let Some((index, result)) = calls.next().await {
            let (part, command) = &commands[index];
            self.update_ticket(*part, result.as_ref().ok().map(|(reply, _)| reply), sent_at);
            self.unconfirmed.extend(matches!(result, Ok((_, false))).then_some(*part));
            replies[index] = result.map_or_else(|error| self.record_error(*part, command, error), |(reply, _)| Some(reply));

            // A doomed transaction need not wait for its turn in the other stores.
            if matches!((command, &replies[index]), (CrossCommand::AwaitTurn { .. }, Some(CrossReply::ConditionFailed))) {
                break;
            }
        }
        replies
    }

    /// A store that fails loses its ticket. Later transactions then wait for it before they lock anything elsewhere.
    fn update_ticket(&self, part: usize, reply: Option<&CrossReply>, sent_at: Instant) {
        match (reply, &mut *self.clients[part].cached_ticket()) {
            (None | Some(CrossReply::Forgotten | CrossReply::HistoryChanged), cached) => *cached = None,
            (Some(&CrossReply::Decided { ticket, .. }), Some(cached)) => (cached.id.ticket, cached.requested_at) = (ticket, sent_at),
            _ => {}
        }
    }

    fn record_error(&mut self, part: usize, command: &CrossCommand, failure: ClientError) -> Option<CrossReply> {
        let reply = match &failure {
            ClientError::NotDone(_) if is_commit(command) => Some(CrossReply::NotApplied),
            error if error.is_transient() => None,
            // `finish` replaces the reason.
            _ => Some(CrossReply::Refused(CrossError::InvalidParts)),
        };
        if self.errors.get(&part).is_none_or(|first| first.is_transient() && !failure.is_transient()) {
            self.errors.insert(part, failure);
        }
        reply
    }

    fn finish(mut self, outcome: TxnOutcome) -> Result<TransactionOutcome, ClientError> {
        let name = |part: usize| self.clients[part].namespace().to_owned();
        match outcome {
            TxnOutcome::Committed { parts, pending } => {
                self.unconfirmed.extend(pending);
                Ok(TransactionOutcome::Committed { parts, pending: self.unconfirmed.into_iter().map(name).collect() })
            }
            TxnOutcome::ConditionFailed { part } => Ok(TransactionOutcome::ConditionFailed { namespace: name(part) }),
            TxnOutcome::Conflict => Ok(TransactionOutcome::Conflict),
            TxnOutcome::Unknown { id } => Ok(TransactionOutcome::Unknown { id }),
            TxnOutcome::Refused { part, error } => Err(self
                .errors
                .remove(&part)
                .filter(|failure| !failure.is_transient())
                .unwrap_or_else(|| self.clients[part].rejection(error))),
            TxnOutcome::Unavailable { part } => {
                let too_slow = || ClientError::NotDone("the transaction was aborted, because it took too long".into());
                let error = self.errors.remove(&part).unwrap_or_else(too_slow);
                Err(ClientError::NotDone(self.clients[part].named_failure(&error)))
            }
        }
    }
}

pub(super) fn nesting_error() -> ClientError {
    ClientError::Refused(
        "a transaction inside a transaction function uses that function's keys, and would wait for it; use the function's argument instead"
            .into(),
    )
}

pub(super) fn new_age() -> Age {
    Age { started_ms: (UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64).max(1), nonce: random_nonce() }
}

fn random_nonce() -> u128 {
    u128::from(random_nonzero()) << 64 | u128::from(random_nonzero())
}
