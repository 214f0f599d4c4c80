//! `Suite` sweeps, shrinks, records and reports the runs of a mode that follows a [`Script`].

use crate::script::{DISK_FAULTS, Script};
use concur_simulator::{
    Diagnosis, Explanation, Failure, Fault, Observation, ObservationKind, Options, Outcome, Progress, RecordedOutcome, RecordedRun,
    Recorder, Report, Sweep, SweepConfig, TRACE_LINES_MAX, Verdict, conclude_report, option_flags, report_failure, report_replayed_failure,
    sweep_with, write_coverage, write_totals,
};
use std::fmt::Write;

/// A fault of a disk counts as covered even if it finds nothing that it may damage, so a sweep must also cover these effects.
const DISK_SITUATIONS: [&str; 3] = ["torn tail at restart", "damage refused at restart", "lost segment refused at restart"];

pub(crate) struct Suite {
    /// The flag that selects the mode.
    pub(crate) flag: &'static str,
    pub(crate) generate: fn(&Options, u64) -> Script,
    /// Runs a script, and records it if asked to.
    pub(crate) run: fn(&Script, bool) -> ScriptOutcome,
    /// A sweep of at least this many seeds, with all faults, must cover every fault and every situation but the rare ones.
    pub(crate) covering_seeds_min: u64,
    /// Whether its machines have disks, whose faults a sweep must then cover too.
    pub(crate) has_disks: bool,
    pub(crate) continuous_faults: &'static [(Fault, u32)],
    pub(crate) episode_faults: &'static [Fault],
    pub(crate) situations: &'static [&'static str],
    pub(crate) rare_situations: &'static [&'static str],
}

pub(crate) struct ScriptOutcome {
    pub(crate) outcome: Outcome,
    pub(crate) recorder: Option<Box<Recorder>>,
    pub(crate) group_titles: Vec<String>,
}

impl Suite {
    pub(crate) fn run_seed(&self, options: &Options, seed: u64) -> Outcome {
        (self.run)(&(self.generate)(options, seed), false).outcome
    }

    pub(crate) fn sweep(&self, config: &SweepConfig, progress: impl FnMut(Progress)) -> Sweep {
        let replay = |seed| replay_command(self.flag, &config.options, seed);
        sweep_with(config, &|seed| self.run_seed(&config.options, seed), &replay, progress)
    }

    pub(crate) fn report(&self, config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
        let sweep = self.sweep(config, progress);
        if let Some(failure) = sweep.failures.first() {
            let explanation = self.explain_failure(config, failure);
            return report_failure(&config.options, sweep, &explanation);
        }

        let mut text = String::new();
        let has_all_faults = Fault::ALL.iter().all(|fault| config.options.faults.contains(fault));
        let least = u64::from(has_all_faults && sweep.coverage.seeds >= self.covering_seeds_min);
        let faults = self.continuous_faults.iter().map(|(fault, _)| fault).chain(self.episode_faults);
        let of_disks = DISK_FAULTS.map(Fault::name).into_iter().chain(DISK_SITUATIONS).filter(|_| self.has_disks);
        let required = faults.map(|fault| fault.name()).chain(of_disks).chain(self.situations.iter().copied()).map(|name| (name, least));
        let lacks_coverage = write_coverage(&mut text, &sweep, required.chain(self.rare_situations.iter().map(|&name| (name, 0))));
        write_totals(&mut text, config, &sweep);
        conclude_report(sweep, lacks_coverage, text)
    }

    pub(crate) fn report_seed(&self, options: &Options, seed: u64) -> Report {
        let config = SweepConfig { threads: 1, twice_every: 1, ..SweepConfig::new(options.clone(), seed, 1) };
        let sweep = self.sweep(&config, |_| {});
        let script = (self.generate)(options, seed);
        let (_, observations) = self.observe(&script);
        let mut text = format!("{script}{}", render_notes(&observations, usize::MAX));
        let _ = writeln!(text, "covered: {}", sweep.coverage.met.keys().copied().collect::<Vec<_>>().join(", "));

        let Some(failure) = sweep.failures.first() else { return conclude_report(sweep, false, text) };
        let explanation = self.explain_failure(&config, failure);
        report_replayed_failure(options, sweep, &explanation, &text)
    }

    pub(crate) fn record(&self, options: &Options, seed: u64, observe: impl FnMut(Observation)) -> RecordedRun {
        let script = (self.generate)(options, seed);
        let ScriptOutcome { outcome, recorder, group_titles } = (self.run)(&script, true);
        recorder.into_iter().flat_map(|recorder| recorder.observations).for_each(observe);
        let result = RecordedOutcome { is_interrupted: outcome.verdict != Verdict::Valid, outcome };
        let mut run = RecordedRun::new(&script.schedule, result);
        run.description = script.to_string();
        run.group_titles = group_titles;
        run
    }

    /// Shrinks the script of a failed seed, and explains its failure.
    fn explain_failure(&self, config: &SweepConfig, failure: &Failure) -> Explanation {
        let original = (self.generate)(&config.options, failure.seed);
        let run = |script: &Script| (self.run)(script, false).outcome;
        // A run that is not deterministic may not fail again.
        let (script, run_count) = original.clone().shrink(&run, config.shrink_budget).unwrap_or((original, 1));

        let (verdict, observations) = self.observe(&script);
        let violation = failure.violation_in(verdict);
        let (fault_count, turn_count) = (script.schedule.episodes.len(), script.turns.len());
        Explanation {
            case: format!("seed {}, shrunk in {run_count} runs to {fault_count} faults and {turn_count} turns", failure.seed),
            details: format!("the shrunk run:\n{script}{}{violation}\n", render_notes(&observations, TRACE_LINES_MAX)),
            diagnosis: Diagnosis::with_notes(violation, &observations, &script.schedule),
        }
    }

    fn observe(&self, script: &Script) -> (Verdict, Vec<Observation>) {
        let ScriptOutcome { outcome, recorder, .. } = (self.run)(script, true);
        (outcome.verdict, recorder.map(|recorder| recorder.observations).unwrap_or_default())
    }
}

/// The last notes of a run, in full.
fn render_notes(observations: &[Observation], lines_max: usize) -> String {
    let line = |Observation { at, kind, .. }: &Observation| match kind {
        ObservationKind::Note { node, text } => Some(format!("{:>9.4} s  n{node}  {text}\n", at.as_secs_f64())),
        _ => None,
    };
    let lines: Vec<String> = observations.iter().filter_map(line).collect();
    lines[lines.len().saturating_sub(lines_max)..].concat()
}

/// The command that replays a seed of the mode that `flag` selects.
pub(crate) fn replay_command(flag: &str, options: &Options, seed: u64) -> String {
    format!("cargo xtask check {flag} --strategy {} --seed {seed}{}", options.strategy.traits.name, option_flags(options))
}
