//! Checks a protocol's cores in [adversarial schedules](crate::adversary).

use super::ConformanceSuite;
use crate::adversary::AdversaryOptions;
use concur_base::{Protocol, Strategy};

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks agreement, validity, reads and ballots in schedules whose faults are aimed at the protocol's milestones. After each schedule
    /// the group must make progress and converge.
    pub fn adversarial_schedules(&self) {
        let schedule_count = super::env_number("CONCUR_EXAM_SCHEDULES").unwrap_or(self.schedules);
        for number in 0..schedule_count {
            self.run_adversarial_schedule(number);
        }
        println!("{}: {schedule_count} adversarial schedules", P::TRAITS.name);
    }

    pub(super) fn run_adversarial_schedule(&self, number: u64) {
        if let Err(failure) = self.adversary_options().run(number) {
            let command = format!("CONCUR_EXAM_SCHEDULE={number} {}", self.replay_command());
            self.report(&failure, &format!("adversarial schedule {number}, shrunk"), &command);
        }
    }

    pub(super) fn adversary_options(&self) -> AdversaryOptions {
        AdversaryOptions::of_suite(Strategy::of::<P>(), self.tolerates_failures, self.liveness)
    }
}
