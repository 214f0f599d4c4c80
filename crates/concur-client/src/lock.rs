//! Distributed locks: exclusive, shared and counted. The client runs the rules of [`concur_kv::lock`] itself, with a lease per acquisition.
//!
//! A paused process cannot know that it has lost its lock, so a lock alone does not protect a resource. Each holder has a [`FencingToken`]:
//! the resource remembers the largest token that it has seen, and rejects requests with a smaller one.

use crate::lease::{Lease, send_revoke};
use crate::{ClientError, Level, Store, Watch};
use bytes::Bytes;
use concur_kv::lock::{Acquisition, Claim, LockMode, Progress, Sequencer, Wakeup};
use concur_kv::{KvError, LeaseId, RangeQuery, Revision, Txn};
use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::time::Instant;

/// The interval at which a waiter polls if it cannot watch, and retries after a transient error.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which a waiter reads again without a wakeup, because the member that serves its watch may be cut off.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The token that a lock's holder presents to the protected resource. Every later holder of the same lock has a larger token. This also
/// holds across a restore from a snapshot, if the restored cluster starts in an epoch that the old one never reached: by default a thousand
/// after the snapshot's. A second restore from the same snapshot therefore needs `--min-epoch`.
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

/// How to acquire a lock. Start from [`LockOptions::new`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LockOptions {
    /// Who may hold the lock at the same time.
    pub mode: LockMode,
    /// How long the holder relies on the lock after it sent its last successful renewal.
    pub ttl: Duration,
    /// How much longer the lock stays taken if its holder fails. The holder is in [jeopardy](LockState::Jeopardy) meanwhile.
    pub lock_delay: Duration,
    /// How long to wait; zero only tries, and `None` has no limit.
    pub wait_time: Option<Duration>,
    value: Bytes,
    /// Whether the caller cannot use the key alone instead of the queue.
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

    pub(crate) fn exclusive_with(self, value: Bytes) -> Self {
        Self { mode: LockMode::Exclusive, value, needs_queue: true, ..self }
    }
}

/// Why a lock was not acquired.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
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

/// What a holder knows about its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockState {
    /// The last renewal was sent within the time to live.
    Held,
    /// The time to live has passed, but not the lock-delay: start no new work. A renewal makes the lock held again.
    Jeopardy,
    /// Another client may hold the lock. This state is final.
    Lost,
}

/// A lock that is held until it is dropped or its lease is lost.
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

    /// Waits until the lock is [lost](LockState::Lost); see [`Lease::lost`].
    pub async fn lost(&self) {
        self.contender.lease.lost().await;
    }

    /// Replaces the value that observers of the election see. Returns false if this client does not lead.
    ///
    /// # Errors
    ///
    /// As for [`Store::txn`].
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<bool, ClientError> {
        let Some(txn) = self.sequencer.proclaim(value.into()) else { return Ok(false) };
        Ok(self.contender.cleanup.store.txn(txn).await?.value.succeeded)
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
            cleanup.store.txn(txn).await?;
        }
        cleanup.txn = None;
        Ok(())
    }
}

/// Frees a jointly held key in the background, unless [`Contender::leave`] has done so.
#[derive(Debug)]
struct Cleanup {
    store: Store,
    lease: LeaseId,
    txn: Option<Txn>,
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if let (Some(txn), Ok(runtime)) = (self.txn.take(), tokio::runtime::Handle::try_current()) {
            let (store, lease) = (self.store.clone(), self.lease);
            runtime.spawn(async move {
                send_revoke(&store, lease).await?;
                store.txn(txn).await
            });
        }
    }
}

impl Store {
    /// Waits until the lock `key` is free, and acquires it. If this client dies, others can acquire it after `ttl`.
    ///
    /// # Errors
    ///
    /// Any error of [`Store::lease`], [`Store::txn`] or [`Store::get`].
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
    pub async fn lock(&self, key: impl Into<Bytes>, ttl: Duration) -> Result<Lock, ClientError> {
        self.acquire(key, LockOptions::new(ttl)).await.map_err(LockError::into_client_error)
    }

    /// Acquires the lock `key` if it is free; returns `None` if it is held.
    ///
    /// # Errors
    ///
    /// As for [`lock`](Self::lock).
    pub async fn try_lock(&self, key: impl Into<Bytes>, ttl: Duration) -> Result<Option<Lock>, ClientError> {
        match self.acquire(key, LockOptions::new(ttl).with_wait_time(Duration::ZERO)).await {
            Err(LockError::Busy) => Ok(None),
            result => result.map(Some).map_err(LockError::into_client_error),
        }
    }

