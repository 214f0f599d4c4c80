//! [`Transaction`] drives the [`Coordinator`] of a transaction across namespaces.

mod calls;

use crate::client::Client;
use crate::error::ClientError;
use crate::retry::random_nonzero;
use crate::store::Store;
use concur_kv::Txn;
use concur_kv::cross_txn::{Coordinator, CrossCommand, CrossError, CrossReply, PartResult, Step, TxnId, TxnOutcome};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::task::JoinSet;

const TICKET_REUSE_TIME: Duration = Duration::from_secs(10);
/// The time that a round has even after the timeout, so that it can release locks.
const ROUND_TIME_MIN: Duration = Duration::from_secs(1);

/// A strictly serializable transaction across the namespaces of one scope.
///
/// It has one *part* per namespace: conditions, and in `success` the reads and then the writes. A part goes only to its own namespace's
/// members, with that store's credentials.
///
/// # Examples
///
/// ```no_run
/// # async fn example(eu: concur_client::Store, us: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// use concur_client::kv::{Compare, Op, Put, Relation, Target, Txn};
/// use concur_client::{Transaction, TransactionOutcome};
///
/// let change = |key: &'static str, old: &'static str, new: &'static str| Txn {
///     compare: vec![Compare { key: key.into(), range_end: "".into(), relation: Relation::Equal, target: Target::Value(old.into()) }],
///     success: vec![Op::Put(Put { key: key.into(), value: new.into(), ..Put::default() })],
///     failure: Vec::new(),
/// };
/// let transfer = Transaction::new().part(&eu, change("ada", "100", "70")).part(&us, change("bob", "0", "30"));
/// if let TransactionOutcome::ConditionFailed { namespace } = transfer.home(&us).commit().await? {
///     println!("the balance in {namespace} has changed");
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Transaction {
    clients: Vec<Client>,
    parts: Vec<Txn>,
    home: Option<String>,
}

/// The result of a [`Transaction`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum TransactionOutcome {
    /// All parts took effect at one instant.
    Committed {
        /// The result of each part, in the order in which they were added.
        parts: Vec<PartResult>,
        /// The namespaces that have not confirmed their parts. Reads below `strong` may not see those yet.
        pending: Vec<String>,
    },
    /// A condition was false, and nothing was applied.
    ConditionFailed {
        /// The condition's namespace.
        namespace: String,
    },
    /// Other transactions held the keys, and nothing was applied.
    Conflict,
    /// The home did not answer. Either all parts are applied, or none.
    Unknown {
        /// The id under which `concur txn list` shows its locks.
        id: TxnId,
    },
}

impl Transaction {
    /// Creates a transaction without parts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a namespace's part.
    pub fn part(mut self, store: &Store, part: Txn) -> Self {
        self.clients.push(store.client().clone());
        self.parts.push(part);
        self
    }

    /// Chooses the namespace that decides; by default, the one with the lowest id. It gets one request and the others two, so choose the
    /// most distant. Only its part may touch leased keys.
    pub fn home(self, store: &Store) -> Self {
        Self { home: Some(store.client().namespace().into()), ..self }
    }

    /// Runs the transaction, and retries conflicts until the shortest of the stores' timeouts. Releasing its locks may take a few seconds
    /// more. If the future is dropped, the cluster completes or aborts the transaction.
    ///
    /// # Errors
    ///
    /// Nothing was applied after any error: [`ClientError::NotDone`] if a namespace did not answer, and otherwise the rejection of a part.
    pub async fn commit(&self) -> Result<TransactionOutcome, ClientError> {
        let names = BTreeSet::from_iter(self.clients.iter().map(Client::namespace));
        let is_valid = names.len() == self.parts.len() && self.home.as_deref().is_none_or(|home| names.contains(home));
        let deadline = self.clients.iter().map(Client::deadline).min().filter(|_| is_valid);
        let deadline = deadline.ok_or_else(|| ClientError::Options(CrossError::InvalidParts.to_string()))?;
        let (started_at, home) = (Instant::now(), self.choose_home(deadline).await?);
        let (ticket, requested_at) = self.clients[home].ticket(TICKET_REUSE_TIME, deadline).await?;
        let result = self.coordinate(home, ticket, deadline).await;
        // A recovery or a restore of the home ends its tickets.
        if matches!(result, Err(ClientError::Refused(_)))
            && requested_at < started_at
            && let Ok((fresh, _)) = self.clients[home].ticket(Duration::ZERO, deadline).await
            && fresh.home != ticket.home
        {
            return self.coordinate(home, fresh, deadline).await;
        }
        result
    }

