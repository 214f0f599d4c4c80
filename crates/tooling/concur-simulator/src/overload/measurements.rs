//! The figures of an overload run.

use std::fmt;
use std::time::Duration;

/// The figures of an overload run. A figure is `None` if it does not apply to the run, or if the run ended before it was known.
///
/// Only the limit on `recovery_time` applies to a run with [other faults](super::OverloadSchedule::has_other_faults). In any other run,
/// the lease must also never expire.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Measurements {
    /// The time from the end of the disturbance until every member serves at normal latency. At most 10 s, plus the time that the links
    /// need for a burst. With other faults, at most 40 election timeouts.
    pub recovery_time: Option<Duration>,
    /// The flood's writes that were acknowledged within their timeout in its second half, relative to the capacity of the bottleneck. At
    /// least 70.
    pub goodput_percent: Option<u64>,
    /// The bytes sent for each applied byte, relative to the planned writes. At most 125.
    pub traffic_percent: Option<u64>,
    /// The share of the quiet clients' requests that succeeded in the second half of the disturbance, at the worst member. At least 90.
    pub quiet_success_percent: Option<u64>,
    /// The median latency of those requests, at the worst member.
    pub quiet_median_latency: Option<Duration>,
    /// The closed loop's acknowledged writes.
    pub closed_loop_write_count: Option<u64>,
    /// Its rejected writes, in a run without a flood. Must be 0.
    pub closed_loop_rejection_count: Option<u64>,
    /// The highest latency of a lease renewal.
    pub renewal_latency_max: Option<Duration>,
    /// The elections since the planned writes began, if the strategy has a leader. Must be 0.
    pub election_count: Option<u64>,
    /// The leadership transfers. Must be 1 if only the leader is slow, and 0 otherwise.
    pub transfer_count: Option<u64>,
}

impl fmt::Display for Measurements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures = [
            self.recovery_time.map(|time| format!("recovery in {time:.1?}")),
            self.goodput_percent.map(|percent| format!("goodput {percent}%")),
            self.traffic_percent.map(|percent| format!("traffic {percent}%")),
            self.quiet_success_percent.map(|percent| format!("quiet successes {percent}%")),
            self.quiet_median_latency.map(|latency| format!("quiet median {latency:.0?}")),
            self.closed_loop_write_count.map(|count| format!("closed-loop writes {count}")),
            self.closed_loop_rejection_count.map(|count| format!("closed-loop rejections {count}")),
            self.renewal_latency_max.map(|latency| format!("slowest renewal {latency:.0?}")),
            self.election_count.map(|count| format!("elections {count}")),
            self.transfer_count.map(|count| format!("transfers {count}")),
        ];
        f.write_str(&figures.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}
