//! Random schedules of Mencius.

use crate::common::SchedulePlan;
use concur_decision::mencius::Mencius;

#[test]
fn random_schedules_are_safe_and_live() {
    SchedulePlan { seed_counts: [150, 3_000], step_count: 1_500, coverage_divisor: 1_000, rare_transitions: &["revocation renewed"] }
        .check::<Mencius>();
}
