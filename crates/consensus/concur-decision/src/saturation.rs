//! Keeps protocols from sending a value twice while its first copy is in transit.
//!
//! A replica learns of decisions whose values are still on their way to it, and requests them. Progress reports overtake data on a
//! saturated link, and a distant replica's timers expire within a round trip. Answering would double the traffic, which delays the next
//! values in turn.
//!
//! [`LinkDelays`] has the delays that the nodes measure. It omits distance and the network's own buffers, and lags behind a burst, so large
//! values also wait while it reports nothing.

use concur_base::{Context, Instance, LaneId, LinkDelays, Protocol, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// From this total size of a message's values, waiting for the first copy is cheaper than sending another.
const LARGE_BYTES_MIN: usize = 2 << 10;
/// The further heartbeat intervals for which large values may be in transit.
const LARGE_TRANSIT_TICKS: u32 = 2;
/// The ticks without a response before a small request is retransmitted. The first tick may follow the request immediately.
const RETRANSMIT_TICKS: u32 = 2;

/// `CatchUpGate` delays the answers to one peer's catch-up requests until the peer has stopped making progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct CatchUpGate {
    /// The furthest instance that the peer has requested in each lane, and since when.
    requests: BTreeMap<LaneId, (u64, Time)>,
}

impl CatchUpGate {
    /// Records a request for the decisions from `first` on. Returns whether they can no longer be in transit, which takes at most the
    /// `allowance`.
    pub(crate) fn admit(&mut self, first: Instance, allowance: Duration, now: Time) -> bool {
        if allowance.is_zero() {
            self.requests.remove(&first.lane);
            return true;
        }
        let (number, since) = self.requests.entry(first.lane).or_insert((first.number, now));
        let is_stalled = first.number <= *number && now.since(*since) >= allowance;
        if is_stalled || first.number > *number {
            (*number, *since) = (first.number, now);
        }
        is_stalled
    }
}

/// Whether to retransmit a request with values of this size, whose last response was `ticks` ago.
pub(crate) fn is_retransmit_due(ticks: u32, value_bytes: usize) -> bool {
    let transit_ticks = if value_bytes >= LARGE_BYTES_MIN { LARGE_TRANSIT_TICKS } else { 0 };
    ticks >= RETRANSMIT_TICKS + transit_ticks && (ticks.is_power_of_two() || ticks.is_multiple_of(16))
}

/// The longest time that the values of a catch-up response may be in transit. `is_truncated` means that more follow than fit in a message.
pub(crate) fn response_allowance<P: Protocol>(value_bytes: usize, is_truncated: bool, cx: &Context<P>) -> Duration {
    // A leader's follower requests values only after a gap in their stream, and a peer that lacks more than a message is far behind.
    let may_be_duplicate = !P::TRAITS.has_leader && !is_truncated;
    let is_large = value_bytes >= LARGE_BYTES_MIN;
    // Requests are repeated at ticks. Without half an interval of slack, jitter would decide whether a repetition is answered.
    let large_allowance = cx.config.heartbeat * LARGE_TRANSIT_TICKS - cx.config.heartbeat / 2;
    let allowance_min = if may_be_duplicate && is_large { large_allowance } else { Duration::ZERO };
    transit_allowance(&cx.link_delays).max(allowance_min)
}

/// Whether any link is known to be saturated.
pub(crate) fn is_saturated(delays: &LinkDelays) -> bool {
    !transit_allowance(delays).is_zero()
}

/// The longest time that a value may wait on the saturated links of any member.
pub(crate) fn transit_allowance(delays: &LinkDelays) -> Duration {
    delays.by_peer.iter().map(|&(peer, _)| delays.allowance_for(peer)).fold(delays.group_allowance(), Duration::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saturated_group_answers_only_a_stalled_peer() {
        let (mut gate, mut delays) = (CatchUpGate::default(), LinkDelays::default());
        assert!(gate.admit(Instance::slot(1), transit_allowance(&delays), Time(0)));
        delays.group = Duration::from_millis(100);
        let requests = [(1, 0), (1, 150), (5, 250), (5, 400), (5, 450), (5, 500)];
        let answers = requests.map(|(slot, at_ms)| gate.admit(Instance::slot(slot), transit_allowance(&delays), Time::from_millis(at_ms)));
        assert_eq!(answers, [false, false, false, false, true, false]);
    }

    #[test]
    fn small_response_in_one_lane_does_not_restart_the_wait_in_another() {
        let (mut gate, allowance) = (CatchUpGate::default(), Duration::from_millis(200));
        let [large, small] = [0, 1].map(|lane| Instance { lane: LaneId(lane), number: 7 });
        assert!(!gate.admit(large, allowance, Time::from_millis(0)));
        assert!(gate.admit(small, Duration::ZERO, Time::from_millis(100)));
        assert!(gate.admit(large, allowance, Time::from_millis(200)));
    }

    #[test]
    fn large_value_skips_the_first_retransmission() {
        let due_ticks = |value_bytes| (0..50).filter(|&ticks| is_retransmit_due(ticks, value_bytes)).collect::<Vec<_>>();
        assert_eq!(due_ticks(LARGE_BYTES_MIN - 1), [2, 4, 8, 16, 32, 48]);
        assert_eq!(due_ticks(LARGE_BYTES_MIN), [4, 8, 16, 32, 48]);
    }
}
