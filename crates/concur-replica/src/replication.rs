//! Replication: feeds inputs to the protocol and performs its effects. Messages are held until the records that they depend on are durable.

use crate::api::{Decision, OutgoingMessage, Output};
use crate::replica::Replica;
use crate::state::held_message::HeldMessage;
use concur_core::{AnyEffect, AnyInput, Refusal, ReplicaSet, StateMachine, Ticket};
use concur_network::{Body, Envelope};

impl<M: StateMachine> Replica<M> {
    /// Passes all queued inputs to the protocol and performs the effects. Returns whether there was any input.
    pub(crate) fn step_protocol(&mut self, out: &mut Output) -> bool {
        let mut had_input = false;
        let poll_interval = self.leader_poll_interval();
        while let Some(input) = self.inputs.pop_front() {
            had_input = true;
            let deferrable = self.deferrable_receivers(&input);
            match self.lifecycle.protocol_mut() {
                Some(protocol) => {
                    if !matches!(input, AnyInput::Submit(_) | AnyInput::Read { .. }) {
                        self.protocol_retry.record_input(poll_interval);
                    }
                    protocol.step(self.now, input, &mut self.effects);
                    self.perform_effects(deferrable, out);
                }
                None => self.handle_input_as_non_voter(input, out),
            }
        }
        had_input
    }

    /// Performs the protocol's effects. Messages to the members in `deferrable` may be deferred.
    pub(crate) fn perform_effects(&mut self, deferrable: ReplicaSet, out: &mut Output) {
        let mut effects = std::mem::take(&mut self.effects);
        // The members whose clients wait for the decisions among these effects, if there are any.
        let mut waiting: Option<ReplicaSet> = None;
        for effect in effects.drain(..) {
            match effect {
                AnyEffect::Persist(record) => out.records.push(record),
                AnyEffect::Send { to, message, urgent, after } => {
                    let waiting = waiting.filter(|_| self.lifecycle.protocol().is_some_and(|protocol| protocol.is_notice(&message)));
                    let first = out.sends.len();
                    self.send_when_durable(self.to_replica_ticket(after), HeldMessage { to, message, urgent }, out);
                    let deferred_to = waiting.map_or(if urgent { ReplicaSet::EMPTY } else { deferrable }, |waiting| to.minus(waiting));
                    out.deferrable_sends.extend((first..out.sends.len()).filter(|at| deferred_to.contains(out.sends[*at].to)));
                }
                AnyEffect::Solicit { phase, attempt, message, urgent, after } => {
                    let config = &self.settings.config;
                    let to = self.settings.volume.targets(&config.quorums, phase, attempt, config.me);
                    self.send_when_durable(self.to_replica_ticket(after), HeldMessage { to, message, urgent }, out);
                }
                AnyEffect::Decide { run, value, order, dependencies } => {
                    let origins =
                        if value.is_reconfig() { self.other_members() } else { value.id().map(|id| id.origin).into_iter().collect() };
                    waiting = Some(waiting.unwrap_or(ReplicaSet::EMPTY).union(origins));
                    self.commit(Decision { epoch: self.epoch(), run, value, order, dependencies }, out);
                }
                AnyEffect::ReadAt { id, frontier } => self.handle_barrier_granted(id, frontier, out),
                AnyEffect::Refuse { id, reason } => self.handle_rejected_proposal(id, reason, out),
                AnyEffect::RefuseRead { id, reason: _ } => self.handle_barrier_rejected(id, out),
                AnyEffect::Fetch { from, frontier } => self.fetch_snapshot(from, Some(&frontier), out),
                AnyEffect::Note { name, instance } => out.notes.push((name, instance)),
                AnyEffect::Dropped { why } => out.notes.push((why, None)),
            }
        }
        if waiting.is_some() {
            self.record_fastest_quorum();
        }
        self.effects = effects;
        out.last_ticket = self.persisted();
    }

    /// Converts a ticket of the current protocol into a replica-wide ticket. Ticket 0 stays 0: it waits for no record.
    fn to_replica_ticket(&self, after: Ticket) -> Ticket {
        if after == Ticket(0) { after } else { Ticket(self.ticket_base + after.0) }
    }

    /// Handles an input at a non-voter, which forwards proposals to a voter.
    fn handle_input_as_non_voter(&mut self, input: AnyInput, out: &mut Output) {
        if let AnyInput::Submit(value) = input
            && let Some(id) = value.id()
        {
            self.handle_rejected_proposal(id, Refusal::Redirect(None), out);
        }
    }

    /// Sends a message once `after` is durable.
    fn send_when_durable(&mut self, after: Ticket, held: HeldMessage, out: &mut Output) {
        if after > self.durable {
            self.held_messages.entry(after).or_default().push(held);
        } else {
            self.release_message(held, out);
        }
    }

    /// Every record up to `ticket` is durable: sends the messages that were held for them.
    pub(crate) fn handle_durable(&mut self, ticket: Ticket, out: &mut Output) {
        assert!(ticket <= self.persisted(), "a record must be persisted before it is durable");
        self.durable = self.durable.max(ticket);
        while let Some(entry) = self.held_messages.first_entry() {
            if *entry.key() > self.durable {
                return;
            }
            for held in entry.remove() {
                self.release_message(held, out);
            }
        }
    }

    fn release_message(&mut self, held: HeldMessage, out: &mut Output) {
        let HeldMessage { to, message, urgent } = held;
        let me = self.me();
        if to.contains(me) {
            self.inputs.push_back(AnyInput::Receive { from: me, message: message.clone() });
        }
        self.send_body(to.without(me), urgent, Body::Protocol(message), out);
    }

    /// Sends a message to peers immediately.
    pub(crate) fn send_body(&self, to: ReplicaSet, urgent: bool, body: Body, out: &mut Output) {
        if to.is_empty() {
            return;
        }
        let config = &self.settings.config;
        let bytes = Envelope { group: config.group, epoch: config.epoch, body }.encode();
        out.sends.extend(to.iter().map(|to| OutgoingMessage { to, urgent, bytes: bytes.clone() }));
    }
}
