//! The safety rules of a [`CoreCluster`], which it checks in every step.
//!
//! - *Agreement*: an instance has one value and one order, across all replicas and their restarts.
//! - *Validity*: a decided value is a no-op, or was submitted.
//! - *Order*: of two conflicting instances of a graph, one depends on the other, and all replicas apply a key's writes in one order.
//! - *Reads*: a read sees every write that a client had seen before the read began.
//! - *Ballots*: a durable ballot never decreases, and has at most one leader.

use super::{Chains, CoreCluster, replica_id};
use crate::checkers::decisions::{depends_on, describe_value};
use crate::panic_guard::raise;
use bytes::Bytes;
use concur_base::{Batch, BatchId, Frontier, Inspection, Instance, Ordering, Phase, ReadId, TraceEventKind, Value};
use std::collections::BTreeMap;

/// The history that all replicas must match.
#[derive(Debug, Clone, Default)]
pub(super) struct Rules {
    pub(super) submitted_values: BTreeMap<BatchId, Value>,
    /// The first decision of each instance.
    pub(super) decisions: BTreeMap<Instance, Decision>,
    /// The longest history of each key.
    pub(super) chains: Chains,
    /// For each key, how many of its writes clients have seen, in replies to writes or to reads.
    observed_lengths: BTreeMap<u8, usize>,
    /// The leader of each ballot, and its boot count.
    leaders: BTreeMap<u64, (usize, u64)>,
}

#[derive(Debug, Clone)]
pub(super) struct Decision {
    node: usize,
    pub(super) value: Value,
    order: Bytes,
    dependencies: Option<Vec<u64>>,
}

/// A read that has not been served.
#[derive(Debug, Clone)]
pub(super) struct PendingRead {
    key: u8,
    /// How many writes of the key it must see.
    length_min: usize,
    /// The frontier that the core has granted.
    frontier: Option<Frontier>,
}

impl Rules {
    pub(super) fn begin_read(&self, key: u8) -> PendingRead {
        PendingRead { key, length_min: self.observed_lengths.get(&key).copied().unwrap_or(0), frontier: None }
    }

    /// Checks a decision of `subject` against the first one.
    pub(super) fn check_agreement(&self, subject: &dyn std::fmt::Display, instance: Instance, value: &Value, order: &Bytes) {
        let Some(first) = self.decisions.get(&instance) else { return };
        if first.value == *value && first.order == *order {
            return;
        }
        let difference = match first.value.id() == value.id() {
            false => describe_value(value),
            true if first.value == *value => "it with another Order".to_owned(),
            true => "it with other contents".to_owned(),
        };
        raise(
            "agreement",
            format!("r{} decided {} in {instance}, but {subject} decided {difference}", first.node, describe_value(&first.value)),
        );
    }

    /// Records a decision that agrees with the earlier ones. Returns whether it is the first of its instance.
    pub(super) fn record_decision(&mut self, node: usize, instance: Instance, value: &Value, order: &Bytes, deps: Option<&[u64]>) -> bool {
        if self.decisions.contains_key(&instance) {
            return false;
        }
        if value.id().is_some_and(|id| self.submitted_values.get(&id) != Some(value)) {
            raise("invented", format!("r{node} decided {} in {instance}, but no such value was submitted", describe_value(value)));
        }
        if let Some(deps) = deps {
            self.check_conflicts_ordered(instance, value, deps);
        }
        let decision = Decision { node, value: value.clone(), order: order.clone(), dependencies: deps.map(<[u64]>::to_vec) };
        self.decisions.insert(instance, decision);
        true
    }

    fn check_conflicts_ordered(&self, instance: Instance, value: &Value, deps: &[u64]) {
        for (&other, decision) in &self.decisions {
            let is_ordered = depends_on(deps, other) || decision.dependencies.as_ref().is_some_and(|deps| depends_on(deps, instance));
            if !is_ordered && value.interferes(&decision.value) {
                raise("unordered", format!("{other} and {instance} conflict, but neither depends on the other"));
            }
        }
    }

    fn observe(&mut self, key: u8, length: usize) {
        let observed_length = self.observed_lengths.entry(key).or_default();
        *observed_length = length.max(*observed_length);
    }

    /// The last write that a read must see, if there is one.
    fn required_write(&self, read: &PendingRead) -> Option<(BatchId, Instance)> {
        let position = read.length_min.checked_sub(1)?;
        Some(self.chains[&read.key][position])
    }
}

impl CoreCluster {
    pub(super) fn check_decision(&mut self, node: usize, instance: Instance, value: &Value, order: &Bytes, deps: Option<&[u64]>) {
        self.trace_event(node, || TraceEventKind::Decided { instance, value: describe_value(value) });
        self.rules.check_agreement(&replica_id(node), instance, value, order);
        self.activity.has_decided |= self.rules.record_decision(node, instance, value, order, deps);
    }

