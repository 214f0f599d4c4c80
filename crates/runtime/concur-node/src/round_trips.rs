//! `RoundTrips` tells a node's groups how far away the other nodes are.

#[cfg(feature = "serve")]
use crate::ids::member_id;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The round trips to the other nodes, by node id, without queues and pauses.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips {
    measured: Mutex<BTreeMap<u64, Duration>>,
    /// Pings bypass the emulated distances.
    emulated: BTreeMap<u64, Duration>,
}

impl RoundTrips {
    #[cfg(feature = "serve")]
    pub(crate) fn new(link_cluster_id: u64, emulated_by_name: &BTreeMap<String, Duration>) -> Self {
        let emulated = emulated_by_name.iter().map(|(name, round_trip)| (member_id(link_cluster_id, name), *round_trip)).collect();
        Self { measured: Mutex::default(), emulated }
    }

    #[cfg(feature = "serve")]
    pub(crate) fn set_measured(&self, node: u64, round_trip: Duration) {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner).insert(node, round_trip);
    }

    /// The round trip to a node. Only its emulated part is known before the first ping.
    pub(crate) fn to(&self, node: u64) -> Duration {
        let measured = self.measured.lock().unwrap_or_else(PoisonError::into_inner).get(&node).copied();
        measured.unwrap_or_default().saturating_add(self.emulated.get(&node).copied().unwrap_or_default())
    }
}
