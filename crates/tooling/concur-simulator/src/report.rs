//! The core of `concur check`: runs a sweep or replays a seed, and reports the result as text.

use crate::adversary::{AdversaryOptions, SCHEDULES_PER_SEED};
use crate::checkers::ledger::Violation;
use crate::coverage::{CoverageRow, STORE_TRANSITIONS};
use crate::diagnosis::Diagnosis;
use crate::fault::Fault;
use crate::kind::{Kind, OpId, Ordering, StoreKind};
use crate::outcome::{Outcome, Verdict};
use crate::schedule::{CLIENTS_MAX, Options, Schedule};
use crate::shrink::{DEFAULT_SHRINK_BUDGET, ShrinkBudget, ShrinkResult};
use crate::simulator::Simulator;
use crate::sweep::{Failure, Progress, Sweep, SweepConfig, sweep_with};
use std::fmt::Write;

/// The most lines of a trace that are printed.
pub const TRACE_LINES_MAX: usize = 160;

/// The most seeds that a report names besides the one that it explains.
const OTHER_SEEDS_MAX: usize = 3;

/// The explanation of a seed's failure, which each mode derives in its own way.
#[derive(Debug)]
pub struct Explanation {
    /// One line that names the run, and says how far it was shrunk.
    pub case: String,
    /// The violation and its events.
    pub diagnosis: Diagnosis,
    /// The run and a longer trace, which only a replay prints.
    pub details: String,
}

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
    /// Runs a sweep and reports the result. If a seed fails, the text explains the first failure on one screen.
    pub fn of(config: &SweepConfig, progress: impl FnMut(Progress)) -> Self {
        Simulator::STORE.report(config, progress)
    }

    /// Runs one seed and reports the result. A failure has a longer trace than in a sweep.
    pub fn of_seed(options: &Options, seed: u64) -> Self {
        Simulator::STORE.report_seed(options, seed)
    }
}

/// Reports a sweep that has a failure on one screen, which explains the first.
pub fn report_failure(options: &Options, sweep: Sweep, explanation: &Explanation) -> Report {
    let (first, others) = sweep.failures.split_first().expect("the sweep has a failure");
    let mut text = explanation.diagnosis.render(options.strategy.traits.name, &explanation.case, &first.replay);
    if !others.is_empty() {
        let seeds: Vec<String> = others.iter().take(OTHER_SEEDS_MAX).map(|failure| failure.seed.to_string()).collect();
        let _ = writeln!(text, "{} of {} seeds failed, such as {}", sweep.failures.len(), sweep.coverage.seeds, seeds.join(", "));
    }
    conclude_report(sweep, false, text)
}

/// Like [`report_failure`], for the replay of one seed. Its `text` and a longer trace precede the screen.
pub fn report_replayed_failure(options: &Options, sweep: Sweep, explanation: &Explanation, text: &str) -> Report {
    let report = report_failure(options, sweep, explanation);
    Report { text: format!("{text}\n{}\n{}", explanation.details, report.text), ..report }
}

/// Ends the text of a sweep's report with its verdict.
pub fn conclude_report(sweep: Sweep, lacks_coverage: bool, mut text: String) -> Report {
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
    Report { sweep, exit_code, verdict, text }
}

impl Simulator<'_> {
    /// Like [`Report::of`], for this simulator's kind of state machine.
    pub fn report(&self, config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
        let sweep = self.sweep_with_adversary(config, progress);
        let options = &config.options;
        if let Some(failure) = sweep.failures.first() {
            let explanation = self.explain_failure(options, failure, config.shrink_budget);
            return report_failure(options, sweep, &explanation);
        }

        let mut text = String::new();
        let mut rows = sweep.coverage.lines(&options.strategy, &options.faults);
        if self.kind.name() != StoreKind.name() {
            rows.retain(|row| !STORE_TRANSITIONS.contains(&row.name));
        }
        let lacks_coverage = write_coverage(&mut text, &sweep, rows.iter().map(|row| (row.name, row.least)));
        write_totals(&mut text, config, &sweep);
        conclude_report(sweep, lacks_coverage, text)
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
        let Some(failure) = sweep.failures.first() else { return conclude_report(sweep, false, text) };
        let explanation = self.explain_failure(options, failure, DEFAULT_SHRINK_BUDGET);
        report_replayed_failure(options, sweep, &explanation, &text)
    }

    /// Shrinks the run of a failed seed, and explains its failure.
    fn explain_failure(&self, options: &Options, failure: &Failure, budget: ShrinkBudget) -> Explanation {
        let seed = failure.seed;
        let schedule = self.generate(options, seed);
        if let Some(ShrinkResult { schedule, outcome, trace, runs }) = self.shrink_within(&schedule, budget) {
            let violation = failure.violation_in(outcome.verdict);
            let operations = named_operations(&schedule, &violation.message).into_iter();
            let (fault_count, operation_count) = (schedule.episodes.len(), schedule.operation_count());
            let diagram = trace.render_diagram(schedule.machine_count(), TRACE_LINES_MAX);
            return Explanation {
                case: format!("seed {seed}, shrunk in {runs} runs to {fault_count} faults and {operation_count} operations"),
                details: format!("the shrunk run:\n{schedule}\n{diagram}{violation}\n"),
                diagnosis: Diagnosis::with_items(violation, &trace, schedule.machine_count(), operations),
            };
        }

        if let Some(mut diagnosis) = self.find_adversarial_failure(options, seed) {
            // The hint about a stopped replica applies only to the conformance suite.
            diagnosis.has_stopped_replica = false;
            let case = format!("an adversarial schedule of seed {seed}, shrunk; no replay page shows it");
            return Explanation { case, details: diagnosis.full_diagram(), diagnosis };
        }

        // The run does not fail again, so it is not deterministic.
        let (outcome, trace) = self.run_traced(&schedule);
        let diagnosis = Diagnosis::with_trace(failure.violation_in(outcome.verdict), &trace, schedule.machine_count(), &[]);
        Explanation { case: format!("seed {seed}"), diagnosis, details: String::new() }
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

/// Describes the operations of a schedule that a message names.
fn named_operations(schedule: &Schedule, message: &str) -> Vec<String> {
    let words: Vec<&str> = message.split(|character: char| !character.is_alphanumeric() && character != '.').collect();
    let mut descriptions = Vec::new();
    for (group_index, group) in schedule.groups().iter().enumerate() {
        for (client_index, client) in (group_index * CLIENTS_MAX..).zip(&group.clients) {
            for operation in &client.operations {
                let name = OpId { client: client_index as u16, number: operation.number }.to_string();
                if words.contains(&name.as_str()) {
                    descriptions.push(format!("{name} is a {:?} of key {}", operation.act, operation.key));
                }
            }
        }
    }
    descriptions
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
