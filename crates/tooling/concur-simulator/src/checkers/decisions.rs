//! Checks the protocols' decisions on all replicas, before they are applied.
//!
//! Two invariants can be checked more strictly here than after application. First, no two replicas decide an instance differently, in value
//! or in order. Second, in a partial order, at least one of any two conflicting commands of an epoch depends on the other.

use crate::checkers::ledger::Violation;
use bytes::Bytes;
use concur_base::{BatchId, Epoch, Instance, ReplicaId, Value};
use concur_replica::Decision;
use std::collections::BTreeMap;

/// The first decision of each instance.
#[derive(Debug, Default)]
pub struct Decisions {
    first_decisions: BTreeMap<(Epoch, Instance), Decision>,
    /// Every decided reconfiguration entry, applied or not, with the configuration that it carries.
    reconfigs: BTreeMap<(Epoch, BatchId), Bytes>,
    /// The highest log timestamp of any batch: the proposer's wall clock when it made the batch.
    latest_logged_ms: u64,
}

impl Decisions {
    /// Records a replica's decision and checks it against earlier ones.
    pub fn record(&mut self, replica: ReplicaId, decision: &Decision) -> Result<(), Violation> {
        let (epoch, Instance { lane, number }) = (decision.epoch, decision.instances.first);
        if let Value::Seal(reconfig) = &decision.value
            && *self.reconfigs.entry((epoch, reconfig.id)).or_insert_with(|| reconfig.body.clone()) != reconfig.body
        {
            return Err(Violation::new(
                "agreement",
                format!("reconfiguration entry {:?} carries a different configuration at {replica}", reconfig.id),
            ));
        }
        if let Value::Batch(batch) = &decision.value {
            self.latest_logged_ms = self.latest_logged_ms.max(batch.logged_ms);
        }
        for number in number..number + decision.instances.count {
            let instance = Instance { lane, number };
            let first_decision = self.first_decisions.entry((epoch, instance)).or_insert_with(|| decision.clone());
            if first_decision.value.id() != decision.value.id() || first_decision.order != decision.order {
                let (a, b) = (describe_decision(first_decision), describe_decision(decision));
                let b = if a == b { "it with another Order".to_owned() } else { b };
                let message = format!("{instance} of epoch {} was decided as {a}, but {replica} decided {b}", epoch.0);
                return Err(Violation::new("agreement", message));
            }
        }
        Ok(())
    }

    /// The highest log timestamp of any batch.
    pub(crate) fn latest_logged_ms(&self) -> u64 {
        self.latest_logged_ms
    }

    /// The encoded configuration that a decided reconfiguration entry of this epoch carries.
    pub(crate) fn reconfig_body(&self, epoch: Epoch, id: BatchId) -> Option<&Bytes> {
        self.reconfigs.get(&(epoch, id))
    }

    /// In a partial order, checks that every two conflicting commands are ordered.
    pub fn check_conflicts_ordered(&self) -> Result<(), Violation> {
        let decisions: Vec<OrderedDecision<'_>> = self
            .first_decisions
            .iter()
            .filter(|(_, decision)| !decision.value.is_noop())
            .filter_map(|(&(epoch, instance), decision)| Some((epoch, instance, decision, decision.dependencies.as_deref()?)))
            .collect();
        decisions.chunk_by(|a, b| a.0 == b.0).try_for_each(check_epoch)
    }
}

/// A decision with its dependencies.
type OrderedDecision<'a> = (Epoch, Instance, &'a Decision, &'a [u64]);

fn check_epoch(decisions: &[OrderedDecision<'_>]) -> Result<(), Violation> {
    for (index, &(epoch, a, decision_a, deps_a)) in decisions.iter().enumerate() {
        for &(_, b, decision_b, deps_b) in &decisions[index + 1..] {
            if !depends_on(deps_b, a) && !depends_on(deps_a, b) && decision_a.value.interferes(&decision_b.value) {
                let message =
                    format!("{a} and {b} of epoch {} conflict, but neither depends on the other: {deps_a:?}, {deps_b:?}", epoch.0);
                return Err(Violation::new("unordered", message));
            }
        }
    }
    Ok(())
}

/// Whether an instance with these dependencies comes after `other`.
pub(crate) fn depends_on(dependencies: &[u64], other: Instance) -> bool {
    dependencies.get(usize::from(other.lane.0)).is_some_and(|&bound| other.number < bound)
}

/// The name of a value in traces and violations.
pub(crate) fn describe_value(value: &Value) -> String {
    value.id().map_or("no-op".to_owned(), |id| format!("{id:?}"))
}

fn describe_decision(decision: &Decision) -> String {
    match &decision.dependencies {
        Some(deps) => format!("{} after {deps:?}", describe_value(&decision.value)),
        None => describe_value(&decision.value),
    }
}
