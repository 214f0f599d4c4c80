//! The errors of an import.

use crate::codec::DecodeError;

/// The reason why ZooKeeper's files cannot be imported. The caller adds the file's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The magic number or the version is wrong.
    #[error("it does not start with the header of ZooKeeper's format 2")]
    UnknownFormat,
    /// A record cannot be decoded, or its checksum is wrong.
    #[error("it is damaged or truncated at byte {offset}: {reason}")]
    Damaged {
        /// The position in the uncompressed file.
        offset: usize,
        /// The fault.
        reason: String,
    },
    /// The last record of a log is incomplete, as after a crash. All earlier records are replayed, so the import can continue.
    #[error("it ends inside the record at byte {offset}, because ZooKeeper crashed or the file is truncated")]
    TornTail {
        /// The position of the record.
        offset: usize,
    },
    /// Transactions are missing or out of order.
    #[error("the log has a gap: zxid {next:#x} follows {previous:#x}")]
    Gap {
        /// The zxid before the gap.
        previous: u64,
        /// The zxid after it.
        next: u64,
    },
    /// The snapshot was taken under writes, and the log lacks some of them.
    #[error("the snapshot has changes up to zxid {needed:#x}, but the log ends at {last:#x}")]
    LogTooShort {
        /// The latest zxid in the snapshot.
        needed: u64,
        /// The last replayed zxid.
        last: u64,
    },
    /// The nodes do not form a tree.
    #[error("{0}")]
    Inconsistent(String),
}

impl ImportError {
    pub(super) fn damaged(offset: usize, reason: &str) -> Self {
        Self::Damaged { offset, reason: reason.to_owned() }
    }

    pub(super) fn undecodable(offset: usize, error: DecodeError) -> Self {
        match error {
            DecodeError::Truncated => Self::damaged(offset, "a field extends beyond the end"),
            error => Self::damaged(offset, &error.to_string()),
        }
    }
}
