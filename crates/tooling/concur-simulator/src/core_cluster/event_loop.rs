//! The event loop of a [`CoreCluster`]: it delivers messages, completes syncs, fires timers and performs the cores' effects.

use super::{CoreCluster, ELECTION_TIMEOUT, Event, HeldMessage, MessageKind, SentMessage, TRANSFER_DELAY, nodes_of, replica_id};
use crate::cluster::trace::StorageEvent;
use bytes::Bytes;
use concur_base::{
    AnyEffect, AnyInput, BatchId, Floor, Frontier, Instance, LaneId, Ordering, Refusal, ReplicaId, ReplicaSet, TraceEventKind, Value,
};
use std::time::Duration;

impl CoreCluster {
    pub(super) fn handle_event(&mut self, event: Event) -> Option<usize> {
        match event {
            Event::Message { index } => {
                let SentMessage { from, to, is_lost, .. } = self.sent_messages[index];
                if is_lost || self.conditions.is_cut(from, to) { None } else { self.receive(index) }
            }
            Event::OwnMessage { index, boot } => {
                if self.is_current(self.sent_messages[index].to, boot) {
                    self.receive(index)
                } else {
                    None
                }
            }
            Event::LateMessage { index } => {
                self.activity.is_late = true;
                self.receive(index)
            }
            Event::Synced { node, boot, last_ticket } => {
                if !self.is_current(node, boot) || self.conditions.stalled_disks.contains(replica_id(node)) {
                    return None;
                }
                let node_state = &mut self.nodes[node];
                node_state.disk.sync_through(last_ticket);
                if node_state.disk.unsynced.is_empty() {
                    node_state.durable_ballot = node_state.ballot;
                }
                self.release_messages(node);
                Some(node)
            }
            Event::Stored { node, boot } => {
                if !self.is_current(node, boot) {
                    return None;
                }
                self.store_state(node);
                Some(node)
            }
            Event::Tick { node } => {
                self.step_core(node, AnyInput::Tick);
                Some(node)
            }
            Event::Snapshot { from, to } => self.transfer_snapshot(from, to),
            Event::Submit { node, id } => {
                self.nodes[node].core.as_ref()?;
                let value = self.pending_proposals.get(&id)?.clone();
                self.trace_detail(node, || format!("is asked to propose {id:?}"));
                self.step_core(node, AnyInput::Submit(value));
                Some(node)
            }
            Event::RetryRequests => {
                self.retry_requests();
                None
            }
        }
    }

    /// Whether a node still runs the process with this boot count.
    fn is_current(&self, node: usize, boot: u64) -> bool {
        self.is_running(node) && self.nodes[node].boot_count == boot
    }

    fn receive(&mut self, index: usize) -> Option<usize> {
        let SentMessage { from, to, .. } = self.sent_messages[index];
        self.nodes[to].core.as_ref()?;
        self.sent_messages[index].is_delivered = true;
        self.activity.sender = Some(from);
        self.deliver(replica_id(from), to, self.sent_messages[index].bytes.clone());
        Some(to)
    }

    /// Delivers a message directly, such as a duplicate of an earlier one.
    pub(crate) fn deliver(&mut self, from: ReplicaId, to: usize, message: Bytes) {
        let describe = self.cluster_config.strategy.describe;
        let prefix = if self.activity.is_late { "(late) " } else { "" };
        self.trace_event(to, || TraceEventKind::Received { from, message: format!("{prefix}{}", describe(&message)) });
        self.step_core(to, AnyInput::Receive { from, message });
    }

    /// Repeats the pending proposals, and the requests for snapshots at any other peer, as a replica does.
    fn retry_requests(&mut self) {
        let ids: Vec<BatchId> = self.pending_proposals.keys().copied().collect();
        for id in ids {
            self.schedule_after(Duration::ZERO, Event::Submit { node: usize::from(id.origin.0), id });
        }
        for to in 0..self.nodes.len() {
            let Some((first_source, frontier)) = self.nodes[to].wanted_snapshot.take() else { continue };
            if !self.nodes[to].sequencer.covers(&frontier) {
                let from = (first_source + 1) % self.nodes.len();
                self.nodes[to].wanted_snapshot = Some((from, frontier));
                self.schedule_after(TRANSFER_DELAY, Event::Snapshot { from, to });
            }
        }
        self.schedule_after(ELECTION_TIMEOUT, Event::RetryRequests);
    }

