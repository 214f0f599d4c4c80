//! The nodes that an episode strikes.

use crate::fault::Episode;

/// An episode, resolved against the membership at its start.
#[derive(Debug, Clone)]
pub(crate) struct Struck {
    pub(crate) episode: Episode,
    /// Each machine's place among the members; a non-member shares another's place.
    pub(crate) places: Vec<usize>,
}
