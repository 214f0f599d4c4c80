//! `ServingState` holds what every request needs without a round trip to the driver: the leader, and whether requests are being served.

use concur_kv::purge::QueueStatus;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use concur_kv::cross_txn::{CrossReply, Turn};
use concur_kv::keyspace::growth::GrowthPhase;
use concur_kv::{Kv, Revision};
use tokio::sync::{oneshot, watch};

use crate::auth_cache::AuthCache;
use crate::lock_ttl::LockTtlTooShort;
use crate::transactions::TransactionDuties;
use crate::turn_waiters::TurnWaiters;
use concur_node::handle::MemberState;
use concur_node::{Identity, LeaseStart};

/// The state that requests read without a round trip to the driver, which keeps it up to date.
#[derive(Debug, Default)]
pub struct ServingState {
    leader: AtomicU64,
    term: AtomicU64,
    leader_change_count: AtomicU64,
    cluster_id: AtomicU64,
    member_id: AtomicU64,
    history: AtomicU64,
    feature_level: AtomicU32,
    lock_ttl_min_s: AtomicU64,
    is_stopping: watch::Sender<bool>,
    is_removed: AtomicBool,
    is_diverged: AtomicBool,
    is_per_key: AtomicBool,
    /// Whether this node is a current member and has the state.
    is_member: watch::Sender<bool>,
    /// Why the namespace's own port is closed.
    port_error: Mutex<Option<String>>,
    /// Whether client requests are held back because the node has just started.
    is_holding_clients: watch::Sender<bool>,
    /// Whether there has been no leader for so long that streams that require one must end.
    leader_lost: watch::Sender<bool>,
    /// Whether commands that need disk space are rejected.
    is_disk_full: AtomicBool,
    auth: AuthCache,
    user_lease: Mutex<UserLease>,
    transaction_duties: Mutex<TransactionDuties>,
    erasure_status: Mutex<QueueStatus>,
    turn_waiters: Mutex<TurnWaiters>,
    growth_phase: Mutex<GrowthPhase>,
    may_be_closed: AtomicBool,
}

/// The state of the `user_lease` module.
#[derive(Debug, Default)]
pub(crate) struct UserLease {
    pub(crate) renewed_at: Option<LeaseStart>,
    pub(crate) last_attempt_at: Option<Instant>,
}

impl ServingState {
    /// The state of a node that has just started.
    pub(super) fn new(token_ttl: Duration) -> Self {
        Self { auth: AuthCache::new(token_ttl), ..Self::default() }
    }

