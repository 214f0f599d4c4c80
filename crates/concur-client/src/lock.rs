//! Distributed locks: exclusive, shared and counted. The client runs the rules of [`concur_kv::lock`] itself, with a lease per acquisition.
//!
//! A paused process cannot know that it has lost its lock, so a lock alone does not protect a resource. Each holder has a [`FencingToken`]:
//! the resource remembers the largest token that it has seen, and rejects requests with a smaller one.

pub(crate) mod election;
pub(crate) mod leader_loop;
pub(crate) mod queue;

use crate::error::{is_history_ended, is_shard_split, log_denial};
use crate::lease::{Lease, send_revoke};
use crate::retry::outage::{retry_if_lazy, retry_until};
use crate::watch::ResumingWatch;
use crate::{ClientError, KeepAlive, Stamped, Store, Watch};
use bytes::Bytes;
use concur_kv::lock::{Acquisition, Claim, LockMode, Progress, Sequencer, Wakeup};
use concur_kv::{Answer, KvError, LeaseId, Query, RangeQuery, Revision, Txn};
use concur_kv_api::backend::SingleStore;
use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The interval at which a waiter polls if it cannot watch, and retries after a transient error.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which a waiter reads again without a wakeup, because the member that serves its watch may be cut off.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a lock is held before its keys are watched, so that a short hold costs no further requests.
const WATCH_DELAY: Duration = Duration::from_millis(50);
/// The interval at which a holder polls if it has none of the [`HOLDER_PERMITS`].
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Limits the holders that watch their keys or poll often. A connection has 4,096 streams by default, and renewals need some of them.
static HOLDER_PERMITS: Semaphore = Semaphore::const_new(256);

/// The token that a lock's holder presents to the protected resource. Every later holder of the same lock has a larger token. This also
/// holds across a restore, a recovery and a new creation of the namespace, which all take their epoch from the clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken {
    /// The epoch in which the lock was held.
    pub epoch: u64,
    /// The revision at which the lock was acquired.
    pub revision: u64,
}

impl FencingToken {
    /// The token as a single number, with the same ordering.
    pub fn number(self) -> u128 {
        u128::from(self.epoch) << 64 | u128::from(self.revision)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.revision)
    }
}

impl std::str::FromStr for FencingToken {
    type Err = ParseFencingTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (epoch, revision) = text.split_once('.').filter(|_| !text.contains('+')).ok_or(ParseFencingTokenError)?;
        let parse = |number: &str| number.parse::<u64>().map_err(|_| ParseFencingTokenError);
        Ok(Self { epoch: parse(epoch)?, revision: parse(revision)? })
    }
}

/// The error for text that is not a [`FencingToken`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid fencing token: expected EPOCH.REVISION, such as 3.1027")]
#[non_exhaustive]
pub struct ParseFencingTokenError;

concur_base::debug_as_display!(ParseFencingTokenError);

/// How to acquire a lock. Start from [`LockOptions::new`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LockOptions {
    /// Who may hold the lock at the same time.
    pub mode: LockMode,
    /// How long the holder relies on the lock after it sent its last successful renewal. A namespace with
    /// `survive = "either-region"` refuses a TTL that a takeover would outlast.
    pub ttl: Duration,
    /// How much longer the lock stays taken if its holder fails. The holder is in [jeopardy](LockState::Jeopardy) meanwhile.
    pub lock_delay: Duration,
    /// How long to wait; zero only tries, and `None` has no limit.
    pub wait_time: Option<Duration>,
    value: Bytes,
    /// Whether the caller needs the queue, which a namespace that is ordered per key does not have.
    needs_queue: bool,
}

impl LockOptions {
    /// An exclusive lock without lock-delay, and no limit on the wait.
    pub fn new(ttl: Duration) -> Self {
        Self { mode: LockMode::Exclusive, ttl, lock_delay: Duration::ZERO, wait_time: None, value: Bytes::new(), needs_queue: false }
    }

    /// Sets [`mode`](Self::mode).
    #[must_use]
    pub fn with_mode(self, mode: LockMode) -> Self {
        Self { mode, ..self }
    }

    /// Sets [`lock_delay`](Self::lock_delay).
    #[must_use]
    pub fn with_lock_delay(self, lock_delay: Duration) -> Self {
        Self { lock_delay, ..self }
    }

