//! Metrics of the streams between members, under etcd's names and labels.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::buckets::DurationBuckets;

/// The destination member's id, in hexadecimal as etcd prints it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
#[allow(non_snake_case)]
struct ReceiverLabel {
    To: String,
}

/// The source member's id.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
#[allow(non_snake_case)]
struct SenderLabel {
    From: String,
}

/// Bytes, round-trip times and failures per member. Clones share the same counters.
#[derive(Debug, Clone)]
pub(crate) struct PeerMetrics {
    round_trips: Family<ReceiverLabel, Histogram, DurationBuckets>,
    sent: Family<ReceiverLabel, Counter>,
    failed: Family<ReceiverLabel, Counter>,
    received: Family<SenderLabel, Counter>,
}

/// Metrics of the stream to one member.
#[derive(Debug, Clone)]
pub(crate) struct OutboundMetrics {
    /// The round-trip time in seconds.
    pub(crate) round_trips: Histogram,
    /// Bytes sent.
    pub(crate) sent: Counter,
    /// Failed connection attempts and broken streams.
    pub(crate) failed: Counter,
}

impl Default for PeerMetrics {
    fn default() -> Self {
        let round_trips = Family::new_with_constructor(DurationBuckets { first: 0.0001, count: 16 });
        Self { round_trips, sent: Family::default(), failed: Family::default(), received: Family::default() }
    }
}

impl PeerMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("etcd_network_peer_round_trip_time_seconds", "Round-trip time to peers in seconds", self.round_trips.clone());
        registry.register("etcd_network_peer_sent_bytes", "Bytes sent to peers", self.sent.clone());
        registry.register("etcd_network_peer_sent_failures", "Total number of failed connections to peers", self.failed.clone());
        registry.register("etcd_network_peer_received_bytes", "Bytes received from peers", self.received.clone());
    }

    /// The metrics of the stream to a member.
    pub(crate) fn outbound(&self, node: u64) -> OutboundMetrics {
        let to = ReceiverLabel { To: format!("{node:x}") };
        let (round_trips, sent) = (self.round_trips.get_or_create_owned(&to), self.sent.get_or_create_owned(&to));
        OutboundMetrics { round_trips, sent, failed: self.failed.get_or_create_owned(&to) }
    }

    /// The counter of the bytes received from a member.
    pub(crate) fn received_bytes(&self, node: u64) -> Counter {
        self.received.get_or_create_owned(&SenderLabel { From: format!("{node:x}") })
    }
}