    /// Acquires an exclusive lock, a shared one or a semaphore's permit, in order of arrival. Dropping the future leaves the queue.
    ///
    /// A waiter keeps its place through failures for as long as its lease lasts, and then joins again with a new one. An exclusive lock
    /// uses only the key `name`, without a queue, if the namespace is ordered per key or the user has no permission for the prefix `name/`.
    ///
    /// # Errors
    ///
    /// [`LockError::Busy`], [`LockError::LimitConflict`], or any error of [`Store::lease`] or [`Store::txn`].
    pub async fn acquire(&self, name: impl Into<Bytes>, options: LockOptions) -> Result<Lock, LockError> {
        let name = name.into();
        let deadline = options.wait_time.and_then(|wait_time| Instant::now().checked_add(wait_time));
        let needs_queue = options.needs_queue || options.mode != LockMode::Exclusive;
        let mut has_queue = !self.is_ordered_per_key(&name).await?;
        if needs_queue && !has_queue {
            return Err(needs_total_order().into());
        }
        loop {
            let lease = Lease::grant_with_delay(self, options.ttl, options.lock_delay).await?;
            let claim = Claim::new(name.clone(), options.mode, lease.id());
            let contender = Contender { cleanup: Cleanup { store: self.clone(), lease: lease.id(), txn: claim.cleanup() }, lease };
            let acquisition = match has_queue {
                true => Acquisition::new(claim, options.value.clone()),
                false => Acquisition::without_queue(name.clone(), contender.lease.id()),
            };
            let result = tokio::select! {
                result = self.run_acquisition(acquisition, deadline) => result,
                () = contender.lease.lost() => continue,
            };
            match result {
                Ok(sequencer) => {
                    let lock = Lock { contender, sequencer, lock_delay: options.lock_delay };
                    if lock.changed(LockState::Jeopardy).await == LockState::Held {
                        return Ok(lock);
                    }
                }
                Err(LockError::Client(ClientError::Store(KvError::LeaseNotFound))) => {}
                Err(LockError::Client(ClientError::Store(KvError::PermissionDenied))) if has_queue && !needs_queue => has_queue = false,
                Err(LockError::Client(error)) => {
                    // A program that exits on this error would end a revocation in the background, and block the queue for a time to live.
                    if !is_transient(&error) {
                        let _ = contender.leave().await;
                    }
                    return Err(error.into());
                }
                Err(error) => {
                    contender.leave().await?;
                    return Err(error);
                }
            }
        }
    }

    /// Whether the acquisition that a sequencer names still holds its lock.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn check(&self, sequencer: &Sequencer) -> Result<bool, ClientError> {
        Ok(self.txn(sequencer.check()).await?.value.succeeded)
    }

    async fn run_acquisition(&self, mut acquisition: Acquisition, deadline: Option<Instant>) -> Result<Sequencer, LockError> {
        let remaining_time = || deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
        let mut was_accepted = false;
        loop {
            let reply = match self.txn(acquisition.request()).await {
                // An auth token that has ended may be replaced. If it is not, the lease ends the wait.
                Err(error) if !remaining_time().is_zero() && (is_transient(&error) || (was_accepted && is_token_rejected(&error))) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
                result => result?,
            };
            was_accepted = true;
            match acquisition.advance(&reply.value, reply.stamp.epoch) {
                Progress::Continue => {}
                Progress::Held(sequencer) => return Ok(sequencer),
                Progress::LimitConflict(limit) => return Err(LockError::LimitConflict(limit)),
                Progress::Wait(_) if remaining_time().is_zero() => return Err(LockError::Busy),
                Progress::Wait(wakeup) => drop(tokio::time::timeout(remaining_time(), wait_for_change(self, wakeup)).await),
            }
        }
    }

    /// Every release refuses a read at an explicit revision in such a namespace, with an error of its own.
    pub(crate) async fn is_ordered_per_key(&self, name: &Bytes) -> Result<bool, ClientError> {
        let probe = RangeQuery { key: name.clone(), revision: Revision(i64::MAX), ..RangeQuery::default() };
        match self.range(Level::Strong, probe).await {
            Err(ClientError::Store(KvError::OrderedPerKey)) => Ok(true),
            Ok(_) | Err(ClientError::Store(KvError::FutureRevision)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl LockError {
    fn into_client_error(self) -> ClientError {
        match self {
            Self::Client(error) => error,
            error => ClientError::Refused(error.to_string()),
        }
    }
}

fn is_transient(error: &ClientError) -> bool {
    matches!(error, ClientError::NotDone(_) | ClientError::Unknown(_))
}

fn is_token_rejected(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(reason) => reason.contains("invalid auth token"),
        error => matches!(error, ClientError::Store(KvError::AuthOldRevision)),
    }
}

pub(crate) fn needs_total_order() -> ClientError {
    ClientError::Refused("this namespace is ordered per key; shared locks, counted locks and elections need a total order".into())
}

/// Returns after a change, and also early: the caller just reads again.
pub(crate) async fn wait_for_change(store: &Store, Wakeup { key, range_end, revision, .. }: Wakeup) {
    let change = async {
        if let Ok(mut watcher) = store.watch(Watch { key, range_end, revision: revision.0.unsigned_abs(), ..Watch::default() }).await
            && watcher.next().await.is_ok()
        {
            return;
        }
        // The watch fails in a namespace ordered per key, and after a compaction.
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let _ = tokio::time::timeout(RECHECK_INTERVAL, change).await;
}
