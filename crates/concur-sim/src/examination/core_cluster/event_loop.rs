//! The event loop of a [`CoreCluster`]: it delivers messages, completes syncs, fires timers and performs the cores' effects.

use super::{CoreCluster, ELECTION, Event, TRANSFER_DELAY, typed_mark};
use concur_core::{
    Batch, BatchId, Effect, Floor, Footprint, Input, Instance, Order, Ordering, Protocol, Refusal, ReplicaId, ReplicaSet, Span, Ticket,
    Value, Wire,
};
use std::time::Duration;

impl<P: Protocol> CoreCluster<P> {
    pub(super) fn handle_event(&mut self, event: Event<P::Message, P::Timer>) -> Option<usize> {
        match event {
            Event::Message { from, to, message } => {
                self.nodes[to].running.as_ref()?;
                self.input(to, Input::Receive { from, message });
                Some(to)
            }
            Event::Synced { node, boot, through } => {
                let state = &mut self.nodes[node];
                if state.boot != boot || state.running.is_none() {
                    return None;
                }
                state.disk.sync_through(through);
                if state.disk.unsynced.is_empty() {
                    state.durable_ballot = state.ballot;
                }
                self.release_messages(node);
                Some(node)
            }
            Event::Stored { node, boot } => {
                if self.nodes[node].boot != boot || self.nodes[node].running.is_none() {
                    return None;
                }
                self.store_state(node);
                Some(node)
            }
            Event::Timer { node, boot, timer } => {
                let state = &mut self.nodes[node];
                if state.boot != boot || state.timers.get(&timer).is_none_or(|&due| due > self.now) {
                    return None;
                }
                state.timers.remove(&timer);
                self.input(node, Input::Expired(timer));
                Some(node)
            }
            Event::Snapshot { from, to } => self.transfer_snapshot(from, to),
            Event::Submit { node, id } => {
                self.nodes[node].running.as_ref()?;
                let value = self.pending.get(&id)?.clone();
                self.input(node, Input::Submit(value));
                Some(node)
            }
            Event::Retry => {
                let ids: Vec<BatchId> = self.pending.keys().copied().collect();
                for id in ids {
                    self.schedule_after(Duration::ZERO, Event::Submit { node: usize::from(id.origin.0), id });
                }
                self.schedule_after(ELECTION, Event::Retry);
                None
            }
        }
    }

    pub(super) fn input(&mut self, node: usize, input: Input<P>) {
        let now = self.now;
        let Some((core, cx)) = &mut self.nodes[node].running else { return };
        cx.now = now;
        core.step(input, cx);
        self.perform_effects(node);
    }

    /// Performs a core's effects, including those that result from reporting the instances that block execution.
    pub(super) fn perform_effects(&mut self, node: usize) {
        while let Some((_, cx)) = &mut self.nodes[node].running {
            let effects = cx.take_effects();
            if effects.is_empty() {
                break;
            }
            let before = self.nodes[node].disk.last_ticket();
            effects.into_iter().for_each(|effect| self.perform_effect(node, effect));
            self.release_messages(node);
            let (boot, through) = (self.nodes[node].boot, self.nodes[node].disk.last_ticket());
            if through > before {
                let delay = self.random_delay(100, 3_000);
                self.schedule_after(delay, Event::Synced { node, boot, through });
            }
            self.apply_decided(node);
        }
        self.check_inspection(node);
    }

