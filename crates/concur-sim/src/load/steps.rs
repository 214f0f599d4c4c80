//! Drives a replica as a node does: offers the events that arrived, runs one step for all of them, and performs its output.

use crate::load::model::{Sent, Trouble};
use crate::load::node::{GROUP, Node, Process, Turn, settings, wall_ms};
use crate::load::system::{System, Thing};
use bytes::Bytes;
use concur_core::{ReplicaId, Time};
use concur_network::{Body, Envelope};
use concur_replica::{Event, Outgoing, Output, ViewAsk};
use std::time::Duration;

impl System<'_> {
    pub(super) fn start(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let settings = settings(self.load, &self.founding, index, node.boot + 1);
        node.start(settings, self.load.ordering, self.now, self.rng.fork());
        self.perform(index);
        self.work(self.nodes[index].machine);
    }

    pub(super) fn is_running(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].boot == boot && self.nodes[node].process.is_some()
    }

    /// The replicas of a trouble lose power, or have it again.
    pub(super) fn power(&mut self, trouble: usize, on: bool) {
        let Trouble::Down { replicas, .. } = &self.load.troubles[trouble] else { return };
        for &index in replicas {
            let node = &mut self.nodes[index];
            node.downs = if on { node.downs - 1 } else { node.downs + 1 };
            if node.downs == 0 {
                self.start(index);
            } else if node.process.is_some() {
                self.stop(index);
            }
        }
    }

    fn stop(&mut self, index: usize) {
        let Some((steps, writes)) = self.nodes[index].stop() else { return };
        let machine = &mut self.machines[self.nodes[index].machine];
        for (turns, turn) in [(&mut machine.processor, steps), (&mut machine.disk, writes)] {
            match turn {
                Turn::Idle => {}
                Turn::Waits => turns.leave(index),
                Turn::Works => turns.end(),
            }
        }
        let waits = |(_, operation): &(usize, &crate::load::clients::Operation)| !operation.answered && operation.at == index;
        let lost: Vec<usize> = self.crowd.operations.iter().enumerate().filter(waits).map(|(operation, _)| operation).collect();
        lost.into_iter().for_each(|operation| self.lose(operation));
        self.work(self.nodes[index].machine);
    }

    /// A message arrives.
    pub(super) fn arrive(&mut self, to: usize, from: usize, bytes: Bytes) {
        let Some(process) = &mut self.nodes[to].process else { return };
        process.came.messages += 1;
        process.came.bytes += bytes.len() as u64;
        process.replica.offer(Event::Message { from: ReplicaId(from as u8), bytes });
        self.offered(to);
    }

    /// Something came for a replica, which steps as soon as it has a processor.
    pub(super) fn offered(&mut self, index: usize) {
        self.nodes[index].process.as_mut().expect("only a running replica hears of something").offered = true;
        self.ask_for_processor(index);
        self.work(self.nodes[index].machine);
    }

    /// A replica steps as soon as there is a processor for it, and its thread does not wait for its disk.
    fn ask_for_processor(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("only a running replica steps");
        if process.turn == Turn::Idle && process.writes == Turn::Idle {
            process.turn = Turn::Waits;
            self.machines[node.machine].processor.ask(index);
        }
    }

    /// A timer may be due.
    pub(super) fn wake(&mut self, index: usize) {
        let process = self.nodes[index].process.as_mut().expect("it runs");
        if process.wake_at.is_none_or(|at| at > self.now) {
            return; // An earlier step moved it.
        }
        process.wake_at = None;
        if process.replica.wake_at() > self.now {
            return self.set_wake(index);
        }
        self.ask_for_processor(index);
        self.work(self.nodes[index].machine);
    }

    fn set_wake(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("it runs");
        let at = process.replica.wake_at().max(self.now + Duration::from_nanos(1));
        // A wake-up that comes too early checks again.
        if process.wake_at.is_none_or(|planned| planned > at) {
            process.wake_at = Some(at);
            let boot = node.boot;
            self.at(at, Thing::Wake { node: index, boot });
        }
    }

    /// A machine's replicas take steps and write, as long as there is a processor and a disk for them.
    pub(super) fn work(&mut self, machine: usize) {
        loop {
            if let Some(index) = self.machines[machine].processor.next() {
                if index == self.nodes.len() { self.handle_answers() } else { self.step(index) }
            } else if let Some(index) = self.machines[machine].disk.next() {
                self.write(index);
            } else {
                return;
            }
        }
    }

    fn step(&mut self, index: usize) {
        let slow = self.slowness(index).0;
        let Node { process, machine, boot, .. } = &mut self.nodes[index];
        let process = process.as_mut().expect("only a running replica steps");
        process.take_requests();
        let Process { replica, out, came, turn, offered, requests, .. } = process;
        out.clear();
        *offered = !requests.is_empty();
        replica.step(self.now, wall_ms(self.now), out);
        let applied = replica.machine().take_applied();
        let took = Duration::from_nanos(std::mem::take(came).cost(&self.load.cost, applied, out)) * slow;
        if took.is_zero() {
            *turn = Turn::Idle;
            return self.perform(index);
        }
        *turn = Turn::Works;
        self.machines[*machine].processor.begin();
        let boot = *boot;
        self.at(self.now + took, Thing::Stepped { node: index, boot });
        let measured = self.measured_part(took);
        self.nodes[index].worked += measured;
    }

    /// A step has taken its time.
    pub(super) fn stepped(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let (machine, process) = (node.machine, node.process.as_mut().expect("it runs"));
        process.turn = Turn::Idle;
        self.machines[machine].processor.end();
        self.perform(index);
        self.work(machine);
    }

    /// Does what a step asks for.
    fn perform(&mut self, index: usize) {
        let mut out = std::mem::take(&mut self.nodes[index].process.as_mut().expect("it runs").out);
        for outgoing in out.sends.drain(..) {
            self.send(index, outgoing);
        }
        for (token, result) in out.replies.drain(..) {
            self.reply(index, token, &result);
        }
        self.store(index, &mut out);
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("it runs");
        if !out.records.is_empty() {
            process.appended = out.through;
            out.records.drain(..).for_each(|record| process.log.append(GROUP, &record));
            process.writes = Turn::Waits;
            self.machines[node.machine].disk.ask(index);
        }
        process.out = out;
        if process.offered {
            self.ask_for_processor(index);
        }
        self.set_wake(index);
    }

    /// The engine takes no time, to write or to read snapshots for others.
    fn store(&mut self, index: usize, out: &mut Output) {
        let node = &mut self.nodes[index];
        if let Some((frontier, urgent)) = node.store(out) {
            let process = node.process.as_mut().expect("it runs");
            process.replica.offer(Event::Stored(frontier));
            // Otherwise the next step is soon enough.
            process.offered |= urgent;
        }
        for ask in out.views.drain(..) {
            let (ViewAsk::Open(view) | ViewAsk::Next(view)) = ask;
            if ask == ViewAsk::Open(view) {
                node.open_view(view);
            }
            let part = node.read_view(view);
            let process = node.process.as_mut().expect("it runs");
            process.replica.offer(Event::View(view, part));
            process.offered = true;
        }
    }

    fn write(&mut self, index: usize) {
        let slow = self.slowness(index).1;
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("only a running replica writes");
        let bytes = process.write();
        let took = Duration::from_nanos(self.load.cost.sync + bytes * self.load.cost.sync_kib / 1024) * slow;
        self.machines[node.machine].disk.begin();
        process.writes = Turn::Works;
        if took.is_zero() {
            return self.end_sync(index);
        }
        let boot = node.boot;
        self.at(self.now + took, Thing::Synced { node: index, boot });
    }

    /// A sync returns.
    pub(super) fn synced(&mut self, index: usize) {
        self.end_sync(index);
        self.work(self.nodes[index].machine);
    }

    fn end_sync(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("it runs");
        process.log.sync().expect("the disk is well");
        process.replica.offer(Event::Durable(process.appended));
        process.offered = true;
        self.machines[node.machine].disk.end();
        process.writes = Turn::Idle;
        self.ask_for_processor(index);
    }

    /// Sends a message to a replica.
    fn send(&mut self, from: usize, outgoing: Outgoing) {
        let Outgoing { to, bytes, .. } = outgoing;
        let to = usize::from(to.0);
        let left = self.leave(from, bytes.len());
        let places = (self.nodes[from].place, self.nodes[to].place);
        self.count(places.0, places.1, bytes.len());
        let Some(way) = self.way(places.0, places.1) else { return };
        let transmitted = self.transmit(places.0, places.1, bytes.len(), left);
        // A connection keeps the order.
        let last = &mut self.arrived[from * self.nodes.len() + to];
        let arrived = (transmitted + way).max(*last);
        *last = arrived;
        if self.load.record && self.measures() {
            let since = |at: Time| at.since(self.begins_at);
            let what = self.kind(&bytes);
            self.measured.messages.push(Sent { from, to, left: since(left), arrived: since(arrived), what, bytes: bytes.len() });
        }
        self.at(arrived, Thing::Message { to, from, bytes });
    }

    /// Something leaves through a replica's network card. Returns when.
    pub(super) fn leave(&mut self, from: usize, bytes: usize) -> Time {
        if self.load.one_machine.is_some() || self.load.cost.card_kib == 0 {
            return self.now;
        }
        let takes = Duration::from_nanos(bytes as u64 * self.load.cost.card_kib / 1024);
        self.machines[self.nodes[from].machine].send(self.now, takes)
    }

    /// Counts what goes from one place to another.
    pub(super) fn count(&mut self, from: usize, to: usize, bytes: usize) {
        if self.measures() {
            self.measured.bytes[from][to] += bytes as u64;
        }
    }

    /// The kind of a message, in one word.
    fn kind(&self, bytes: &Bytes) -> String {
        let text = match Envelope::decode(bytes).map(|envelope| envelope.body) {
            Ok(Body::Protocol(message)) => (self.load.strategy.describe)(&message),
            Ok(body) => format!("{body:?}"),
            Err(error) => error.to_string(),
        };
        text.split(|letter: char| !letter.is_alphanumeric()).next().unwrap_or_default().to_owned()
    }
}
