//! Reusable barriers: a counter of passed generations, and a leased key per participant and generation.
//!
//! An arrival is accepted only for the current generation, so a fast participant cannot be counted twice. The participant that reads a
//! full count increments the counter, which wakes the others. In a double barrier, the arrivals then stay as the set of those inside.

use super::{Keys, POLL_INTERVAL, always, answers, counter_value, key_stem, needs_new_lease, require_total_order, retry, when};
use crate::lease::send_revoke;
use crate::{ClientError, Lease, Store};
use bytes::Bytes;
use concur_kv::{Compare, LeaseId, Op, RangeAnswer, Revision, Target, Txn};
use concur_kv_api::backend::SingleStore;
use std::num::NonZeroU32;
use std::time::Duration;

/// A meeting point for a fixed number of participants, which is passed once per *generation*. Generations count from 0.
///
/// # Examples
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::recipes::BarrierError> {
/// let barrier = store.barrier("steps", std::num::NonZeroU32::new(3).unwrap());
/// for generation in barrier.generation().await?..10 {
///     println!("computing step {generation}");
///     barrier.wait("worker-1", generation, std::time::Duration::from_secs(10)).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Barrier {
    store: Store,
    stem: String,
    counter: Keys,
    size: NonZeroU32,
    is_double: bool,
}

/// A barrier that participants enter together and leave together. A generation starts only once the previous one is empty.
#[derive(Debug, Clone)]
pub struct DoubleBarrier {
    barrier: Barrier,
}

/// A participant's place inside a [`DoubleBarrier`]. Dropping it leaves without waiting for the others.
#[derive(Debug)]
pub struct BarrierGuard {
    store: Store,
    participants: Keys,
    lease_id: LeaseId,
    lease: Option<Lease>,
}

/// Why a participant did not pass a barrier.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BarrierError {
    /// The barrier has not reached the generation: the caller has skipped one, or the cluster was restored.
    #[error("the barrier is at generation {current} and has not reached generation {requested}; continue from {current}")]
    FutureGeneration {
        /// The generation that the caller named.
        requested: u64,
        /// The barrier's generation.
        current: u64,
    },
    /// The generation of a double barrier has started, and this participant is not inside.
    #[error("generation {requested} of the barrier has started without this participant; enter generation {current}")]
    MissedGeneration {
        /// The generation that the caller named.
        requested: u64,
        /// The next generation to start.
        current: u64,
    },
    /// The waiting participants use another size.
    #[error("the barrier's waiting participants use the size {0}; use the same")]
    SizeConflict(NonZeroU32),
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

concur_base::debug_as_display!(BarrierError);

impl Store {
    /// The barrier `name`, for `size` participants.
    pub fn barrier(&self, name: &str, size: NonZeroU32) -> Barrier {
        Barrier::new(self, key_stem(name, "barrier"), size, false)
    }

    /// The double barrier `name`, for `size` participants.
    pub fn double_barrier(&self, name: &str, size: NonZeroU32) -> DoubleBarrier {
        DoubleBarrier { barrier: Barrier::new(self, key_stem(name, "double-barrier"), size, true) }
    }
}

/// One read of a barrier, for one participant and generation.
struct BarrierState {
    revision: Revision,
    generation: u64,
    own_lease: Option<LeaseId>,
    arrivals: RangeAnswer,
    is_previous_empty: bool,
}

impl Barrier {
    /// The generation that has not been passed yet, at which a new or restarted participant begins.
    ///
    /// # Errors
    ///
    /// As for [`Store::query`].
    pub async fn generation(&self) -> Result<u64, ClientError> {
        Ok(counter_value(&self.store.run_strong_range(self.counter.query()).await?))
    }

    /// Waits until participants with `size` different IDs wait for `generation`. Returns at once if that generation has been passed, so
    /// the call may be repeated after a cancellation or an error.
    ///
    /// Cancelling withdraws the arrival. If this client dies, it is withdrawn after `ttl`, and the others wait for a replacement.
    ///
    /// # Errors
    ///
    /// [`BarrierError::FutureGeneration`], [`BarrierError::SizeConflict`], [`ClientError::Refused`] in a namespace that is ordered per
    /// key, or as for [`Store::txn`]. Once the cluster has answered, this waits through outages.
    pub async fn wait(&self, id: &str, generation: u64, ttl: Duration) -> Result<(), BarrierError> {
        self.pass(id, generation, ttl).await.map(drop)
    }

    fn new(store: &Store, stem: String, size: NonZeroU32, is_double: bool) -> Self {
        Self { store: store.clone(), counter: Keys::single(stem.clone()), stem, size, is_double }
    }

    /// Returns the participant's lease, and the first state after `generation`.
    async fn pass(&self, id: &str, generation: u64, ttl: Duration) -> Result<(Lease, BarrierState), BarrierError> {
        require_total_order(&self.store, &self.counter, "barrier").await?;
        loop {
            let lease = retry(|| self.store.lease(ttl)).await?;
            let result = tokio::select! {
                result = self.pass_with_lease(id, generation, lease.id()) => result,
                () = lease.lost() => continue,
            };
            match result {
                Err(BarrierError::Client(error)) if needs_new_lease(&error) => {}
                result => return result.map(|state| (lease, state)),
            }
        }
    }

