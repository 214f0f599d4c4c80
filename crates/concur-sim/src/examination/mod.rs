//! The conformance suite: the tests that every protocol must pass. A crate gets them with one line.
//!
//! ```ignore
//! concur_sim::check_strategy!(MyProtocol);
//! ```
//!
//! [`check_strategy!`](crate::check_strategy) expands to tests that are named for the property they check. They run the protocol in two
//! ways: as whole replicas under every fault, like `concur check`, and as *cores*, bare instances of the [`Protocol`], which a test can
//! inspect between any two steps. Settings follow the type: `check_strategy!(MyProtocol, seeds = 10_000, liveness = 12)`; see
//! [`ConformanceSuite`].
//!
//! A failure reports the violated invariant, why it matters, and the command that replays it.
//!
//! The suite does not prove a protocol correct: it finds only the defects that its seeds reach.

mod bounded_memory;
mod core_cluster;
mod quorums;
mod restart;
mod timing;
mod wire;

use crate::latency::Topology;
use crate::panic_guard::catch_panic;
use crate::report::Report;
use crate::run::run;
use crate::schedule::{Options, Schedule};
use crate::sweep::{Sweep, SweepConfig, sweep};
use concur_core::{Protocol, QuorumSystem};
use std::marker::PhantomData;
use std::time::Duration;

#[doc(hidden)]
pub use self::{ConformanceSuite as Examination, LoneWrite as Lone};

/// Generates the conformance tests for a protocol. Put `check_strategy!(MyProtocol)` in its own file under `tests/`, or in its own module.
///
/// The settings `seeds`, `liveness` and `latency` may follow in any order; they are methods of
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
        #[ignore = "replays one seed: set CONCUR_EXAM_SEED, and CONCUR_EXAM_REPLICAS if the sweep fixed the number of replicas"]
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
const DEFAULT_SEEDS: u64 = 4;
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
    liveness: u32,
    latency: Option<ClosedForm>,
    protocol: PhantomData<fn() -> P>,
}

impl<P: Protocol> ConformanceSuite<P> {
    /// Creates the suite for a module of a package; `check_strategy!` supplies both names.
    pub fn new(package: &'static str, module: &'static str) -> Self {
        Self { package, module, seeds: DEFAULT_SEEDS, liveness: DEFAULT_LIVENESS_ELECTIONS, latency: None, protocol: PhantomData }
    }

