//! Random schedules of Fast Paxos.

use crate::common::SchedulePlan;
use concur_decision::fastpaxos::FastPaxos;

#[test]
fn random_schedules_are_safe_and_live() {
    SchedulePlan { seeds: [600, 3_000], steps: 600, coverage_divisor: 1_000, rare_transitions: &["fast round closed for reconfiguration"] }
        .check::<FastPaxos>();
}
