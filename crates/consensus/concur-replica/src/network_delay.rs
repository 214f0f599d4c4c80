//! `NetworkDelay` is the part of a request's latency that distance explains. It tells whether another request in flight would help.
//!
//! A latency alone cannot tell, because a busy processor or a slow disk raises it as distance does. While the network is the wait, requests
//! overlap at no cost. While the members are, smaller batches would only add to their work. The spacing therefore grows with the members'
//! share of the latency, so a pipeline that begins to load them throttles itself.

use concur_base::{Config, Phase, ReplicaId, ReplicaSet, Time};
use std::time::Duration;

/// A shorter round trip is that of one machine or one zone, where batching gains more.
const ROUND_TRIP_MIN: Duration = Duration::from_micros(500);
/// The network counts as the wait while the latency is at most this multiple of its delay.
const LATENCY_FACTOR_MAX: u32 = 4;
/// The number of requests per round trip if the latency is all network delay. It falls to two at [`LATENCY_FACTOR_MAX`].
const REQUESTS_PER_ROUND_TRIP: f64 = 8.0;
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct NetworkDelay {
    /// The round trip to the leader, if another member leads, plus that to the nearest accept quorum. Zero if both are short.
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
        let (to_quorum, to_leader) = (quorum_round_trip.unwrap_or_default(), leader.map(round_trip).unwrap_or_default());
        self.delay = if to_quorum.max(to_leader) >= ROUND_TRIP_MIN { to_quorum.saturating_add(to_leader) } else { Duration::ZERO };
        self.next_update_at = now + UPDATE_INTERVAL;
    }

    /// The interval between overlapping requests that have this latency; `None` unless the network is the wait.
    pub(crate) fn spacing(&self, latency: Duration) -> Option<Duration> {
        let latency = latency.max(self.delay);
        let is_network_bound = !self.delay.is_zero() && latency <= self.delay.saturating_mul(LATENCY_FACTOR_MAX);
        is_network_bound.then(|| latency.mul_f64(latency.div_duration_f64(self.delay) / REQUESTS_PER_ROUND_TRIP))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{Epoch, GroupId, QuorumSystem};

    #[test]
    fn spacing_grows_with_the_members_share_of_the_latency() {
        let (delay, millis) = (NetworkDelay { delay: Duration::from_millis(8), ..NetworkDelay::default() }, Duration::from_millis);
        let spacings = [0, 8, 16, 32, 33].map(|latency_ms| delay.spacing(millis(latency_ms)));
        assert_eq!(spacings, [Some(millis(1)), Some(millis(1)), Some(millis(4)), Some(millis(16)), None]);
        assert_eq!(NetworkDelay::default().spacing(Duration::ZERO), None);
    }

    #[test]
    fn delay_follows_the_leader_and_the_nearest_quorum_beyond_one_zone() {
        let config = Config {
            group: GroupId(1),
            epoch: Epoch(0),
            me: ReplicaId(0),
            quorums: QuorumSystem::majority(ReplicaSet::first(3)),
            heartbeat: Duration::from_millis(100),
            election: Duration::from_secs(1),
            window_max: 64,
            message_bytes_max: 1 << 20,
            retained_bytes_max: 1 << 20,
        };
        let delay_us = |round_trips_us: [u64; 3], leader: u8| {
            let mut delay = NetworkDelay::default();
            let round_trip_to = |member: ReplicaId| Duration::from_micros(round_trips_us[usize::from(member.0)]);
            delay.update(round_trip_to, Some(ReplicaId(leader)), &config, Time(0));
            delay.delay.as_micros()
        };
        assert_eq!(delay_us([0, 2000, 9000], 0), 2000);
        assert_eq!(delay_us([0, 300, 9000], 2), 9300);
        assert_eq!(delay_us([0, 300, 9000], 1), 0, "the leader and the quorum are in this zone");
    }
}
