//! The conformance suite: the tests that every protocol must pass. [`check_strategy!`](crate::check_strategy) generates them.

mod bounded_memory;
mod determinism;
mod progress;
mod quorums;
mod restart;
mod schedules;
mod timing;
mod wire;

use crate::checkers::ledger::Violation;
use crate::cluster::trace::Trace;
use crate::core_cluster::{ClusterConfig, CoreCluster};
use crate::diagnosis::{Diagnosis, wrap};
use crate::latency::Topology;
use crate::panic_guard::{catch_panic, own_assertion_text};
use crate::report::Report;
use crate::schedule::{Options, Schedule};
use crate::sweep::{Sweep, SweepConfig, sweep};
use concur_base::{Protocol, QuorumSystem};
use std::marker::PhantomData;
use std::time::Duration;

/// Generates the conformance tests for a protocol. Put `check_strategy!(MyProtocol)` in its own file under `tests/`, or in its own module.
///
/// ```
/// # use concur_simulator as concur_sim;
/// # use concur_decision::raft::Raft as MyProtocol;
/// concur_sim::check_strategy!(MyProtocol, seeds = 10_000, liveness = 12);
/// ```
///
/// Each test is named for the property that it checks. The tests run the protocol in two ways: as whole replicas under every fault, like
/// `concur check`, and as *cores*, bare instances of the [`Protocol`], which a test can inspect and interrupt between any two steps.
///
/// A failure reports the violated rule, why it matters, the command that replays it, and a diagram of the events that led to it.
///
/// The suite does not prove a protocol correct: it finds only the defects that its seeds reach.
///
/// The optional settings `seeds`, `schedules`, `liveness`, `latency` and `tolerates_failures` may follow in any order; they are methods of
/// [`ConformanceSuite`](crate::examination::ConformanceSuite). The seeds are fixed, so the tests run identically everywhere.
#[macro_export]
macro_rules! check_strategy {
    ($protocol:ty $(, $setting:ident = $value:expr)* $(,)?) => {
        fn examination() -> $crate::examination::ConformanceSuite<$protocol> {
            $crate::examination::ConformanceSuite::new(env!("CARGO_PKG_NAME"), module_path!())$(.$setting($value))*
        }

        #[test]
        fn invariants_hold_and_all_transitions_are_covered() {
            examination().invariants();
        }

        #[test]
        fn adversarial_schedules_violate_no_rule() {
            examination().adversarial_schedules();
        }

        #[test]
        fn survivors_make_progress_within_the_bound() {
            examination().liveness_within_its_bound();
        }

        #[test]
        fn restart_from_records_loses_no_state() {
            examination().restarts();
        }

        #[test]
        fn same_seed_gives_same_trace() {
            examination().determinism();
        }

        #[test]
        fn encodings_round_trip_and_garbage_is_dropped() {
            examination().wire();
        }

        #[test]
        fn inspect_reports_consistent_state() {
            examination().inspection();
        }

        #[test]
        fn single_write_latency_matches_closed_form() {
            examination().latencies();
        }

        #[test]
        fn memory_is_bounded_while_a_replica_is_absent() {
            examination().bounded_memory();
        }

        #[test]
        fn required_quorums_intersect() {
            examination().quorums();
        }

        #[test]
        #[ignore = "replays one run with a long trace: use the command that its failure has printed"]
        fn replay() {
            examination().replay();
        }
    };
}

/// The origin of a single uncontended write, and the leader at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoneWrite {
    /// The site of the client.
    pub site: usize,
    /// The site of the leader, if there is one.
    pub leader: Option<usize>,
}

/// A function that computes the latency of a single uncontended write.
pub type ClosedForm = fn(&Topology, &QuorumSystem, LoneWrite) -> Duration;

/// The default number of seeds.
const DEFAULT_SEEDS: u64 = 160;
/// The default number of adversarial schedules.
const DEFAULT_SCHEDULES: u64 = 6_000;
/// The default number of election timeouts within which the surviving replicas must make progress.
const DEFAULT_LIVENESS_ELECTIONS: u32 = 20;
/// The step and the limit for the extra seeds that are run to cover a missing transition.
const COVERAGE_SEARCH: (u64, u64) = (4, 512);

