//! A second kind of state machine: independent counters, with their own workload and checker.

use crate::SHRINK_BUDGET;
use bytes::Bytes;
use concur_base::{ApplyContext, Corrupt, Footprint, Level, Rng, StateMachine, Wire};
use concur_simulator::kind::{Checker, GeneratedOperation, History, Kind, Machine, OpId, OperationMix, Ordering, ReadQuery, Workload};
use concur_simulator::{Group, Operation, OperationKind, Options, Simulator, SweepConfig, Verdict, Violation};
use std::collections::BTreeMap;

/// A deliberate mistake in the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    /// Every replica makes the same mistake, so only the kind's checker can find it.
    WrapsAround,
    /// Loading a stored state loses the counters, so replicas diverge.
    LosesStateOnLoad,
}

/// A request: the counter, the amount to add, and the client, operation and attempt that make its bytes unique.
type Request = (u8, u64, (u64, u64, u64));

fn encode(id: OpId, attempt: u32, counter: u8, amount: u64) -> Bytes {
    let request: Request = (counter, amount, (id.client.into(), id.number.into(), attempt.into()));
    request.to_bytes()
}

fn decode(request: &[u8]) -> (u8, u64) {
    let (counter, amount, _) = Request::from_bytes(&Bytes::copy_from_slice(request)).expect("the workload encoded this request");
    (counter, amount)
}

fn key(counter: u8) -> Bytes {
    // These keys sort after the simulator's own entries in the stored state; the store's sort before them.
    Bytes::copy_from_slice(&[b'x', counter])
}

/// The state machine. A command adds to one counter and replies with the sum.
struct Counters {
    sums: BTreeMap<u8, u64>,
    defect: Option<Defect>,
}

impl StateMachine for Counters {
    fn footprint(&self, command: &[u8]) -> Footprint {
        Footprint::write(key(decode(command).0))
    }

    fn apply(&mut self, command: &Bytes, _at: &ApplyContext) -> Bytes {
        let (counter, amount) = decode(command);
        let sum = self.sums.entry(counter).or_default();
        *sum += amount;
        if self.defect == Some(Defect::WrapsAround) {
            *sum %= 256;
        }
        sum.to_bytes()
    }

    fn query(&self, query: &[u8]) -> Bytes {
        self.sums.get(&decode(query).0).copied().unwrap_or_default().to_bytes()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(self.sums.iter().map(|(&counter, sum)| (key(counter), sum.to_bytes())))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.sums = entries.map(|(key, sum)| Ok((key[1], u64::from_bytes(&sum)?))).collect::<Result<_, Corrupt>>()?;
        if self.defect == Some(Defect::LosesStateOnLoad) {
            self.sums.clear();
        }
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.sums.iter().fold(0, |hash, (&counter, sum)| hash.wrapping_mul(1_000_003) ^ sum << 8 ^ u64::from(counter))
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

struct CountersKind(Option<Defect>);

impl Kind for CountersKind {
    fn name(&self) -> &'static str {
        "counters"
    }

    fn machine(&self, _group: &Group) -> Box<dyn Machine> {
        Box::new(Counters { sums: BTreeMap::new(), defect: self.0 })
    }

    fn key(&self, number: u8) -> Bytes {
        key(number)
    }

    fn generate_operation(&self, rng: &mut Rng, mix: &OperationMix) -> GeneratedOperation {
        let kind = if rng.below(100) < mix.write_percent { OperationKind::Put } else { OperationKind::Get };
        GeneratedOperation { kind, key: rng.below(mix.key_count.into()) as u8, padding: 0 }
    }

    fn workload(&self, _group: &Group) -> Box<dyn Workload> {
        Box::new(AdditionWorkload)
    }

    fn checker(&self, _group: &Group) -> Box<dyn Checker> {
        Box::new(SumChecker)
    }
}

struct AdditionWorkload;

impl Workload for AdditionWorkload {
    fn command(&mut self, id: OpId, operation: &Operation, rng: &mut Rng) -> Bytes {
        encode(id, 0, operation.key, rng.between(1, 200))
    }

