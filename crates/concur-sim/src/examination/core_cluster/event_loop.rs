//! The event loop of a [`CoreCluster`]: it delivers messages, completes syncs, fires timers and performs the cores' effects.

use super::{CoreCluster, ELECTION_TIMEOUT, Event, TRANSFER_DELAY, typed_mark};
use concur_core::{
    Batch, BatchId, Effect, Floor, Footprint, Input, Instance, Order, Ordering, Protocol, Refusal, ReplicaId, ReplicaSet, Span, Ticket,
    Value, Wire,
};
use std::time::Duration;

impl<P: Protocol> CoreCluster<P> {
    pub(super) fn handle_event(&mut self, event: Event<P::Message, P::Timer>) -> Option<usize> {
        match event {
            Event::Message { from, to, message } => {
                self.nodes[to].core.as_ref()?;
                self.step_core(to, Input::Receive { from, message });
                Some(to)
            }
            Event::Synced { node, boot, last_ticket } => {
                let node_state = &mut self.nodes[node];
                if node_state.boot_count != boot || node_state.core.is_none() {
                    return None;
                }
                node_state.disk.sync_through(last_ticket);
                if node_state.disk.unsynced.is_empty() {
                    node_state.durable_ballot = node_state.ballot;
                }
                self.release_messages(node);
                Some(node)
            }
            Event::Stored { node, boot } => {
                if self.nodes[node].boot_count != boot || self.nodes[node].core.is_none() {
                    return None;
                }
                self.store_state(node);
                Some(node)
            }
            Event::Timer { node, boot, timer } => {
                let node_state = &mut self.nodes[node];
                if node_state.boot_count != boot || node_state.timers.get(&timer).is_none_or(|&due| due > self.now) {
                    return None;
                }
                node_state.timers.remove(&timer);
                self.step_core(node, Input::Expired(timer));
                Some(node)
            }
            Event::Snapshot { from, to } => self.transfer_snapshot(from, to),
            Event::Submit { node, id } => {
                self.nodes[node].core.as_ref()?;
                let value = self.pending_proposals.get(&id)?.clone();
                self.step_core(node, Input::Submit(value));
                Some(node)
            }
            Event::RetryProposals => {
                let ids: Vec<BatchId> = self.pending_proposals.keys().copied().collect();
                for id in ids {
                    self.schedule_after(Duration::ZERO, Event::Submit { node: usize::from(id.origin.0), id });
                }
                self.schedule_after(ELECTION_TIMEOUT, Event::RetryProposals);
                None
            }
        }
    }

    pub(super) fn step_core(&mut self, node: usize, input: Input<P>) {
        let now = self.now;
        let Some((core, cx)) = &mut self.nodes[node].core else { return };
        cx.now = now;
        core.step(input, cx);
        self.perform_effects(node);
    }

    /// Performs a core's effects, including those that result from reporting the instances that block execution.
    pub(super) fn perform_effects(&mut self, node: usize) {
        while let Some((_, cx)) = &mut self.nodes[node].core {
            let effects = cx.take_effects();
            if effects.is_empty() {
                break;
            }
            let previous_ticket = self.nodes[node].disk.last_ticket();
            effects.into_iter().for_each(|effect| self.perform_effect(node, effect));
            self.release_messages(node);
            let (boot, last_ticket) = (self.nodes[node].boot_count, self.nodes[node].disk.last_ticket());
            if last_ticket > previous_ticket {
                let delay = self.random_delay(100, 3_000);
                self.schedule_after(delay, Event::Synced { node, boot, last_ticket });
            }
            self.apply_decided(node);
        }
        self.check_inspection(node);
    }

