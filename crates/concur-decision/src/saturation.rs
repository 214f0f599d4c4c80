//! Keeps protocols from sending a value twice while links are saturated.
//!
//! Progress reports overtake data, so a replica learns of decisions whose values are still queued for it, and requests them. Answering would
//! double the traffic just when the links are full. Nothing here has an effect unless [`LinkDelays`] reports a delay.

use concur_core::{Instance, LaneId, LinkDelays, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// `CatchUpGate` delays the answers to one peer's catch-up requests until the peer has stopped making progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct CatchUpGate {
    /// The furthest instance that the peer has requested in each lane, and since when.
    requests: BTreeMap<LaneId, (u64, Time)>,
}

impl CatchUpGate {
    /// Records a request for the decisions from `first` on. Returns whether they can no longer be in transit.
    pub(crate) fn admit(&mut self, first: Instance, delays: &LinkDelays, now: Time) -> bool {
        let allowance = transit_allowance(delays);
        if allowance.is_zero() {
            self.requests.clear();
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

/// Whether any link is known to be saturated.
pub(crate) fn is_saturated(delays: &LinkDelays) -> bool {
    !transit_allowance(delays).is_zero()
}

/// The longest time that a value may be in transit from any member.
fn transit_allowance(delays: &LinkDelays) -> Duration {
    delays.by_peer.iter().map(|&(peer, _)| delays.allowance_for(peer)).fold(delays.group_allowance(), Duration::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saturated_group_answers_only_a_stalled_peer() {
        let (mut gate, mut delays) = (CatchUpGate::default(), LinkDelays::default());
        assert!(gate.admit(Instance::slot(1), &delays, Time(0)));
        delays.group = Duration::from_millis(100);
        let requests = [(1, 0), (1, 150), (5, 250), (5, 400), (5, 450), (5, 500)];
        let answers = requests.map(|(slot, at_ms)| gate.admit(Instance::slot(slot), &delays, Time::from_millis(at_ms)));
        assert_eq!(answers, [false, false, false, false, true, false]);
    }
}
