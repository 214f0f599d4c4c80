//! The names under which members report divergence.

/// The alarm of a member whose state differs from the majority's.
pub const DIVERGED_ALARM: &str = "DIVERGED";
/// The alarm of members whose states differ while no majority agrees.
pub const INCONSISTENT_ALARM: &str = "INCONSISTENT";
/// The start of a member's warning about either alarm.
pub const DIVERGENCE_PREFIX: &str = "divergence in namespace ";
/// The words that distinguish a warning about [`INCONSISTENT_ALARM`].
pub const NO_MAJORITY_PHRASE: &str = "and no majority agrees";
/// The metadata with which a member's response to `Locate` says that its copy of the namespace has diverged.
pub const DIVERGED_METADATA_KEY: &str = "concur-diverged";
/// The metadata with which a member's response to a probe says that it has [`INCONSISTENT_ALARM`].
pub const INCONSISTENT_METADATA_KEY: &str = "concur-inconsistent";

/// The alarm that a warning in a namespace's status describes, if it is about divergence. Every member has the warning, but only the
/// affected ones have the alarm.
pub fn divergence_alarm(warning: &str) -> Option<&'static str> {
    let problem = warning.strip_prefix(DIVERGENCE_PREFIX)?;
    Some(if problem.contains(NO_MAJORITY_PHRASE) { INCONSISTENT_ALARM } else { DIVERGED_ALARM })
}
