//! Renews a node's `AccessLease`, and lets frontends follow it.

use super::DirectoryHandle;
use super::access_lease::{AccessLease, AccessMode, LeaseStart, store_strict_access};
use crate::handle::Level;
use concur_base::Footprint;
use concur_directory::{Directory, OperatorChange};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout, timeout_at};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl DirectoryHandle {
    /// Counts down the grace period, once a renewal has failed.
    #[cfg(feature = "serve")]
    pub(crate) fn expiring_access_finding(&self) -> Option<concur_directory::finding::Finding> {
        use concur_directory::finding::{Cause, Finding};

        let time_left = self.0.access_lease.borrow().time_left();
        if time_left.is_zero() || time_left + RENEWAL_TIMEOUT > self.strict_access_grace() {
            return None;
        }
        let time_left = describe_time_left(time_left);
        let message = format!("under strict access, it stops serving data in {time_left}, unless it reaches a quorum of the directory");
        let advice = "start or reconnect the directory's voters, and keep this node running: a restart ends its grace period";
        Some(Finding::new(Cause::AccessExpiring, message).with_advice(advice))
    }

    /// The grace period at this node; 0 if the cluster has none.
    pub fn strict_access_grace_s(&self) -> u32 {
        self.0.access_lease.borrow().grace_s
    }

    /// The same, as a duration.
    pub fn strict_access_grace(&self) -> Duration {
        Duration::from_secs(self.strict_access_grace_s().into())
    }

    /// The current mode.
    pub fn access_mode(&self) -> AccessMode {
        self.0.access_lease.borrow().mode()
    }

    /// Like [`access_mode`](Self::access_mode), but a node that has just started, or become strict, waits for its first lease.
    pub async fn settled_access_mode(&self) -> AccessMode {
        let deadline = self.0.access_lease.borrow().started_at + self.0.timeout();
        let _ = timeout_at(deadline.into(), self.clone().wait_for_lease(|lease| lease.mode() != AccessMode::CutOff)).await;
        self.access_mode()
    }

    /// Returns once the node has a grace period.
    pub async fn wait_for_grace_period(self) {
        self.wait_for_lease(|lease| lease.grace_s > 0).await;
    }

    /// Returns once the lease meets a condition, which its expiry may bring about.
    pub(super) async fn wait_for_lease(self, is_met: impl Fn(&AccessLease) -> bool) {
        let mut lease = self.0.access_lease.subscribe();
        loop {
            // This precedes the condition, so that an expiry between the two is not missed.
            let time_left = lease.borrow_and_update().time_left();
            if is_met(&lease.borrow()) {
                return;
            }
            tokio::select! {
                _ = lease.changed() => {}
                () = sleep(time_left), if !time_left.is_zero() => {}
            }
        }
    }

    /// Briefly waits until this node follows a new setting.
    pub async fn wait_for_grace(&self, grace_s: u32) {
        let _ = timeout(RENEWAL_TIMEOUT, self.0.access_lease.subscribe().wait_for(|lease| lease.grace_s == grace_s)).await;
        self.settled_access_mode().await;
    }

    /// Follows the setting and renews the lease. It is idle while the cluster has no grace period.
    pub(crate) async fn maintain_access_lease(self) {
        let (mut copies, mut stored_grace_s) = (self.subscribe(), self.strict_access_grace_s());
        let mut logged_refusal = None;
        loop {
            let listed_grace_s = copies.borrow_and_update().as_ref().and_then(|copy| copy.strict_access_grace_s).unwrap_or(0);
            // The first lease comes before its requirement, so that a node with a quorum interrupts no client.
            let is_strict = listed_grace_s > 0 || self.strict_access_grace_s() > 0;
            let has_failed = is_strict && self.renew_access_lease().await.is_none();
            if has_failed && self.strict_access_grace_s() == 0 {
                // A copy may be old, so it can only begin a grace period, and never end one.
                self.0.access_lease.send_modify(|lease| {
                    lease.grace_s = listed_grace_s;
                    lease.renewed_at = None;
                    lease.started_at = Instant::now();
                });
            }
            let refusal = self.access_mode().refusal().filter(|_| self.0.access_lease.borrow().started_at.elapsed() > self.0.timeout());
            match (std::mem::replace(&mut logged_refusal, refusal), refusal) {
                (None, Some(reason)) => tracing::warn!("{reason}"),
                (Some(_), None) => tracing::info!("this node has reached the directory, and serves data"),
                _ => {}
            }

            let (data_dir, grace_s) = (self.0.node.config.data_dir.clone(), self.strict_access_grace_s());
            if grace_s != stored_grace_s
                && let Ok(Ok(())) = tokio::task::spawn_blocking(move || store_strict_access(&data_dir, grace_s)).await
            {
                stored_grace_s = grace_s;
            }

            tokio::select! {
                Ok(()) = copies.changed() => {}
                () = sleep(if has_failed { RETRY_INTERVAL } else { RENEWAL_INTERVAL }), if is_strict || stored_grace_s > 0 => {}
                else => return,
            }
        }
    }

    /// Takes the setting from a quorum, once this node's copy has all earlier changes of the operators.
    async fn renew_access_lease(&self) -> Option<()> {
        let (handle, started_at) = (self.0.handle().ok()?, LeaseStart::now());
        let read = handle.read_with(Level::Strong, Footprint::Everything, RENEWAL_TIMEOUT, Directory::position);
        let (position, _) = read.await.ok()?;
        let mut copies = self.subscribe();
        let is_current = copies.wait_for(|copy| copy.as_ref().is_some_and(|copy| copy.position() >= position));
        let copy = timeout(RENEWAL_TIMEOUT, is_current).await.ok()?.ok()?.clone()?;

        let Some(grace_s) = copy.strict_access_grace_s else {
            if copy.operators.primary.is_enabled {
                let adoption = OperatorChange::SetStrictAccess { grace_s: self.strict_access_grace_s(), is_adoption: true };
                let _ = self.change_operators(adoption, "").await;
            }
            return None;
        };
        // An ordinary renewal wakes no stream.
        self.0.access_lease.send_if_modified(|lease| {
            let is_change = lease.grace_s != grace_s || lease.mode() == AccessMode::CutOff;
            (lease.grace_s, lease.renewed_at) = (grace_s, Some(started_at));
            is_change
        });
        Some(())
    }
}

/// Rounds down to the unit that a person would plan with.
#[cfg(feature = "serve")]
fn describe_time_left(time_left: Duration) -> String {
    let seconds = time_left.as_secs();
    match seconds {
        ..3600 => format!("{seconds} s"),
        _ => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
    }
}

#[cfg(all(test, feature = "serve"))]
mod tests {
    use super::*;

    #[test]
    fn long_grace_period_is_counted_down_in_hours() {
        assert_eq!(describe_time_left(Duration::from_millis(12_900)), "12 s");
        assert_eq!(describe_time_left(Duration::from_secs(86_391)), "23 h 59 min");
    }
}
