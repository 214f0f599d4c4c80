//! What the engine lacks, and how it gets that.

use concur_core::Change;

/// What the engine lacks, and how it gets that.
#[derive(Debug, Default)]
pub(crate) struct Keeping {
    /// The machine, or one inside it, reports its whole state instead of changes.
    pub(crate) everything: bool,
    /// Something was applied that was not handed to the engine.
    pub(crate) owed: bool,
    /// How many bytes had been applied when changes were handed out last.
    pub(crate) handed_bytes: u64,
    /// The engine can take nothing for now.
    pub(crate) waits: bool,
    /// The engine verifies its file, and writes nothing before that ends.
    pub(crate) verifies: bool,
}

impl Keeping {
    /// Whether the machine reports its whole state.
    pub(crate) fn is_of_everything(&self) -> bool {
        self.everything
    }

    /// The machine's report was handed to the engine, or the engine already had it.
    pub(crate) fn handed_out(&mut self, reported: &[Change]) {
        self.everything |= reported.iter().any(Change::says_everything);
        self.owed = false;
    }
}