    /// Sets [`wait_time`](Self::wait_time).
    #[must_use]
    pub fn with_wait_time(self, wait_time: Duration) -> Self {
        Self { wait_time: Some(wait_time), ..self }
    }

    /// The end of a wait that begins now.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.wait_time.and_then(|wait_time| Instant::now().checked_add(wait_time))
    }

    pub(crate) fn exclusive_with(self, value: Bytes) -> Self {
        Self { mode: LockMode::Exclusive, value, needs_queue: true, ..self }
    }
}

/// Why a lock was not acquired.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The wait time has passed.
    #[error("the lock is held by another client, and the wait time has passed")]
    Busy,
    /// The holders of a counted lock use another limit.
    #[error("the lock's holders use the limit {0}; use the same")]
    LimitConflict(NonZeroU32),
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

concur_base::debug_as_display!(LockError);

/// What a holder knows about its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockState {
    /// The last renewal was sent within the time to live.
    Held,
    /// The time to live has passed, but not the lock-delay: start no new work. A renewal makes the lock held again. A keyspace's growth also
    /// leaves a holder only its lock-delay.
    Jeopardy,
    /// Another client may hold the lock. This state is final.
    Lost,
}

/// A lock that is held until it is dropped, its lease is lost, one of its keys is deleted, or its namespace is restored,
/// recovered or replaced by a growth.
///
/// # Examples
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// # async fn write_report(_: concur_client::FencingToken) {}
/// let lock = store.lock("locks/report", std::time::Duration::from_secs(10)).await?;
/// // The resource must reject a token that is smaller than the largest it has received.
/// write_report(lock.token()).await;
/// lock.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Lock {
    contender: Contender,
    sequencer: Sequencer,
    lock_delay: Duration,
}

impl Lock {
    /// The fencing token, which each request to the protected resource must carry.
    pub fn token(&self) -> FencingToken {
        let (epoch, revision) = self.sequencer.token();
        FencingToken { epoch, revision }
    }

    /// The proof of this acquisition, for [`Store::check`] or to [guard](Sequencer::guard) a transaction.
    pub fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    pub(crate) fn store(&self) -> &Store {
        &self.contender.cleanup.store
    }

    /// The store, in the history in which the lock was acquired.
    pub(crate) fn bound_store(&self) -> &Store {
        &self.contender.lease.bound_store
    }

    /// Whether the state is [`LockState::Held`].
    pub fn is_held(&self) -> bool {
        self.state() == LockState::Held
    }

    /// The current state.
    pub fn state(&self) -> LockState {
        match self.remaining() {
            Duration::ZERO => LockState::Lost,
            remaining if remaining <= self.lock_delay => LockState::Jeopardy,
            _ => LockState::Held,
        }
    }

    /// The time until the lock is lost, unless a renewal succeeds.
    pub fn remaining(&self) -> Duration {
        self.contender.lease.remaining()
    }

    /// Waits until the state differs from `seen` or is [`LockState::Lost`], and returns it. Cancel-safe.
    pub async fn changed(&self, seen: LockState) -> LockState {
        loop {
            match self.state() {
                LockState::Held if seen == LockState::Held => self.contender.lease.wait_until_remaining(self.lock_delay).await,
                LockState::Jeopardy if seen == LockState::Jeopardy => self.contender.lease.wait_until_renewed(self.lock_delay).await,
                state => return state,
            }
        }
    }

    /// Waits until the lock is [lost](LockState::Lost): its lease was revoked, a key was deleted, or no renewal succeeded in time.
    pub async fn lost(&self) {
        self.contender.lease.lost().await;
    }

    /// Replaces the value that observers of the election see. Returns false if this client does not lead.
    ///
    /// # Errors
    ///
    /// As for [`Store::txn`].
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        let Some(txn) = self.sequencer.proclaim(Bytes::copy_from_slice(value.as_ref())) else { return Ok(false) };
        match self.bound_store().run_txn(txn).await {
            Err(error) if is_history_ended(&error) || is_shard_split(&error) => Ok(false),
            result => Ok(result?.value.succeeded),
        }
    }

    /// Releases the lock for the next waiting client, without its lock-delay. If this is cancelled, it continues in the background.
    ///
    /// # Errors
    ///
    /// As for [`Lease::revoke`].
    pub async fn release(self) -> Result<(), ClientError> {
        self.contender.leave().await
    }
}