    async fn pass_with_lease(&self, id: &str, generation: u64, lease: LeaseId) -> Result<BarrierState, BarrierError> {
        let (own_key, previous_arrivals) = (self.arrivals(generation).child(id), self.arrivals(generation.wrapping_sub(1)));
        // The first write replaces the key of an earlier attempt or process. Later ones only restore a missing key, so that two
        // participants with one ID do not overwrite each other forever.
        let mut write = Some(self.arrive(&own_key, generation, lease));
        let mut was_missing = false;
        loop {
            let state = self.read_after(write.take(), &own_key, generation).await?;
            if state.generation > generation {
                return Ok(state);
            }
            if state.generation < generation {
                return Err(BarrierError::FutureGeneration { requested: generation, current: state.generation });
            }
            if let Some(arrival) = state.arrivals.kvs.first().filter(|arrival| arrival.value != self.size_text()) {
                let size = std::str::from_utf8(&arrival.value).ok().and_then(|text| text.parse().ok());
                return Err(size.map_or(FOREIGN_KEY.into(), BarrierError::SizeConflict));
            }
            let is_full = state.arrivals.count >= u64::from(self.size.get());
            if state.own_lease.is_none() {
                // Only a key that no participant wrote can keep refusing the arrival, but that must not cause a flood of writes.
                if std::mem::replace(&mut was_missing, true) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                write = Some(self.arrive(&own_key, generation, lease));
            } else if is_full && (state.is_previous_empty || !self.is_double) {
                // The previous generation accepts no arrivals, so it stays empty.
                write = Some(when(vec![self.is_at(generation)], vec![self.counter.increment()], vec![]));
            } else {
                tokio::select! {
                    () = self.counter.wait_for_change(&self.store, state.revision) => {}
                    () = own_key.wait_for_change(&self.store, state.revision) => {}
                    () = previous_arrivals.wait_for_change(&self.store, state.revision), if is_full => {}
                }
            }
        }
    }

    /// Writes the participant's key, if the generation is current and all other arrivals have the same size.
    fn arrive(&self, own_key: &Keys, generation: u64, lease: LeaseId) -> Txn {
        let (arrivals, put) = (self.arrivals(generation), vec![own_key.put(self.size_text(), lease)]);
        let if_first = when(vec![self.is_at(generation), arrivals.is_absent()], put.clone(), vec![]);
        when(vec![self.is_at(generation), arrivals.equals(Target::Value(self.size_text()))], put, vec![Op::Txn(if_first)])
    }

    async fn read_after(&self, write: Option<Txn>, own_key: &Keys, generation: u64) -> Result<BarrierState, ClientError> {
        let (arrivals, previous_arrivals) = (self.arrivals(generation), self.arrivals(generation.wrapping_sub(1)));
        let reads = [self.counter.read(), own_key.read(), arrivals.read_first(), previous_arrivals.read_first()];
        let txn = always(write.map(Op::Txn).into_iter().chain(reads).collect());
        let reply = retry(|| self.store.run_txn(txn.clone())).await?.value;
        let (revision, [counter, own, arrivals, previous]) = (reply.revision, answers(reply)?);
        let own_lease = own.kvs.first().map(|entry| entry.lease);
        Ok(BarrierState { revision, generation: counter_value(&counter), own_lease, arrivals, is_previous_empty: previous.count == 0 })
    }

    fn arrivals(&self, generation: u64) -> Keys {
        Keys::under(&format!("{}/{generation}", self.stem))
    }

    fn is_at(&self, generation: u64) -> Compare {
        self.counter.equals(Target::Version(i64::try_from(generation).unwrap_or(i64::MAX)))
    }

    fn size_text(&self) -> Bytes {
        self.size.to_string().into()
    }
}

const FOREIGN_KEY: ClientError = ClientError::Malformed("a key of the barrier does not hold a size");

impl DoubleBarrier {
    /// The generation that has not started yet, at which a new or restarted participant begins.
    ///
    /// # Errors
    ///
    /// As for [`Store::query`].
    pub async fn generation(&self) -> Result<u64, ClientError> {
        self.barrier.generation().await
    }

    /// Waits until `size` participants wait for `generation`, and the previous generation is empty. A participant that cancels this call,
    /// or dies and lets `ttl` pass, is withdrawn if the generation has not started, and otherwise counts as having left.
    ///
    /// # Errors
    ///
    /// [`BarrierError::MissedGeneration`], or as for [`Barrier::wait`].
    pub async fn enter(&self, id: &str, generation: u64, ttl: Duration) -> Result<BarrierGuard, BarrierError> {
        let (lease, state) = self.barrier.pass(id, generation, ttl).await?;
        if state.own_lease != Some(lease.id()) {
            return Err(BarrierError::MissedGeneration { requested: generation, current: state.generation });
        }
        let participants = self.barrier.arrivals(generation);
        Ok(BarrierGuard { store: self.barrier.store.clone(), participants, lease_id: lease.id(), lease: Some(lease) })
    }
}

impl BarrierGuard {
    /// Whether the others still wait for this participant: it has not left, and holds its lease.
    pub fn is_held(&self) -> bool {
        self.lease.as_ref().is_some_and(Lease::is_held)
    }

    /// Leaves, and waits until every participant has left or died. It may be repeated after a cancellation or an error.
    ///
    /// # Errors
    ///
    /// As for [`Store::execute`].
    pub async fn leave(&mut self) -> Result<(), ClientError> {
        match self.lease.take() {
            Some(lease) => lease.revoke().await?,
            // An earlier call's revocation may have failed, and everybody would wait for the lease to expire.
            None => send_revoke(&self.store, self.lease_id).await?,
        }
        loop {
            let reply = retry(|| self.store.run_txn(always(vec![self.participants.read_first()]))).await?.value;
            let (revision, [remaining]) = (reply.revision, answers(reply)?);
            let Some(participant) = remaining.kvs.into_iter().next() else { return Ok(()) };
            Keys::single(participant.key).wait_for_change(&self.store, revision).await;
        }
    }
}
