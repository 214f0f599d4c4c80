//! `FairShares` divides a saturated thread between its groups, by their shares.
//!
//! A group's throughput is its number of commands in flight divided by their latency, and groups on one thread have about the same latency.
//! So the driver limits the commands in flight of the groups that ask for more than their share. The excess waits in that group's own
//! queue, and is rejected there if it waits too long. No command is reordered, and nothing is limited while the thread has idle time.

use concur_base::GroupId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// A group with fewer waiting requests is served in every iteration anyway.
const CONTENDER_REQUESTS_MIN: usize = 32;
/// The thread is saturated if it computes or syncs for this percentage of the time.
const SATURATION_PERCENT: u32 = 90;

/// A group's waiting requests and its share.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    pub(super) group: GroupId,
    pub(super) request_count: usize,
    pub(super) share: u32,
}

#[derive(Debug, Default)]
pub(super) struct FairShares {
    /// The time of the last update, and the thread's busy time until then.
    last_sample: Option<(Instant, Duration)>,
    limits: BTreeMap<GroupId, usize>,
}

impl FairShares {
    /// Recomputes the limits, and returns those that have changed. Must be called on the driver's runtime.
    pub(super) fn update(&mut self, demands: impl Iterator<Item = Demand>, now: Instant) -> Vec<(GroupId, Option<usize>)> {
        let busy_time = Handle::current().metrics().worker_total_busy_duration(0);
        let is_saturated = self.last_sample.replace((now, busy_time)).is_some_and(|(sampled_at, previous_busy_time)| {
            busy_time.saturating_sub(previous_busy_time) * 100 >= (now - sampled_at) * SATURATION_PERCENT
        });
        let limits = if is_saturated { in_flight_limits(demands) } else { BTreeMap::new() };
        let old_limits = std::mem::replace(&mut self.limits, limits);
        let lifted = old_limits.into_keys().filter(|group| !self.limits.contains_key(group)).map(|group| (group, None));
        lifted.chain(self.limits.iter().map(|(&group, &limit)| (group, Some(limit)))).collect()
    }
}

/// The limits of the groups that ask for more per share than the most modest contender.
fn in_flight_limits(demands: impl Iterator<Item = Demand>) -> BTreeMap<GroupId, usize> {
    let contenders: Vec<Demand> = demands.filter(|demand| demand.request_count >= CONTENDER_REQUESTS_MIN).collect();
    let per_share = |demand: &Demand| demand.request_count as f64 / f64::from(demand.share);
    let lowest = contenders.iter().map(per_share).fold(f64::INFINITY, f64::min);
    let request_count: usize = contenders.iter().map(|demand| demand.request_count).sum();
    let mean = request_count as f64 / contenders.iter().map(|demand| f64::from(demand.share)).sum::<f64>();
    // About half of an unlimited group's requests are in flight. The floor keeps batches large if that group needs little.
    let limit_per_share = (lowest / 2.0).max(mean / 4.0);
    let greedy_groups = contenders.iter().filter(|demand| per_share(demand) > 1.25 * lowest);
    greedy_groups.map(|demand| (demand.group, (limit_per_share * f64::from(demand.share)).ceil() as usize)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(demands: &[(usize, u32)]) -> Vec<(u64, usize)> {
        let demands = (0..).zip(demands).map(|(id, &(request_count, share))| Demand { group: GroupId(id), request_count, share });
        in_flight_limits(demands).into_iter().map(|(group, limit)| (group.0, limit)).collect()
    }

    #[test]
    fn group_above_its_share_is_limited() {
        assert_eq!(limits(&[(300, 1), (300, 3)]), [(0, 50)], "a third of the 150 commands that the other group has in flight");
        assert_eq!(limits(&[(4000, 1), (32, 1)]), [(0, 504)]);
    }

    #[test]
    fn nothing_is_limited_without_a_contender_that_gets_less() {
        for demands in [&[][..], &[(4000, 1)], &[(4000, 1), (31, 100)], &[(300, 1), (320, 1)], &[(100, 1), (300, 3)]] {
            assert_eq!(limits(demands), [], "{demands:?}");
        }
    }
}
