//! `AccessLease` tells frontends whether the cluster is closed, and whether this node's knowledge of the operators is recent enough.
//!
//! Each linearizable read of the directory renews the lease for the grace period, counted from the start of the read. A restart ends it.
//! The file `strict-access` repeats the period, so a node has it before it has a directory: at a bootstrap, and after a restore or a
//! recovery. A directory that has never had one adopts it from there. A cluster without a directory needs no lease.

use crate::error::NodeError;
use crate::records::contents::AccessRules;
use crate::records::files::{ACCESS_RULES, STRICT_ACCESS};
use concur_base::GroupId;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;

/// How a node admits clients to data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessMode {
    /// The cluster is not closed, so each namespace follows etcd's or ZooKeeper's rules.
    Compatible,
    /// The cluster is closed, so every caller must be verified unless its namespace is open.
    Strict,
    /// The cluster is closed, and the lease has expired.
    CutOff,
}

impl AccessMode {
    /// Why the node serves no data, if it is cut off.
    pub fn refusal(self) -> Option<&'static str> {
        (self == Self::CutOff).then_some("under strict access, this node serves no data until it reaches a quorum of the directory")
    }
}

/// The start of a lease, by both clocks: the monotonic one stops while the machine is suspended, and the wall clock can be set back.
#[derive(Debug, Clone, Copy)]
pub struct LeaseStart(Instant, SystemTime);

impl LeaseStart {
    /// The present moment.
    pub fn now() -> Self {
        Self(Instant::now(), SystemTime::now())
    }

    /// What remains of a lease of this length.
    pub fn time_left(self, length: Duration) -> Duration {
        length.saturating_sub(self.0.elapsed().max(self.1.elapsed().unwrap_or_default()))
    }
}

#[derive(Debug)]
pub(crate) struct AccessLease {
    pub(super) rules: AccessRules,
    /// The settings `open` in the node's copy of the directory.
    pub(super) open_settings: BTreeMap<GroupId, bool>,
    /// 0 if the node needs no lease.
    pub(super) grace_s: u32,
    pub(super) renewed_at: Option<LeaseStart>,
    pub(super) started_at: Instant,
}

/// Stores the grace period in a data directory, or with 0 that the cluster has none.
///
/// # Errors
///
/// Fails if the disk cannot be written.
pub fn store_strict_access(data_dir: &Path, grace_s: u32) -> Result<(), NodeError> {
    if grace_s == 0 && !STRICT_ACCESS.exists(data_dir) {
        return Ok(());
    }
    STRICT_ACCESS.write(data_dir, &grace_s)
}

/// Reads what [`store_strict_access`] has stored.
///
/// # Errors
///
/// Fails if the file is damaged.
pub fn load_strict_access(data_dir: &Path) -> Result<u32, NodeError> {
    Ok(STRICT_ACCESS.read(data_dir)?.unwrap_or(0))
}

impl AccessLease {
    pub(crate) fn load(data_dir: &Path) -> Result<watch::Sender<Self>, NodeError> {
        Ok(watch::Sender::new(Self {
            // Only the data directory of an earlier release lacks the file.
            rules: ACCESS_RULES.read(data_dir)?.unwrap_or(AccessRules::EarlierRelease),
            open_settings: BTreeMap::new(),
            grace_s: load_strict_access(data_dir)?,
            renewed_at: None,
            started_at: Instant::now(),
        }))
    }

    pub(super) fn time_left(&self) -> Duration {
        self.renewed_at.map_or(Duration::ZERO, |start| start.time_left(Duration::from_secs(self.grace_s.into())))
    }

    pub(super) fn mode(&self) -> AccessMode {
        match (&self.rules, self.grace_s) {
            (AccessRules::Open, _) | (AccessRules::EarlierRelease, 0) => AccessMode::Compatible,
            (AccessRules::Closed(_), 0) => AccessMode::Strict,
            _ if self.time_left().is_zero() => AccessMode::CutOff,
            _ => AccessMode::Strict,
        }
    }
}
