//! `Stalls` adds up the recent periods in which a voter had no leader that could commit.
//!
//! A link that flaps or loses packets stops a group again and again, but rarely for the whole wait of a [tie](super::tie_break). The stalls
//! therefore count together, until the group has worked for a while.

use concur_base::Time;
use std::time::Duration;

/// Earlier stalls are forgotten after this many election timeouts without one.
const MEMORY_ELECTIONS: u32 = 10;
/// Earlier stalls count once the present one is this long. By then its node has noticed if it has lost the arbiter too.
const REPORTED_ELECTIONS_MIN: f64 = 1.5;

#[derive(Debug, Default)]
pub(super) struct Stalls {
    earlier_length: Duration,
    /// The start of the latest stall, and its last observation.
    latest: Option<(Time, Time)>,
}

impl Stalls {
    /// Records since when the voter has had no leader. Returns the length of the earlier stalls if this is one too, and otherwise zero.
    pub(super) fn observe(&mut self, leaderless_since: Time, election: Duration, now: Time) -> Duration {
        let present_length = now.since(leaderless_since);
        if present_length < election {
            return Duration::ZERO;
        }

        if let Some((start, end)) = self.latest.filter(|&(start, _)| start != leaderless_since) {
            let is_recent = leaderless_since.since(end) < election * MEMORY_ELECTIONS;
            // A voter can learn of a contact late, so the two stalls may overlap.
            let length = end.min(leaderless_since).since(start);
            self.earlier_length = if is_recent { self.earlier_length.saturating_add(length) } else { Duration::ZERO };
        }
        self.latest = Some((leaderless_since, now));
        if present_length >= election.mul_f64(REPORTED_ELECTIONS_MIN) { self.earlier_length } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(stalls: &mut Stalls, since_s: u64, now_s: u64) -> u64 {
        let time = |seconds| Time(0) + Duration::from_secs(seconds);
        stalls.observe(time(since_s), Duration::from_secs(1), time(now_s)).as_secs()
    }

    #[test]
    fn recent_stalls_count_only_during_another() {
        let mut stalls = Stalls::default();
        assert_eq!(observe(&mut stalls, 0, 2), 0);
        assert_eq!(observe(&mut stalls, 3, 3), 0);
        assert_eq!(observe(&mut stalls, 5, 6), 0, "this stall has only begun");
        assert_eq!(observe(&mut stalls, 5, 7), 2);
        assert_eq!(observe(&mut stalls, 16, 18), 4);
        assert_eq!(observe(&mut stalls, 28, 30), 0, "ten quiet election timeouts have passed");
    }
}
