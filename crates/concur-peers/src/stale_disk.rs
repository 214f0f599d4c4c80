//! Detection of a member that restarts from a stale copy of its disk.
//!
//! A stale copy is intact, but lacks every vote cast since it was made. A member that runs from it may vote differently and lose a
//! committed value. The member cannot detect this, but its peers can: each boot on a disk has a count and a random nonce, and members
//! report their durable log positions to each other. A stale copy has
//!
//! - a lower boot count than a peer has seen for that disk,
//! - the same boot count with a different nonce, or
//! - a log that ends before a position previously reported as durable.
//!
//! One case is undetectable: a copy made after the member's last report lacks only the writes since then. Older releases send no nonce (0)
//! or no log end (`None`); only the remaining checks apply to them.
//!
//! The configuration, not this module, decides which disk incarnation a member may vote with.

use std::fmt;

/// A member's report to a peer about its disk and its current boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskReport {
    /// The incarnation of the disk.
    pub incarnation: u64,
    /// The number of times the member has started on this disk.
    pub boot: u64,
    /// A random number drawn at this boot; 0 if the release sends none.
    pub nonce: u64,
    /// The end of the log when the member opened it.
    pub log_end: Option<u64>,
}

/// A member's record of a peer's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskRecord {
    /// The incarnation of the disk.
    pub incarnation: u64,
    /// The latest boot count seen for the disk.
    pub boot: u64,
    /// The nonce of that boot; 0 if unknown.
    pub nonce: u64,
    /// A lower bound of the durable log position.
    pub log_durable: u64,
}

/// The evidence that a disk is a stale copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StaleDisk {
    /// The boot count is lower than a count that a peer has seen.
    LowerBootCount {
        /// The reported boot count.
        boot: u64,
        /// The boot count that the peer has seen.
        seen: u64,
    },
    /// Two boots have the same count and different nonces.
    NonceMismatch {
        /// The boot count.
        boot: u64,
    },
    /// The log ends before a position that the member reported as durable.
    ShorterLog {
        /// The end of the log when the member opened it.
        end: u64,
        /// The position reported as durable.
        durable: u64,
    },
}

impl DiskRecord {
    /// Checks that the reported disk is not a stale copy of the recorded one. A different incarnation always passes.
    pub fn verify(&self, start: &DiskReport) -> Result<(), StaleDisk> {
        if start.incarnation != self.incarnation {
            return Ok(());
        }
        if start.boot < self.boot {
            return Err(StaleDisk::LowerBootCount { boot: start.boot, seen: self.boot });
        }
        if start.boot == self.boot && start.nonce != 0 && self.nonce != 0 {
            // The same process is reconnecting. Its log may have grown since it started, so the reported log end proves nothing.
            return if start.nonce == self.nonce { Ok(()) } else { Err(StaleDisk::NonceMismatch { boot: start.boot }) };
        }
        match start.log_end {
            Some(end) if end < self.log_durable => Err(StaleDisk::ShorterLog { end, durable: self.log_durable }),
            _ => Ok(()),
        }
    }

    /// Records a member's boot after it was verified.
    pub fn record_boot(&mut self, start: &DiskReport) {
        let DiskReport { incarnation, boot, nonce, log_end } = *start;
        let same_incarnation = incarnation == self.incarnation;
        let nonce = if same_incarnation && boot == self.boot && nonce == 0 { self.nonce } else { nonce };
        let log_durable = log_end.unwrap_or(0).max(if same_incarnation { self.log_durable } else { 0 });
        *self = Self { incarnation, boot, nonce, log_durable };
    }

    /// Records the durable log position that the member reports periodically.
    pub fn record_durable(&mut self, log_durable: u64) {
        self.log_durable = self.log_durable.max(log_durable);
    }
}

impl fmt::Display for StaleDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LowerBootCount { boot, seen } => write!(f, "reports boot count {boot} for its disk, but had already reached {seen}"),
            Self::NonceMismatch { boot } => write!(f, "reports boot count {boot} for its disk, which an earlier process already used"),
            Self::ShorterLog { end, durable } => write!(f, "has a log that ends at {end} but was durable up to {durable}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_disk_copies_are_rejected() {
        let mut seen = DiskRecord::default();
        let first = DiskReport { incarnation: 7, boot: 3, nonce: 11, log_end: Some(100) };
        assert_eq!(seen.verify(&first), Ok(()));
        seen.record_boot(&first);
        seen.record_durable(900);
        seen.record_durable(800);
        assert_eq!(seen, DiskRecord { incarnation: 7, boot: 3, nonce: 11, log_durable: 900 });

        let next = DiskReport { boot: 4, nonce: 12, log_end: Some(900), ..first };
        let cases = [
            (first, Ok(())), // The same process reconnects.
            (next, Ok(())),
            (DiskReport { boot: 2, ..next }, Err(StaleDisk::LowerBootCount { boot: 2, seen: 3 })),
            (DiskReport { boot: 3, ..next }, Err(StaleDisk::NonceMismatch { boot: 3 })),
            (DiskReport { log_end: Some(899), ..next }, Err(StaleDisk::ShorterLog { end: 899, durable: 900 })),
            (DiskReport { incarnation: 8, boot: 1, nonce: 13, log_end: Some(0) }, Ok(())),
        ];
        for (start, expected) in cases {
            assert_eq!(seen.verify(&start), expected, "{start:?}");
        }
    }

    #[test]
    fn older_releases_are_checked_by_the_fields_they_send() {
        let legacy_report = |boot| DiskReport { incarnation: 7, boot, nonce: 0, log_end: None };
        let mut seen = DiskRecord { incarnation: 7, boot: 3, nonce: 11, log_durable: 900 };
        assert_eq!(seen.verify(&legacy_report(3)), Ok(()));
        assert_eq!(seen.verify(&legacy_report(2)), Err(StaleDisk::LowerBootCount { boot: 2, seen: 3 }));
        seen.record_boot(&legacy_report(3));
        assert_eq!(seen.nonce, 11, "a missing nonce must not overwrite the known one");
        seen.record_boot(&legacy_report(4));
        assert_eq!(seen, DiskRecord { incarnation: 7, boot: 4, nonce: 0, log_durable: 900 });
    }
}
