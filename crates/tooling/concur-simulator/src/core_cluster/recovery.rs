//! Starts cores from their records: after a crash, as copies of a running core, and after a power loss of the whole group.

use super::{ClusterConfig, CoreCluster, Node, count_records, replica_id};
use crate::cluster::trace::StorageEvent;
use crate::panic_guard::raise;
use bytes::Bytes;
use concur_base::{AnyBoot, AnyEffect, AnyProtocol, BootCount, ModelDisk, ReplicaSet, Rng, StartContext};
use std::sync::Arc;

/// The records from which a copy of a core is recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecoverySource {
    /// The durable records: the last checkpoint and the records after it.
    Durable,
    /// The durable records and the unsynced ones.
    AllRecords,
    /// A checkpoint taken now.
    Checkpoint,
}

/// The part of a replica's state that survives a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SurvivingState {
    /// All durable records, from the first.
    Records,
    /// The last checkpoint and the records after it.
    LastCheckpoint,
    /// Only a checkpoint taken now, if the core is running.
    CurrentCheckpoint,
}

impl RecoverySource {
    fn describe(self) -> &'static str {
        match self {
            Self::Durable => "its durable records",
            Self::AllRecords => "all its records so far",
            Self::Checkpoint => "checkpoint()",
        }
    }
}

impl SurvivingState {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Records => "all durable records",
            Self::LastCheckpoint => "the last checkpoints and the records after them",
            Self::CurrentCheckpoint => "fresh checkpoints",
        }
    }
}

impl CoreCluster {
    /// Starts a node from its disk, unless it is running.
    pub(crate) fn start(&mut self, node: usize) {
        if self.is_running(node) {
            return;
        }
        self.nodes[node].boot_count += 1;
        let is_fresh = self.nodes[node].boot_count == 1;
        if !is_fresh {
            self.trace_restart(node);
        }
        let (core, effects) = self.attribute_panics(node, |cluster| cluster.recover(node, RecoverySource::Durable, is_fresh));
        self.nodes[node].core = Some(core);
        self.perform_effects(node, effects, None);
    }

    fn trace_restart(&mut self, node: usize) {
        let Some(trace) = &mut self.trace else { return };
        let Node { checkpoint, disk, stored_mark, .. } = &self.nodes[node];
        let (kind, source) = match checkpoint {
            Some((_, replaced_count)) => {
                (StorageEvent::RestartFromCheckpoint, format!("its checkpoint and {}", count_records(disk.durable.len() - replaced_count)))
            }
            None => (StorageEvent::Restart, count_records(disk.durable.len())),
        };
        trace.push_storage(self.now, node, kind, format!("restarts from {source}, with {} applied", stored_mark.frontier.count()));
    }