    fn query(&self, id: OpId, attempt: u32, operation: &Operation, _rng: &mut Rng) -> ReadQuery {
        ReadQuery { query: encode(id, attempt, operation.key, 0), footprint: Footprint::read(key(operation.key)) }
    }
}

/// Checks that each reply is a sum that its counter had, and that no strong operation sees a smaller sum than an operation that completed
/// before it began.
struct SumChecker;

impl Checker for SumChecker {
    fn check_history(&self, history: &History<'_>) -> Verdict {
        let violation_verdict = |invariant, message: String| Verdict::Violated(Violation::new(invariant, message));
        let mut sums: BTreeMap<u8, Vec<u64>> = BTreeMap::new();
        for command in history.applied_commands() {
            let (counter, amount) = decode(&command.body);
            let sums = sums.entry(counter).or_default();
            let expected = sums.last().unwrap_or(&0) + amount;
            if command.reply != expected.to_bytes() {
                return violation_verdict("sum", format!("{} should have returned {expected}", command.op));
            }
            sums.push(expected);
        }
        let completed_ops = history.entries().filter(|entry| entry.returned_at.is_some());
        let completed_ops: Vec<_> = completed_ops.map(|entry| (entry, u64::from_bytes(&entry.reply).expect("a reply is a sum"))).collect();
        for &(entry, sum) in &completed_ops {
            if sum != 0 && !sums.get(&entry.operation.key).is_some_and(|sums| sums.contains(&sum)) {
                return violation_verdict("sum", format!("{} returned {sum}, which its counter never held", entry.id));
            }
            let mut earlier_ops = completed_ops
                .iter()
                .filter(|(other, _)| other.operation.key == entry.operation.key && other.returned_at < Some(entry.invoked_at));
            if entry.level == Level::Strong
                && let Some((other, larger_sum)) = earlier_ops.find(|&&(_, other_sum)| other_sum > sum)
            {
                return violation_verdict("stale sum", format!("{} returned {sum} after {} had returned {larger_sum}", entry.id, other.id));
            }
        }
        Verdict::Valid
    }
}

fn options(strategy: &str) -> Options {
    Options { replicas: Some(3), ..Options::new(concur_decision::find(strategy).expect("the strategy is registered")) }
}

#[test]
fn counters_pass_under_faults() {
    for (strategy, ordering, groups) in [("raft", Ordering::Total, 2), ("epaxos", Ordering::Total, 1), ("epaxos", Ordering::PerKey, 1)] {
        let options = Options { ordering: Some(ordering), groups, ..options(strategy) };
        let config = SweepConfig { twice_every: 4, ..SweepConfig::new(options, 0, 6) };
        let result = Simulator::new(&CountersKind(None)).sweep(&config, |_| {});
        assert!(result.failures.is_empty(), "{:?}", result.failures);
        assert!(result.completed >= 6 * 100, "{strategy} completed only {} operations", result.completed);
        for counter in ["restarted from records", "state installed", "message lost"] {
            assert!(result.coverage.met.contains_key(counter), "no seed of {strategy} covered: {counter}");
        }
    }
}

#[test]
fn checker_of_a_kind_reports_wrong_replies() {
    let simulator = Simulator::new(&CountersKind(Some(Defect::WrapsAround)));
    let failures = simulator.sweep(&SweepConfig::new(options("raft"), 0, 1), |_| {}).failures;
    assert_eq!(failures.iter().map(|failure| Some(failure.violation.as_ref()?.kind)).collect::<Vec<_>>(), [Some("sum")]);
    assert_eq!(failures[0].replay, "Simulator::check of counters, with the flags --strategy raft --seed 0 --replicas 3");
}

#[test]
fn failing_run_of_a_kind_shrinks() {
    let simulator = Simulator::new(&CountersKind(Some(Defect::WrapsAround)));
    let schedule = simulator.generate(&Options { faults: Vec::new(), ..options("raft") }, 0);
    let shrink_result = simulator.shrink_within(&schedule, SHRINK_BUDGET).expect("the run fails");
    assert!(
        matches!(&shrink_result.outcome.verdict, Verdict::Violated(violation) if violation.kind == "sum"),
        "{:?}",
        shrink_result.outcome.verdict
    );
    assert!(shrink_result.schedule.operation_count() < schedule.operation_count() / 4, "{}", shrink_result.schedule);
}

#[test]
fn simulator_reports_diverging_replicas_of_any_kind() {
    let config = SweepConfig { failures_max: 1, threads: 1, ..SweepConfig::new(options("raft"), 0, 6) };
    let failures = Simulator::new(&CountersKind(Some(Defect::LosesStateOnLoad))).sweep(&config, |_| {}).failures;
    let invariant = failures.first().and_then(|failure| failure.violation.as_ref()).map(|violation| violation.kind);
    assert!(matches!(invariant, Some("order" | "state")), "{failures:?}");
}
