//! The errors of the write-ahead log.

use std::io;

use thiserror::Error;

/// The location of corruption in durable log data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment.
    pub segment: u64,
    /// The offset in the segment.
    pub offset: u64,
    /// A description of the corruption.
    pub description: &'static str,
}

/// An error in opening or using the log. Each message gives the next step.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LogError {
    /// Durable data is missing or corrupt.
    #[error(
        "the log is damaged in segment {:016x} at offset {}: {}. This node's past votes may be lost, so it must not vote. \
         Move the data directory away, replace the disk if it reports errors, and let the node rejoin with an empty directory: \
         it is rebuilt from its peers",
        .0.segment, .0.offset, .0.description
    )]
    Damage(Damage),

    /// The log belongs to another node.
    #[error(
        "the log belongs to node {:016x} of cluster {:016x}, not to node {:016x} of cluster {:016x}. \
         Start the node with its own data directory",
        found.node, found.cluster, expected.node, expected.cluster
    )]
    WrongOwner {
        /// The node that owns the log.
        found: super::format::LogIdentity,
        /// The node that opened it.
        expected: super::format::LogIdentity,
    },

    /// A newer release wrote the log.
    #[error("segment {segment:016x} has log format {found}, but this release reads formats up to {supported}. Start a newer concur on it")]
    NewerFormat {
        /// The segment.
        segment: u64,
        /// Its format.
        found: u32,
        /// The newest format that this release reads.
        supported: u32,
    },

    /// The log must exist, and does not.
    #[error(
        "the log is missing: its directory has no segments, but this node has run before, so its past votes are lost. \
         Restore the files, or let the node rejoin with an empty data directory"
    )]
    Missing,

    /// There is no disk space for another segment. Nothing is lost, and the call may be retried.
    #[error("the disk is full: the log needs a segment of {needed_bytes} bytes. Free space on the data directory's filesystem")]
    Full {
        /// The disk space needed.
        needed_bytes: u64,
    },

    /// A disk operation failed. The log is poisoned.
    #[error(
        "the disk failed to {operation} segment {segment:016x} of the log ({kind}): {message}. \
         The node must stop; check the disk before starting it again"
    )]
    Io {
        /// The operation.
        operation: &'static str,
        /// The segment.
        segment: u64,
        /// The operating system's error.
        kind: io::ErrorKind,
        /// Its message.
        message: String,
    },

    /// The options are invalid.
    #[error("invalid log option {what}: {value}")]
    InvalidOptions {
        /// The option.
        what: &'static str,
        /// Its value.
        value: u64,
    },
}

impl LogError {
    pub(super) fn damage(segment: u64, offset: u64, description: &'static str) -> LogError {
        LogError::Damage(Damage { segment, offset, description })
    }

    pub(super) fn io(operation: &'static str, segment: u64, error: &io::Error) -> LogError {
        LogError::Io { operation, segment, kind: error.kind(), message: error.to_string() }
    }
}