/// The conformance suite for the protocol `P`, with its settings.
#[derive(Debug)]
pub struct ConformanceSuite<P> {
    package: &'static str,
    module: &'static str,
    seeds: u64,
    schedules: u64,
    liveness: u32,
    tolerates_failures: bool,
    latency: Option<ClosedForm>,
    protocol: PhantomData<fn() -> P>,
}

impl<P: Protocol> ConformanceSuite<P> {
    /// Creates the suite for a module of a package; `check_strategy!` supplies both names.
    pub fn new(package: &'static str, module: &'static str) -> Self {
        Self {
            package,
            module,
            seeds: DEFAULT_SEEDS,
            schedules: DEFAULT_SCHEDULES,
            liveness: DEFAULT_LIVENESS_ELECTIONS,
            tolerates_failures: true,
            latency: None,
            protocol: PhantomData,
        }
    }

    /// Sets the total number of seeds that run with all faults. The minimum is 4, one for each group size. The environment variable
    /// `CONCUR_EXAM_SEEDS` overrides it.
    pub fn seeds(self, seeds: u64) -> Self {
        Self { seeds, ..self }
    }

    /// Sets the number of adversarial schedules. The environment variable `CONCUR_EXAM_SCHEDULES` overrides it.
    pub fn schedules(self, schedules: u64) -> Self {
        Self { schedules, ..self }
    }

    /// Declares whether the group is meant to make progress while a replica is down. The default is true. If it is false, replicas still
    /// crash and safety is still checked, but progress is required only once all are back, and no disk is lost.
    pub fn tolerates_failures(self, tolerates_failures: bool) -> Self {
        Self { tolerates_failures, ..self }
    }

    /// Sets the election timeouts within which a write must be applied, both in a new group and after as many replicas as the quorums
    /// tolerate have failed permanently.
    pub fn liveness(self, elections: u32) -> Self {
        Self { liveness: elections, ..self }
    }

    /// Sets the expected latency of a single write when only network delay takes time. Use it if `Traits::delay` does not give the exact
    /// value.
    pub fn latency(self, closed_form: ClosedForm) -> Self {
        Self { latency: Some(closed_form), ..self }
    }

    /// Checks every invariant of the simulator under all faults at once, including reconfigurations and strategy switches. Also checks that
    /// each transition in the traits occurs in some seed, adding seeds up to a limit until it does.
    pub fn invariants(&self) {
        let seeds_per_size = self.seed_count().div_ceil(4);
        let sweeps_by_size = [3, 4, 5, 7].into_iter().zip(0..).map(|(replicas, index)| (Some(replicas), index * 1_000_000, seeds_per_size));
        let coverage_sweeps =
            (0..COVERAGE_SEARCH.1).step_by(COVERAGE_SEARCH.0 as usize).map(|offset| (None, 10_000_000 + offset, COVERAGE_SEARCH.0));
        let mut uncovered_transitions: Vec<&str> = P::TRAITS.transitions.to_vec();
        let mut total_seeds = 0;
        for (replicas, first_seed, seeds) in sweeps_by_size.chain(coverage_sweeps) {
            if replicas.is_none() && uncovered_transitions.is_empty() {
                break;
            }
            let result = self.run_sweep(&self.options(replicas), first_seed, seeds);
            uncovered_transitions.retain(|name| !result.coverage.met.contains_key(name));
            total_seeds += seeds;
        }
        println!("{}: {total_seeds} seeds, and {} transitions", P::TRAITS.name, P::TRAITS.transitions.len());
        if !uncovered_transitions.is_empty() {
            self.fail(
                "coverage",
                &format!("{uncovered_transitions:?} of Traits::transitions occurred in none of {total_seeds} seeds"),
                "a code path that no run reaches is untested",
                "raise the number of seeds with check_strategy!(…, seeds = N), or remove an unreachable transition from the list",
                "invariants_hold_and_all_transitions_are_covered",
            );
        }
    }

