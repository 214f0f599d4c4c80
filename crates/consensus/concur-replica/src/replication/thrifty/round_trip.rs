//! `RoundTripEstimator` measures the round trip to one voter, and detects that the voter has fallen silent.
//!
//! A *probe* is the sender's time, attached to protocol messages. The voter returns it as an *echo* once its records are durable, so the
//! round trip includes the voter's disk, like the response to a proposal.

use concur_base::Time;
use std::collections::VecDeque;
use std::time::Duration;

/// The estimate is the median of this many samples, so two outliers do not move it.
const SAMPLES_MAX: usize = 5;
/// The maximum number of unanswered probes per voter. A further probe replaces the latest one.
pub(super) const PROBES_MAX: usize = 16;
/// Added to every timeout that derives from a round trip, for scheduling delays and the sender's own sync.
pub(super) const TIMEOUT_MARGIN: Duration = Duration::from_millis(5);

/// The recent round trips to one voter, and the probes that it has not answered.
#[derive(Debug, Default)]
pub(super) struct RoundTripEstimator {
    samples: VecDeque<Duration>,
    median: Option<Duration>,
    unanswered_probes: VecDeque<Time>,
    last_probe_at: Option<Time>,
}

impl RoundTripEstimator {
    /// The round trip; `None` before the first echo.
    pub(super) fn estimate(&self) -> Option<Duration> {
        self.median
    }

    /// The round trip, unless a probe has been unanswered for more than two round trips.
    pub(super) fn estimate_if_responsive(&self, now: Time) -> Option<Duration> {
        let silence = self.unanswered_probes.front().map_or(Duration::ZERO, |&sent_at| now.since(sent_at));
        self.median.filter(|&median| silence <= median * 2 + TIMEOUT_MARGIN)
    }

    pub(super) fn is_probe_due(&self, now: Time, interval: Duration) -> bool {
        self.last_probe_at.is_none_or(|sent_at| now.since(sent_at) >= interval)
    }

    /// Records a probe that is sent now, and returns its content.
    pub(super) fn start_probe(&mut self, now: Time) -> u64 {
        self.unanswered_probes.truncate(PROBES_MAX - 1);
        self.unanswered_probes.push_back(now);
        self.last_probe_at = Some(now);
        now.0
    }

    /// Handles an echo, which also settles all earlier probes. Duplicates and echoes of unknown probes are ignored.
    pub(super) fn handle_echo(&mut self, echo: u64, now: Time) {
        let sent_at = Time(echo);
        if !self.unanswered_probes.contains(&sent_at) {
            return;
        }
        self.unanswered_probes.retain(|&other| other > sent_at);
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(now.since(sent_at));
        let mut sorted_samples: Vec<Duration> = self.samples.iter().copied().collect();
        sorted_samples.sort_unstable();
        self.median = Some(sorted_samples[(sorted_samples.len() - 1) / 2]);
    }

    /// Stops waiting for the unanswered probes.
    pub(super) fn cancel_probes(&mut self) {
        self.unanswered_probes.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimates_ms(samples_ms: &[u64]) -> Vec<u128> {
        let mut estimator = RoundTripEstimator::default();
        let sample = |(&sample_ms, second): (&u64, u64)| {
            let probe = estimator.start_probe(Time::from_millis(second * 1000));
            estimator.handle_echo(probe, Time::from_millis(second * 1000 + sample_ms));
            estimator.estimate().unwrap_or_default().as_millis()
        };
        samples_ms.iter().zip(0..).map(sample).collect()
    }

    #[test]
    fn estimate_ignores_two_outliers_and_follows_the_third() {
        assert_eq!(estimates_ms(&[20, 20, 20, 90, 90, 90]), [20, 20, 20, 20, 20, 90]);
    }

    #[test]
    fn voter_is_silent_from_two_round_trips_until_its_next_echo() {
        let (mut estimator, at) = (RoundTripEstimator::default(), Time::from_millis);
        let probe = estimator.start_probe(at(0));
        estimator.handle_echo(probe, at(20));
        estimator.start_probe(at(100));
        assert!(estimator.estimate_if_responsive(at(145)).is_some() && estimator.estimate_if_responsive(at(146)).is_none());
        estimator.handle_echo(probe, at(150));
        assert_eq!(estimator.estimate_if_responsive(at(150)), None, "a duplicate proves nothing");
        let probe = estimator.start_probe(at(200));
        estimator.handle_echo(probe, at(220));
        assert_eq!(estimator.estimate_if_responsive(at(900)), Some(Duration::from_millis(20)));
    }
}
