//! Adversarial schedules: short runs of cores, in which each fault strikes at a milestone of the protocol.
//!
//! Random faults seldom find the textbook bugs, because those need several failures in a row, each at one exact moment. So a schedule here
//! is a list of *rounds*. A round partitions the group, submits writes, and runs until its milestone: a new leader, a record at some voter,
//! a decision. The node that reached the milestone is the *target*, and the next round usually leaves it outside the only quorum. A few
//! rounds thus leave rival values at minorities, interrupt one recovery with another, or depose a leader that does not know it.
//!
//! The adversary knows no protocol. It sees only [`Inspection`](concur_base::Inspection), the effects, and the routes of messages. `plan`
//! generates the rounds, and `round` plays one. At the end all faults are healed, and the group must make progress and converge.

mod plan;
mod round;

use crate::core_cluster::CoreCluster;
use crate::diagnosis::Diagnosis;
use crate::schedule::Options;
use concur_base::Strategy;
use plan::{Plan, Round};
use round::Adversary;

/// The schedules that belong to each seed of `concur check`. Together they cost about as much as the seed's run of whole replicas.
pub(crate) const SCHEDULES_PER_SEED: u64 = 16;

/// The election timeouts within which a group must recover from a schedule. The bound is generous, because it only detects a stuck group.
const RECOVERY_ELECTIONS: u32 = 200;

/// The messages that all runs may send while a failure is shrunk. A stuck group sends many in each run.
const SHRINK_MESSAGES_MAX: usize = 300_000;

/// The protocol under test, and the groups and failures that its schedules may have.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AdversaryOptions {
    strategy: Strategy,
    /// The number of replicas; `None` leaves it to the schedule.
    replicas: Option<usize>,
    /// Whether the group must make progress while as many replicas are down as its quorums tolerate.
    tolerates_failures: bool,
    recovery_elections: u32,
}

impl AdversaryOptions {
    /// The options for `concur check`. Only its conformance suite can tell whether an outside protocol tolerates failures.
    pub(crate) fn of_check(options: &Options) -> Self {
        let tolerates_failures = concur_decision::find(options.strategy.traits.name).is_some();
        Self { strategy: options.strategy, replicas: options.replicas, tolerates_failures, recovery_elections: RECOVERY_ELECTIONS }
    }

    /// The options for a conformance suite that expects progress within this many election timeouts.
    pub(crate) fn of_suite(strategy: Strategy, tolerates_failures: bool, elections: u32) -> Self {
        Self { strategy, replicas: None, tolerates_failures, recovery_elections: RECOVERY_ELECTIONS.max(elections.saturating_mul(10)) }
    }

    /// Runs the schedule with this number. If it fails, returns the failure of its shrunk form.
    pub(crate) fn run(&self, number: u64) -> Result<(), Diagnosis> {
        let plan = Plan::generate(self, number);
        let Some(kind) = self.violated_rule(&plan, &mut 0) else { return Ok(()) };
        let plan = self.shrink(plan, kind);
        plan.cluster.run(|cluster| self.play(&plan, cluster))?;

        let violation =
            crate::Violation::new("determinism", format!("a schedule violated the rule `{kind}`, but passed when it was repeated"));
        let (trace, replica_count) = self.trace(number);
        Err(Diagnosis::with_trace(violation, &trace, replica_count, &[]))
    }

    fn play(&self, plan: &Plan, cluster: &mut CoreCluster) {
        let mut adversary = Adversary::new(cluster, plan.key_count);
        for round in &plan.rounds {
            adversary.play_round(round);
        }
        adversary.heal_and_check(plan.keeps_nodes_down && self.tolerates_failures, self.recovery_elections);
    }

    /// Runs a plan without a trace, and adds its messages to `message_count`.
    fn violated_rule(&self, plan: &Plan, message_count: &mut usize) -> Option<&'static str> {
        let mut cluster = CoreCluster::new(plan.cluster.clone(), None);
        let result = cluster.run(|cluster| self.play(plan, cluster));
        *message_count += cluster.sent_messages.len();
        result.err().map(|violation| violation.kind)
    }

    /// Removes rounds and their faults for as long as the plan violates the same rule.
    fn shrink(&self, mut smallest: Plan, kind: &'static str) -> Plan {
        let mut message_count = 0;
        let mut fails_alike =
            |plan: &Plan| message_count < SHRINK_MESSAGES_MAX && self.violated_rule(plan, &mut message_count) == Some(kind);
        loop {
            let before = smallest.rounds.clone();
            for index in (0..before.len()).rev() {
                let mut candidate = smallest.clone();
                candidate.rounds.remove(index);
                if fails_alike(&candidate) {
                    smallest = candidate;
                }
            }
            for (index, simplify) in (0..smallest.rounds.len()).flat_map(|index| Round::SIMPLIFICATIONS.map(|simplify| (index, simplify))) {
                let mut candidate = smallest.clone();
                simplify(&mut candidate.rounds[index]);
                if candidate.rounds != smallest.rounds && fails_alike(&candidate) {
                    smallest = candidate;
                }
            }
            if smallest.rounds == before {
                return smallest;
            }
        }
    }

    /// The trace of a schedule, whether or not it fails, and its number of replicas.
    pub(crate) fn trace(&self, number: u64) -> (crate::Trace, usize) {
        let plan = Plan::generate(self, number);
        let mut cluster = CoreCluster::new(plan.cluster.clone(), Some(crate::Trace::default()));
        let _ = cluster.run(|cluster| self.play(&plan, cluster));
        (cluster.trace.take().unwrap_or_default(), cluster.replica_count())
    }
}