/// A lease that waits for a lock or holds it. Dropping it leaves the queue.
#[derive(Debug)]
struct Contender {
    lease: Lease,
    cleanup: Cleanup,
}

impl Contender {
    async fn leave(self) -> Result<(), ClientError> {
        let Self { lease, mut cleanup } = self;
        lease.revoke().await?;
        if let Some(txn) = cleanup.txn.clone() {
            run_cleanup(&cleanup.store, &cleanup.name, &txn).await?;
        }
        cleanup.txn = None;
        Ok(())
    }
}

/// Frees a jointly held key in the background, unless [`Contender::leave`] has done so.
#[derive(Debug)]
struct Cleanup {
    store: Store,
    name: Bytes,
    lease: LeaseId,
    txn: Option<Txn>,
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if let (Some(txn), Ok(runtime)) = (self.txn.take(), tokio::runtime::Handle::try_current()) {
            let store = self.store.clone();
            let name = self.name.clone();
            let lease = self.lease;
            runtime.spawn(async move {
                send_revoke(&store, lease).await?;
                run_cleanup(&store, &name, &txn).await
            });
        }
    }
}

async fn run_cleanup(store: &Store, name: &[u8], txn: &Txn) -> Result<(), ClientError> {
    store.follow_growth(name, |store| async move { store.run_txn(txn.clone()).await.map(drop) }).await
}

