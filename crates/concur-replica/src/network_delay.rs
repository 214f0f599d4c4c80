//! `NetworkDelay` is the part of a request's latency that distance explains. It tells whether another request in flight would help.
//!
//! A latency alone cannot tell, because a busy processor or a slow disk raises it as distance does. While the network is the wait, requests
//! overlap at no cost. While the members are, smaller batches would only add to their work. The spacing therefore grows with the members'
//! share of the latency, so a pipeline that begins to load them throttles itself.

use concur_core::{Config, Phase, ReplicaId, ReplicaSet, Time};
use std::time::Duration;

/// A shorter delay is that of one machine or one rack, where batching gains more.
const DELAY_MIN: Duration = Duration::from_micros(500);
/// The network counts as the wait while the latency is at most this multiple of its delay.
const LATENCY_FACTOR_MAX: u32 = 4;
/// The number of requests per round trip if the latency is all network delay. It falls to two at [`LATENCY_FACTOR_MAX`].
const REQUESTS_PER_ROUND_TRIP: f64 = 8.0;
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct NetworkDelay {
    /// The round trip to the leader, if another member leads, plus that to the nearest accept quorum.
    delay: Duration,
    next_update_at: Time,
}

impl NetworkDelay {
    pub(crate) fn is_update_due(&self, now: Time) -> bool {
        now >= self.next_update_at
    }

    /// Computes the delay from the round trips to the other members.
    pub(crate) fn update(&mut self, round_trip_to: impl Fn(ReplicaId) -> Duration, leader: Option<ReplicaId>, config: &Config, now: Time) {
        let round_trip = |member: ReplicaId| if member == config.me { Duration::ZERO } else { round_trip_to(member) };
        let mut voters: Vec<(Duration, ReplicaId)> = config.voters().iter().map(|voter| (round_trip(voter), voter)).collect();
        voters.sort_unstable();

        let mut nearest_voters = ReplicaSet::EMPTY;
        let quorum_round_trip = voters.into_iter().find_map(|(round_trip, voter)| {
            nearest_voters.insert(voter);
            config.quorums.is_quorum(Phase::Accept, nearest_voters).then_some(round_trip)
        });
        self.delay = quorum_round_trip.unwrap_or_default().saturating_add(leader.map(round_trip).unwrap_or_default());
        self.next_update_at = now + UPDATE_INTERVAL;
    }

    /// The interval between overlapping requests that have this latency; `None` unless the network is the wait.
    pub(crate) fn spacing(&self, latency: Duration) -> Option<Duration> {
        let latency = latency.max(self.delay);
        let is_network_bound = self.delay >= DELAY_MIN && latency <= self.delay.saturating_mul(LATENCY_FACTOR_MAX);
        is_network_bound.then(|| latency.mul_f64(latency.div_duration_f64(self.delay) / REQUESTS_PER_ROUND_TRIP))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spacing_grows_with_the_members_share_of_the_latency() {
        let (delay, millis) = (NetworkDelay { delay: Duration::from_millis(8), ..NetworkDelay::default() }, Duration::from_millis);
        let spacings = [0, 8, 16, 32, 33].map(|latency_ms| delay.spacing(millis(latency_ms)));
        assert_eq!(spacings, [Some(millis(1)), Some(millis(1)), Some(millis(4)), Some(millis(16)), None]);

        let loopback = NetworkDelay { delay: Duration::from_micros(100), ..NetworkDelay::default() };
        assert_eq!(loopback.spacing(Duration::from_micros(100)), None);
    }
}
