//! Computes the figures of an overload run from its requests and the use of its links and disks.
//!
//! Protocols differ in how often a value crosses a link or enters a log. The planned writes measure that, so the capacity and the necessary
//! traffic need no knowledge of the protocol.

use crate::cluster::START_TIME;
use crate::overload::clients::PLANNED_VALUE_BYTES;
use crate::overload::measurements::Measurements;
use crate::overload::schedule::Flood;
use crate::world::World;
use crate::world::overload_state::{OpenLoopRequest, Purpose, Usage};
use concur_base::Time;
use std::ops::Range;
use std::time::Duration;

/// A shorter disturbance is a burst, which has no steady state to measure.
const STEADY_DURATION_MIN: Duration = Duration::from_secs(6);

impl World<'_> {
    pub(super) fn measure(&self, recovery_time: Duration) -> Measurements {
        let overload = self.overload();
        let mut measurements = Measurements { recovery_time: Some(recovery_time), ..Measurements::default() };
        if overload.schedule.has_other_faults() {
            return measurements;
        }
        let transfer_count = self.run.groups[0].membership.latest().epoch.0;
        let new_term_count = (self.run.groups[0].ledger.term_count() - overload.initial_term_count) as u64;
        measurements.transfer_count = Some(transfer_count);
        measurements.election_count = self.schedule.strategy.traits.has_leader.then(|| new_term_count.saturating_sub(transfer_count));
        measurements.renewal_latency_max = self.requests_for(Purpose::LeaseRenewal).filter_map(OpenLoopRequest::latency).max();
        if overload.schedule.closed_loop.is_some() {
            let writes = overload.requests.iter().filter(|request| matches!(request.purpose, Purpose::ClosedLoopWrite { .. }));
            measurements.closed_loop_write_count = Some(writes.clone().filter_map(OpenLoopRequest::latency).count() as u64);
            measurements.closed_loop_rejection_count =
                overload.schedule.flood.is_none().then(|| writes.filter(|request| request.is_rejected).count() as u64);
        }
        let flood = overload.schedule.flood.filter(|_| overload.schedule.degradation.is_none());
        measurements.traffic_percent = flood.and_then(|flood| self.traffic_percent(&flood));
        let (duration, end) = (overload.schedule.disturbance_duration(), START_TIME + self.schedule.healed);
        if duration >= STEADY_DURATION_MIN {
            let second_half = START_TIME + (self.schedule.healed - duration / 2)..end;
            measurements.goodput_percent = flood.and_then(|flood| self.goodput_percent(&flood, &second_half));
            let by_member = (0..self.schedule.replicas).filter_map(|node| self.quiet_service(node, &second_half));
            measurements.quiet_success_percent = by_member.clone().map(|(success_percent, _)| success_percent).min();
            measurements.quiet_median_latency = by_member.filter_map(|(_, median_latency)| median_latency).max();
        }
        measurements
    }

    /// The percentage of successes of a member's quiet client, the lower of writes and reads, and the median latency of its writes.
    fn quiet_service(&self, node: usize, period: &Range<Time>) -> Option<(u64, Option<Duration>)> {
        let requests =
            |purpose| self.requests_for(purpose).filter(|request| request.node() == node && period.contains(&request.entry.invoked_at));
        let success_percent =
            |purpose| (100 * requests(purpose).filter_map(OpenLoopRequest::latency).count()).checked_div(requests(purpose).count());
        let lowest_percent = success_percent(Purpose::QuietWrite)?.min(success_percent(Purpose::QuietRead)?);
        Some((lowest_percent as u64, median_latency(requests(Purpose::QuietWrite))))
    }

    fn goodput_percent(&self, flood: &Flood, period: &Range<Time>) -> Option<u64> {
        let is_in_period = |request: &&OpenLoopRequest| request.entry.returned_at.is_some_and(|at| period.contains(&at));
        let timely_count = self.flood_writes().filter(is_in_period).filter(|request| request.latency() <= Some(flood.timeout)).count();
        let bytes_per_s = (timely_count * flood.value_bytes) as u64 * 1_000 / period.end.since(period.start).as_millis() as u64;
        (100 * bytes_per_s).checked_div(self.capacity_bytes_per_s(flood)?)
    }

    /// The rate of values that the offered load, the batch limits, and the busiest link and disk allow.
    fn capacity_bytes_per_s(&self, flood: &Flood) -> Option<u64> {
        let (overload, tuning) = (self.overload(), &self.schedule.tuning);
        let schedule = overload.schedule;
        let per_second = |bytes: usize, duration: Duration| (bytes as u64 * 1_000_000).checked_div(duration.as_micros() as u64);
        let offered = per_second(flood.write_count as usize * flood.value_bytes, schedule.disturbance_duration());
        let batch_bytes = (schedule.batch_bytes_max / flood.value_bytes).max(1) * flood.value_bytes;
        let pipelined = per_second(batch_bytes * tuning.batches_in_flight_max, median_latency(self.requests_for(Purpose::PlannedWrite))?);
        let limit = |bytes_per_s: u64, used_bytes: u64| (bytes_per_s * self.planned_bytes()).checked_div(used_bytes);
        let limits =
            |usage: &Usage| [limit(schedule.link_bytes_per_s, usage.sent_bytes), limit(schedule.disk_bytes_per_s, usage.logged_bytes)];
        let coordinated = schedule.link_bytes_per_s.checked_div(self.coordinated_copies().saturating_sub(1));
        overload.planned_usage.iter().flat_map(limits).chain([offered, pipelined, coordinated]).flatten().min()
    }

    fn traffic_percent(&self, flood: &Flood) -> Option<u64> {
        let sent_bytes = |usage: &[Usage]| usage.iter().map(|usage| usage.sent_bytes).sum::<u64>();
        let applied_count =
            self.flood_writes().filter(|request| self.run.groups[0].ledger.applied_command(request.entry.id).is_some()).count();
        let (direct_bytes, coordinated_bytes) =
            (sent_bytes(&self.overload().planned_usage), self.coordinated_copies() * self.planned_bytes());
        // The values of a burst are all on their way before the first collision, and so take both paths.
        let is_burst = self.overload().schedule.disturbance_duration() < STEADY_DURATION_MIN;
        let planned_sent_bytes = if is_burst { direct_bytes + coordinated_bytes } else { direct_bytes.max(coordinated_bytes) };
        let necessary_bytes = (applied_count * flood.value_bytes) as u64 * planned_sent_bytes / self.planned_bytes();
        (100 * sent_bytes(&self.overload().usage)).checked_div(necessary_bytes)
    }

    /// How often a value is sent if a leaderless protocol falls back on its coordinator, which the planned writes may not show: once to the
    /// coordinator, and from there to every other member. 0 for any other protocol.
    fn coordinated_copies(&self) -> u64 {
        let traits = self.schedule.strategy.traits;
        if traits.one_ballot && !traits.has_leader { self.schedule.replicas as u64 } else { 0 }
    }

    fn planned_bytes(&self) -> u64 {
        (self.requests_for(Purpose::PlannedWrite).count() * PLANNED_VALUE_BYTES) as u64
    }

    fn requests_for(&self, purpose: Purpose) -> impl Iterator<Item = &OpenLoopRequest> {
        self.overload().requests.iter().filter(move |request| request.purpose == purpose)
    }

    fn flood_writes(&self) -> impl Iterator<Item = &OpenLoopRequest> {
        self.overload().requests.iter().filter(|request| matches!(request.purpose, Purpose::FloodWrite { .. }))
    }
}

fn median_latency<'a>(requests: impl Iterator<Item = &'a OpenLoopRequest>) -> Option<Duration> {
    let mut latencies: Vec<Duration> = requests.filter_map(OpenLoopRequest::latency).collect();
    latencies.sort_unstable();
    latencies.get(latencies.len() / 2).copied()
}
