//! Random schedules of Mencius.

use crate::common::Plan;
use concur_decision::mencius::Mencius;

#[test]
fn random_schedules_keep_agreement_and_end_well() {
    Plan { seeds: [150, 3_000], steps: 1_500, one_of: 1_000, rare: &["revocation renewed"] }.check::<Mencius>();
}
