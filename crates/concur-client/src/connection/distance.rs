//! `Distance` stretches a client's timeouts in proportion to the round trips of its cluster.
//!
//! An administrative call takes a dozen round trips in a row, to its node and between the nodes. A timeout that allows for that across
//! continents would report an outage in one data centre much too late. Each new connection shows both kinds of round trip.

use crate::Options;
use crate::connection::relay::lock;
use std::sync::Mutex;
use std::time::Duration;

/// The longest round trip that the timeouts allow for as they are.
const ROUND_TRIP_BASE: Duration = Duration::from_millis(50);
const FACTOR_MAX: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct Distance(Mutex<Option<RoundTrips>>);

#[derive(Debug, Clone, Copy)]
struct RoundTrips {
    /// The shortest of all, so that a busy node does not count as a distant one.
    to_node: Duration,
    between_nodes: Duration,
}

impl Distance {
    /// Records the round trip to a node, and the one from there to its farthest peer.
    pub(crate) fn record(&self, to_node: Duration, between_nodes: Duration) {
        let mut known = lock(&self.0);
        let known = known.get_or_insert(RoundTrips { to_node, between_nodes });
        known.to_node = known.to_node.min(to_node);
        known.between_nodes = known.between_nodes.max(between_nodes);
    }

    /// Stretches one of the client's own timeouts.
    pub(crate) fn stretch(&self, timeout: Duration) -> Duration {
        let round_trip = lock(&self.0).map_or(Duration::ZERO, |known| known.to_node.max(known.between_nodes));
        let factor = round_trip.div_duration_f32(ROUND_TRIP_BASE).round() as u32;
        timeout.saturating_mul(factor.clamp(1, FACTOR_MAX))
    }

    /// The timeout of a request.
    pub(crate) fn timeout(&self, options: &Options) -> Duration {
        if options.stretch_timeouts { self.stretch(options.timeout) } else { options.timeout }
    }

    /// The timeout of one attempt.
    pub(crate) fn attempt_time_max(&self, options: &Options) -> Duration {
        if options.stretch_timeouts { self.stretch(options.attempt_time_max) } else { options.attempt_time_max }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_with_the_distance_only_if_the_options_allow_it() {
        let (distance, stretching) = (Distance::default(), Options { stretch_timeouts: true, ..Options::default() });
        for (to_node_ms, between_nodes_ms, timeout_s) in [(150, 0, 15), (1, 1, 5), (900, 1, 5), (1, 300, 30), (1, u64::MAX, 40)] {
            distance.record(Duration::from_millis(to_node_ms), Duration::from_millis(between_nodes_ms));
            assert_eq!(distance.timeout(&stretching).as_secs(), timeout_s);
            assert_eq!(distance.timeout(&Options::default()).as_secs(), 5);
        }
    }
}
