//! Random schedules of Fast Paxos.

use crate::common::SchedulePlan;
use concur_decision::fastpaxos::FastPaxos;

#[test]
fn random_schedules_are_safe_and_live() {
    SchedulePlan {
        seed_counts: [600, 3_000],
        step_count: 600,
        coverage_divisor: 1_000,
        rare_transitions: &["fast round closed for reconfiguration"],
    }
    .check::<FastPaxos>();
}