    fn perform_effect(&mut self, node: usize, effect: Effect<P>) {
        let boot = self.nodes[node].boot_count;
        match effect {
            Effect::Persist(record) => {
                self.encodings.records.insert(record.to_bytes());
                self.nodes[node].disk.persist(record);
            }
            Effect::Send { to, message, after } => self.queue_message(node, to, message, after),
            Effect::Solicit { message, after, .. } => {
                self.queue_message(node, ReplicaSet::first(self.cluster_config.replica_count), message, after)
            }
            Effect::Arm { timer, due } => {
                self.nodes[node].timers.insert(timer, due);
                self.schedule_at(due.max(self.now), Event::Timer { node, boot, timer });
            }
            Effect::Disarm { timer } => drop(self.nodes[node].timers.remove(&timer)),
            Effect::Decide { run, value, order } => {
                for number in run.first.number..run.first.number + run.count {
                    self.record_decision(node, Instance { number, ..run.first }, &value, &order);
                }
            }
            Effect::ReadAt { .. } => self.granted_read_count += 1,
            Effect::Refuse { id, reason: Refusal::Redirect(Some(to)) } => {
                self.schedule_after(TRANSFER_DELAY, Event::Submit { node: usize::from(to.0) % self.cluster_config.replica_count, id });
            }
            Effect::Fetch { from, .. } => self.schedule_after(TRANSFER_DELAY, Event::Snapshot { from: usize::from(from.0), to: node }),
            // Other rejected proposals are retried later.
            Effect::Refuse { .. } | Effect::RefuseRead { .. } | Effect::Note { .. } => {}
        }
    }

    fn queue_message(&mut self, node: usize, to: ReplicaSet, message: P::Message, after: Ticket) {
        self.encodings.messages.insert(message.to_bytes());
        self.nodes[node].disk.send(after, to, message);
    }

    fn release_messages(&mut self, node: usize) {
        for (to, message) in self.nodes[node].disk.take_sendable() {
            self.transmit(node, to, &message);
        }
    }

    fn transmit(&mut self, node: usize, to: ReplicaSet, message: &P::Message) {
        let from = ReplicaId(node as u8);
        let voters = ReplicaSet::first(self.cluster_config.replica_count);
        for to in to.intersection(voters).iter().map(|to| usize::from(to.0)) {
            if to == node {
                self.schedule_after(Duration::ZERO, Event::Message { from, to, message: message.clone() });
                continue;
            }
            let copy_count = 1 + usize::from(self.rng.chance(self.cluster_config.duplicates_per_million));
            for _ in 0..copy_count {
                let delay_max_us = if self.cluster_config.loss_per_million > 0 && self.rng.chance(50_000) { 60_000 } else { 3_000 };
                let delay = self.random_delay(500, delay_max_us);
                if !self.rng.chance(self.cluster_config.loss_per_million) {
                    self.schedule_after(delay, Event::Message { from, to, message: message.clone() });
                }
            }
            if self.sent_messages.len() < 4_000 {
                self.sent_messages.push((from, to, message.clone()));
            }
        }
    }

    fn record_decision(&mut self, node: usize, instance: Instance, value: &Value, order: &P::Order) {
        let first_decision = self.decisions.entry(instance).or_insert_with(|| (value.clone(), order.clone()));
        let is_same = first_decision.0 == *value && first_decision.1 == *order;
        assert!(
            is_same,
            "{instance} was decided as {:?} {:?}, but r{node} decided {value:?} {order:?}",
            first_decision.0, first_decision.1
        );
        let dependencies = order.dependencies().map(<[u64]>::to_vec);
        self.nodes[node].sequencer.add_decision(instance.into(), value.clone(), order.to_bytes(), dependencies);
    }

    fn apply_decided(&mut self, node: usize) {
        let mut has_applied = false;
        while let Some(entry) = self.nodes[node].sequencer.pop() {
            has_applied = true;
            let Value::Batch(batch) = entry.value else { continue };
            let chain = self.nodes[node].chains.entry(written_key(&batch)).or_default();
            if chain.contains(&batch.id) {
                continue; // Proposed twice, applied once.
            }
            chain.push(batch.id);
            let longest_chain = self.chains.entry(written_key(&batch)).or_default();
            let position = chain.len() - 1;
            match longest_chain.get(position) {
                None => longest_chain.push(batch.id),
                Some(expected_id) => assert_eq!(*expected_id, batch.id, "entry {position} of a key's history differs at r{node}"),
            }
            if usize::from(batch.id.origin.0) == node {
                self.pending_proposals.remove(&batch.id);
            }
        }
        if has_applied {
            let (boot, delay) = (self.nodes[node].boot_count, self.random_delay(1_000, 20_000));
            self.schedule_after(delay, Event::Stored { node, boot });
        }
        let node_state = &mut self.nodes[node];
        let missing: Vec<Instance> =
            node_state.sequencer.missing_decisions().into_iter().filter(|missing| node_state.reported_missing.insert(*missing)).collect();
        if let Some((core, cx)) = &mut node_state.core {
            missing.into_iter().for_each(|missing| core.step(Input::Wanted(missing), cx));
        }
    }