    /// Starts every node that is down.
    pub(crate) fn start_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node);
        }
    }

    /// Checks that a recovered copy of a running core starts, reports no lower ballot, and decides nothing differently. A decision that a
    /// copy derives from durable records binds all replicas from then on, even if the running core has not reported it yet.
    pub(crate) fn check_recovered_copy(&mut self, node: usize, source: RecoverySource) {
        let (copy, effects) = self.attribute_panics(node, |cluster| cluster.recover(node, source, false));
        let subject = format!("a copy of r{node} that recovered from {}", source.describe());
        for effect in effects {
            let AnyEffect::Decide { run, value, order, dependencies } = effect else { continue };
            for instance in run.instances() {
                self.rules.check_agreement(&subject, instance, &value, &order);
                if source == RecoverySource::Durable {
                    self.rules.record_decision(node, instance, &value, &order, dependencies.as_deref());
                }
            }
        }

        let (ballot, recovered_ballot) = (self.nodes[node].ballot, copy.inspect().ballot);
        if self.cluster_config.strategy.traits.has_leader && source != RecoverySource::Durable && recovered_ballot < ballot {
            raise("persistence", format!("r{node} is at ballot {ballot}, but {subject} is at ballot {recovered_ballot}"));
        }
    }

    /// A copy of the group after all nodes lost power, with no message in flight. All nodes are down, and have their `surviving_state`.
    pub(crate) fn after_power_loss(&self, surviving_state: SurvivingState) -> Self {
        let config = ClusterConfig { seed: self.cluster_config.seed ^ self.sequence, ..self.cluster_config.clone() };
        let mut cluster = Self::new(config, self.trace.clone());
        cluster.queue.clear();
        cluster.now = self.now;
        cluster.rules = self.rules.clone();
        cluster.schedule_after(super::ELECTION_TIMEOUT, super::Event::RetryRequests);
        if let Some(trace) = &mut cluster.trace {
            trace.push_global(self.now, format!("all lose power, and keep {}", surviving_state.describe()));
        }

        for (node, copy) in self.nodes.iter().zip(&mut cluster.nodes) {
            let (records, ballot, checkpoint) = match (surviving_state, &node.core) {
                (SurvivingState::Records, _) => (node.disk.durable.clone(), node.durable_ballot, None),
                (SurvivingState::CurrentCheckpoint, Some(core)) => {
                    let records: Vec<Bytes> = node.disk.records().cloned().collect();
                    let checkpoint = (core.checkpoint(), records.len());
                    (records, node.ballot, Some(checkpoint))
                }
                _ => (node.disk.durable.clone(), node.durable_ballot, node.checkpoint.clone()),
            };
            *copy = Node {
                boot_count: node.boot_count,
                clock: node.clock,
                disk: ModelDisk::new(records),
                checkpoint,
                ballot,
                durable_ballot: ballot,
                ..Node::new(&self.cluster_config, &node.stored_mark, node.stored_chains.clone())
            };
        }
        cluster
    }

    /// Starts every node that is down, except these.
    pub(crate) fn start_all_except(&mut self, absent_nodes: ReplicaSet) {
        for node in (0..self.nodes.len()).filter(|&node| !absent_nodes.contains(replica_id(node))) {
            self.start(node);
        }
    }

    /// A recovered core, and its first effects.
    fn recover(&self, node: usize, source: RecoverySource, is_fresh: bool) -> (Box<dyn AnyProtocol>, Vec<AnyEffect>) {
        let (config, node_state) = (&self.cluster_config, &self.nodes[node]);
        let records = match (source, &node_state.core) {
            (RecoverySource::Checkpoint, Some(core)) => core.checkpoint(),
            _ => node_state.latest_records(source != RecoverySource::Durable),
        };
        let boot = AnyBoot {
            records,
            mark: node_state.stored_mark.clone(),
            first: config.first_leader,
            fresh: is_fresh && config.first_leader.is_some(),
            boot: BootCount(node_state.boot_count),
        };
        let rng = Rng::new(config.seed ^ (node as u64) << 32 ^ node_state.boot_count << 8);
        let start = StartContext { now: node_state.clock.read(self.now), rng, config: Arc::new(self.config(node)) };

        let mut effects = Vec::new();
        let mut core = (config.strategy.recover)(boot, start, &mut effects)
            .unwrap_or_else(|corrupt| raise("damage", format!("r{node} cannot recover from {}: {corrupt}", source.describe())));
        core.set_shortcuts(config.shortcuts);
        (core, effects)
    }
}

impl Node {
    /// The durable records, and the unsynced ones if `includes_unsynced`. The checkpoint replaces the records that it covers.
    fn latest_records(&self, includes_unsynced: bool) -> Vec<Bytes> {
        let unsynced = if includes_unsynced { &self.disk.unsynced[..] } else { &[] };
        let (checkpoint, replaced_count) =
            self.checkpoint.as_ref().map_or((&[][..], 0), |(records, replaced_count)| (records, *replaced_count));
        checkpoint.iter().chain(&self.disk.durable[replaced_count..]).chain(unsynced).cloned().collect()
    }
}
