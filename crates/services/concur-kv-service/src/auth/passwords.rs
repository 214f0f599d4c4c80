//! Hashes and verifies passwords with bcrypt.
//!
//! bcrypt is slow by design, so it runs on blocking threads with bounded concurrency. The queue is bounded too, and requests are rejected
//! when it is full. Plaintext passwords never leave this module.
//!
//! A keyspace's client logs in to each shard, and they all have the same hash. Equal verifications therefore share one result for a minute.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{Digest, SHA256, digest};
use bytes::Bytes;
use tokio::sync::Semaphore;

use super::error::AuthError;
use crate::handle::StoreRequestError;

/// The default bcrypt cost.
pub(super) const BCRYPT_COST: u32 = 10;

/// The number of hashes computed concurrently.
const CONCURRENCY_MAX: usize = 2;

/// The maximum number of queued and running requests.
const PENDING_MAX: usize = 256;

/// The longest password that bcrypt accepts.
const PASSWORD_BYTES_MAX: usize = 72;

/// The highest cost that shares the ordinary queue at any node. It takes about a second, and bcrypt's highest takes more than a day.
const ORDINARY_COST_MAX: u32 = 14;

/// The highest cost that [`compare_password`] accepts. It takes a few seconds.
const COMPARED_COST_MAX: u32 = 16;

/// How many verifications are remembered, and for how long.
const RECENT_COUNT_MAX: usize = 256;
const RECENT_AGE_MAX: Duration = Duration::from_secs(60);

/// Runs bcrypt off the node's thread.
#[derive(Debug)]
pub struct PasswordHasher {
    cost: u32,
    queue: WorkQueue,
    /// A client can supply its own hash, which must not delay other users' logins.
    expensive_queue: WorkQueue,
    recent: Arc<RecentVerifications>,
}

/// The latest verifications, oldest first.
#[derive(Default)]
struct RecentVerifications(Mutex<VecDeque<Arc<Verification>>>);

struct Verification {
    started_at: Instant,
    /// Covers the password and its hash, so a changed password matches no earlier entry.
    digest: Digest,
    is_match: OnceLock<bool>,
}

#[derive(Debug)]
struct WorkQueue {
    slots: Semaphore,
    workers: Arc<Semaphore>,
}

impl PasswordHasher {
    pub(super) fn new(cost: u32) -> Self {
        Self { cost, queue: WorkQueue::new(CONCURRENCY_MAX), expensive_queue: WorkQueue::new(1), recent: Arc::default() }
    }

    /// Whether verifying a password against this hash takes unusually long.
    pub fn is_expensive(&self, hash: &[u8]) -> bool {
        let parts = std::str::from_utf8(hash).ok().and_then(|hash| hash.parse::<bcrypt::HashParts>().ok());
        parts.is_some_and(|parts| parts.get_cost() > self.cost.max(ORDINARY_COST_MAX))
    }

    /// Hashes a password.
    pub async fn hash(&self, password: String) -> Result<Bytes, AuthError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(AuthError::PasswordTooLong);
        }
        let cost = self.cost;
        let hash_result = self.queue.run_blocking(move || bcrypt::hash(password, cost)).await?;
        hash_result.map(Bytes::from).map_err(|error| AuthError::Internal(format!(" cannot hash the password: {error}")))
    }

    /// Whether a password matches a hash. No password matches a malformed hash.
    pub async fn verify_password(&self, password: String, hash: Bytes) -> Result<bool, AuthError> {
        let queue = if self.is_expensive(&hash) { &self.expensive_queue } else { &self.queue };
        let recent = self.recent.clone();
        // A known result waits for a worker too. Otherwise a fast answer would confirm a guess, and guesses would cost no hash.
        let verify = move || {
            let compare = || std::str::from_utf8(&hash).is_ok_and(|hash| bcrypt::verify(&password, hash).unwrap_or(false));
            *recent.entry(&password, &hash, Instant::now()).is_match.get_or_init(compare)
        };
        queue.run_blocking(verify).await
    }
}

impl RecentVerifications {
    fn entry(&self, password: &str, hash: &[u8], now: Instant) -> Arc<Verification> {
        let digest = digest(&SHA256, &[&hash.len().to_le_bytes(), hash, password.as_bytes()].concat());
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|entry| now.saturating_duration_since(entry.started_at) < RECENT_AGE_MAX);
        if let Some(entry) = entries.iter().find(|entry| entry.digest.as_ref() == digest.as_ref()) {
            return entry.clone();
        }

        if entries.len() == RECENT_COUNT_MAX {
            entries.pop_front();
        }
        let entry = Arc::new(Verification { started_at: now, digest, is_match: OnceLock::new() });
        entries.push_back(entry.clone());
        entry
    }
}

/// Omits the digests, which are cheaper to attack than bcrypt.
impl std::fmt::Debug for RecentVerifications {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecentVerifications").finish_non_exhaustive()
    }
}

