//! Metrics of the streams between members, under etcd's names and labels.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::Seconds;

/// The member that something is sent to: its id, in hexadecimal as etcd prints it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
#[allow(non_snake_case)]
struct Receiver {
    To: String,
}

/// The member that something came from.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
#[allow(non_snake_case)]
struct Sender {
    From: String,
}

/// Bytes, round trips and failures, a member each. Clones count together.
#[derive(Debug, Clone)]
pub struct PeerMetrics {
    round_trips: Family<Receiver, Histogram, Seconds>,
    sent: Family<Receiver, Counter>,
    failed: Family<Receiver, Counter>,
    received: Family<Sender, Counter>,
}

/// Metrics of the stream to one member.
#[derive(Debug, Clone)]
pub struct ToPeer {
    /// How long a message takes there and back, in seconds.
    pub round_trips: Histogram,
    /// Bytes sent.
    pub sent: Counter,
    /// Attempts to reach it that failed, and streams that broke.
    pub failed: Counter,
}

impl Default for PeerMetrics {
    fn default() -> Self {
        let round_trips = Family::new_with_constructor(Seconds { first: 0.0001, count: 16 });
        Self { round_trips, sent: Family::default(), failed: Family::default(), received: Family::default() }
    }
}

impl PeerMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("etcd_network_peer_round_trip_time_seconds", "Round trips to peers", self.round_trips.clone());
        registry.register("etcd_network_peer_sent_bytes", "Bytes sent to peers", self.sent.clone());
        registry.register("etcd_network_peer_sent_failures", "Attempts to reach peers that failed", self.failed.clone());
        registry.register("etcd_network_peer_received_bytes", "Bytes received from peers", self.received.clone());
    }

    /// The metrics of the stream to a member.
    pub fn to(&self, node: u64) -> ToPeer {
        let to = Receiver { To: format!("{node:x}") };
        let (round_trips, sent) = (self.round_trips.get_or_create_owned(&to), self.sent.get_or_create_owned(&to));
        ToPeer { round_trips, sent, failed: self.failed.get_or_create_owned(&to) }
    }

    /// Counts the bytes that come from a member.
    pub fn from(&self, node: u64) -> Counter {
        self.received.get_or_create_owned(&Sender { From: format!("{node:x}") })
    }
}
