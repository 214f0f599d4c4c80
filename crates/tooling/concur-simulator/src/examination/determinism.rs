//! Checks that a seed determines its run, and shows the first event in which two runs differ.

use super::ConformanceSuite;
use crate::checkers::ledger::Violation;
use crate::cluster::trace::Trace;
use crate::diagnosis::Diagnosis;
use crate::run::run_traced;
use crate::schedule::Schedule;
use concur_base::Protocol;

/// The number of adversarial schedules that run twice. Their traces are complete, so they show where a difference begins.
const SCHEDULE_COUNT: u64 = 4;

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks that two runs of the same seed have the same fingerprint.
    pub fn determinism(&self) {
        let command = self.test_command("same_seed_gives_same_trace");
        let adversary = self.adversary_options();
        for number in 0..SCHEDULE_COUNT {
            let ((first, replica_count), (second, _)) = (adversary.trace(number), adversary.trace(number));
            if !first.events().eq(second.events()) {
                self.report(&explain_difference(&first, &second, replica_count), &format!("adversarial schedule {number}"), &command);
            }
        }
        for seed in 20_000_000..20_000_002 {
            let schedule = Schedule::generate(&self.options(Some(3)), seed);
            let ((first_outcome, first), (second_outcome, second)) = (run_traced(&schedule), run_traced(&schedule));
            if first_outcome.fingerprint != second_outcome.fingerprint {
                self.report(&explain_difference(&first, &second, schedule.machine_count()), &format!("seed {seed}"), &command);
            }
        }
    }
}

/// The common events of two runs, followed by the first different event of each.
fn explain_difference(first: &Trace, second: &Trace, replica_count: usize) -> Diagnosis {
    let common_count = first.events().zip(second.events()).take_while(|(a, b)| a == b).count();
    let mut trace = first.prefix(common_count);
    for (name, run) in [("one run continues with", first), ("the other continues with", second)] {
        if let Some(event) = run.events().nth(common_count) {
            trace.push_global(event.at, name.to_owned());
            trace.push(event.clone());
        }
    }
    Diagnosis::with_trace(Violation::new("determinism", "two runs of one seed differ"), &trace, replica_count, &[])
}
