//! Metrics of the streams between members, under etcd's names and labels where etcd has them.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use super::buckets::DurationBuckets;
use crate::metrics::recorders::ResourceRecorder;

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

/// The destination member's id, and the transport of the stream to it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
#[allow(non_snake_case)]
struct TransportLabels {
    To: String,
    transport: &'static str,
}

/// Bytes, round-trip times and failures per member. Clones share the same counters.
#[derive(Debug, Clone)]
pub(crate) struct PeerMetrics {
    pub(crate) resources: Arc<ResourceRecorder>,
    round_trip_seconds: Family<ReceiverLabel, Histogram, DurationBuckets>,
    sent_bytes: Family<ReceiverLabel, Counter>,
    failures: Family<ReceiverLabel, Counter>,
    received_bytes: Family<SenderLabel, Counter>,
    connected: Family<TransportLabels, Gauge>,
    link_delay_seconds: Family<ReceiverLabel, Gauge<f64, AtomicU64>>,
}

/// Metrics of the stream to one member.
#[derive(Debug, Clone)]
pub(crate) struct OutboundMetrics {
    pub(crate) round_trips: RoundTripObserver,
    /// Bytes sent.
    pub(crate) sent_bytes: Counter,
    /// Failed connection attempts and broken streams.
    pub(crate) failures: Counter,
}

/// Records the round trips to one member, in its histogram and in the node's measurements.
#[derive(Debug, Clone)]
pub(crate) struct RoundTripObserver {
    node: u64,
    seconds: Histogram,
    resources: Arc<ResourceRecorder>,
}

impl RoundTripObserver {
    pub(crate) fn observe(&self, round_trip: Duration) {
        self.seconds.observe(round_trip.as_secs_f64());
        self.resources.record_round_trip(self.node, round_trip);
    }
}

/// Counts a stream as connected until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectedGuard(Gauge);

impl Drop for ConnectedGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Default for PeerMetrics {
    fn default() -> Self {
        let round_trip_seconds = Family::new_with_constructor(DurationBuckets { first_bound_s: 0.0001, bucket_count: 16 });
        Self {
            resources: Arc::default(),
            round_trip_seconds,
            sent_bytes: Family::default(),
            failures: Family::default(),
            received_bytes: Family::default(),
            connected: Family::default(),
            link_delay_seconds: Family::default(),
        }
    }
}

impl PeerMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "etcd_network_peer_round_trip_time_seconds",
            "Round-trip time to peers in seconds",
            self.round_trip_seconds.clone(),
        );
        registry.register("etcd_network_peer_sent_bytes", "Bytes sent to peers", self.sent_bytes.clone());
        registry.register("etcd_network_peer_sent_failures", "Total number of failed connections to peers", self.failures.clone());
        registry.register("etcd_network_peer_received_bytes", "Bytes received from peers", self.received_bytes.clone());
        registry.register("concur_peer_connected", "Whether the stream to a peer is open, by transport", self.connected.clone());
        registry.register("concur_peer_link_delay_seconds", "Time that data waits to be sent to a peer", self.link_delay_seconds.clone());
    }

    pub(crate) fn set_link_delay(&self, node: u64, delay: Duration) {
        self.link_delay_seconds.get_or_create(&ReceiverLabel { To: format!("{node:x}") }).set(delay.as_secs_f64());
    }

    /// The metrics of the stream to a member.
    pub(crate) fn outbound(&self, node: u64) -> OutboundMetrics {
        let label = ReceiverLabel { To: format!("{node:x}") };
        let (round_trip_seconds, sent_bytes) =
            (self.round_trip_seconds.get_or_create_owned(&label), self.sent_bytes.get_or_create_owned(&label));
        let round_trips = RoundTripObserver { node, seconds: round_trip_seconds, resources: self.resources.clone() };
        OutboundMetrics { round_trips, sent_bytes, failures: self.failures.get_or_create_owned(&label) }
    }

    /// Counts an open stream to a member.
    pub(crate) fn count_connected(&self, node: u64, transport: &'static str) -> ConnectedGuard {
        let gauge = self.connected.get_or_create_owned(&TransportLabels { To: format!("{node:x}"), transport });
        gauge.inc();
        ConnectedGuard(gauge)
    }

    /// The counter of the bytes received from a member.
    pub(crate) fn received_bytes(&self, node: u64) -> Counter {
        self.received_bytes.get_or_create_owned(&SenderLabel { From: format!("{node:x}") })
    }
}
