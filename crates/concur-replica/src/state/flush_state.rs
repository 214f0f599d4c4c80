//! The state of flushing applied changes to the engine.

use concur_core::Change;

/// Tracks unflushed changes, and whether the engine can accept them.
#[derive(Debug, Default)]
pub(crate) struct FlushState {
    /// The machine, or a nested one, reports its full state instead of incremental changes.
    pub(crate) full_state_reports: bool,
    /// Some applied changes have not been passed to the engine.
    pub(crate) has_unflushed: bool,
    /// The total of applied bytes at the last flush.
    pub(crate) flushed_bytes: u64,
    /// The engine is waiting for disk space.
    pub(crate) engine_out_of_space: bool,
    /// The engine is verifying its file, and writes nothing until it finishes.
    pub(crate) engine_verifying: bool,
}

impl FlushState {
    pub(crate) fn reports_full_state(&self) -> bool {
        self.full_state_reports
    }

    /// Records that the machine's changes were passed to the engine, or that the engine already had them.
    pub(crate) fn record_flush(&mut self, reported: &[Change]) {
        self.full_state_reports |= reported.iter().any(Change::is_full_state_marker);
        self.has_unflushed = false;
    }
}
