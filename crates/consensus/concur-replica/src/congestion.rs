//! `Congestion` tracks the queueing delays of the members' links.
//!
//! The driver measures this replica's links. While one of them or the disk is saturated, the replica reports that to the other members,
//! because their batches use the same resources. The delays extend retransmission timeouts ([`LinkDelays`]), and any saturation makes the
//! proposer limit its bytes in flight. Without saturation no message is sent.

use crate::api::{Output, ResourceLoad};
use crate::context::{Context, to_millis};
use concur_base::{LinkDelays, Phase, ReplicaId, ReplicaSet, Time};
use concur_network::Body;
use std::collections::BTreeMap;
use std::time::Duration;

/// A link is saturated if data waits at least this long.
const SATURATION_DELAY: Duration = Duration::from_millis(50);
/// The delay that a member reports while only its congestion window keeps its links from saturating.
const WINDOW_BOUND_DELAY: Duration = Duration::from_millis(40);
/// The maximum delay that extends a timeout.
const DELAY_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Congestion {
    links: BTreeMap<ReplicaId, Link>,
    /// The delay with which this replica's data reaches a quorum now.
    quorum_delay: Duration,
    /// The peers for which data is queued, and those for which snapshot chunks are.
    backlogged_peers: ReplicaSet,
    snapshot_peers: ReplicaSet,
    /// The highest recent `quorum_delay` of any member.
    group_delay: HeldPeak,
    /// When a link or a disk of any member was last saturated.
    saturated_at: Option<Time>,
}

/// The delays between this replica and one peer.
#[derive(Debug, Default)]
struct Link {
    outbound_delay: HeldPeak,
    inbound_delay: HeldPeak,
}

/// The highest recent delay. It is held for an election timeout, because the response to the last queued message is still due.
#[derive(Debug, Default)]
struct HeldPeak {
    delay: Duration,
    expires_at: Time,
}

impl Congestion {
    /// Records the driver's measurements, and reports any saturation to the other members.
    pub(crate) fn handle_resources(&mut self, load: &ResourceLoad, cx: &Context, out: &mut Output) {
        let link_to = |peer: ReplicaId| load.links.iter().find(|(id, _)| *id == peer).map(|(_, link)| *link).unwrap_or_default();
        let delay_to = |peer: ReplicaId| Some(link_to(peer).peak_delay).filter(|delay| *delay >= SATURATION_DELAY).unwrap_or_default();
        let members = cx.other_members();
        self.backlogged_peers = members.iter().filter(|&peer| link_to(peer).data_delay >= SATURATION_DELAY).collect();
        self.snapshot_peers = members.iter().filter(|&peer| link_to(peer).snapshot_delay >= SATURATION_DELAY).collect();
        self.quorum_delay = quorum_delay(delay_to, cx);
        // The time of a sync includes the pauses of the log's thread.
        let is_disk_saturated = load.is_disk_saturated && load.sync_latency >= cx.pause_allowance();
        if !is_disk_saturated && members.iter().all(|peer| delay_to(peer).is_zero()) {
            return;
        }
        // A full socket also stays full while the process at either end is paused.
        let is_saturated = is_disk_saturated || members.iter().any(|peer| delay_to(peer) >= SATURATION_DELAY + cx.process_pause * 2);
        if is_saturated {
            self.saturated_at = Some(cx.now);
        }
        self.group_delay.record(self.quorum_delay, cx);
        for peer in members.iter() {
            self.links.entry(peer).or_default().outbound_delay.record(delay_to(peer), cx);
            if cx.handles_gray_failures() {
                let (receiver_delay_ms, quorum_delay_ms) = (to_millis(delay_to(peer)), to_millis(self.quorum_delay));
                cx.send_body(ReplicaSet::one(peer), true, Body::Congestion { receiver_delay_ms, quorum_delay_ms, is_saturated }, out);
            }
        }
    }

    /// Tells the protocols of all members that the links are full, although little waits on them. They would otherwise resend data again.
    pub(crate) fn report_window_bound(&mut self, cx: &Context, out: &mut Output) {
        self.group_delay.record(WINDOW_BOUND_DELAY, cx);
        if cx.handles_gray_failures() {
            let body = Body::Congestion { receiver_delay_ms: 0, quorum_delay_ms: to_millis(WINDOW_BOUND_DELAY), is_saturated: false };
            cx.send_body(cx.other_members(), true, body, out);
        }
    }

    /// Records a member's report of a saturated link or disk.
    pub(crate) fn handle_report(
        &mut self,
        from: ReplicaId,
        receiver_delay_ms: u32,
        quorum_delay_ms: u32,
        is_saturated: bool,
        cx: &Context,
    ) {
        if cx.other_members().contains(from) {
            // A window is no evidence of saturation. Two members would otherwise keep each other's windows limited for ever.
            if is_saturated {
                self.saturated_at = Some(cx.now);
            }
            self.links.entry(from).or_default().inbound_delay.record(Duration::from_millis(receiver_delay_ms.into()), cx);
            self.group_delay.record(Duration::from_millis(quorum_delay_ms.into()), cx);
        }
    }

    /// Updates the delays that the other components and the protocol read.
    pub(crate) fn publish_delays(&mut self, cx: &mut Context) {
        let now = cx.now;
        self.links.retain(|_, link| !link.delay(now).is_zero());
        let mut delays = LinkDelays::default();
        delays.by_peer = self.links.iter().map(|(&peer, link)| (peer, link.delay(now))).collect();
        (delays.group, delays.backlogged_peers) = (self.group_delay.get(now), self.backlogged_peers);
        if let Some(protocol) = cx.lifecycle.protocol_mut() {
            protocol.set_link_delays(&delays);
        }
        cx.link_delays = delays;
    }

    /// The delay with which this replica's data reaches a quorum now.
    pub(crate) fn quorum_delay(&self) -> Duration {
        self.quorum_delay
    }

    /// When a link or a disk of any member was last saturated.
    pub(crate) fn saturated_at(&self) -> Option<Time> {
        self.saturated_at
    }

    /// Whether snapshot chunks for a peer are still queued.
    pub(crate) fn is_sending_snapshot_to(&self, peer: ReplicaId) -> bool {
        self.snapshot_peers.contains(peer)
    }
}

impl Link {
    fn delay(&self, now: Time) -> Duration {
        self.outbound_delay.get(now).max(self.inbound_delay.get(now))
    }
}

impl HeldPeak {
    fn record(&mut self, delay: Duration, cx: &Context) {
        let delay = delay.min(DELAY_MAX);
        if delay >= self.get(cx.now) {
            *self = Self { delay, expires_at: cx.now + cx.settings.config.election };
        }
    }

    fn get(&self, now: Time) -> Duration {
        if now < self.expires_at { self.delay } else { Duration::ZERO }
    }
}

/// The delay of the slowest link among the fastest connected voters that form a quorum. One slow follower therefore delays no timeout.
fn quorum_delay(delay_to: impl Fn(ReplicaId) -> Duration, cx: &Context) -> Duration {
    let config = &cx.settings.config;
    let mut links: Vec<_> = config.others().minus(cx.disconnected_members).iter().map(|peer| (delay_to(peer), peer)).collect();
    links.sort_unstable();
    let (mut quorum, mut slowest_delay) = (ReplicaSet::one(config.me).intersection(config.voters()), Duration::ZERO);
    for (delay, peer) in links {
        if config.quorums.is_quorum(Phase::Accept, quorum) {
            break;
        }
        (quorum, slowest_delay) = (quorum.with(peer), delay);
    }
    slowest_delay
}
