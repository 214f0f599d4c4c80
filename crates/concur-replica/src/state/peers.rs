//! What a replica knows about the other members, and how far the group has come.

use concur_core::{Frontier, Time};

/// What a replica knows about another member.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// What the member last told that it has applied.
    pub(crate) executed: Option<Frontier>,
    /// What of that it holds durably.
    pub(crate) stored: Option<Frontier>,
    /// The incarnation of its disk; 0 until it tells.
    pub(crate) incarnation: u64,
    /// When its last message came.
    pub(crate) heard_at: Time,
    /// The connection to it broke after that.
    pub(crate) down: bool,
    /// It told last that nobody may rely on its state.
    pub(crate) vouches_for_nothing: bool,
    /// The next time at which it may be told this replica's progress.
    pub(crate) tell_at: Time,
    /// The highest feature level that its program is known to support.
    pub(crate) level: u32,
}

impl Peer {
    /// A member about which nothing is known. Its silence counts from now.
    pub(crate) fn met(now: Time) -> Self {
        Self { heard_at: now, ..Self::default() }
    }
}

/// How far the group had come one or two election timeouts ago.
#[derive(Debug)]
pub(crate) struct Lately {
    pub(crate) since: Time,
    pub(crate) last: u64,
    pub(crate) before: u64,
}

impl Lately {
    /// Nothing is known yet.
    pub(crate) fn new(since: Time) -> Self {
        Self { since, last: u64::MAX, before: u64::MAX }
    }
}

/// In a partial order, an absent voter that lags by more is not waited for: it will install a snapshot.
pub(crate) const LAG_INSTANCES_MAX: u64 = 16_384;