    /// Whether commands that need disk space are rejected.
    pub fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// The leader's work for transactions across namespaces.
    pub fn transaction_duties(&self) -> MutexGuard<'_, TransactionDuties> {
        self.transaction_duties.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The summary of the store's erasures with a deadline.
    pub fn erasure_status(&self) -> QueueStatus {
        *self.erasure_status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_erasure_status(&self, status: QueueStatus) {
        *self.erasure_status.lock().unwrap_or_else(PoisonError::into_inner) = status;
    }

    /// The store's phase in a growth.
    pub fn growth_phase(&self) -> GrowthPhase {
        *self.growth_phase.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the store is a closed child of a growth, or is as empty as a child before its first import.
    pub fn may_be_closed(&self) -> bool {
        self.may_be_closed.load(Ordering::Acquire)
    }

    /// Call it after the update of the auth cache, so that a child is never open without its users.
    pub(crate) fn update_growth_from(&self, kv: &Kv) {
        let phase = kv.growth_phase();
        *self.growth_phase.lock().unwrap_or_else(PoisonError::into_inner) = phase;
        self.may_be_closed.store(phase.is_closed() || kv.revision() == Revision::EMPTY, Ordering::Release);
    }

    /// Sets whether the disk is full.
    pub fn set_disk_full(&self, is_full: bool) {
        self.is_disk_full.store(is_full, Ordering::Relaxed);
    }

    /// The leader's member id, or 0.
    pub fn leader(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    /// The leader's term.
    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// The client-visible ids, once the driver has set them.
    pub fn identity(&self) -> Option<Identity> {
        let identity = Identity { cluster: self.cluster_id.load(Ordering::Relaxed), member: self.member_id.load(Ordering::Relaxed) };
        (identity.member != 0).then_some(identity)
    }

    pub(crate) fn set_identity(&self, identity: Identity) {
        self.cluster_id.store(identity.cluster, Ordering::Relaxed);
        self.member_id.store(identity.member, Ordering::Relaxed);
    }

    /// The epoch of the namespace's last restore or recovery.
    pub fn history(&self) -> u64 {
        self.history.load(Ordering::Relaxed)
    }

    /// The feature level of the member's current epoch.
    pub fn feature_level(&self) -> u32 {
        self.feature_level.load(Ordering::Relaxed)
    }

    pub(crate) fn set_feature_level(&self, level: u32) {
        self.feature_level.store(level, Ordering::Relaxed);
    }

    /// Whether [`check_lock_ttl`](Self::check_lock_ttl) refuses any TTL.
    pub fn limits_lock_ttl(&self) -> bool {
        self.lock_ttl_min_s.load(Ordering::Relaxed) > 0
    }

    /// Checks that the holder of a lock with this TTL keeps it while one region takes over from the other.
    ///
    /// # Errors
    ///
    /// [`LockTtlTooShort`], only in a namespace that survives the loss of either of two regions.
    pub fn check_lock_ttl(&self, ttl_s: u64) -> Result<(), LockTtlTooShort> {
        let ttl_min_s = self.lock_ttl_min_s.load(Ordering::Relaxed);
        if ttl_s < ttl_min_s { Err(LockTtlTooShort { ttl_s, ttl_min_s }) } else { Ok(()) }
    }

    pub(crate) fn set_lock_ttl_min_s(&self, ttl_min_s: u64) {
        self.lock_ttl_min_s.store(ttl_min_s, Ordering::Relaxed);
    }

    /// Returns the channel of a turn's reply, which is closed if too many wait. Call it within a read, so that no change is missed.
    pub fn await_turn(&self, turn: Turn, kv: &Kv) -> oneshot::Receiver<CrossReply> {
        self.turn_waiters().add(turn, kv)
    }

    pub(crate) fn turn_waiters(&self) -> MutexGuard<'_, TurnWaiters> {
        self.turn_waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_history(&self, history: u64) {
        self.history.store(history, Ordering::Relaxed);
    }

    /// The number of leader changes seen.
    pub fn leader_change_count(&self) -> u64 {
        self.leader_change_count.load(Ordering::Relaxed)
    }

    /// Whether the node is stopping.
    pub fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    /// Waits until the node is stopping.
    pub async fn stopping(&self) {
        let _ = self.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
    }

    /// Sets the leader (0 if unknown) and its term. The term never decreases.
    pub fn set_leader(&self, leader: u64, term: u64) {
        let previous_leader = self.leader.swap(leader, Ordering::Relaxed);
        if leader != 0 && leader != previous_leader {
            self.leader_change_count.fetch_add(1, Ordering::Relaxed);
            self.set_leader_lost(false);
        }
        self.term.fetch_max(term, Ordering::Relaxed);
    }

    /// Whether the node has been removed from this namespace.
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// Sets whether the node has been removed.
    pub fn set_removed(&self, is_removed: bool) {
        self.is_removed.store(is_removed, Ordering::Relaxed);
    }

    /// Whether this member's state differs from the majority's, so that it must not be used.
    pub fn is_diverged(&self) -> bool {
        self.is_diverged.load(Ordering::Relaxed)
    }

    pub(crate) fn set_diverged(&self, is_diverged: bool) {
        self.is_diverged.store(is_diverged, Ordering::Relaxed);
    }

    /// Whether the store is ordered per key, and so has no global revision.
    pub fn is_per_key(&self) -> bool {
        self.is_per_key.load(Ordering::Relaxed)
    }

    pub(crate) fn set_per_key(&self, is_per_key: bool) {
        self.is_per_key.store(is_per_key, Ordering::Relaxed);
    }

    /// Whether this node is a current member and has the state. A joining node is not, nor is a removed one.
    pub fn is_member(&self) -> bool {
        *self.is_member.borrow()
    }

    /// Returns a receiver of [`ServingState::is_member`].
    pub fn subscribe_to_membership(&self) -> watch::Receiver<bool> {
        self.is_member.subscribe()
    }

    pub(crate) fn set_member_state(&self, state: MemberState) {
        let is_member = matches!(state, MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch);
        if is_member != self.is_member() {
            self.is_member.send_replace(is_member);
        }
    }

    /// Why the namespace's own port is closed. The group's status reports it as a warning.
    pub fn port_error(&self) -> Option<String> {
        self.port_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets or clears [`ServingState::port_error`].
    pub fn set_port_error(&self, error: Option<String>) {
        *self.port_error.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }

    /// Whether client requests are held back: a node that has just started may not yet have applied all writes that it acknowledged
    /// earlier.
    pub fn is_holding_clients(&self) -> bool {
        *self.is_holding_clients.borrow()
    }

    /// Waits until clients are served.
    pub async fn wait_until_serving(&self) {
        // This cannot fail: `self` owns the sender.
        let _ = self.is_holding_clients.subscribe().wait_for(|is_holding| !is_holding).await;
    }

    /// Holds client requests back until [`ServingState::serve_clients`] is called.
    pub fn hold_clients(&self) {
        self.is_holding_clients.send_replace(true);
    }

    /// Releases the waiting clients.
    pub fn serve_clients(&self) {
        self.is_holding_clients.send_if_modified(std::mem::take);
    }

    /// Whether there has been no leader for so long that streams that require one must end.
    pub fn is_leader_lost(&self) -> bool {
        *self.leader_lost.borrow()
    }

    /// Waits until streams that require a leader must end.
    pub async fn leader_lost(&self) {
        let _ = self.leader_lost.subscribe().wait_for(|is_lost| *is_lost).await;
    }

    /// Sets whether the leader has been missing for too long.
    pub fn set_leader_lost(&self, is_lost: bool) {
        self.leader_lost.send_if_modified(|current| std::mem::replace(current, is_lost) != is_lost);
    }

    /// The cache of auth settings and tokens.
    pub fn auth(&self) -> &AuthCache {
        &self.auth
    }

    pub(crate) fn user_lease(&self) -> MutexGuard<'_, UserLease> {
        self.user_lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the node as stopping, and releases the waiting clients.
    pub fn set_stopping(&self) {
        self.is_stopping.send_if_modified(|is_stopping| !std::mem::replace(is_stopping, true));
        self.serve_clients();
    }
}
