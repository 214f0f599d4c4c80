//! `LinkDelays` tells a protocol how long data waits on saturated links, so that it does not mistake a slow message for a lost one.

use crate::{ReplicaId, ReplicaSet};
use std::time::Duration;

/// A timeout grows by this multiple of the delay. The operating system and the network hold further data, which is not measured.
const ALLOWANCE_FACTOR: u32 = 2;

/// The recent queueing delays of the links between replicas. All are zero unless a link is saturated.
///
/// A retransmission on a saturated link waits behind its first copy, and delays everything else. Add an allowance to every timeout that
/// resends data. Urgent messages overtake data, so heartbeats and election timeouts need none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkDelays {
    /// The delay between this replica and a peer, in the slower direction.
    pub by_peer: Vec<(ReplicaId, Duration)>,
    /// The longest delay with which any member reaches a quorum.
    pub group: Duration,
    /// The peers for which this replica's data is still queued.
    pub backlogged_peers: ReplicaSet,
}

impl LinkDelays {
    /// The extra time to allow for a peer's response.
    pub fn allowance_for(&self, peer: ReplicaId) -> Duration {
        self.by_peer.iter().find(|(id, _)| *id == peer).map_or(Duration::ZERO, |(_, delay)| delay.saturating_mul(ALLOWANCE_FACTOR))
    }

    /// The extra time to allow for a round of any member.
    pub fn group_allowance(&self) -> Duration {
        self.group.saturating_mul(ALLOWANCE_FACTOR)
    }
}
