//! The core of `concur check`: runs a sweep or replays a seed, and reports the result as text.

use crate::adversary::{AdversaryOptions, SCHEDULES_PER_SEED};
use crate::checkers::ledger::Violation;
use crate::coverage::{CoverageRow, STORE_TRANSITIONS};
use crate::diagnosis::Diagnosis;
use crate::fault::Fault;
use crate::kind::{Kind, Ordering, StoreKind};
use crate::outcome::{Outcome, Verdict};
use crate::schedule::Options;
use crate::shrink::{DEFAULT_SHRINK_BUDGET, ShrinkBudget};
use crate::simulator::Simulator;
use crate::sweep::{Failure, Progress, Sweep, SweepConfig, sweep_with};
use std::fmt::Write;

/// The most lines of a trace that are printed.
pub const TRACE_LINES_MAX: usize = 160;

/// The result of a check.
#[derive(Debug, Clone)]
pub struct Report {
    /// The result of the sweep.
    pub sweep: Sweep,
    /// 0 if valid, 1 on a violation or insufficient coverage, 2 if inconclusive.
    pub exit_code: u8,
    /// The verdict as text.
    pub verdict: &'static str,
    /// The full report as text.
    pub text: String,
}

impl Report {
    /// Runs a sweep and reports the result. Shrinks the first failure and includes its trace.
    pub fn of(config: &SweepConfig, progress: impl FnMut(Progress)) -> Self {
        Simulator::STORE.report(config, progress)
    }

    /// Runs one seed and reports the result.
    pub fn of_seed(options: &Options, seed: u64) -> Self {
        Simulator::STORE.report_seed(options, seed)
    }

    /// Ends the text of a sweep's report with its verdict.
    #[doc(hidden)]
    pub fn conclude(sweep: Sweep, lacks_coverage: bool, mut text: String) -> Self {
        let is_violated = sweep.failures.iter().any(|failure| failure.violation.is_some());
        let exit_code = match (is_violated, sweep.failures.is_empty()) {
            (true, _) => 1,
            (false, false) => 2,
            (false, true) => u8::from(lacks_coverage),
        };
        let verdict = match exit_code {
            0 => "valid",
            2 => "unknown: a checker ran out of budget",
            _ if is_violated => "violated",
            _ => "not covered: a required fault or transition occurred too rarely",
        };
        let _ = writeln!(text, "{verdict}");
        Self { sweep, exit_code, verdict, text }
    }
}