    pub(crate) fn step_core(&mut self, node: usize, input: AnyInput) {
        let cause = match &input {
            AnyInput::Receive { from, message } => message.first().map(|&kind| (usize::from(from.0), kind)),
            _ => None,
        };
        if !self.is_running(node) {
            return;
        }
        let mut effects = Vec::new();
        self.attribute_panics(node, |cluster| {
            let node_state = &mut cluster.nodes[node];
            let core = node_state.core.as_mut().expect("the node is running");
            core.step(node_state.clock.read(cluster.now), input, &mut effects);
        });
        self.perform_effects(node, effects, cause);
    }

    /// Performs a core's effects, applies its decisions, and reports the instances that block execution.
    pub(super) fn perform_effects(&mut self, node: usize, effects: Vec<AnyEffect>, cause: Option<(usize, MessageKind)>) {
        self.check_inspection(node);
        let previous_ticket = self.nodes[node].disk.last_ticket();
        for effect in effects {
            self.perform_effect(node, effect, cause);
        }
        self.release_messages(node);
        if self.nodes[node].disk.last_ticket() > previous_ticket {
            self.activity.has_persisted = true;
            self.schedule_sync(node);
        }

        self.apply_decided(node);
        self.serve_reads(node);
        let node_state = &mut self.nodes[node];
        let mut missing: Vec<Instance> = node_state.sequencer.missing_decisions();
        missing.retain(|&instance| node_state.reported_missing.insert(instance));
        for instance in missing {
            self.step_core(node, AnyInput::Wanted(instance));
        }
    }

    pub(super) fn schedule_sync(&mut self, node: usize) {
        let (boot, last_ticket) = (self.nodes[node].boot_count, self.nodes[node].disk.last_ticket());
        let delay = self.random_delay(100, 3_000);
        self.schedule_after(delay, Event::Synced { node, boot, last_ticket });
    }

    fn perform_effect(&mut self, node: usize, effect: AnyEffect, cause: Option<(usize, MessageKind)>) {
        let voters = self.cluster_config.quorums.voters;
        match effect {
            AnyEffect::Persist(record) => self.nodes[node].disk.persist(record),
            AnyEffect::Send { to, message, after, .. } => {
                self.nodes[node].disk.send(after, to.intersection(voters), HeldMessage { bytes: message, cause })
            }
            AnyEffect::Solicit { message, after, .. } => self.nodes[node].disk.send(after, voters, HeldMessage { bytes: message, cause }),
            AnyEffect::Decide { run, value, order, dependencies } => {
                for instance in run.instances() {
                    self.check_decision(node, instance, &value, &order, dependencies.as_deref());
                    self.nodes[node].sequencer.add_decision(instance.into(), value.clone(), order.clone(), dependencies.clone());
                }
            }
            AnyEffect::ReadAt { id, frontier } => self.grant_read(node, id, frontier),
            AnyEffect::RefuseRead { id, .. } => drop(self.nodes[node].reads.remove(&id)),
            AnyEffect::Refuse { id, reason: Refusal::Redirect(Some(to)) } => {
                let to = usize::from(to.0) % self.nodes.len();
                if !self.conditions.is_cut(node, to) {
                    self.schedule_after(TRANSFER_DELAY, Event::Submit { node: to, id });
                }
            }
            // Other rejected proposals are retried later.
            AnyEffect::Refuse { .. } => {}
            AnyEffect::Fetch { from, frontier } => {
                let from = usize::from(from.0) % self.nodes.len();
                self.nodes[node].wanted_snapshot = Some((from, frontier));
                self.schedule_after(TRANSFER_DELAY, Event::Snapshot { from, to: node });
            }
            AnyEffect::Note { name, instance } => {
                self.activity.transition = Some(name);
                self.trace_event(node, || TraceEventKind::Transition { name, instance });
            }
            AnyEffect::Dropped { why } => self.trace_event(node, || TraceEventKind::Dropped { why }),
        }
    }

    fn release_messages(&mut self, node: usize) {
        for (receivers, message) in self.nodes[node].disk.take_sendable() {
            self.transmit(node, receivers, &message);
        }
    }