    fn perform_effect(&mut self, node: usize, effect: Effect<P>) {
        let boot = self.nodes[node].boot;
        match effect {
            Effect::Persist(record) => {
                self.encodings.records.insert(record.to_bytes());
                self.nodes[node].disk.persist(record);
            }
            Effect::Send { to, message, after } => self.queue_message(node, to, message, after),
            Effect::Solicit { message, after, .. } => self.queue_message(node, ReplicaSet::first(self.setup.replicas), message, after),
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
            Effect::ReadAt { .. } => self.granted_reads += 1,
            Effect::Refuse { id, reason: Refusal::Redirect(Some(to)) } => {
                self.schedule_after(TRANSFER_DELAY, Event::Submit { node: usize::from(to.0) % self.setup.replicas, id });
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
        let voters = ReplicaSet::first(self.setup.replicas);
        for to in to.intersection(voters).iter().map(|to| usize::from(to.0)) {
            if to == node {
                self.schedule_after(Duration::ZERO, Event::Message { from, to, message: message.clone() });
                continue;
            }
            let copies = 1 + usize::from(self.rng.chance(self.setup.duplicates_per_million));
            for _ in 0..copies {
                let delay_max_us = if self.setup.loss_per_million > 0 && self.rng.chance(50_000) { 60_000 } else { 3_000 };
                let delay = self.random_delay(500, delay_max_us);
                if !self.rng.chance(self.setup.loss_per_million) {
                    self.schedule_after(delay, Event::Message { from, to, message: message.clone() });
                }
            }
            if self.sent.len() < 4_000 {
                self.sent.push((from, to, message.clone()));
            }
        }
    }

    fn record_decision(&mut self, node: usize, instance: Instance, value: &Value, order: &P::Order) {
        let first = self.decided.entry(instance).or_insert_with(|| (value.clone(), order.clone()));
        let same = first.0 == *value && first.1 == *order;
        assert!(same, "{instance} was decided as {:?} {:?}, but r{node} decided {value:?} {order:?}", first.0, first.1);
        let dependencies = order.dependencies().map(<[u64]>::to_vec);
        self.nodes[node].sequencer.add_decision(instance.into(), value.clone(), order.to_bytes(), dependencies);
    }

    fn apply_decided(&mut self, node: usize) {
        let mut applied_any = false;
        while let Some(next) = self.nodes[node].sequencer.pop() {
            applied_any = true;
            let Value::Batch(batch) = next.value else { continue };
            let chain = self.nodes[node].chains.entry(key_of(&batch)).or_default();
            if chain.contains(&batch.id) {
                continue; // Proposed twice, applied once.
            }
            chain.push(batch.id);
            let known = self.chains.entry(key_of(&batch)).or_default();
            let position = chain.len() - 1;
            match known.get(position) {
                None => known.push(batch.id),
                Some(first) => assert_eq!(*first, batch.id, "entry {position} of a key's history differs at r{node}"),
            }
            if usize::from(batch.id.origin.0) == node {
                self.pending.remove(&batch.id);
            }
        }
        if applied_any {
            let (boot, delay) = (self.nodes[node].boot, self.random_delay(1_000, 20_000));
            self.schedule_after(delay, Event::Stored { node, boot });
        }
        let state = &mut self.nodes[node];
        let wanted: Vec<Instance> = state.sequencer.wanted().into_iter().filter(|wanted| state.wanted.insert(*wanted)).collect();
        if let Some((core, cx)) = &mut state.running {
            wanted.into_iter().for_each(|wanted| core.step(Input::Wanted(wanted), cx));
        }
    }

    /// Stores the applied state. The core may then truncate its log up to this replica's stored state, or up to the state that all replicas
    /// have stored if the protocol requires that.
    fn store_state(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        state.stored = state.sequencer.mark();
        state.stored_chains = state.chains.clone();
        let is_floor_local = P::TRAITS.floor == Floor::Local && P::TRAITS.order == Ordering::Total;
        let floor = match is_floor_local {
            true => state.stored.frontier.clone(),
            false => {
                let mut common = state.stored.frontier.clone();
                self.nodes.iter().for_each(|node| common.intersect_prefix(&node.stored.frontier));
                common
            }
        };
        self.input(node, Input::Floor(floor));
    }

    /// Sends a replica's snapshot to the node that requested it.
    fn transfer_snapshot(&mut self, from: usize, to: usize) -> Option<usize> {
        if from >= self.nodes.len() || self.nodes[from].running.is_none() || self.nodes[to].running.is_none() {
            return None;
        }
        let (mark, chains) = (self.nodes[from].sequencer.mark(), self.nodes[from].chains.clone());
        let state = &mut self.nodes[to];
        if state.sequencer.covers(&mark.frontier) || !mark.frontier.covers(&state.sequencer.frontier()) {
            return None;
        }
        state.sequencer.install(&mark);
        (state.chains, state.stored, state.stored_chains) = (chains.clone(), mark.clone(), chains);
        let own_batches: Vec<BatchId> = state.chains.values().flatten().copied().filter(|id| usize::from(id.origin.0) == to).collect();
        own_batches.iter().for_each(|id| drop(self.pending.remove(id)));
        self.input(to, Input::Installed(typed_mark::<P>(&mark)));
        Some(to)
    }

    /// Checks that a core's inspection is consistent.
    fn check_inspection(&mut self, node: usize) {
        let Some(state) = self.inspect(node) else { return };
        let me = ReplicaId(node as u8);
        assert!(!state.role.is_empty(), "Inspection::role of r{node} is empty; it must be one word that names the role");
        assert!(
            state.retained > 0 || state.retained_bytes == 0,
            "r{node} retains no instances but reports {} retained bytes",
            state.retained_bytes
        );
        if !P::TRAITS.has_leader {
            return;
        }
        let before = std::mem::replace(&mut self.nodes[node].ballot, state.ballot);
        assert!(state.ballot >= before, "Inspection::ballot of r{node} decreased from {before} to {}", state.ballot);
        if state.role == "leader" {
            assert_eq!(state.leader, Some(me), "r{node} has the role leader but does not report itself as the leader");
            let first = *self.leaders.entry(state.ballot).or_insert(me);
            assert_eq!(first, me, "two leaders at ballot {}", state.ballot);
        }
    }
}

/// The one key that a batch writes.
fn key_of(batch: &Batch) -> u8 {
    match &batch.footprint {
        Footprint::Spans { writes, .. } => writes.first().map(Span::start).and_then(|key| key.first()).copied().unwrap_or(0),
        Footprint::Everything => 0,
    }
}
