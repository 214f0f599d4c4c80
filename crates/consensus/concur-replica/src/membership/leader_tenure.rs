//! Leader tenures as observed by this replica, and the hold-down period before a transfer to a preferred voter.

use super::backoff::Backoff;
use concur_base::{ReplicaId, Time};
use std::time::Duration;

/// This replica's record of recent leaders. A restart resets it.
#[derive(Debug)]
pub(crate) struct LeaderTenure {
    /// When this replica started.
    started_at: Time,
    /// The last known leader, and the start of its tenure.
    leader: Option<(ReplicaId, Time)>,
    /// Whether an operator chose this replica, and it has led ever since.
    pub(crate) is_chosen_by_operator: bool,
    /// The voter that is ready to take over, and since when.
    ready_successor: Option<(ReplicaId, Time)>,
    /// Grows with each short tenure.
    backoff: Backoff,
}

impl LeaderTenure {
    pub(crate) fn new(started_at: Time) -> Self {
        Self { started_at, leader: None, is_chosen_by_operator: false, ready_successor: None, backoff: Backoff::default() }
    }

    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        self.leader.map(|(leader, _)| leader)
    }

    /// Records a new or unknown leader. If a preferred leader failed, the length of its tenure determines the next hold-down period.
    pub(crate) fn record_change(&mut self, leader: Option<ReplicaId>, has_failed: bool, hold_down: Duration, now: Time) {
        if let Some((_, elected_at)) = self.leader.filter(|_| has_failed) {
            self.backoff.record_failure(self.backoff.is_early(now.since(elected_at), hold_down));
        }
        (self.leader, self.is_chosen_by_operator, self.ready_successor) = (leader.map(|leader| (leader, now)), false, None);
    }

    /// Records which voter, if any, is ready to take over. Returns it, with the time since which it has been ready.
    pub(crate) fn ready_successor(&mut self, successor: Option<ReplicaId>, now: Time) -> Option<(ReplicaId, Time)> {
        if self.ready_successor.map(|(ready_voter, _)| ready_voter) != successor {
            self.ready_successor = successor.map(|successor| (successor, now));
        }
        self.ready_successor
    }

    /// How long a voter must have been ready before leadership is transferred to it. The period is short for a leader elected right after
    /// its own start, because the whole group has just started.
    pub(crate) fn hold_down(&self, hold_down: Duration, election_timeout: Duration) -> Duration {
        let is_elected_at_startup = self.leader.is_some_and(|(_, elected_at)| elected_at.since(self.started_at) < hold_down);
        if is_elected_at_startup && !self.backoff.has_doubled() { election_timeout.min(hold_down) } else { self.backoff.period(hold_down) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLD_DOWN: Duration = Duration::from_secs(10);
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
    const PREFERRED_VOTER: ReplicaId = ReplicaId(0);
    const OTHER_VOTER: ReplicaId = ReplicaId(1);

    /// The hold-down period after the preferred leader had these tenures.
    fn hold_down_after(tenures_s: &[u64]) -> Duration {
        let (mut tenure, mut now) = (LeaderTenure::new(Time(0)), Time(0) + HOLD_DOWN * 2);
        for &tenure_s in tenures_s {
            tenure.record_change(Some(PREFERRED_VOTER), false, HOLD_DOWN, now);
            now = now + Duration::from_secs(tenure_s);
            tenure.record_change(Some(OTHER_VOTER), true, HOLD_DOWN, now);
            now = now + HOLD_DOWN;
        }
        tenure.hold_down(HOLD_DOWN, ELECTION_TIMEOUT)
    }

    #[test]
    fn hold_down_doubles_after_each_short_tenure_up_to_a_limit() {
        let periods = [&[][..], &[1], &[99], &[1, 1], &[1, 1, 1], &[1; 5], &[1; 50]].map(|tenures| hold_down_after(tenures).as_secs());
        assert_eq!(periods, [10, 20, 20, 40, 80, 320, 320]);
    }

    #[test]
    fn long_tenure_resets_hold_down() {
        assert_eq!(hold_down_after(&[1, 1, 400]), HOLD_DOWN);
        assert_eq!(hold_down_after(&[1, 1, 399]), HOLD_DOWN * 8);
        assert_eq!(hold_down_after(&[100]), HOLD_DOWN);
    }

    #[test]
    fn hold_down_is_short_during_group_startup() {
        let mut tenure = LeaderTenure::new(Time(0));
        tenure.record_change(Some(OTHER_VOTER), false, HOLD_DOWN, Time(0) + ELECTION_TIMEOUT);
        assert_eq!(tenure.hold_down(HOLD_DOWN, ELECTION_TIMEOUT), ELECTION_TIMEOUT);
        // The preferred leader took over and failed immediately.
        tenure.record_change(Some(PREFERRED_VOTER), false, HOLD_DOWN, Time(0) + ELECTION_TIMEOUT * 2);
        tenure.record_change(Some(OTHER_VOTER), true, HOLD_DOWN, Time(0) + ELECTION_TIMEOUT * 3);
        assert_eq!(tenure.hold_down(HOLD_DOWN, ELECTION_TIMEOUT), HOLD_DOWN * 2);
    }
}
