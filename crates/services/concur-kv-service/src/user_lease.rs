//! The *user lease* says whether this member's copy of a store's users is recent enough for strict access.
//!
//! A linearizable read renews it for the grace period, counted from the start of the read. Only callers cause renewals, so an idle store
//! keeps sleeping, and its next caller waits for one round trip to a quorum.

use crate::handle::{StoreHandle, StoreRequestError};
use concur_kv::Kv;
use concur_node::LeaseStart;
use concur_node::handle::Level;
use std::time::{Duration, Instant};

/// How often a lease in use is renewed within its length.
const RENEWALS_PER_LEASE: u32 = 10;
/// The timeout of a renewal in the background, and the longest time in which a stream notices a shorter grace period.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl StoreHandle {
    /// Returns once this member has applied every change of the users that is older than `grace`.
    ///
    /// # Errors
    ///
    /// Fails if that needs a quorum, and none responds before the deadline.
    pub async fn confirm_users(&self, grace: Duration, deadline: Instant) -> Result<(), StoreRequestError> {
        if self.use_lease(grace).is_zero() { Box::pin(self.renew_lease(deadline)).await } else { Ok(()) }
    }

    /// Keeps the users [confirmed](Self::confirm_users), and returns when they no longer are.
    pub async fn keep_users_confirmed(&self, current_grace: impl Fn() -> Duration) {
        loop {
            let grace = current_grace();
            let time_left = self.use_lease(grace);
            if time_left.is_zero() {
                return;
            }
            tokio::time::sleep(time_left.min(grace / RENEWALS_PER_LEASE).min(WAIT_MAX)).await;
        }
    }

    /// Returns the lease's remaining time, and starts its renewal in the background if that is due.
    fn use_lease(&self, grace: Duration) -> Duration {
        let (mut lease, now) = (self.serving_state().user_lease(), Instant::now());
        let time_left = lease.renewed_at.map_or(Duration::ZERO, |start| start.time_left(grace));

        let is_due = lease.last_attempt_at.is_none_or(|attempted_at| now - attempted_at >= grace / RENEWALS_PER_LEASE);
        if is_due {
            lease.last_attempt_at = Some(now);
        }
        if is_due && !time_left.is_zero() {
            let store = self.clone();
            tokio::spawn(async move { store.renew_lease(now + WAIT_MAX).await });
        }
        time_left
    }

    async fn renew_lease(&self, deadline: Instant) -> Result<(), StoreRequestError> {
        let (state, start) = (self.serving_state().clone(), LeaseStart::now());
        let renew = move |kv: &Kv| {
            state.auth().update_from(kv.auth());
            state.user_lease().renewed_at = Some(start);
        };
        self.read(Level::Strong, self.metadata_footprint(), deadline, renew).await
    }
}
