//! Runs many seeds on all cores.

use crate::checkers::ledger::Violation;
use crate::coverage::Coverage;
use crate::outcome::{Outcome, Verdict};
use crate::report::replay_command;
use crate::schedule::Options;
use crate::shrink::{DEFAULT_SHRINK_BUDGET, ShrinkBudget};
use crate::simulator::Simulator;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The parameters of a sweep.
#[derive(Debug, Clone)]
pub struct SweepConfig {
    /// The options for generating each schedule.
    pub options: Options,
    /// The first seed.
    pub first: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The number of threads.
    pub threads: usize,
    /// One seed in this many is run twice and must give the same fingerprint; 0 disables that check.
    pub twice_every: u64,
    /// The sweep stops after this many failures.
    pub failures_max: usize,
    /// The limit for shrinking the first failure of a report. The default is 30 s.
    pub shrink_budget: ShrinkBudget,
}

impl SweepConfig {
    /// A sweep of `seeds` seeds on all cores. It runs one seed in 64 twice, and stops after ten failures.
    pub fn new(options: Options, first: u64, seeds: u64) -> Self {
        let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self { options, first, seeds, threads, twice_every: 64, failures_max: 10, shrink_budget: DEFAULT_SHRINK_BUDGET }
    }
}

/// A seed that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violation; `None` if a checker was inconclusive.
    pub violation: Option<Violation>,
    /// A description of the failure.
    pub message: String,
    /// The command that replays it.
    pub replay: String,
}

/// The result of a sweep.
#[derive(Debug, Clone, Default)]
pub struct Sweep {
    /// The coverage of faults and transitions.
    pub coverage: Coverage,
    /// Seeds that failed, in order.
    pub failures: Vec<Failure>,
    /// The number of completed client operations.
    pub completed: u64,
    /// The number of events.
    pub events: u64,
    /// The total virtual time of all runs.
    pub virtual_time: Duration,
    /// The elapsed real time.
    pub took: Duration,
    /// A hash of all runs, independent of the order in which they ran.
    pub fingerprint: u64,
}

/// The progress of a sweep.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// The number of finished seeds.
    pub done: u64,
    /// The total number of seeds.
    pub seeds: u64,
    /// Failures so far.
    pub failures: u64,
    /// The elapsed real time.
    pub took: Duration,
}

/// Runs the seeds; `progress` is called a few times a second. A seed that violates an invariant is reported in [`Sweep::failures`].
///
/// # Examples
///
/// ```no_run
/// # use concur_simulator as concur_sim;
/// # use concur_decision::raft::Raft as MyProtocol;
/// use concur_sim::{Options, SweepConfig, sweep};
///
/// let result = sweep(&SweepConfig::new(Options::of::<MyProtocol>(), 0, 1_000), |_progress| {});
/// for failure in &result.failures {
///     println!("seed {}: {}\nreplay: {}", failure.seed, failure.message, failure.replay);
/// }
/// ```
pub fn sweep(config: &SweepConfig, progress: impl FnMut(Progress)) -> Sweep {
    Simulator::STORE.sweep(config, progress)
}

impl Simulator<'_> {
    /// Like [`sweep`], for this simulator's kind of state machine.
    pub fn sweep(&self, config: &SweepConfig, progress: impl FnMut(Progress)) -> Sweep {
        let run_seed = |seed| self.run(&self.generate(&config.options, seed));
        sweep_with(config, &run_seed, &|seed| replay_command(*self, &config.options, seed), progress)
    }
}

/// Generates and runs the schedule of a seed.
type SeedRunner<'a> = &'a (dyn Fn(u64) -> Outcome + Sync);
/// Returns the command that replays a seed.
type ReplayCommand<'a> = &'a (dyn Fn(u64) -> String + Sync);

