//! Drives a replica as a node does: offers the events that arrived, runs one step for all of them, and performs its output.

use crate::load::model::{LoadFault, MessageRecord};
use crate::load::node::{GROUP, Node, Process, ResourceState, replica_settings, wall_ms};
use crate::load::simulation::{Event, Simulation};
use bytes::Bytes;
use concur_base::{ReplicaId, Time};
use concur_network::{Body, Envelope};
use concur_replica::{Event as ReplicaEvent, Output, ViewRequest};
use std::time::Duration;

impl Simulation<'_> {
    pub(super) fn start_replica(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let settings = replica_settings(self.load, &self.initial_config, index, node.boot_count + 1);
        node.start(settings, self.load.ordering, self.now, self.rng.fork());
        self.perform_output(index);
        self.dispatch_queued_work(self.nodes[index].machine);
    }

    pub(super) fn is_running(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].boot_count == boot && self.nodes[node].process.is_some()
    }

    /// Cuts or restores the power of a fault's replicas.
    pub(super) fn set_power(&mut self, fault_index: usize, is_on: bool) {
        let LoadFault::Down { replicas, .. } = &self.load.faults[fault_index] else { return };
        for &index in replicas {
            let node = &mut self.nodes[index];
            node.outage_count = if is_on { node.outage_count - 1 } else { node.outage_count + 1 };
            if node.outage_count == 0 {
                self.start_replica(index);
            } else if node.process.is_some() {
                self.stop_replica(index);
            }
        }
    }

    fn stop_replica(&mut self, index: usize) {
        let Some((cpu_state, disk_state)) = self.nodes[index].cut_power() else { return };
        let machine = &mut self.machines[self.nodes[index].machine];
        for (queue, state) in [(&mut machine.cpu, cpu_state), (&mut machine.disk, disk_state)] {
            match state {
                ResourceState::Idle => {}
                ResourceState::Queued => queue.cancel(index),
                ResourceState::Active => queue.release(),
            }
        }
        let is_waiting = |(_, operation): &(usize, &crate::load::clients::Operation)| !operation.is_completed && operation.replica == index;
        let lost_operations: Vec<usize> =
            self.client_pool.operations.iter().enumerate().filter(is_waiting).map(|(operation, _)| operation).collect();
        lost_operations.into_iter().for_each(|operation| self.schedule_retry(operation));
        self.dispatch_queued_work(self.nodes[index].machine);
    }

    /// Handles a message that arrives at a replica.
    pub(super) fn handle_message(&mut self, to: usize, from: usize, bytes: Bytes) {
        let Some(process) = &mut self.nodes[to].process else { return };
        process.input.message_count += 1;
        process.input.bytes += bytes.len() as u64;
        process.replica.offer(ReplicaEvent::Message { from: ReplicaId(from as u8), bytes });
        self.notify_input(to);
    }

    /// Marks a replica as having input, so that it steps as soon as it gets a CPU.
    pub(super) fn notify_input(&mut self, index: usize) {
        self.nodes[index].process.as_mut().expect("only a running replica receives input").has_input = true;
        self.request_cpu(index);
        self.dispatch_queued_work(self.nodes[index].machine);
    }

    /// Queues a replica for a CPU, unless its thread is already queued, running or waiting for the disk.
    fn request_cpu(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("only a running replica steps");
        if process.cpu_state == ResourceState::Idle && process.disk_state == ResourceState::Idle {
            process.cpu_state = ResourceState::Queued;
            self.machines[node.machine].cpu.enqueue(index);
        }
    }

    /// Steps a replica if one of its timers is due.
    pub(super) fn handle_wake(&mut self, index: usize) {
        let process = self.nodes[index].process.as_mut().expect("the process is running");
        if process.wake_at.is_none_or(|at| at > self.now) {
            return; // An earlier step rescheduled the wake-up.
        }
        process.wake_at = None;
        if process.replica.wake_at() > self.now {
            return self.schedule_wake(index);
        }
        self.request_cpu(index);
        self.dispatch_queued_work(self.nodes[index].machine);
    }

    fn schedule_wake(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("the process is running");
        let at = process.replica.wake_at().max(self.now + Duration::from_nanos(1));
        // An early wake-up is harmless, because it reschedules itself.
        if process.wake_at.is_none_or(|planned_at| planned_at > at) {
            process.wake_at = Some(at);
            let boot = node.boot_count;
            self.schedule_at(at, Event::Wake { node: index, boot });
        }
    }

    /// Starts queued steps and writes while the machine has a free CPU or disk.
    pub(super) fn dispatch_queued_work(&mut self, machine: usize) {
        loop {
            if let Some(index) = self.machines[machine].cpu.dequeue() {
                if index == self.nodes.len() { self.start_generator_step() } else { self.step(index) }
            } else if let Some(index) = self.machines[machine].disk.dequeue() {
                self.start_sync(index);
            } else {
                return;
            }
        }
    }

    fn step(&mut self, index: usize) {
        let slowdown = self.slowdown_factors(index).0;
        let (round_trips, places) = (self.current_round_trips(), &self.places);
        let Node { process, machine, boot_count, place, .. } = &mut self.nodes[index];
        let process = process.as_mut().expect("only a running replica steps");
        process.replica.offer_round_trips(|id| round_trips[*place][places[usize::from(id.0)]]);
        process.take_requests();
        let Process { replica, output, input, cpu_state, has_input, requests, .. } = process;
        output.clear();
        *has_input = !requests.is_empty();
        replica.step(self.now, wall_ms(self.now), output);
        let applied_count = replica.machine().take_applied_count();
        let duration = Duration::from_nanos(std::mem::take(input).step_cost_ns(&self.load.cost, applied_count, output)) * slowdown;
        if duration.is_zero() {
            *cpu_state = ResourceState::Idle;
            return self.perform_output(index);
        }
        *cpu_state = ResourceState::Active;
        self.machines[*machine].cpu.acquire();
        let boot = *boot_count;
        self.schedule_at(self.now + duration, Event::StepDone { node: index, boot });
        let measured_time = self.measured_duration(duration);
        self.nodes[index].busy_time += measured_time;
    }

    /// Completes a step whose CPU time has elapsed.
    pub(super) fn finish_step(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let (machine, process) = (node.machine, node.process.as_mut().expect("the process is running"));
        process.cpu_state = ResourceState::Idle;
        self.machines[machine].cpu.release();
        self.perform_output(index);
        self.dispatch_queued_work(machine);
    }

    /// Performs the output of a step.
    fn perform_output(&mut self, index: usize) {
        let mut out = std::mem::take(&mut self.nodes[index].process.as_mut().expect("the process is running").output);
        for outgoing in out.sends.drain(..) {
            self.send_message(index, outgoing);
        }
        for (token, result) in out.replies.drain(..) {
            self.send_reply(index, token, &result);
        }
        self.perform_engine_io(index, &mut out);
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("the process is running");
        if !out.records.is_empty() {
            process.last_appended = out.last_ticket;
            out.records.drain(..).for_each(|record| process.log.append(GROUP, &record));
        }
        if process.replica.awaited_ticket().is_some() && process.log.pending_bytes() > 0 {
            process.disk_state = ResourceState::Queued;
            self.machines[node.machine].disk.enqueue(index);
        }
        process.output = out;
        if process.has_input {
            self.request_cpu(index);
        }
        self.schedule_wake(index);
    }

    /// Performs a step's engine writes and snapshot reads, which take no time.
    fn perform_engine_io(&mut self, index: usize, out: &mut Output) {
        let node = &mut self.nodes[index];
        if let Some((frontier, is_urgent)) = node.store_changes(self.now, out) {
            let process = node.process.as_mut().expect("the process is running");
            process.replica.offer(ReplicaEvent::StateStored(frontier));
            // A write that is not urgent can wait for the next step.
            process.has_input |= is_urgent;
        }
        for request in out.view_requests.drain(..) {
            let (ViewRequest::Open(view) | ViewRequest::Next(view)) = request;
            if request == ViewRequest::Open(view) {
                node.open_view(view);
            }
            let chunk = node.read_view(view);
            let process = node.process.as_mut().expect("the process is running");
            process.replica.offer(ReplicaEvent::ViewChunkRead(view, chunk));
            process.has_input = true;
        }
    }

    fn start_sync(&mut self, index: usize) {
        let slowdown = self.slowdown_factors(index).1;
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("only a running replica writes");
        let bytes = process.write_log();
        let duration = Duration::from_nanos(self.load.cost.sync + bytes * self.load.cost.sync_kib / 1024) * slowdown;
        self.machines[node.machine].disk.acquire();
        process.disk_state = ResourceState::Active;
        if duration.is_zero() {
            return self.end_sync(index);
        }
        let boot = node.boot_count;
        self.schedule_at(self.now + duration, Event::Synced { node: index, boot });
    }

    /// Completes a sync.
    pub(super) fn handle_synced(&mut self, index: usize) {
        self.end_sync(index);
        self.dispatch_queued_work(self.nodes[index].machine);
    }

    fn end_sync(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("the process is running");
        process.log.sync().expect("disk syncs never fail in load runs");
        process.replica.offer(ReplicaEvent::RecordsDurable(process.last_appended));
        process.has_input = true;
        self.machines[node.machine].disk.release();
        process.disk_state = ResourceState::Idle;
        self.request_cpu(index);
    }

    /// Puts bytes for a replica on the network, and delivers the envelope that they end.
    pub(super) fn transmit_fragment(&mut self, from: usize, to: usize, size_bytes: usize, envelope: Option<Bytes>) {
        let sent_at = self.transmit_on_network_card(from, size_bytes);
        let places = (self.nodes[from].place, self.nodes[to].place);
        self.count_bytes(places.0, places.1, size_bytes);
        let Some(delay) = self.one_way_delay(places.0, places.1) else { return };
        let transmitted_at = self.transmit(places.0, places.1, size_bytes, sent_at);
        let Some(bytes) = envelope else { return };
        // A connection preserves message order.
        let last_arrival = &mut self.last_arrival[from * self.nodes.len() + to];
        let arrived_at = (transmitted_at + delay).max(*last_arrival);
        *last_arrival = arrived_at;
        if self.load.record && self.is_measuring() {
            let since_start = |at: Time| at.since(self.clients_start_at);
            let kind = self.message_kind(&bytes);
            self.result.messages.push(MessageRecord {
                from,
                to,
                left: since_start(sent_at),
                arrived: since_start(arrived_at),
                what: kind,
                bytes: bytes.len(),
            });
        }
        self.schedule_at(arrived_at, Event::Message { to, from, bytes });
    }

    /// Sends bytes through a replica's network card. Returns when they have left.
    pub(super) fn transmit_on_network_card(&mut self, from: usize, bytes: usize) -> Time {
        if self.load.one_machine.is_some() || self.load.cost.card_kib == 0 {
            return self.now;
        }
        let duration = Duration::from_nanos(bytes as u64 * self.load.cost.card_kib / 1024);
        self.machines[self.nodes[from].machine].send(self.now, duration)
    }

    /// Counts the bytes sent from one place to another.
    pub(super) fn count_bytes(&mut self, from: usize, to: usize, bytes: usize) {
        if self.is_measuring() {
            self.result.bytes[from][to] += bytes as u64;
        }
    }

    /// The kind of a message, in one word.
    fn message_kind(&self, bytes: &Bytes) -> String {
        let text = match Envelope::decode(bytes).map(|envelope| envelope.body) {
            Ok(Body::Protocol(message)) => (self.load.strategy.describe)(&message),
            Ok(Body::Coalesced(coalesced)) => match &coalesced.messages[..] {
                [message] => (self.load.strategy.describe)(message),
                _ => "Coalesced".into(),
            },
            Ok(body) => format!("{body:?}"),
            Err(error) => error.to_string(),
        };
        text.split(|character: char| !character.is_alphanumeric()).next().unwrap_or_default().to_owned()
    }
}
