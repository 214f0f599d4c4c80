//! The names under which members report divergence.

/// The alarm of a member whose state differs from the majority's.
pub const DIVERGED_ALARM: &str = "DIVERGED";
/// The alarm of members whose states differ while no majority agrees.
pub const INCONSISTENT_ALARM: &str = "INCONSISTENT";
/// The start of a member's warning about either alarm.
pub const DIVERGENCE_PREFIX: &str = "divergence in namespace ";