impl Store {
    /// Waits until the lock `key` is free, and acquires it. If this client dies, others can acquire it after `ttl`. [`Lock`] has an example.
    ///
    /// # Errors
    ///
    /// Any error of [`Store::lease`], [`Store::txn`] or [`Store::get`].
    pub async fn lock(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock, ClientError> {
        self.acquire(key, LockOptions::new(ttl)).await.map_err(LockError::into_client_error)
    }

    /// Acquires the lock `key` if it is free; returns `None` if it is held.
    ///
    /// # Errors
    ///
    /// As for [`lock`](Self::lock).
    pub async fn try_lock(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<Option<Lock>, ClientError> {
        match self.acquire(key, LockOptions::new(ttl).with_wait_time(Duration::ZERO)).await {
            Err(LockError::Busy) => Ok(None),
            result => result.map(Some).map_err(LockError::into_client_error),
        }
    }

    /// Acquires an exclusive lock, a shared one or a semaphore's permit, in order of arrival. Dropping the future leaves the queue.
    ///
    /// A waiter keeps its place through failures and outages. If its lease has ended, it joins again with a new one. The user needs
    /// permission for the key `name` and the prefix `name/`. In a namespace that is ordered per key, a lock has only that key, and no queue.
    ///
    /// # Errors
    ///
    /// [`LockError::Busy`], [`LockError::LimitConflict`], or any error of [`Store::lease`] or [`Store::txn`]. Once the cluster has
    /// answered, or if the client is [lazy](crate::Options::lazy), transient errors are retried until the wait time has passed.
    /// [`ClientError::Refused`] if the [TTL](LockOptions::ttl) is too short for the namespace, or the lock's keys could span several shards
    /// of a keyspace. After a denial, the log names those keys.
    pub async fn acquire(&self, name: impl AsRef<[u8]>, options: LockOptions) -> Result<Lock, LockError> {
        self.acquire_until(&Bytes::copy_from_slice(name.as_ref()), &options, options.deadline()).await
    }

    pub(crate) async fn acquire_until(&self, name: &Bytes, options: &LockOptions, deadline: Option<Instant>) -> Result<Lock, LockError> {
        let contend_in = |store: Self| async move {
            match store.contend(name, options, deadline).await {
                Err(LockError::Client(error)) => Err(error),
                result => Ok(result),
            }
        };
        // Boxed, because its callers hold several of these futures.
        Box::pin(self.follow_growth(name, contend_in)).await.map_err(|error| log_denied_keys(name, error))?
    }

    async fn contend(&self, name: &Bytes, options: &LockOptions, deadline: Option<Instant>) -> Result<Lock, LockError> {
        let needs_queue = options.needs_queue || options.mode != LockMode::Exclusive;
        retry_if_lazy(self.options(), deadline, || self.check_single_shard(name)).await?;

        let probe = retry_if_lazy(self.options(), deadline, || self.is_ordered_per_key(name));
        let grant = || retry_until(deadline, || Lease::grant(self, options.ttl, Some(options.lock_delay)));
        // The probe ends the call if the cluster does not answer.
        let (is_per_key, mut lease) = tokio::try_join!(probe, grant())?;
        if needs_queue && is_per_key {
            return Err(needs_total_order().into());
        }
        loop {
            let claim = Claim::new(name.clone(), options.mode, lease.id());
            let cleanup = Cleanup { store: self.clone(), name: name.clone(), lease: lease.id(), txn: claim.cleanup() };
            let mut contender = Contender { cleanup, lease };
            let acquisition = match is_per_key {
                true => Acquisition::without_queue(name.clone(), contender.lease.id()),
                false => Acquisition::new(claim, options.value.clone()),
            };
            let store = contender.lease.bound_store.clone();
            match store.acquire_with_lease(&mut contender.lease, options.lock_delay, acquisition, deadline).await {
                Ok(sequencer) => {
                    contender.lease.lose_after(store.wait_for_loss(sequencer.clone(), is_per_key, options.lock_delay));
                    return Ok(Lock { contender, sequencer, lock_delay: options.lock_delay });
                }
                Err(LockError::Client(ClientError::Store(KvError::LeaseNotFound))) => {}
                Err(LockError::Client(error)) if is_history_ended(&error) => {}
                Err(LockError::Client(error)) => {
                    // A program that exits on this error would end a revocation in the background, and block the queue for a time to live.
                    if !error.is_transient() {
                        let _ = contender.leave().await;
                    }
                    return Err(error.into());
                }
                Err(error) => {
                    contender.leave().await?;
                    return Err(error);
                }
            }
            drop(contender);
            lease = grant().await?;
        }
    }

    /// Whether the acquisition that a sequencer names still holds its lock.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn check(&self, sequencer: &Sequencer) -> Result<bool, ClientError> {
        Ok(self.held_until(sequencer).await?.is_some())
    }

    /// As [`Sequencer::held_until`], from a new read.
    async fn held_until(&self, sequencer: &Sequencer) -> Result<Option<(Wakeup, Option<Wakeup>)>, ClientError> {
        let reply = match self.run_txn(sequencer.inspect()).await {
            // A resource that only checks sequencers needs no permission for the queue.
            Err(ClientError::Store(KvError::PermissionDenied)) => self.run_txn(sequencer.check()).await?,
            result => result?,
        };
        Ok(sequencer.held_until(&reply.value))
    }

    /// Waits until a read shows that the acquisition ends, and returns the time that its holder has left. While reads fail, the lease
    /// decides.
    async fn wait_for_loss(self, sequencer: Sequencer, is_per_key: bool, lock_delay: Duration) -> Duration {
        tokio::time::sleep(WATCH_DELAY).await;
        let mut permit = None;
        loop {
            permit = permit.or_else(|| HOLDER_PERMITS.try_acquire().ok());
            match self.held_until(&sequencer).await {
                Ok(None) => return Duration::ZERO,
                Err(error) if is_history_ended(&error) => return Duration::ZERO,
                Err(error) if is_shard_split(&error) => return lock_delay,
                _ if permit.is_none() => tokio::time::sleep(SLOW_POLL_INTERVAL).await,
                Ok(Some((change, deletion))) if !is_per_key => tokio::select! {
                    () = wait_for_change(&self, change) => {}
                    Some(()) = async { wait_for_change(&self, deletion?).await; Some(()) } => {}
                },
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Runs an acquisition until it holds the lock outside jeopardy, or the store no longer has the lease.
    async fn acquire_with_lease(
        &self,
        lease: &mut Lease,
        lock_delay: Duration,
        acquisition: Acquisition,
        deadline: Option<Instant>,
    ) -> Result<Sequencer, LockError> {
        loop {
            tokio::select! {
                result = self.run_acquisition(acquisition.clone(), lease.grant_epoch, deadline) => {
                    let sequencer = result?;
                    lease.wait_until_renewed(lock_delay).await;
                    if lease.remaining() > lock_delay {
                        return Ok(sequencer);
                    }
                }
                () = lease.lost() => {}
            }
            // The store keeps the lease through an outage. With a new one, this client would wait behind its own entry.
            let renew = || async {
                let mut keep_alive = KeepAlive::new(self.clone(), lease.id(), lock_delay);
                keep_alive.next().await.map(|_| keep_alive)
            };
            let keep_alive = retry_until(deadline, renew).await?;
            lease.start_renewals(keep_alive);
        }
    }

    /// `known_epoch` is an epoch that the namespace has already reached.
    async fn run_acquisition(
        &self,
        mut acquisition: Acquisition,
        mut known_epoch: u64,
        deadline: Option<Instant>,
    ) -> Result<Sequencer, LockError> {
        let remaining_time = || deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
        let mut was_accepted = false;
        loop {
            let follow_up = async { self.run_txn(acquisition.follow_up()?).await.ok().filter(|reply| reply.value.succeeded) };
            let (result, taken) = tokio::join!(biased; self.run_txn(acquisition.request()), follow_up);
            let reply = match taken.map_or(result, Ok) {
                // An auth token that has ended may be replaced. If it is not, the lease ends the wait.
                Err(error) if !remaining_time().is_zero() && (error.is_transient() || (was_accepted && error.is_unauthenticated())) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
                result => result?,
            };
            was_accepted = true;

            // A retried write is stamped with the epoch of its retry. That is also its own if no epoch has begun since it was first sent.
            let exact_epoch = (reply.stamp.epoch == known_epoch).then_some(known_epoch);
            known_epoch = reply.stamp.epoch;
            match acquisition.advance_in_epoch(&reply.value, exact_epoch) {
                Progress::Continue => {}
                Progress::Held(sequencer) => return Ok(sequencer),
                Progress::LimitConflict(limit) => return Err(LockError::LimitConflict(limit)),
                Progress::Wait(_) if remaining_time().is_zero() => return Err(LockError::Busy),
                Progress::Wait(wakeup) => drop(tokio::time::timeout(remaining_time(), self.wait_for_turn(&mut acquisition, wakeup)).await),
            }
        }
    }

    /// Waits for a change, and then looks for the claim's turn without a quorum.
    async fn wait_for_turn(&self, acquisition: &mut Acquisition, wakeup: Wakeup) {
        wait_for_change(self, wakeup).await;
        if let Ok(Stamped { value: Answer::Txn(reply), .. }) = self.query(crate::Level::Causal, Query::Txn(acquisition.request())).await {
            acquisition.preview(&reply);
        }
    }

    /// Every release refuses a read at an explicit revision in such a namespace, with an error of its own.
    pub(crate) async fn is_ordered_per_key(&self, name: &Bytes) -> Result<bool, ClientError> {
        let probe = RangeQuery { key: name.clone(), revision: Revision(i64::MAX), ..RangeQuery::default() };
        match self.run_strong_range(probe).await {
            Err(ClientError::Store(KvError::OrderedPerKey)) => Ok(true),
            Ok(_) | Err(ClientError::Store(KvError::FutureRevision)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl LockError {
    pub(crate) fn into_client_error(self) -> ClientError {
        match self {
            Self::Client(error) => error,
            error => ClientError::Refused(error.to_string().into()),
        }
    }
}

fn log_denied_keys(name: &[u8], error: ClientError) -> ClientError {
    log_denial(error, || format!("the key `{0}` and the prefix `{0}/`", String::from_utf8_lossy(name)))
}

pub(crate) fn needs_total_order() -> ClientError {
    ClientError::Refused("this namespace is ordered per key; shared locks, counted locks and elections need a total order".into())
}

/// Returns after a change, and also early: the caller just reads again.
pub(crate) async fn wait_for_change(store: &Store, Wakeup { key, range_end, revision, ignores_puts, .. }: Wakeup) {
    let change = async {
        let watch = Watch::range(key, range_end).starting_at(revision);
        if let Ok(mut watcher) = ResumingWatch::open(store.client().clone(), watch).await {
            while let Ok(changes) = watcher.next().await {
                if !ignores_puts || changes.iter().any(|change| change.value.is_none()) {
                    return;
                }
            }
        }
        // The watch fails in a namespace ordered per key, and after a compaction.
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let _ = tokio::time::timeout(RECHECK_INTERVAL, change).await;
}