    /// Stores the applied state. The core may then truncate its log up to this replica's stored state, or up to the state that all replicas
    /// have stored if the protocol requires that.
    fn store_state(&mut self, node: usize) {
        let node_state = &mut self.nodes[node];
        node_state.stored_mark = node_state.sequencer.mark();
        node_state.stored_chains = node_state.chains.clone();
        let is_floor_local = P::TRAITS.floor == Floor::Local && P::TRAITS.order == Ordering::Total;
        let floor = match is_floor_local {
            true => node_state.stored_mark.frontier.clone(),
            false => {
                let mut common_frontier = node_state.stored_mark.frontier.clone();
                self.nodes.iter().for_each(|node| common_frontier.intersect_prefix(&node.stored_mark.frontier));
                common_frontier
            }
        };
        self.step_core(node, Input::Floor(floor));
    }

    /// Sends a replica's snapshot to the node that requested it.
    fn transfer_snapshot(&mut self, from: usize, to: usize) -> Option<usize> {
        if from >= self.nodes.len() || self.nodes[from].core.is_none() || self.nodes[to].core.is_none() {
            return None;
        }
        let (mark, chains) = (self.nodes[from].sequencer.mark(), self.nodes[from].chains.clone());
        let node_state = &mut self.nodes[to];
        if node_state.sequencer.covers(&mark.frontier) || !mark.frontier.covers(&node_state.sequencer.frontier()) {
            return None;
        }
        node_state.sequencer.install_snapshot(&mark);
        (node_state.chains, node_state.stored_mark, node_state.stored_chains) = (chains.clone(), mark.clone(), chains);
        let own_batches: Vec<BatchId> = node_state.chains.values().flatten().copied().filter(|id| usize::from(id.origin.0) == to).collect();
        own_batches.iter().for_each(|id| drop(self.pending_proposals.remove(id)));
        self.step_core(to, Input::Installed(typed_mark::<P>(&mark)));
        Some(to)
    }

    /// Checks that a core's inspection is consistent.
    fn check_inspection(&mut self, node: usize) {
        let Some(inspection) = self.inspect(node) else { return };
        let me = ReplicaId(node as u8);
        assert!(!inspection.role.is_empty(), "Inspection::role of r{node} is empty; it must be one word that names the role");
        assert!(
            inspection.retained > 0 || inspection.retained_bytes == 0,
            "r{node} retains no instances but reports {} retained bytes",
            inspection.retained_bytes
        );
        if !P::TRAITS.has_leader {
            return;
        }
        let previous_ballot = std::mem::replace(&mut self.nodes[node].ballot, inspection.ballot);
        assert!(
            inspection.ballot >= previous_ballot,
            "Inspection::ballot of r{node} decreased from {previous_ballot} to {}",
            inspection.ballot
        );
        if inspection.is_leader() {
            assert_eq!(inspection.leader, Some(me), "r{node} has the role leader but does not report itself as the leader");
            let first_leader = *self.leaders.entry(inspection.ballot).or_insert(me);
            assert_eq!(first_leader, me, "two leaders at ballot {}", inspection.ballot);
        }
    }
}

/// The one key that a batch writes.
fn written_key(batch: &Batch) -> u8 {
    match &batch.footprint {
        Footprint::Spans { writes, .. } => writes.first().map(Span::start).and_then(|key| key.first()).copied().unwrap_or(0),
        Footprint::Everything => 0,
    }
}
