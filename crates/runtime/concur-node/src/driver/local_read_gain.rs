//! `LocalReadGain` notices that a namespace is written too often to gain from its local reads.
//!
//! A local read waits while a recent write is delayed. With many writes, it takes longer than the round trip that it saves. The verdict
//! compares two measurements of this member, so it needs no model of the workload.

use super::local_replica::LocalReplica;
use concur_base::StateMachine;
use concur_directory::finding::{Cause, Finding};
use concur_replica::LocalReadCounts;
use std::time::{Duration, Instant};

/// The verdict covers the last one to two of these periods.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
/// Fewer reads than this may all have waited for one slow write, or for an election.
const WAITED_READS_MIN: u64 = 20;
/// An ordinary strong read takes its round trip, and up to about this much for the members' work.
const READ_OVERHEAD: Duration = Duration::from_millis(2);

/// The replica's counts at the start of the last two periods.
#[derive(Debug, Default)]
pub(super) struct LocalReadGain {
    older: Option<(Instant, LocalReadCounts)>,
    newer: Option<(Instant, LocalReadCounts)>,
}

impl<M: StateMachine> LocalReplica<M> {
    /// Begins a new period if one is due.
    pub(super) fn sample_local_reads(&mut self) {
        let gain = &mut self.local_read_gain;
        if self.replica.settings().configuration.local_reads_ms.is_none() {
            *gain = LocalReadGain::default();
        } else if gain.newer.is_none_or(|(sampled_at, _)| self.now.saturating_duration_since(sampled_at) >= SAMPLE_INTERVAL) {
            gain.older = gain.newer.replace((self.now, self.replica.local_read_counts()));
        }
    }

    /// A warning if this member's recent strong reads were slower than ordinary ones, because they waited for writes.
    pub(super) fn describe_slow_local_reads(&self) -> Option<Finding> {
        let (sampled_at, earlier) = self.local_read_gain.older.or(self.local_read_gain.newer)?;
        let counts = self.replica.local_read_counts();
        let waited = counts.waited.saturating_sub(earlier.waited);
        let without_lease = counts.without_lease.saturating_sub(earlier.without_lease);
        if waited < WAITED_READS_MIN || waited <= without_lease {
            return None;
        }

        let mean = self.mean_strong_read(sampled_at)?;
        let ordinary = self.majority_round_trip() + READ_OVERHEAD;
        if mean <= ordinary {
            return None;
        }

        let name = self.member_name(self.me());
        let message = format!(
            "it is written too often to gain from local reads: strong reads at {name} take {} ms on average, and would take about {} ms",
            mean.as_millis(),
            ordinary.as_millis()
        );
        let advice = "write or renew leases less often, or remove `local_reads` from the file and run `concur apply`";
        Some(Finding::new(Cause::LocalReadsSlow, message).at_node(name).with_advice(advice))
    }

    /// The mean latency of the strong reads that this member's frontends have served since then.
    #[cfg(feature = "serve")]
    fn mean_strong_read(&self, since: Instant) -> Option<Duration> {
        let now = Instant::now();
        let window =
            concur_measure::Window::ending_at(crate::metrics::recorders::measurement_time(now), now.saturating_duration_since(since));
        let traffic = self.request_log.recorder.lock().total(window);

        let total_us: u64 = traffic.regions.iter().map(|region| region.strong_read_total_us).sum();
        let count: u64 = traffic.regions.iter().map(|region| region.strong_read_count()).sum();
        total_us.checked_div(count).map(Duration::from_micros)
    }

    /// A node without frontends measures no requests.
    #[cfg(not(feature = "serve"))]
    fn mean_strong_read(&self, _since: Instant) -> Option<Duration> {
        None
    }

    /// The measured round trip to the nearest majority of the voters.
    fn majority_round_trip(&self) -> Duration {
        let round_trip = |voter| if voter == self.me() { Duration::ZERO } else { self.round_trips.to(self.member_ids.node_id(voter)) };
        let mut round_trips: Vec<Duration> = self.voters().iter().map(round_trip).collect();
        round_trips.sort_unstable();
        round_trips.get(round_trips.len() / 2).copied().unwrap_or_default()
    }
}
