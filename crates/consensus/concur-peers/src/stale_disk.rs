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
    pub boot_count: u64,
    /// A random number generated at this boot; 0 if the release sends none.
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
    pub boot_count: u64,
    /// The nonce of that boot; 0 if unknown.
    pub nonce: u64,
    /// A lower bound of the durable log position.
    pub durable_log_end: u64,
}

/// The evidence that a disk is a stale copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StaleDisk {
    /// The boot count is lower than a count that a peer has seen.
    LowerBootCount {
        /// The reported boot count.
        boot_count: u64,
        /// The boot count that the peer has seen.
        known_boot_count: u64,
    },
    /// Two boots have the same count and different nonces.
    NonceMismatch {
        /// The boot count.
        boot_count: u64,
    },
    /// The log ends before a position that the member reported as durable.
    ShorterLog {
        /// The end of the log when the member opened it.
        log_end: u64,
        /// The position reported as durable.
        durable_log_end: u64,
    },
}

impl DiskRecord {
    /// Checks that the reported disk is not a stale copy of the recorded one. A different incarnation always passes.
    pub fn verify(&self, report: &DiskReport) -> Result<(), StaleDisk> {
        if report.incarnation != self.incarnation {
            return Ok(());
        }
        if report.boot_count < self.boot_count {
            return Err(StaleDisk::LowerBootCount { boot_count: report.boot_count, known_boot_count: self.boot_count });
        }
        if report.boot_count == self.boot_count && report.nonce != 0 && self.nonce != 0 {
            // The same process is reconnecting. Its log may have grown since it started, so the reported log end proves nothing.
            return if report.nonce == self.nonce { Ok(()) } else { Err(StaleDisk::NonceMismatch { boot_count: report.boot_count }) };
        }
        match report.log_end {
            Some(log_end) if log_end < self.durable_log_end => {
                Err(StaleDisk::ShorterLog { log_end, durable_log_end: self.durable_log_end })
            }
            _ => Ok(()),
        }
    }

    /// Records a member's boot after it was verified.
    pub fn record_boot(&mut self, report: &DiskReport) {
        let DiskReport { incarnation, boot_count, nonce, log_end } = *report;
        let is_same_incarnation = incarnation == self.incarnation;
        let nonce = if is_same_incarnation && boot_count == self.boot_count && nonce == 0 { self.nonce } else { nonce };
        let durable_log_end = log_end.unwrap_or(0).max(if is_same_incarnation { self.durable_log_end } else { 0 });
        *self = Self { incarnation, boot_count, nonce, durable_log_end };
    }

    /// Records the durable log position that the member reports periodically.
    pub fn record_durable(&mut self, log_durable: u64) {
        self.durable_log_end = self.durable_log_end.max(log_durable);
    }
}

impl fmt::Display for StaleDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LowerBootCount { boot_count, known_boot_count } => {
                write!(f, "reports boot count {boot_count} for its disk, but had already reached {known_boot_count}")
            }
            Self::NonceMismatch { boot_count } => {
                write!(f, "reports boot count {boot_count} for its disk, which an earlier process already used")
            }
            Self::ShorterLog { log_end, durable_log_end } => {
                write!(f, "has a log that ends at {log_end} but was durable up to {durable_log_end}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_disk_copies_are_rejected() {
        let mut record = DiskRecord::default();
        let first_report = DiskReport { incarnation: 7, boot_count: 3, nonce: 11, log_end: Some(100) };
        assert_eq!(record.verify(&first_report), Ok(()));
        record.record_boot(&first_report);
        record.record_durable(900);
        record.record_durable(800);
        assert_eq!(record, DiskRecord { incarnation: 7, boot_count: 3, nonce: 11, durable_log_end: 900 });

        let next_report = DiskReport { boot_count: 4, nonce: 12, log_end: Some(900), ..first_report };
        let cases = [
            (first_report, Ok(())), // The same process reconnects.
            (next_report, Ok(())),
            (DiskReport { boot_count: 2, ..next_report }, Err(StaleDisk::LowerBootCount { boot_count: 2, known_boot_count: 3 })),
            (DiskReport { boot_count: 3, ..next_report }, Err(StaleDisk::NonceMismatch { boot_count: 3 })),
            (DiskReport { log_end: Some(899), ..next_report }, Err(StaleDisk::ShorterLog { log_end: 899, durable_log_end: 900 })),
            (DiskReport { incarnation: 8, boot_count: 1, nonce: 13, log_end: Some(0) }, Ok(())),
        ];
        for (report, expected) in cases {
            assert_eq!(record.verify(&report), expected, "{report:?}");
        }
    }

    #[test]
    fn older_releases_are_checked_by_the_fields_they_send() {
        let legacy_report = |boot_count| DiskReport { incarnation: 7, boot_count, nonce: 0, log_end: None };
        let mut record = DiskRecord { incarnation: 7, boot_count: 3, nonce: 11, durable_log_end: 900 };
        assert_eq!(record.verify(&legacy_report(3)), Ok(()));
        assert_eq!(record.verify(&legacy_report(2)), Err(StaleDisk::LowerBootCount { boot_count: 2, known_boot_count: 3 }));
        record.record_boot(&legacy_report(3));
        assert_eq!(record.nonce, 11, "a missing nonce must not overwrite the known one");
        record.record_boot(&legacy_report(4));
        assert_eq!(record, DiskRecord { incarnation: 7, boot_count: 4, nonce: 0, durable_log_end: 900 });
    }
}