    /// Replays the adversarial schedule `CONCUR_EXAM_SCHEDULE`, or the seed `CONCUR_EXAM_SEED`. If it fails, shrinks the run and prints
    /// a longer trace than its test does.
    pub fn replay(&self) {
        if let Some(number) = env_number("CONCUR_EXAM_SCHEDULE") {
            if let Err(failure) = self.adversary_options().run(number) {
                println!("{}", failure.full_diagram());
            }
            return self.run_adversarial_schedule(number);
        }
        let Some(seed) = env_number("CONCUR_EXAM_SEED") else {
            panic!("set CONCUR_EXAM_SEED=N or CONCUR_EXAM_SCHEDULE=N to choose the run to replay")
        };
        let report = Report::of_seed(&self.options(env_number("CONCUR_EXAM_REPLICAS").map(|replicas| replicas as usize)), seed);
        println!("{}", report.text);
        assert_eq!(report.exit_code, 0, "{}", report.verdict);
    }

    fn seed_count(&self) -> u64 {
        env_number("CONCUR_EXAM_SEEDS").unwrap_or(self.seeds).max(4)
    }

    /// The options of the runs of whole replicas.
    fn options(&self, replicas: Option<usize>) -> Options {
        let mut options = Options { replicas, ..Options::of::<P>() };
        options.faults.retain(|fault| self.tolerates_failures || !fault.loses_disk());
        options
    }

    /// How many of a cluster's replicas may be down while it must make progress.
    fn tolerated_failures(&self, cluster: &CoreCluster) -> usize {
        if self.tolerates_failures { cluster.cluster_config.quorums.tolerated_failures() } else { 0 }
    }

    /// Runs a sweep and panics if a seed fails. It uses one thread, because tests already run in parallel.
    fn run_sweep(&self, options: &Options, first_seed: u64, seeds: u64) -> Sweep {
        let config = SweepConfig { threads: 1, twice_every: 0, failures_max: 1, ..SweepConfig::new(options.clone(), first_seed, seeds) };
        let result = sweep(&config, |_| {});
        if let Some(failure) = result.failures.first() {
            let (seed, violation) = (failure.seed, failure.to_violation());
            let failure = Diagnosis::of_schedule(&Schedule::generate(options, seed), violation);
            let replicas_env = options.replicas.map_or(String::new(), |replicas| format!("CONCUR_EXAM_REPLICAS={replicas} "));
            let command = format!("CONCUR_EXAM_SEED={seed} {replicas_env}{}", self.replay_command());
            self.report(&failure, &format!("seed {seed} of whole replicas, shrunk"), &command);
        }
        result
    }

    /// Runs one test case on cores, and panics if it fails.
    fn run_cores<T>(&self, test_name: &str, case_name: &str, config: &ClusterConfig, body: impl Fn(&mut CoreCluster) -> T) -> T {
        config.run(body).unwrap_or_else(|failure| self.report(&failure, case_name, &self.test_command(test_name)))
    }

    /// Runs one test case on whole replicas. A failed assertion of the case violates `rule`; `trace` gives its events and its size.
    fn run_case(&self, test_name: &str, case_name: &str, rule: &'static str, trace: impl FnOnce() -> (Trace, usize), body: impl FnOnce()) {
        if let Err(violation) = catch_panic(body) {
            let violation = match own_assertion_text(&violation.message) {
                Some(text) => Violation::new(rule, text),
                None => violation,
            };
            let (trace, replica_count) = trace();
            let failure = Diagnosis::with_trace(violation, &trace, replica_count, &[]);
            self.report(&failure, case_name, &self.test_command(test_name));
        }
    }

    /// The command line that runs a test of this suite.
    fn test_command(&self, test_name: &str) -> String {
        let module_prefix = self.module.split_once("::").map_or(String::new(), |(_, module_prefix)| format!("{module_prefix}::"));
        format!("cargo test -p {} {module_prefix}{test_name}", self.package)
    }

    fn replay_command(&self) -> String {
        self.test_command("replay -- --ignored --nocapture")
    }

    fn report(&self, failure: &Diagnosis, case_name: &str, command: &str) -> ! {
        panic!("{}", failure.render(P::TRAITS.name, case_name, command))
    }

    /// Reports a failure that belongs to no run, and so has no diagram.
    fn fail(&self, invariant: &str, failure: &str, reason: &str, advice: &str, test_name: &str) -> ! {
        let text = [("what", failure), ("why it matters", reason), ("what to do", advice)].map(|(label, text)| wrap(label, text));
        panic!("{} failed: {invariant}\n{}  replay: {}\n", P::TRAITS.name, text.concat(), self.test_command(test_name))
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}
