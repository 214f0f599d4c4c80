//! `Lane` separates urgent commands from the writes that they must overtake.

/// A sequence of batches with its own queue and its own limit of batches in flight. Commands keep their order within a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The commands of [`Priority::High`](crate::Priority::High).
    High,
    /// All other commands.
    Normal,
}

impl Lane {
    /// The lanes, in the order in which they are served.
    pub(crate) const ALL: [Self; 2] = [Self::High, Self::Normal];
}
