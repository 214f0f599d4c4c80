//! The state of the `chase` fault, which decides which node it strikes next.

use concur_core::{Epoch, Time};
use std::collections::BTreeMap;

/// The chase, while an episode of it lasts.
#[derive(Debug, Default)]
pub(crate) struct Chase {
    /// How many episodes last.
    pub(crate) episodes: u32,
    /// The highest ballot of each group whose leader is struck, or about to be.
    pub(crate) ballots: BTreeMap<usize, (Epoch, u64)>,
    /// How many nodes were struck while changing epoch or transferring state, chase or not.
    pub(crate) blows: u32,
    /// How often each transition was passed.
    pub(crate) passed: BTreeMap<&'static str, u64>,
    /// The sum over all transitions.
    pub(crate) passed_all: u64,
    /// Who is struck when so many more of its syncs have returned, and how.
    pub(crate) aim: Option<(usize, u64, Strike)>,
    /// Whether it strikes the same node twice and waits in between: where nobody leads, in half of the episodes.
    pub(crate) patient: bool,
    /// Who lost power and is to be struck again.
    pub(crate) prey: Option<usize>,
    /// Until then it strikes only a new leader, or the node that is due for a second strike.
    pub(crate) quiet_until: Time,
    /// The node that it keeps cut off, and the number of that strike.
    pub(crate) isolated: Option<(usize, u64)>,
    pub(crate) strikes: u64,
}

/// What happens to a node besides being cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strike {
    /// Nothing.
    CutOff,
    /// Nothing, and it stays cut off until the next strike.
    Hide,
    /// It loses power.
    PowerLoss,
    /// Half of the others lose power and are back at once.
    Forget,
}
