//! `AccessLease` tells frontends whether access is strict, and whether this node's knowledge of the operators is recent enough for that.
//!
//! Each linearizable read of the directory renews the lease for the grace period, counted from the start of the read. A restart ends it.
//! The file `strict-access` repeats the setting, so a node is strict before it has a directory: at a bootstrap, and after a restore or a
//! recovery. A directory that has never had the setting adopts it from there.

use super::DirectoryHandle;
use crate::error::{NodeError, io};
use crate::handle::Level;
use concur_core::{Footprint, Wire};
use concur_directory::{Directory, OperatorChange};
use concur_store::dir::{read_checksummed, write_checksummed};
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;
use tokio::time::{sleep, timeout, timeout_at};

const FILE_NAME: &str = "strict-access";
const VERSION: u8 = 1;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How a node admits clients to data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessMode {
    /// Each namespace follows etcd's or ZooKeeper's rules.
    Compatible,
    /// Every caller must be verified.
    Strict,
    /// Access is strict, and the lease has expired.
    CutOff,
}

impl AccessMode {
    /// Why the node serves no data, if it is cut off.
    pub fn refusal(self) -> Option<&'static str> {
        (self == Self::CutOff).then_some("under strict access, this node serves no data until it reaches a quorum of the directory")
    }
}

#[derive(Debug)]
pub(crate) struct AccessLease {
    /// 0 while strict access is off.
    grace_s: u32,
    /// By both clocks: the monotonic one stops while the machine is suspended, and the wall clock can be set back.
    renewed_at: Option<(Instant, SystemTime)>,
    started_at: Instant,
}

/// Stores the grace period of strict access in a data directory; 0 turns it off.
///
/// # Errors
///
/// Fails if the disk cannot be written.
pub fn store_strict_access(data_dir: &Path, grace_s: u32) -> Result<(), NodeError> {
    let path = data_dir.join(FILE_NAME);
    if grace_s == 0 && !path.exists() {
        return Ok(());
    }
    write_checksummed(&path, &(VERSION, grace_s).to_bytes()).map_err(io(format!("cannot write {}", path.display())))
}

/// Reads what [`store_strict_access`] has stored.
///
/// # Errors
///
/// Fails if the file is damaged.
pub fn load_strict_access(data_dir: &Path) -> Result<u32, NodeError> {
    let path = data_dir.join(FILE_NAME);
    let grace_s = read_checksummed(&path).and_then(|contents| match contents.map(|bytes| Wire::from_bytes(&bytes.into())) {
        None => Ok(0),
        Some(Ok((VERSION, grace_s))) => Ok(grace_s),
        Some(_) => Err(ErrorKind::InvalidData.into()),
    });
    grace_s.map_err(io(format!("cannot read {}, which is the same on every node; copy it from another", path.display())))
}

impl AccessLease {
    pub(crate) fn load(data_dir: &Path) -> Result<watch::Sender<Self>, NodeError> {
        Ok(watch::Sender::new(Self { grace_s: load_strict_access(data_dir)?, renewed_at: None, started_at: Instant::now() }))
    }

    fn time_left(&self) -> Duration {
        let age = self.renewed_at.map_or(Duration::MAX, |(instant, date)| instant.elapsed().max(date.elapsed().unwrap_or_default()));
        Duration::from_secs(self.grace_s.into()).saturating_sub(age)
    }

    fn mode(&self) -> AccessMode {
        match self.grace_s {
            0 => AccessMode::Compatible,
            _ if self.time_left().is_zero() => AccessMode::CutOff,
            _ => AccessMode::Strict,
        }
    }
}

impl DirectoryHandle {
    /// The grace period of strict access at this node; 0 if that is off.
    pub fn strict_access_grace_s(&self) -> u32 {
        self.0.access_lease.borrow().grace_s
    }

    /// The current mode.
    pub fn access_mode(&self) -> AccessMode {
        self.0.access_lease.borrow().mode()
    }

    /// Like [`access_mode`](Self::access_mode), but a node that has just started, or become strict, waits for its first lease.
    pub async fn settled_access_mode(&self) -> AccessMode {
        let deadline = self.0.access_lease.borrow().started_at + self.0.timeout();
        let _ = timeout_at(deadline.into(), self.clone().wait_for_other_mode(AccessMode::CutOff)).await;
        self.access_mode()
    }

    /// Returns once the node is not in this mode.
    pub async fn wait_for_other_mode(self, mode: AccessMode) {
        let mut lease = self.0.access_lease.subscribe();
        while self.access_mode() == mode {
            let time_left = lease.borrow().time_left();
            tokio::select! {
                _ = lease.changed() => {}
                () = sleep(time_left), if mode == AccessMode::Strict => {}
            }
        }
    }

    /// Briefly waits until this node follows a new setting.
    pub async fn wait_for_grace(&self, grace_s: u32) {
        let _ = timeout(RENEWAL_TIMEOUT, self.0.access_lease.subscribe().wait_for(|lease| lease.grace_s == grace_s)).await;
        self.settled_access_mode().await;
    }

    /// Follows the setting and renews the lease. It is idle while strict access is off.
    pub(crate) async fn maintain_access_lease(self) {
        let (mut copies, mut stored_grace_s) = (self.subscribe(), self.strict_access_grace_s());
        let mut logged_refusal = None;
        loop {
            let listed_grace_s = copies.borrow_and_update().as_ref().and_then(|copy| copy.strict_access_grace_s).unwrap_or(0);
            if listed_grace_s > 0 && self.strict_access_grace_s() == 0 {
                // A copy may be old, so it can only turn the setting on.
                self.0.access_lease.send_replace(AccessLease { grace_s: listed_grace_s, renewed_at: None, started_at: Instant::now() });
            }
            let is_strict = self.strict_access_grace_s() > 0;
            let has_failed = is_strict && self.renew_access_lease().await.is_none();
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
        let (handle, started_at) = (self.0.handle().ok()?, (Instant::now(), SystemTime::now()));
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