    async fn choose_home(&self, deadline: Instant) -> Result<usize, ClientError> {
        if let Some(home) = self.clients.iter().position(|client| Some(client.namespace()) == self.home.as_deref()) {
            return Ok(home);
        }
        let mut calls = JoinSet::new();
        for (part, client) in self.clients.clone().into_iter().enumerate() {
            calls.spawn(async move { client.ticket(Duration::MAX, deadline).await.map(|(ticket, _)| (ticket.home.group, part)) });
        }
        let ids: BTreeSet<_> = calls.join_all().await.into_iter().collect::<Result<_, _>>()?;
        Ok(ids.first().map_or(0, |(_, part)| *part))
    }

    async fn coordinate(&self, home: usize, ticket: TxnId, deadline: Instant) -> Result<TransactionOutcome, ClientError> {
        let (started_at, wall_ms) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
        let timeout = deadline.saturating_duration_since(started_at);
        let id = TxnId { nonce: u128::from(random_nonzero()) << 64 | u128::from(random_nonzero()), ..ticket };
        let mut coordinator = Coordinator::new(self.parts.clone(), home, id, wall_ms, timeout)
            .map_err(|(part, error)| self.clients[part].rejection(error))?;
        let mut rounds = Rounds { clients: &self.clients, deadline, errors: BTreeMap::new(), unconfirmed: BTreeSet::new() };
        let mut step = coordinator.advance(Vec::new(), Duration::ZERO);
        loop {
            step = match step {
                Step::Send(commands) => {
                    let is_commit = matches!(commands[..], [(_, CrossCommand::Commit { .. })]);
                    let replies = rounds.send(commands).await;
                    // An overloaded home still answers `Abort`, so one follows even after the timeout.
                    let elapsed = if is_commit && replies == [None] { Duration::ZERO } else { started_at.elapsed() };
                    coordinator.advance(replies, elapsed)
                }
                Step::Sleep(delay) => {
                    tokio::time::sleep(delay).await;
                    coordinator.advance(Vec::new(), started_at.elapsed())
                }
                Step::Done(outcome) => {
                    if matches!(outcome, TxnOutcome::Unknown { .. }) {
                        *self.clients[home].cached_ticket() = None;
                    } else if coordinator.ticket() != ticket.ticket {
                        *self.clients[home].cached_ticket() = Some((TxnId { ticket: coordinator.ticket(), ..ticket }, started_at));
                    }
                    return rounds.finish(outcome);
                }
            }
        }
    }
}

/// Sends a coordinator's rounds, and keeps the details that it has no use for.
struct Rounds<'a> {
    clients: &'a [Client],
    deadline: Instant,
    /// Each part's first rejection, or else its first failure.
    errors: BTreeMap<usize, ClientError>,
    /// The parts with a write that some members have not confirmed under `everywhere`.
    unconfirmed: BTreeSet<usize>,
}

impl Rounds<'_> {
    async fn send(&mut self, commands: Vec<(usize, CrossCommand)>) -> Vec<Option<CrossReply>> {
        let (mut replies, mut calls, now) = (vec![None; commands.len()], JoinSet::new(), Instant::now());
        for (index, (part, command)) in commands.into_iter().enumerate() {
            let client = self.clients[part].clone();
            // The other namespaces hold locks meanwhile, so a round does not take all the time.
            let time = self.deadline.saturating_duration_since(now).min(client.inner.options.attempt_time_max.saturating_mul(2));
            calls.spawn(async move { (index, part, client.execute_cross(&command, now + time.max(ROUND_TIME_MIN)).await) });
        }
        for (index, part, result) in calls.join_all().await {
            replies[index] = match result {
                Ok((reply, is_confirmed)) => {
                    self.unconfirmed.extend((!is_confirmed).then_some(part));
                    Some(reply)
                }
                Err(error) => {
                    let is_rejection = !error.is_transient();
                    if self.errors.get(&part).is_none_or(|first| first.is_transient() && is_rejection) {
                        self.errors.insert(part, error);
                    }
                    // `finish` replaces the reason.
                    is_rejection.then_some(CrossReply::Refused(CrossError::InvalidParts))
                }
            };
        }
        replies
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
            TxnOutcome::Refused { part, error } => {
                Err(self.errors.remove(&part).filter(|error| !error.is_transient()).unwrap_or_else(|| self.clients[part].rejection(error)))
            }
            TxnOutcome::Unavailable { part } => {
                let reason =
                    self.errors.get(&part).map_or("the transaction was aborted, because it took too long".into(), ClientError::reason);
                Err(ClientError::NotDone(format!("namespace {}: {reason}", name(part))))
            }
        }
    }
}