    /// Sets the total number of seeds that run with all faults. The minimum is 4, one for each group size. The environment variable
    /// `CONCUR_EXAM_SEEDS` overrides it.
    pub fn seeds(self, seeds: u64) -> Self {
        Self { seeds, ..self }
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
            let result = self.run_sweep(&Options { replicas, ..Options::of::<P>() }, first_seed, seeds);
            uncovered_transitions.retain(|name| !result.coverage.met.contains_key(name));
            total_seeds += seeds;
        }
        println!("{}: {total_seeds} seeds, and {} transitions", P::TRAITS.name, P::TRAITS.transitions.len());
        if !uncovered_transitions.is_empty() {
            self.fail(
                "coverage",
                &format!("{uncovered_transitions:?} of Traits::transitions occurred in none of {total_seeds} seeds"),
                "a code path that no run reaches is untested",
                "raise the number of seeds with check_strategy!(…, seeds = N) or CONCUR_EXAM_SEEDS=N; remove an unreachable transition from the list",
            );
        }
    }

    /// Checks that two runs of the same seed have the same fingerprint.
    pub fn determinism(&self) {
        let options = Options { replicas: Some(3), ..Options::of::<P>() };
        for seed in 20_000_000..20_000_002 {
            let schedule = Schedule::generate(&options, seed);
            if run(&schedule).fingerprint != run(&schedule).fingerprint {
                self.fail(
                    "determinism",
                    &format!("two runs of seed {seed} differ"),
                    rationale("determinism"),
                    "look for use of a clock, hash map iteration, a global or an address; time and randomness must come from the arguments",
                );
            }
        }
    }

    /// Replays one seed. If it fails, shrinks the run and prints its trace.
    pub fn replay(&self) {
        let env_number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
        let Some(seed) = env_number("CONCUR_EXAM_SEED") else { panic!("set CONCUR_EXAM_SEED=N to choose the seed to replay") };
        let options = Options { replicas: env_number("CONCUR_EXAM_REPLICAS").map(|replicas| replicas as usize), ..Options::of::<P>() };
        let report = Report::of_seed(&options, seed);
        println!("{}", report.text);
        assert_eq!(report.exit_code, 0, "{}", report.verdict);
    }

    fn seed_count(&self) -> u64 {
        let env_seeds = std::env::var("CONCUR_EXAM_SEEDS").ok().and_then(|text| text.parse().ok());
        env_seeds.unwrap_or(self.seeds).max(4)
    }

    /// Runs a sweep and panics if a seed fails. It uses one thread, because tests already run in parallel.
    fn run_sweep(&self, options: &Options, first_seed: u64, seeds: u64) -> Sweep {
        let config = SweepConfig { threads: 1, twice_every: 0, failures_max: 1, ..SweepConfig::new(options.clone(), first_seed, seeds) };
        let result = sweep(&config, |_| {});
        if let Some(failure) = result.failures.first() {
            let (seed, replicas_env) =
                (failure.seed, options.replicas.map_or(String::new(), |replicas| format!("CONCUR_EXAM_REPLICAS={replicas} ")));
            let invariant = failure.violation.as_ref().map_or("unknown", |violation| violation.kind);
            self.fail(
                invariant,
                &format!("seed {seed}, after {} valid seeds: {}", result.coverage.seeds.saturating_sub(1), failure.message),
                rationale(invariant),
                &format!(
                    "replay it, shrunk and with a trace:\n    CONCUR_EXAM_SEED={seed} {replicas_env}{}",
                    self.test_command("replay -- --ignored --nocapture")
                ),
            );
        }
        result
    }

    /// Runs one test case, and reports a panic in it as a violation.
    fn run_case(&self, test_name: &str, case_name: &str, body: impl FnOnce()) {
        if let Err(violation) = catch_panic(body) {
            self.fail(
                test_name,
                &format!("{case_name}: {}", violation.message),
                rationale(test_name),
                &format!("the case is deterministic; rerun it with:\n    {}", self.test_command(test_name)),
            );
        }
    }

    /// The command line that runs a test of this suite.
    fn test_command(&self, test_name: &str) -> String {
        let module_prefix = self.module.split_once("::").map_or(String::new(), |(_, module_prefix)| format!("{module_prefix}::"));
        format!("cargo test -p {} {module_prefix}{test_name}", self.package)
    }

    fn fail(&self, invariant: &str, failure: &str, reason: &str, advice: &str) -> ! {
        panic!("{}: {invariant} failed\n  what: {failure}\n  why it matters: {reason}\n  what to do: {advice}\n", P::TRAITS.name)
    }
}

/// Explains in one line why an invariant matters.
fn rationale(invariant: &str) -> &'static str {
    match invariant {
        "agreement" => "replicas that decide differently have diverging histories, which cannot be repaired",
        "order" | "unordered" | "state" => {
            "conflicting commands must be applied in the same order everywhere, or replicas diverge permanently"
        }
        "persistence" => "a promise must be durable before it is sent, or a restart revokes it",
        "liveness" | "convergence" => "once all faults are healed, clients must make progress within a bounded number of election timeouts",
        "bounds" => "a queue or log that grows without bound eventually kills the process",
        "two leaders" => "two leaders at one ballot can decide different values",
        "acknowledged" | "linearizability" | "serializability" | "exactly once" | "invented" | "lost" | "read" | "replay" | "reply" => {
            "clients rely on the replies that they receive"
        }
        "configuration" | "refused change" | "sealed" => {
            "a replica that disagrees about the membership, or about when it changed, counts invalid votes"
        }
        "damage" => "a replica must be able to read its own records, or it can never vote again",
        "disturbed" => "a partitioned replica that rejoins must not depose a healthy leader",
        "determinism" => "a failure that cannot be replayed cannot be fixed",
        "panic" => "no input may crash a node: malformed and stale messages must be dropped",
        "restart_from_records_loses_no_state" => "a restarted replica must not contradict its earlier messages",
        "survivors_make_progress_within_the_bound" => "a group must make progress after a failure that its quorums tolerate",
        "encodings_round_trip_and_garbage_is_dropped" => "data from a disk or a link may be truncated, stale or from a non-member",
        _ => "it is part of the contract of concur_core::Protocol",
    }
}
