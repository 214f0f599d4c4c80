//! `TickPace` determines how often a group ticks. A tick runs the group's background tasks, trims
//! its memory and refreshes its status.
//!
//! A sleeping replica still steps once per election timeout. A tick costs more than such a step,
//! and finds nothing to do after it, so most of those visits omit the tick. Waking the thread costs
//! more still, so those visits wait for the driver's next tick.

use super::group::{TICK_INTERVAL, next_tick};
use concur_base::Time;
use std::time::Duration;

const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest interval between the ticks of a dormant group.
const DORMANT_TICK_INTERVAL: Duration = Duration::from_secs(4);

/// What has happened in a group since its last tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TickPace {
    /// It has had an event or a step while awake, or it has background work.
    Busy,
    /// It is awake, but has not stepped.
    Idle,
    /// It has slept, but it waits for a wake or measures the time to a deadline.
    Asleep,
    /// It has only slept.
    Dormant,
}

impl TickPace {
    /// From when any visit is a tick. `next_tick_at` is the driver's first tick after the group's last one.
    pub(super) fn earliest(self, next_tick_at: Time) -> Time {
        match self {
            Self::Busy | Self::Idle | Self::Asleep => next_tick_at,
            Self::Dormant => next_tick_at + (DORMANT_TICK_INTERVAL - TICK_INTERVAL),
        }
    }

    /// When the group requests a visit, for its tick or for its replica's next step.
    pub(super) fn next_visit(self, next_tick_at: Time, step_at: Time) -> Time {
        let visit_at = self.latest(next_tick_at).min(step_at);
        if self == Self::Dormant { next_tick(visit_at - Duration::from_nanos(1)) } else { visit_at }
    }

    /// When the group's tick is overdue. A sleeping one waits for its replica's next step, so that one visit serves both.
    fn latest(self, next_tick_at: Time) -> Time {
        let patience = match self {
            Self::Busy => Duration::ZERO,
            Self::Idle => IDLE_TICK_INTERVAL - TICK_INTERVAL,
            Self::Asleep => IDLE_TICK_INTERVAL * 2 - TICK_INTERVAL,
            Self::Dormant => IDLE_TICK_INTERVAL,
        };
        self.earliest(next_tick_at) + patience
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// The interval between a sleeping replica's steps, under the default timeouts.
    const STEP_INTERVAL: Duration = Duration::from_millis(1050);
    const RUN_TIME: Duration = Duration::from_secs(42);

    #[derive(Debug, Default, PartialEq, Eq)]
    struct Counts {
        visits: u32,
        ticks: u32,
    }

    /// Drives a group that has just ticked, and whose replica steps at this interval.
    fn count(pace: TickPace, step_interval: Duration) -> Counts {
        let mut counts = Counts::default();
        let mut next_tick_at = next_tick(Time(0));
        let mut step_at = Time(0) + step_interval;
        loop {
            let now = step_at.min(pace.latest(next_tick_at));
            if now > Time(0) + RUN_TIME {
                return counts;
            }

            counts.visits += 1;
            if now == step_at {
                step_at = now + step_interval;
            }
            if now >= pace.earliest(next_tick_at) {
                counts.ticks += 1;
                next_tick_at = next_tick(now);
            }
        }
    }

    #[test]
    fn dormant_group_ticks_at_every_fourth_step_and_requests_no_visit() {
        assert_eq!(count(TickPace::Asleep, STEP_INTERVAL), Counts { visits: 40, ticks: 40 });
        assert_eq!(count(TickPace::Dormant, STEP_INTERVAL), Counts { visits: 40, ticks: 10 });
    }

    #[test]
    fn dormant_groups_share_their_visits() {
        let step_times = (1..=200).map(|group| Time(0) + Duration::from_millis(5 * group));
        let visit_times = |pace: TickPace| BTreeSet::from_iter(step_times.clone().map(|at| pace.next_visit(next_tick(Time(0)), at)));

        assert_eq!(visit_times(TickPace::Dormant).len(), 10);
        // A lease's deadline must not wait.
        assert_eq!(visit_times(TickPace::Asleep).len(), 200);
    }

    #[test]
    fn group_ticks_even_if_its_replica_never_steps() {
        let ticks = |pace| count(pace, RUN_TIME * 2).ticks;
        assert_eq!(ticks(TickPace::Busy), 420);
        assert_eq!(ticks(TickPace::Idle), 42);
        assert_eq!(ticks(TickPace::Asleep), 21);
        assert_eq!(ticks(TickPace::Dormant), 8);
    }
}