impl Simulator<'_> {
    /// Like [`Report::of`], for this simulator's kind of state machine.
    pub fn report(&self, config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
        let sweep = self.sweep_with_adversary(config, progress);
        let mut text = String::new();
        let options = &config.options;
        let mut rows = sweep.coverage.lines(&options.strategy, &options.faults);
        if self.kind.name() != StoreKind.name() {
            rows.retain(|row| !STORE_TRANSITIONS.contains(&row.name));
        }
        let lacks_coverage = write_coverage(&mut text, &sweep, rows.iter().map(|row| (row.name, row.least)));
        write_totals(&mut text, config, &sweep);
        for failure in sweep.failures.iter().skip(1) {
            let _ = writeln!(text, "{}\n  {}", failure.message, failure.replay);
        }
        if let Some(failure) = sweep.failures.first() {
            write_shrunk_failure(*self, &mut text, options, failure, config.shrink_budget);
        }
        Report::conclude(sweep, lacks_coverage, text)
    }

    /// Like [`Report::of_seed`], for this simulator's kind of state machine.
    pub fn report_seed(&self, options: &Options, seed: u64) -> Report {
        let schedule = self.generate(options, seed);
        let (mut outcome, second_outcome) = (self.run_with_adversary(options, seed), self.run(&schedule));
        let mut text = schedule.to_string();
        let (events, duration, fingerprint) = (outcome.events, outcome.lasted, outcome.fingerprint);
        let completed_count = outcome.completed;
        let _ =
            writeln!(text, "{completed_count} operations, {events} events in {duration:?} of virtual time, fingerprint {fingerprint:016x}");
        let _ = writeln!(text, "covered: {}", outcome.met.iter().copied().collect::<Vec<_>>().join(", "));
        if second_outcome.fingerprint != fingerprint {
            outcome.verdict = Verdict::Violated(Violation::new("determinism", "two runs of one seed differ"));
        }
        let mut sweep = Sweep::default();
        sweep.coverage.add(&outcome);
        (sweep.completed, sweep.events, sweep.virtual_time, sweep.fingerprint) = (completed_count, events, duration, fingerprint);
        sweep.failures.extend(Failure::of(seed, outcome.verdict, replay_command(*self, options, seed)));
        let (exit_code, verdict) = match sweep.failures.first().map(|failure| failure.violation.is_some()) {
            None => (0, "valid"),
            Some(true) => (1, "violated"),
            Some(false) => (2, "unknown"),
        };
        if let Some(failure) = sweep.failures.first() {
            write_shrunk_failure(*self, &mut text, options, failure, DEFAULT_SHRINK_BUDGET);
        }
        let _ = writeln!(text, "{verdict}");
        Report { sweep, exit_code, verdict, text }
    }

    /// The sweep of `concur check`, in which each seed also has adversarial schedules.
    pub(crate) fn sweep_with_adversary(&self, config: &SweepConfig, progress: impl FnMut(Progress)) -> Sweep {
        let run_seed = |seed| self.run_with_adversary(&config.options, seed);
        sweep_with(config, &run_seed, &|seed| replay_command(*self, &config.options, seed), progress)
    }

    /// Runs a seed's whole replicas, and then its adversarial schedules.
    fn run_with_adversary(&self, options: &Options, seed: u64) -> Outcome {
        let mut outcome = self.run(&self.generate(options, seed));
        if outcome.verdict == Verdict::Valid
            && let Some(failure) = self.find_adversarial_failure(options, seed)
        {
            outcome.verdict = Verdict::Violated(failure.violation);
        }
        outcome
    }

    /// The first failure among a seed's adversarial schedules. They have their own faults and no state machine, so they are left out of
    /// a check of selected faults or of another machine.
    fn find_adversarial_failure(&self, options: &Options, seed: u64) -> Option<Diagnosis> {
        let has_all_faults = Fault::ALL.iter().all(|fault| options.faults.contains(fault));
        if !has_all_faults || self.kind.name() != StoreKind.name() {
            return None;
        }
        let adversary = AdversaryOptions::of_check(options);
        let first = seed.wrapping_mul(SCHEDULES_PER_SEED);
        (0..SCHEDULES_PER_SEED).find_map(|offset| adversary.run(first + offset).err())
    }
}

