//! `ActiveEpisode` is a fault episode that has begun.

use crate::fault::Episode;

/// An episode, resolved against the membership at its start.
#[derive(Debug, Clone)]
pub(crate) struct ActiveEpisode {
    pub(crate) episode: Episode,
    /// Each machine's position among the members; a non-member shares a member's position.
    pub(crate) positions: Vec<usize>,
}