impl WorkQueue {
    fn new(worker_count: usize) -> Self {
        Self { slots: Semaphore::new(PENDING_MAX), workers: Arc::new(Semaphore::new(worker_count)) }
    }

    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, AuthError> {
        let _slot = self.slots.try_acquire().map_err(|_| AuthError::TooManyPasswords)?;
        // The permit moves into the task, because hashing continues even if the caller stops waiting.
        let permit = self.workers.clone().acquire_owned().await.map_err(|_| StoreRequestError::Stopped)?;
        let run = move || {
            let result = work();
            drop(permit);
            result
        };
        tokio::task::spawn_blocking(run).await.map_err(|_| StoreRequestError::Stopped.into())
    }
}

/// Hashes a password on this thread, with a salt that follows from `seed`. Returns `None` if the password is too long.
pub fn reproducible_hash(password: &str, seed: u64) -> Option<Bytes> {
    let password = Some(password).filter(|password| password.len() <= PASSWORD_BYTES_MAX)?;
    Some(bcrypt::hash_with_salt(password, BCRYPT_COST, u128::from(seed).to_le_bytes()).ok()?.to_string().into())
}

/// Whether a password matches a hash, computed on this thread. Returns `None` if the hash is not bcrypt's, or would take too long.
pub fn compare_password(password: &str, hash: &[u8]) -> Option<bool> {
    let hash = std::str::from_utf8(hash).ok()?;
    if hash.parse::<bcrypt::HashParts>().ok()?.get_cost() > COMPARED_COST_MAX {
        return None;
    }
    // bcrypt would ignore the end of a longer password.
    Some(password.len() <= PASSWORD_BYTES_MAX && bcrypt::verify(password, hash).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_is_exact_and_refuses_foreign_and_expensive_hashes() {
        let password = "a".repeat(PASSWORD_BYTES_MAX);
        let hash = bcrypt::hash(&password, 4).unwrap();
        assert_eq!(compare_password(&password, hash.as_bytes()), Some(true));
        assert_eq!(compare_password(&format!("{password}b"), hash.as_bytes()), Some(false));
        assert_eq!(compare_password("other", hash.as_bytes()), Some(false));
        assert_eq!(compare_password(&password, b"reference"), None);
        assert_eq!(compare_password(&password, hash.replace("$04$", "$31$").as_bytes()), None);
    }

    #[tokio::test]
    async fn only_an_equal_and_recent_verification_is_reused() {
        let (hasher, started_at) = (PasswordHasher::new(4), Instant::now());
        let hash = hasher.hash("secret".into()).await.unwrap();
        assert!(hasher.verify_password("secret".into(), hash.clone()).await.unwrap());

        let known_result = |password, hash: &[u8], now| hasher.recent.entry(password, hash, now).is_match.get().copied();
        assert_eq!(known_result("secret", &hash, started_at), Some(true));
        assert_eq!(known_result("other", &hash, started_at), None);
        assert_eq!(known_result("secret", b"other", started_at), None);
        assert_eq!(known_result("secret", &hash, Instant::now() + RECENT_AGE_MAX), None);
    }

    #[tokio::test]
    async fn expensive_hashes_have_their_own_queue() {
        let hasher = PasswordHasher::new(4);
        let _all_slots = hasher.expensive_queue.slots.try_acquire_many(PENDING_MAX as u32).unwrap();
        let hash = bcrypt::hash("secret", 4).unwrap();
        let result = hasher.verify_password("secret".into(), hash.replace("$04$", "$15$").into()).await;
        assert!(matches!(result, Err(AuthError::TooManyPasswords)));
        assert!(hasher.verify_password("secret".into(), hash.into()).await.unwrap());
    }

    #[tokio::test]
    async fn a_password_matches_its_own_hash() {
        let hasher = PasswordHasher::new(4);
        let hash = hasher.hash("secret".into()).await.expect("the password can be hashed");
        assert!(hash.starts_with(b"$2b$04$"), "{hash:?}");
        assert_eq!(hasher.verify_password("secret".into(), hash.clone()).await.ok(), Some(true));
        assert_eq!(hasher.verify_password("other".into(), hash).await.ok(), Some(false));
        assert_eq!(hasher.verify_password(String::new(), Bytes::new()).await.ok(), Some(false));
        // The format that etcd's bcrypt library writes.
        let go_hash = Bytes::from_static(b"$2a$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy");
        assert_eq!(hasher.verify_password("other".into(), go_hash).await.ok(), Some(false));
        let error = hasher.hash("x".repeat(73)).await.expect_err("the password is too long");
        assert_eq!(error.to_string(), "bcrypt: password length exceeds 72 bytes");
        assert!(hasher.hash("x".repeat(72)).await.is_ok());
    }
}
