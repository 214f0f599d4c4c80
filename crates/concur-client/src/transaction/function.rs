//! Runs a transaction function until a commit confirms its reads.

use super::TransactionOutcome;
use super::calls::TICKET_REUSE_TIME;
use super::driver::{Completion, Driver, nesting_error, new_age};
use super::reservations::Reservations;
use super::ticket::Ticket;
use super::view::{RequiredLocks, RunRecord, Source, TransactionView, lock_lost_if_replaced};
use super::write_claims::WriteClaim;
use crate::error::{lock_lost, may_be_replaced, own_write_conflict};
use crate::keyspace::router::{Router, refused};
use crate::transaction::function_run::{FunctionRun, invalidates_function, is_inside_function};
use crate::{Client, ClientError, ErrorCause, Failure, Keyspace, Store};
use concur_kv::cross_txn::{Age, Guard, StoreId};
use concur_kv::{Put, Revision, Txn};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The number of consecutive attempts in which a function may invalidate its own reads. One such write may be an initialisation.
const OWN_WRITE_ATTEMPTS_MAX: u32 = 2;

impl Store {
    /// Runs a function as a strictly serializable transaction, on this store and [others of its scope](TransactionView::store).
    ///
    /// The store of its first write is the home, which decides the transaction, unless a lease or a required lock needs another.
    ///
    /// After a conflict, the function waits for its turn and runs again, until the timeout. It should therefore have no other effects. A run
    /// may see data that never coexisted, but its writes, its result and its error are then discarded.
    ///
    /// # Errors
    ///
    /// The function's error, or a [`ClientError`]. Nothing was written, except possibly after [`ClientError::Unknown`], which is never
    /// retried. [`ClientError::Refused`] if the function exceeds the size limit of a part in one store, or
    /// runs another transaction on its own keys. See also [`ClientError::is_own_write_conflict`] and [`ClientError::is_lock_lost`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use concur_client::{ClientError, Store};
    /// # async fn example(names: &Store, profiles: &Store) -> Result<(), ClientError> {
    /// let register = names.run(|txn| async move {
    ///     let is_free = txn.get("ada").await?.is_none();
    ///     if is_free {
    ///         txn.put("ada", "user/7").await?;
    ///         txn.store(profiles).put("user/7", "ada").await?;
    ///     }
    ///     Ok::<_, ClientError>(is_free)
    /// });
    /// println!("registered: {}", register.await?);
    /// # Ok(()) }
    /// ```
    pub async fn run<T, E, F>(&self, function: impl FnMut(TransactionView) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<ClientError>,
    {
        run(Source::Store(self.client().clone()), self.client().deadline(), function).await?.0
    }
}

impl Keyspace {
    /// Like [`Store::run`], on the keys of all shards.
    ///
    /// # Errors
    ///
    /// As for [`Store::run`]. A function that writes is refused if it reads a range beyond one route.
    pub async fn run<T, E, F>(&self, function: impl FnMut(TransactionView) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<ClientError>,
    {
        run(Source::Keyspace(self.router.clone()), self.router.deadline(), function).await?.0
    }
}

/// Writes a key that expires, as a transaction. Returns a revision that includes the write.
pub(crate) async fn put_with_ttl(source: Source, deadline: Instant, put: Put, ttl_s: i64) -> Result<Revision, ClientError> {
    let write = |txn: TransactionView| {
        let put = put.clone();
        async move { txn.write(&put.key.clone(), |part| part.put_with_ttl(put, ttl_s)).await }
    };
    let (result, revision) = run(source, deadline, write).await?;
    result.map(|()| revision)
}

/// Also returns a revision of the home that includes the function's writes.
async fn run<T, E, F>(
    source: Source,
    deadline: Instant,
    mut function: impl FnMut(TransactionView) -> F,
) -> Result<(Result<T, E>, Revision), ClientError>
where
    F: Future<Output = Result<T, E>>,
{
    let mut runner =
        Runner { age: new_age(), deadline, turn: None, leased_store: None, claim: None, has_local_turn: false, home_revision: Revision(0) };
    let mut own_write_count = 0;
    loop {
        let routes = if let Source::Keyspace(router) = &source { Some((router, router.cached_map())) } else { None };
        let run = FunctionRun::new(runner.turn.as_ref().map(Reservations::keys).unwrap_or_default());
        let record = Arc::new(Mutex::new(Some(RunRecord::default())));
        let view = TransactionView { source: source.clone(), deadline, run: run.clone(), record };
        let result = match &runner.turn {
            Some(turn) => turn.renew_during(run.scope(function(view.clone())), deadline).await,
            None => run.scope(function(view.clone())).await,
        };
        let mut record = view.lock().take().unwrap_or_default();
        let locks = record.required_locks.take();

        // A run that has written in a parent and then read from its child has missed its own write. Its error proves nothing, and the
        // validation of its reads would not show that.
        let spans_growth = |router: &Router| record.parts.keys().any(|shard| router.cached_map().has_replaced(shard));
        let is_void = result.is_err() && record.error.is_none() && routes.as_ref().is_some_and(|(router, _)| spans_growth(router));
        let lock_store = locks.as_ref().map(|locks| locks.store_id);
        let confirmation = if is_void { Ok(false) } else { Box::pin(runner.confirm(record, lock_store, result.is_ok())).await };
        let refusal = match confirmation {
            Ok(true) => return Ok((result, runner.home_revision)),
            Ok(false) => None,
            Err(error) if may_be_replaced(&error) => Some(error),
            Err(error) => return Err(error),
        };

        if let Some(RequiredLocks { store, check, .. }) = locks
            && !store.txn(check).await.map_err(lock_lost_if_replaced)?.succeeded
        {
            return Err(lock_lost());
        }
        if let Some(error) = refusal {
            let Some((router, refused_map)) = routes else { return Err(error) };
            Box::pin(router.await_routes(error, |map| *map != *refused_map)).await?;
        }
        own_write_count = if run.has_invalidated_itself() { own_write_count + 1 } else { 0 };
        if own_write_count == OWN_WRITE_ATTEMPTS_MAX {
            return Err(own_write_conflict());
        }
        if Instant::now() >= deadline {
            return Err(TransactionOutcome::Conflict.into_error());
        }
    }
}

/// The state that a transaction keeps across the runs of its function.
struct Runner {
    age: Age,
    deadline: Instant,
    turn: Option<Reservations>,
    /// A store that must be the home, because its part has touched leased keys.
    leased_store: Option<StoreId>,
    claim: Option<WriteClaim>,
    /// Whether the function has waited for the earlier claims.
    has_local_turn: bool,
    /// A revision of the first part's store that includes the commit.
    home_revision: Revision,
}

struct Part {
    client: Client,
    ticket: Ticket,
    txn: Txn,
    guard: Guard,
}

impl Runner {
    /// Commits a run, or only validates its reads. Returns false if the function must run again.
    async fn confirm(&mut self, record: RunRecord, lock_store: Option<StoreId>, keeps_writes: bool) -> Result<bool, ClientError> {
        if let Some(error) = record.error {
            return Err(error);
        }
        let mut parts = Vec::new();
        for (client, ticket, tracked) in record.parts.into_values() {
            let (mut txn, mut guard) = tracked.finish();
            if !keeps_writes {
                txn.success.clear();
                guard.ttls.clear();
            }
            parts.extend((txn != Txn::default()).then_some(Part { client, ticket, txn, guard }));
        }
        parts.sort_by_key(|part| [lock_store, self.leased_store, record.first_written].map(|home| home != Some(part.ticket.id.home)));

        let has_writes = parts.iter().any(|part| !part.txn.is_read_only());
        if has_writes && !record.wide_ranges.is_empty() {
            return Err(refused(
                "a function that writes cannot read a range beyond one route, because routes may be added; read each route",
            ));
        }
        if (has_writes || record.read_count > 1 || lock_store.is_some()) && !self.commit(parts).await? {
            return Ok(false);
        }
        for (router, map, key, range_end) in &record.wide_ranges {
            if !router.is_current(map, &[(key, range_end)]).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The first part is the home's.
    async fn commit(&mut self, parts: Vec<Part>) -> Result<bool, ClientError> {
        for Part { client, ticket, txn, guard } in &parts {
            if invalidates_function(client.namespace(), txn) {
                return Err(nesting_error());
            }
            client.check_level(*ticket, txn, guard, self.deadline).await?;
        }

        let deadline = self.deadline;
        let mut starts_in_queue = false;
        if let Some(claim) = self.claim_writes(&parts).filter(|claim| claim.has_earlier()) {
            if claim.await_earlier(deadline).await {
                self.has_local_turn = true;
                return Ok(false);
            }
            starts_in_queue = true;
        }

        let mut completion = self.coordinate(&parts, 0, starts_in_queue).await?;
        if let Some(part) = completion.leased_part() {
            self.leased_store = Some(parts[part].ticket.id.home);
            completion = self.coordinate(&parts, part, false).await?;
        }

        self.turn = completion.turn;
        if let Some(claim) = self.claim.as_ref().filter(|_| self.has_local_turn && self.turn.is_some()) {
            claim.note_rival();
        }
        match completion.result {
            Ok(TransactionOutcome::Committed { parts, .. }) => {
                self.home_revision = parts.first().and_then(|part| part.revision).unwrap_or_default();
                Ok(true)
            }
            // The time is up, but the caller may have a better explanation.
            Ok(TransactionOutcome::ConditionFailed { .. }) => Ok(false),
            Ok(_) if self.turn.is_some() => Ok(false),
            Ok(outcome) => Err(outcome.into_error()),
            Err(error) if error.error_cause() == ErrorCause::LeasedKey => {
                let message = "a function that writes may touch leased keys in only one namespace or shard";
                Err(ClientError::Refused(Failure::new(ErrorCause::LeasedKey, message)))
            }
            Err(ClientError::Refused(_)) if self.has_new_history(&parts).await? => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// A function that uses several stores claims nothing, because one store's outage would then delay
    /// the others' functions. A nested function, or one with reserved keys, claims nothing either,
    /// because other functions may already be waiting for it.
    fn claim_writes(&mut self, parts: &[Part]) -> Option<&mut WriteClaim> {
        let [part] = parts else { return None };
        let is_first_commit = self.claim.is_none() && self.turn.is_none();
        if !is_first_commit || part.txn.is_read_only() || is_inside_function() {
            return None;
        }
        Some(self.claim.insert(part.client.inner.write_claims.claim(&part.txn)))
    }

    async fn coordinate(&mut self, parts: &[Part], home: usize, starts_in_queue: bool) -> Result<Completion, ClientError> {
        let age_max = if parts.iter().all(|part| part.txn.is_read_only()) { Duration::MAX } else { TICKET_REUSE_TIME };
        let ticket = parts[home].client.ticket(age_max, true, self.deadline).await?;
        let driver = Driver::new(parts.iter().map(|part| part.client.clone()).collect(), self.age, self.deadline);
        let (txns, guards) = parts.iter().map(|part| (part.txn.clone(), part.guard.clone())).unzip();
        let coordinator = driver.coordinator(txns, home, ticket)?.with_guards(self.age, guards).for_function(self.turn.is_some());
        let coordinator = if starts_in_queue { coordinator.starting_in_queue() } else { coordinator };

        // The coordinator takes over the reservations in its own stores.
        if let Some(mut turn) = self.turn.take() {
            turn.renewals.retain(|(client, _)| parts.iter().all(|part| part.client.namespace() != client.namespace()));
        }
        driver.run(coordinator).await
    }

    /// Fails if a store may have been replaced, which also makes the other stores refuse their parts.
    async fn has_new_history(&self, parts: &[Part]) -> Result<bool, ClientError> {
        for Part { client, ticket, .. } in parts {
            match client.ticket(Duration::MAX, true, self.deadline).await {
                Ok(fresh) if fresh.id.home != ticket.id.home => return Ok(true),
                Err(error) if may_be_replaced(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(false)
    }
}