/// Writes how many seeds covered each name. Returns whether that is fewer than required for any.
pub fn write_coverage(text: &mut String, sweep: &Sweep, required: impl Iterator<Item = (&'static str, u64)>) -> bool {
    let row = |(name, least)| CoverageRow { name, seeds: sweep.coverage.met.get(name).copied().unwrap_or(0), least };
    let rows: Vec<_> = required.map(row).collect();
    let _ = writeln!(text, "coverage: in how many of {} seeds", sweep.coverage.seeds);
    text.extend(rows.iter().map(|row| format!("{row}\n")));
    rows.iter().any(|row| row.seeds < row.least)
}

/// Writes the size and the speed of a sweep.
pub fn write_totals(text: &mut String, config: &SweepConfig, sweep: &Sweep) {
    let options = &config.options;
    let replicas = options.replicas.map_or("3 to 7".to_owned(), |n| n.to_string());
    let group_suffix = if options.groups > 1 { format!(" in {} groups", options.groups) } else { String::new() };
    let _ = writeln!(
        text,
        "{}: {} seeds of {replicas} replicas{group_suffix}, {} operations, {} events, {:.0} h of virtual time, {} failures",
        options.strategy.traits.name,
        sweep.coverage.seeds,
        sweep.completed,
        sweep.events,
        sweep.virtual_time.as_secs_f64() / 3600.0,
        sweep.failures.len()
    );
    let _ = writeln!(
        text,
        "{:.1?}, {:.0} seeds/s on {} threads, fingerprint {:016x}",
        sweep.took,
        sweep.rate(),
        config.threads,
        sweep.fingerprint
    );
}

/// Writes each failure with the command that replays it.
pub fn write_failures(text: &mut String, sweep: &Sweep) {
    for failure in &sweep.failures {
        let _ = writeln!(text, "seed {}: {}\n  {}", failure.seed, failure.message, failure.replay);
    }
}

/// The command that replays a seed. The CLI knows only the store and registered protocols; the crate of any other protocol or kind calls
/// [`check`](fn@crate::check) or [`Simulator::check`].
pub(crate) fn replay_command(simulator: Simulator<'_>, options: &Options, seed: u64) -> String {
    let (name, kind) = (options.strategy.traits.name, simulator.kind.name());
    let command = match concur_decision::find(name) {
        _ if kind != StoreKind.name() => format!("Simulator::check of {kind}, with the flags --strategy {name} --seed {seed}"),
        Some(_) => format!("concur check --strategy {name} --seed {seed}"),
        None => format!("concur_sim::check of {name}, with the flags --seed {seed}"),
    };
    command + &option_flags(options)
}

/// The flags that select the options other than the strategy, each after a space.
pub fn option_flags(options: &Options) -> String {
    let mut line = String::new();
    if let Some(replicas) = options.replicas {
        let _ = write!(line, " --replicas {replicas}");
    }
    if options.groups > 1 {
        let _ = write!(line, " --groups {}", options.groups);
    }
    match options.ordering {
        Some(Ordering::Total) => line += " --order total",
        Some(Ordering::PerKey) => line += " --order per-key",
        None => {}
    }
    if options.faults.len() < Fault::ALL.len() {
        let names: Vec<&str> = options.faults.iter().map(|fault| fault.name()).collect();
        let _ = write!(line, " --faults {}", if names.is_empty() { "none".to_owned() } else { names.join(",") });
    }
    line
}

/// Shrinks a failure and writes its schedule and trace.
fn write_shrunk_failure(simulator: Simulator<'_>, text: &mut String, options: &Options, failure: &Failure, budget: ShrinkBudget) {
    let schedule = simulator.generate(options, failure.seed);
    if let Some(shrink_result) = simulator.shrink_within(&schedule, budget) {
        let _ = writeln!(text, "\nseed {} shrunk in {} runs:\n{}", failure.seed, shrink_result.runs, shrink_result.schedule);
        text.push_str(&shrink_result.trace.render_diagram(shrink_result.schedule.machine_count(), TRACE_LINES_MAX));
        let verdict_text = match &shrink_result.outcome.verdict {
            Verdict::Valid => "valid".to_owned(),
            Verdict::Violated(violation) => violation.to_string(),
            Verdict::Unknown(message) => message.clone(),
        };
        let _ = writeln!(text, "{verdict_text}");
    } else if let Some(adversarial_failure) = simulator.find_adversarial_failure(options, failure.seed) {
        let _ = write!(text, "\nan adversarial schedule of seed {}, shrunk:\n{}", failure.seed, adversarial_failure.diagram);
        let _ = writeln!(text, "A replay page does not show this failure, because the seed's whole replicas have passed.");
    }
    let _ = writeln!(text, "\nseed {}: {}\n  {}", failure.seed, failure.message, failure.replay);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_command_names_the_number_of_groups() {
        let options = Options { replicas: Some(3), groups: 3, ..Options::new(concur_decision::registry()[0]) };
        let name = options.strategy.traits.name;
        assert_eq!(
            replay_command(Simulator::STORE, &options, 7),
            format!("concur check --strategy {name} --seed 7 --replicas 3 --groups 3")
        );
    }
}