    pub(super) fn apply_batch(&mut self, node: usize, instance: Instance, batch: &Batch) {
        let (id, key) = (batch.id, batch.commands[0]);
        let chain = self.nodes[node].chains.entry(key).or_default();
        if chain.iter().any(|&(applied_id, _)| applied_id == id) {
            return; // Proposed twice, applied once.
        }
        chain.push((id, instance));
        let length = chain.len();

        let longest_chain = self.rules.chains.entry(key).or_default();
        match longest_chain.get(length - 1) {
            None => longest_chain.push((id, instance)),
            Some(&expected) if expected == (id, instance) => {}
            Some((other_id, other)) => {
                raise("order", format!("r{node} applied {id:?} in {instance} where another replica applied {other_id:?} in {other}"))
            }
        }
        if id.origin == replica_id(node) && self.pending_proposals.remove(&id).is_some() {
            self.rules.observe(key, length);
            self.activity.has_acknowledged = true;
            self.trace_detail(node, || format!("acknowledges {id:?} to its client"));
        }
    }

    /// Records a read's frontier. In a total order it must include the required write by itself, because an observer that has applied
    /// nothing more may serve the read.
    pub(super) fn grant_read(&mut self, node: usize, id: ReadId, frontier: Frontier) {
        let Some(read) = self.nodes[node].reads.get_mut(&id).filter(|read| read.frontier.is_none()) else { return };
        let required_write = self.rules.required_write(read);
        let (instance_count, is_total_order) = (frontier.count(), self.cluster_config.strategy.traits.order == Ordering::Total);
        let is_stale = is_total_order && required_write.is_some_and(|(_, instance)| frontier.below(instance.lane) <= instance.number);
        read.frontier = Some(frontier);

        self.trace_detail(node, || format!("grants read #{} after {instance_count} instances", id.number));
        if is_stale && let Some(write) = required_write {
            raise_stale_read(node, id, write);
        }
    }

    /// Serves the reads whose frontiers a node has applied.
    pub(super) fn serve_reads(&mut self, node: usize) {
        let super::Node { reads, sequencer, chains, .. } = &mut self.nodes[node];
        reads.retain(|&id, read| {
            if !read.frontier.as_ref().is_some_and(|frontier| sequencer.covers(frontier)) {
                return true;
            }
            let length = chains.get(&read.key).map_or(0, Vec::len);
            if let Some(write) = self.rules.required_write(read).filter(|_| length < read.length_min) {
                raise_stale_read(node, id, write);
            }
            self.rules.observe(read.key, length);
            false
        });
    }

    /// Checks that a core's inspection is consistent, and records its changes.
    pub(super) fn check_inspection(&mut self, node: usize) {
        let Some(inspection) = self.attribute_panics(node, |cluster| cluster.inspect(node)) else { return };
        let Inspection { role, ballot, retained, retained_bytes, .. } = inspection;
        if role.is_empty() {
            raise("inspection", format!("Inspection::role of r{node} is empty; it must be one word that names the role"));
        }
        if retained == 0 && retained_bytes > 0 {
            raise("inspection", format!("r{node} retains no instances but reports {retained_bytes} retained bytes"));
        }

        let is_leading = inspection.is_leader() || inspection.is_coordinator();
        let was_leading = std::mem::replace(&mut self.nodes[node].is_leading, is_leading);
        let previous_ballot = std::mem::replace(&mut self.nodes[node].ballot, ballot);
        let has_begun_leading = is_leading && (!was_leading || ballot != previous_ballot);
        self.activity.has_raised_ballot |= ballot > previous_ballot;
        self.activity.has_begun_leading |= has_begun_leading;
        if has_begun_leading {
            self.trace_note(node, || format!("becomes the {role} at ballot {ballot}"));
        }

        if !self.cluster_config.strategy.traits.has_leader {
            return;
        }
        if ballot < previous_ballot {
            raise("persistence", format!("Inspection::ballot of r{node} decreased from {previous_ballot} to {ballot}"));
        }
        if inspection.is_leader() && inspection.leader != Some(replica_id(node)) {
            raise("inspection", format!("r{node} has the role leader but does not report itself as the leader"));
        }
        if inspection.is_leader() && has_begun_leading {
            self.check_leader(node, ballot);
        }
    }

    fn check_leader(&mut self, node: usize, ballot: u64) {
        let super::ClusterConfig { strategy, quorums, .. } = &self.cluster_config;
        let boot = self.nodes[node].boot_count;
        let (first_node, first_boot) = *self.rules.leaders.entry(ballot).or_insert((node, boot));
        // The inspection shows only a ballot's round, which two replicas may share if prepare quorums need not intersect.
        if first_node != node && quorums.find_disjoint_quorums(Phase::Prepare, Phase::Prepare).is_none() {
            raise("two leaders", format!("r{first_node} and r{node} both lead at ballot {ballot}"));
        }
        if first_node == node && first_boot != boot && strategy.traits.one_ballot && self.nodes.len() > 1 {
            raise("two leaders", format!("r{node} leads at ballot {ballot} again after a restart; it needs a new ballot"));
        }
    }
}

fn raise_stale_read(node: usize, id: ReadId, (write, instance): (BatchId, Instance)) -> ! {
    raise("stale read", format!("read #{} at r{node} misses {write:?} in {instance}, which a client saw before the read began", id.number))
}