/// Runs the seeds of any family of schedules.
pub fn sweep_with(config: &SweepConfig, run: SeedRunner<'_>, replay: ReplayCommand<'_>, mut progress: impl FnMut(Progress)) -> Sweep {
    let started_at = Instant::now();
    let (next_index, done_count, failure_count) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let should_stop = AtomicBool::new(false);
    let total = Mutex::new(Sweep::default());
    std::thread::scope(|scope| {
        let run_worker = || {
            let mut worker_sweep = Sweep::default();
            while !should_stop.load(Ordering::Relaxed) {
                let index = next_index.fetch_add(1, Ordering::Relaxed);
                if index >= config.seeds {
                    break;
                }
                let failures_before = worker_sweep.failures.len();
                worker_sweep.run_seed(run, replay, config, config.first.wrapping_add(index));
                let new_failures = (worker_sweep.failures.len() - failures_before) as u64;
                let failures = failure_count.fetch_add(new_failures, Ordering::Relaxed) + new_failures;
                if failures >= config.failures_max as u64 {
                    should_stop.store(true, Ordering::Relaxed);
                }
                done_count.fetch_add(1, Ordering::Relaxed);
            }
            total.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).merge(worker_sweep);
        };
        let workers: Vec<_> = (0..config.threads.max(1)).map(|_| scope.spawn(run_worker)).collect();
        while workers.iter().any(|worker| !worker.is_finished()) {
            let (done_count, failures) = (done_count.load(Ordering::Relaxed), failure_count.load(Ordering::Relaxed));
            progress(Progress { done: done_count, seeds: config.seeds, failures, took: started_at.elapsed() });
            std::thread::park_timeout(Duration::from_millis(if done_count < 50 { 20 } else { 200 }));
        }
    });
    let mut sweep = total.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner());
    sweep.took = started_at.elapsed();
    sweep.failures.sort_by_key(|failure| failure.seed);
    sweep
}

impl Sweep {
    fn run_seed(&mut self, run: SeedRunner<'_>, replay: ReplayCommand<'_>, config: &SweepConfig, seed: u64) {
        let outcome = run(seed);
        let runs_twice = config.twice_every > 0 && seed.is_multiple_of(config.twice_every);
        if runs_twice && run(seed).fingerprint != outcome.fingerprint {
            let violation = Violation::new("determinism", "two runs of one seed differ");
            self.failures.extend(Failure::of(seed, Verdict::Violated(violation), replay(seed)));
        }
        self.add(seed, &outcome);
        self.failures.extend(Failure::of(seed, outcome.verdict, replay(seed)));
    }

    fn add(&mut self, seed: u64, outcome: &Outcome) {
        self.coverage.add(outcome);
        self.completed += outcome.completed;
        self.events += outcome.events;
        self.virtual_time += outcome.lasted;
        self.fingerprint = self.fingerprint.wrapping_add(outcome.fingerprint.rotate_left((seed % 64) as u32));
    }

    fn merge(&mut self, other: Sweep) {
        self.coverage.join(&other.coverage);
        self.failures.extend(other.failures);
        self.completed += other.completed;
        self.events += other.events;
        self.virtual_time += other.virtual_time;
        self.fingerprint = self.fingerprint.wrapping_add(other.fingerprint);
    }

    /// Seeds per second.
    pub fn rate(&self) -> f64 {
        self.coverage.seeds as f64 / self.took.as_secs_f64().max(1e-9)
    }
}

impl Failure {
    /// The violation to show for another run of this seed, such as a shrunk one: that run's own, or else this failure's.
    pub fn violation_in(&self, verdict: Verdict) -> Violation {
        match verdict {
            Verdict::Violated(violation) => violation,
            Verdict::Unknown(message) => Violation::new("unknown", message),
            Verdict::Valid => self.to_violation(),
        }
    }

    /// The violation, or one of the kind `unknown` if a checker was inconclusive.
    pub fn to_violation(&self) -> Violation {
        self.violation.clone().unwrap_or_else(|| Violation::new("unknown", &self.message))
    }

    /// The failure for a verdict; `None` if the verdict is valid.
    pub(crate) fn of(seed: u64, verdict: Verdict, replay: String) -> Option<Self> {
        match verdict {
            Verdict::Valid => None,
            Verdict::Violated(violation) => Some(Self { seed, message: violation.to_string(), violation: Some(violation), replay }),
            Verdict::Unknown(message) => Some(Self { seed, message, violation: None, replay }),
        }
    }
}
