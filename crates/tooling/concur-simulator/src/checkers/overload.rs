//! Checks an overload run: its lease stays alive, its group recovers, and its [`Measurements`] are within their limits.

use crate::checkers::ledger::Violation;
use crate::cluster::START_TIME;
use crate::overload::measurements::Measurements;
use crate::overload::schedule::{Degradation, Scope};
use crate::store::{is_lease_due, remaining_ttl_s};
use crate::world::World;
use crate::world::overload_state::{OpenLoopRequest, transfer_time};
use std::time::Duration;

const RECOVERY_TIME_MAX: Duration = Duration::from_secs(10);
/// A group has recovered once it has served at normal latency for this long.
const NORMAL_SERVICE_DURATION: Duration = Duration::from_secs(2);
/// A normal latency is at most this time plus so many one-way delays, which allow for a collision and a batch in flight.
const NORMAL_LATENCY_MIN: Duration = Duration::from_millis(100);
const NORMAL_LATENCY_DELAYS: u32 = 16;
const GOODPUT_PERCENT_MIN: u64 = 70;
const TRAFFIC_PERCENT_MAX: u64 = 125;
const QUIET_SUCCESS_PERCENT_MIN: u64 = 90;

impl World<'_> {
    /// Whether this is an overload run whose group has not recovered yet.
    pub(crate) fn awaits_recovery(&self) -> bool {
        self.run.overload.as_ref().is_some_and(|overload| overload.measurements.recovery_time.is_none())
    }

    /// Checks that the lease is not past its deadline on any replica. A late renewal does not revive it.
    pub(crate) fn check_lease(&self) -> Result<(), Violation> {
        let Some(lease) = self.overload().lease else { return Ok(()) };
        let is_due_at = |&node: &usize| {
            self.nodes[node].driver(0).is_some_and(|driver| is_lease_due(driver.replica.machine().inner(), lease, self.wall_ms(node)))
        };
        let Some(node) = (0..self.nodes.len()).find(is_due_at) else { return Ok(()) };
        let (ttl, follower, elapsed) = (self.overload().schedule.lease_ttl, self.overload().follower, self.now.since(START_TIME));
        Err(Violation::new("lease", format!("a lease of {ttl:?} expired at r{node} after {elapsed:?}, although r{follower} renews it")))
    }

    /// Checks that no replica has charged a lease more time than has passed since it was requested.
    pub(crate) fn check_remaining_ttls(&self) -> Result<(), Violation> {
        let machines = self.nodes.iter().filter_map(|node| Some(node.driver(0)?.replica.machine().inner()));
        for &(lease, requested_at) in &self.overload().grants {
            let (ttl, age) = (self.overload().schedule.lease_ttl, self.now.since(requested_at));
            // A monotonic clock may run 10% fast.
            let Some(remaining_min) = ttl.checked_sub(age * 11 / 10) else { continue };

            let remaining_s = machines.clone().filter_map(|machine| remaining_ttl_s(machine, lease)).min();
            if let Some(remaining_s) = remaining_s.filter(|&remaining_s| remaining_s < remaining_min.as_secs() as i64) {
                return Err(Violation::new("lease", format!("a lease of {ttl:?} has {remaining_s} s left after {age:?}")));
            }
        }
        Ok(())
    }

    /// Returns the recovery time, once every member has served at normal latency for long enough.
    pub(crate) fn check_recovery(&self) -> Result<Option<Duration>, Violation> {
        let end = START_TIME + self.schedule.healed;
        if self.now <= end {
            return Ok(None);
        }
        let delay_max = self.schedule.network.one_way.iter().flatten().max().copied().unwrap_or_default();
        let latency_max = NORMAL_LATENCY_MIN + delay_max * NORMAL_LATENCY_DELAYS;
        let is_late = |request: &&OpenLoopRequest| request.latency().unwrap_or(self.now.since(request.entry.invoked_at)) > latency_max;
        let since_end = self.overload().requests.iter().rev().take_while(|request| request.entry.invoked_at >= end);
        let last_late = since_end.filter(|request| request.is_quiet()).find(is_late);
        let recovery_time = last_late.map_or(Duration::ZERO, |request| request.entry.invoked_at.since(end));
        if let Some(request) = last_late.filter(|_| recovery_time > self.recovery_time_max()) {
            let (purpose, node, replicas) = (request.purpose, request.node(), self.describe_replicas(0));
            let message =
                format!("{recovery_time:?} after the disturbance, a {purpose:?} at r{node} took more than {latency_max:?};{replicas}");
            return Err(Violation::new("recovery", message));
        }
        Ok((self.now.since(end) >= recovery_time + NORMAL_SERVICE_DURATION + latency_max).then_some(recovery_time))
    }

    pub(crate) fn check_measurements(&self) -> Result<(), Violation> {
        let overload = self.overload();
        let Measurements { goodput_percent, traffic_percent, quiet_success_percent, election_count, transfer_count, .. } =
            overload.measurements;
        let has_slow_leader = matches!(
            overload.schedule.degradation,
            Some(Degradation::SlowSyncs { scope: Scope::Leader, .. } | Degradation::SlowLinks { scope: Scope::Leader, .. })
        );
        let expected_transfers = u64::from(has_slow_leader && self.schedule.strategy.traits.has_leader && self.schedule.replicas > 1);
        // Whether a quota makes the leader slow depends on its load.
        let may_transfer = matches!(overload.schedule.degradation, Some(Degradation::CpuQuota { scope: Scope::Leader, .. }));
        let transfer_count = transfer_count.map(|count| count.saturating_sub(may_transfer.into()));
        let limits = [
            ("election", election_count.is_some_and(|count| count > 0), "no election".to_owned()),
            ("transfer", transfer_count.is_some_and(|count| count != expected_transfers), format!("{expected_transfers} transfers")),
            ("rejection", overload.measurements.closed_loop_rejection_count > Some(0), "no rejection of a closed loop".to_owned()),
            ("traffic", traffic_percent > Some(TRAFFIC_PERCENT_MAX), format!("traffic of at most {TRAFFIC_PERCENT_MAX}%")),
            (
                "goodput",
                goodput_percent.is_some_and(|percent| percent < GOODPUT_PERCENT_MIN),
                format!("a goodput of at least {GOODPUT_PERCENT_MIN}%"),
            ),
            (
                "starvation",
                quiet_success_percent.is_some_and(|percent| percent < QUIET_SUCCESS_PERCENT_MIN),
                format!("at least {QUIET_SUCCESS_PERCENT_MIN}% of quiet successes"),
            ),
        ];
        match limits.into_iter().find(|(_, is_violated, _)| *is_violated) {
            Some((kind, _, expected)) => Err(Violation::new(kind, format!("expected {expected}, but measured {}", overload.measurements))),
            None => Ok(()),
        }
    }

    /// A burst is accepted before the rate of the links is known, and so they may have to carry all of it.
    fn recovery_time_max(&self) -> Duration {
        let schedule = self.overload().schedule;
        if schedule.has_other_faults() {
            return self.liveness_timeout();
        }
        let burst = schedule.flood.filter(|_| schedule.disturbance_duration() <= self.schedule.tuning.election);
        let burst_bytes = burst.map_or(0, |flood| flood.write_count as usize * flood.value_bytes * (self.schedule.replicas - 1));
        RECOVERY_TIME_MAX + transfer_time(burst_bytes, schedule.link_bytes_per_s)
    }
}