    fn transmit(&mut self, from: usize, receivers: ReplicaSet, message: &HeldMessage) {
        for to in nodes_of(receivers) {
            let index = self.sent_messages.len();
            let replies_to = message.cause.filter(|&(requester, _)| requester == to).map(|(_, kind)| kind);
            self.sent_messages.push(SentMessage {
                from,
                to,
                bytes: message.bytes.clone(),
                replies_to,
                is_delivered: false,
                is_lost: false,
            });
            if to == from {
                self.schedule_after(Duration::ZERO, Event::OwnMessage { index, boot: self.nodes[from].boot_count });
                continue;
            }
            if self.conditions.is_cut(from, to) {
                continue;
            }
            let copy_count = 1 + usize::from(self.rng.chance(self.conditions.duplicates_per_million));
            for _ in 0..copy_count {
                let delay_max_us = if self.rng.chance(self.conditions.slow_per_million) { 60_000 } else { 3_000 };
                let delay = self.random_delay(500, delay_max_us);
                if !self.rng.chance(self.conditions.loss_per_million) {
                    self.schedule_after(delay, Event::Message { index });
                }
            }
        }
    }

    fn apply_decided(&mut self, node: usize) {
        let mut has_applied = false;
        while let Some(decision) = self.nodes[node].sequencer.pop() {
            has_applied = true;
            if let Value::Batch(batch) = decision.value {
                self.apply_batch(node, decision.instance, &batch);
            }
        }
        if has_applied && self.conditions.stores_state && !std::mem::replace(&mut self.nodes[node].is_storing, true) {
            let (boot, delay) = (self.nodes[node].boot_count, self.random_delay(1_000, 20_000));
            self.schedule_after(delay, Event::Stored { node, boot });
        }
    }

    /// Stores the applied state. The core may then truncate its log up to this replica's stored state, or up to the state that all replicas
    /// have stored if the protocol requires that.
    fn store_state(&mut self, node: usize) {
        let node_state = &mut self.nodes[node];
        node_state.is_storing = false;
        node_state.stored_mark = node_state.sequencer.mark();
        node_state.stored_chains = node_state.chains.clone();

        let mut floor = node_state.stored_mark.frontier.clone();
        let traits = self.cluster_config.strategy.traits;
        if traits.floor == Floor::AllVoters || traits.order == Ordering::Partial {
            for other in &self.nodes {
                floor.intersect_prefix(&other.stored_mark.frontier);
            }
        }
        self.trace_storage(node, StorageEvent::Floor, || describe_floor(&floor));
        self.step_core(node, AnyInput::Floor(floor));
    }

    /// Sends a replica's snapshot to the node that requested it.
    fn transfer_snapshot(&mut self, from: usize, to: usize) -> Option<usize> {
        if !self.is_running(from) || !self.is_running(to) || self.conditions.is_cut(from, to) {
            return None;
        }
        let (mark, chains) = (self.nodes[from].sequencer.mark(), self.nodes[from].chains.clone());
        let node_state = &mut self.nodes[to];
        if node_state.sequencer.covers(&mark.frontier) || !mark.frontier.covers(&node_state.sequencer.frontier()) {
            return None;
        }
        node_state.sequencer.install_snapshot(&mark);
        node_state.stored_mark = mark.clone();
        node_state.stored_chains = chains.clone();
        node_state.chains = chains;
        for (id, _) in node_state.chains.values().flatten().filter(|(id, _)| id.origin == replica_id(to)) {
            self.pending_proposals.remove(id);
        }
        self.trace_note(to, || format!("installs a snapshot of {} instances from r{from}", mark.frontier.count()));
        self.step_core(to, AnyInput::Installed(mark));
        Some(to)
    }
}

/// Names the last instance of each lane that a floor includes.
fn describe_floor(floor: &Frontier) -> String {
    let last_instance = |lane: u8| Some(Instance { lane: LaneId(lane), number: floor.below(LaneId(lane)).checked_sub(1)? }.to_string());
    let last_instances: Vec<String> = (0..=u8::MAX).filter_map(last_instance).collect();
    if last_instances.is_empty() {
        return "gets an empty floor".to_owned();
    }
    format!("gets a floor, and may truncate through {}", last_instances.join(" "))
}
