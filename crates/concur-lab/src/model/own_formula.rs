//! `OwnFormula` evaluates the latency formula that a protocol states itself, for one placement.

use crate::model::candidate::Candidate;
use crate::model::text::to_ms;
use concur::DecisionMaking;
use concur_base::{IdleWrite, LatencyFormula, QuorumSystem};
use std::cell::RefCell;
use std::time::Duration;

/// The round trip to a lost replica. It is finite, so that a formula can add it without an overflow.
const LOST_ROUND_TRIP: Duration = Duration::from_secs(1 << 32);

pub(crate) struct OwnFormula {
    formula: LatencyFormula,
    quorums: QuorumSystem,
    rtt: Vec<Vec<Duration>>,
}

impl OwnFormula {
    /// The formula of a candidate's protocol in these regions, if it has one. `rtt_ms` is infinite for a lost replica.
    pub(crate) fn new(candidate: &Candidate, replicas: &[usize], rtt_ms: impl Fn(usize, usize) -> f64) -> Option<Self> {
        let formula = formula_of(candidate.strategy)?;
        let quorums = Candidate { replicas: replicas.to_vec(), ..*candidate }.quorum_system();
        let round_trip = |from: usize, to: usize| Duration::try_from_secs_f64(rtt_ms(from, to) / 1e3).unwrap_or(LOST_ROUND_TRIP);
        let row = |from: usize| (0..replicas.len()).map(|to| round_trip(from, to)).collect();
        Some(Self { formula, quorums, rtt: (0..replicas.len()).map(row).collect() })
    }

    /// The latency of a write at a replica. `None` if the formula waits for a lost replica, which the protocol must then bypass.
    pub(crate) fn write_ms(&self, leader: usize, replica: usize) -> Option<f64> {
        let latency = (self.formula)(&IdleWrite::new(&self.quorums, &self.rtt, leader, replica));
        (latency < LOST_ROUND_TRIP / 4).then(|| to_ms(latency))
    }
}

/// A strategy's own formula. Asking the strategy takes longer than evaluating a candidate, so each thread asks once.
pub(crate) fn formula_of(strategy: DecisionMaking) -> Option<LatencyFormula> {
    thread_local! {
        static FORMULAS: RefCell<Vec<(DecisionMaking, Option<LatencyFormula>)>> = const { RefCell::new(Vec::new()) };
    }
    FORMULAS.with_borrow_mut(|formulas| {
        if let Some((_, formula)) = formulas.iter().find(|(known, _)| *known == strategy) {
            return *formula;
        }
        let formula = strategy.0.latency_formula();
        formulas.push((strategy, formula));
        formula
    })
}
