//! [`Transaction`] commits hand-written parts. A [transaction function](TransactionView) derives its parts by itself.

mod calls;
mod driver;
mod entries;
pub(crate) mod function;
pub(crate) mod function_run;
mod guarded;
mod load;
mod read_batch;
mod reservations;
mod ticket;
pub(crate) mod view;
mod write_claims;

pub use entries::TransactionEntry;
pub(crate) use guarded::commit_guarded;
pub use load::{ExistingKeys, LoadEntry, LoadError, Loaded};
pub(crate) use ticket::Ticket;
pub use view::TransactionView;
pub(crate) use write_claims::WriteClaims;

use crate::client::Client;
use crate::error::{ClientError, may_be_replaced};
use crate::store::Store;
use crate::store::paging::read_in_pages;
use calls::TICKET_REUSE_TIME;
use concur_base::Remedy;
use concur_kv::cross_txn::{CrossError, Guard, PartResult, TxnId};
use concur_kv::{Op, RangeQuery, Txn};
use concur_kv_api::backend::check_history;
use driver::{Completion, Driver, new_age};
use futures_util::future::try_join_all;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A strictly serializable transaction across the namespaces of one scope.
///
/// It has one *part* per namespace: conditions, and in `success` the reads and then the writes. A part goes only to its own namespace's
/// members, with that store's credentials. Without writes, it reads a snapshot. To write what depends on a read, prefer [`Store::run`].
///
/// # Examples
///
/// ```no_run
/// # async fn example(eu: concur_client::Store, us: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// use concur_client::kv::{Compare, Put, Txn};
/// use concur_client::{Transaction, TransactionOutcome};
///
/// let change = |key: &str, old: &str, new: &str| Txn::when([Compare::value_is(key, old)]).then([Put::new(key, new)]);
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
    /// Whether a part with leased keys replaces the home.
    follows_leases: bool,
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
    /// most distant. Only its part may touch keys with ordinary leases.
    pub fn home(self, store: &Store) -> Self {
        Self { home: Some(store.client().namespace().into()), ..self }
    }

    /// Like [`home`](Self::home), unless another part turns out to have leased keys.
    pub(crate) fn preferred_home(self, store: &Store) -> Self {
        Self { follows_leases: true, ..self.home(store) }
    }

    /// Runs the transaction, and retries conflicts until the shortest of the stores' timeouts. Releasing its locks may take a few seconds
    /// more. Each page of a large snapshot has its own timeout. If the future is dropped, a task completes or aborts the transaction.
    ///
    /// # Errors
    ///
    /// Nothing was applied after any error: [`ClientError::NotDone`] if a namespace did not answer, and otherwise the rejection of a part.
    pub async fn commit(&self) -> Result<TransactionOutcome, ClientError> {
        let names = BTreeSet::from_iter(self.clients.iter().map(Client::namespace));
        let is_valid = names.len() == self.parts.len() && self.home.as_deref().is_none_or(|home| names.contains(home));
        let deadline = self.clients.iter().map(Client::deadline).min().filter(|_| is_valid);
        let deadline = deadline.ok_or_else(|| ClientError::Options(CrossError::InvalidParts.to_string()))?;

        let started_at = Instant::now();
        let tickets = self.tickets(deadline).await?;
        let result = self.coordinate(&tickets, deadline).await;
        if !matches!(result, Err(ClientError::Refused(_))) || tickets.iter().all(|ticket| ticket.requested_at >= started_at) {
            return result;
        }

        match self.tickets(deadline).await {
            // A recovery or a restore ends a store's tickets.
            Ok(fresh) if fresh.iter().zip(&tickets).any(|(fresh, old)| fresh.id.home != old.id.home) => {
                self.coordinate(&fresh, deadline).await
            }
            // The other stores refuse a home that a growth has taken out of their scope, and cannot say why.
            Err(error) if may_be_replaced(&error) => Err(error),
            _ => result,
        }
    }

    async fn tickets(&self, deadline: Instant) -> Result<Vec<Ticket>, ClientError> {
        let calls = self
            .clients
            .iter()
            .map(|client| async move { client.ticket(Duration::MAX, false, deadline).await.map_err(|error| client.with_name(error)) });
        try_join_all(Vec::from_iter(calls)).await
    }

    async fn coordinate(&self, tickets: &[Ticket], deadline: Instant) -> Result<TransactionOutcome, ClientError> {
        let chosen_home = self.clients.iter().position(|client| Some(client.namespace()) == self.home.as_deref());
        let home = chosen_home.or_else(|| (0..tickets.len()).min_by_key(|&part| tickets[part].id.home)).unwrap_or(0);
        let is_snapshot = tickets.iter().all(|ticket| ticket.has_snapshots) && self.parts.iter().all(Txn::is_read_only);
        for ((client, part), &ticket) in self.clients.iter().zip(&self.parts).zip(tickets) {
            client.check_level(ticket, part, &Guard::default(), deadline).await?;
        }

        let mut completion = self.drive(tickets, home, is_snapshot, deadline).await?;
        if let Some(part) = completion.leased_part().filter(|_| self.follows_leases) {
            completion = self.drive(tickets, part, is_snapshot, deadline).await?;
        }

        let mut outcome = completion.result?;
        if let (true, TransactionOutcome::Committed { parts, .. }) = (is_snapshot, &mut outcome) {
            let reads = parts.iter_mut().enumerate().map(|(part, result)| self.complete_reads(part, tickets[part], result));
            try_join_all(Vec::from_iter(reads)).await?;
        }
        Ok(outcome)
    }

    async fn drive(&self, tickets: &[Ticket], home: usize, is_snapshot: bool, deadline: Instant) -> Result<Completion, ClientError> {
        let ticket = if is_snapshot { tickets[home] } else { self.clients[home].ticket(TICKET_REUSE_TIME, false, deadline).await? };
        let (age, mut guards) = (new_age(), vec![Guard::default(); tickets.len()]);
        if is_snapshot {
            guards.iter_mut().zip(tickets).for_each(|(guard, ticket)| guard.store = Some(ticket.id.home));
        }

        let driver = Driver::new(self.clients.clone(), age, deadline);
        let coordinator = driver.coordinator(self.parts.clone(), home, ticket)?;
        let has_snapshots = tickets.iter().all(|ticket| ticket.has_snapshots);
        driver.run(if has_snapshots { coordinator.with_guards(age, guards) } else { coordinator }).await
    }

    /// Makes the reads that were too large for a snapshot lock's reply.
    async fn complete_reads(&self, part: usize, ticket: Ticket, result: &mut PartResult) -> Result<(), ClientError> {
        let (None, Some(revision), client) = (&result.reads, result.revision, &self.clients[part]) else { return Ok(()) };
        let mut reads = Vec::new();
        for op in &self.parts[part].success {
            if let Op::Range(query) = op {
                reads.push(read_in_pages(&Store::of(client.clone()), RangeQuery { revision, ..query.clone() }).await?);
            }
        }

        result.reads = Some(reads);
        // After an offline restore, tickets and read tokens number the same history differently.
        let current = client.ticket(Duration::ZERO, true, client.deadline()).await?;
        check_history(client.namespace(), Some(ticket.id.home.history), Some(current.id.home.history))
    }
}

impl TransactionOutcome {
    /// The error of a caller that needs a commit.
    pub(crate) fn into_error(self) -> ClientError {
        match self {
            Self::Unknown { id } => ClientError::Unknown(format!("the home did not report the outcome of the transaction {id}").into()),
            _ => ClientError::NotDone(Remedy::ListTransactions.with("other transactions hold the keys; see `concur txn list`").into()),
        }
    }
}
