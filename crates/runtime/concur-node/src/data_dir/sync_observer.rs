//! The callback through which a node reports sync durations to its metrics.

use std::time::Duration;

/// Receives the duration of each sync.
pub(crate) type SyncObserver = Box<dyn Fn(SyncTarget, Duration)>;

/// The file that was synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncTarget {
    /// The log.
    Log,
    /// The file of the storage engine.
    Engine,
    /// All files, by a complete scrub.
    Scrub,
}
