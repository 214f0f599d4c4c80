//! How a node reports the duration of its syncs to whoever keeps metrics.

use std::time::Duration;

/// Receives the duration of each sync.
pub(crate) type Measure = Box<dyn Fn(Synced, Duration)>;

/// What a disk made durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Synced {
    /// The log.
    Log,
    /// The file of the storage engine.
    Engine,
}
