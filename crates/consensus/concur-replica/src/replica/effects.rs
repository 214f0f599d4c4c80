//! Steps the protocol, and dispatches each of its effects to the component that performs it.

use super::Replica;
use crate::api::{Decision, Output};
use crate::replication::{HeldMessage, Route};
use concur_base::{AnyEffect, AnyInput, Pieces, Refusal, ReplicaSet, SplitEffect, StateMachine};

impl<M: StateMachine> Replica<M> {
    /// Passes all queued inputs to the protocol and performs the effects. Returns whether there was any input.
    pub(super) fn step_protocol(&mut self, out: &mut Output) -> bool {
        let mut had_input = false;
        while let Some(input) = self.replication.pop_input() {
            had_input = true;
            let deferrable_receivers = self.replication.deferred_send.deferrable_receivers(&input, &self.cx);
            // A protocol that is cut off may keep a proposal for a round that has ended, instead of rejecting it.
            let needs_relay =
                self.cx.relay.is_some() && matches!(&input, AnyInput::Submit(value) if value.id().is_some_and(|id| self.cx.is_local(id)));
            if self.cx.lifecycle.is_voter() && !needs_relay {
                self.replication.step_protocol(input, &mut self.cx);
                self.perform_effects(deferrable_receivers, out);
            } else {
                self.forward_input(input, out);
            }
        }
        self.replication.send_queued_messages(&self.cx, out);
        had_input
    }

    /// Performs the protocol's effects. Messages to the members in `deferrable_receivers` may be deferred.
    pub(super) fn perform_effects(&mut self, deferrable_receivers: ReplicaSet, out: &mut Output) {
        let mut effects = self.replication.take_effects();
        // The members whose clients wait for the decisions among these effects, if there are any.
        let mut waiting_members: Option<ReplicaSet> = None;
        for SplitEffect { effect, tail } in effects.drain(..) {
            match effect {
                AnyEffect::Persist(head) => out.push_record(Pieces { head, tail }),
                AnyEffect::Send { to, message, urgent: is_urgent, after } if self.replication.thrifty.is_enabled() => {
                    // A thrifty replica coalesces whole messages.
                    let message = Pieces { head: message, tail }.into_bytes();
                    let route = if is_urgent { Route::default() } else { self.replication.thrifty.route_send(to, &message, &self.cx) };
                    let held_message = HeldMessage { to, message: message.into(), is_urgent, route };
                    self.replication.send_when_durable(after, held_message, &self.cx, out);
                }
                AnyEffect::Send { to, message, urgent: is_urgent, after } => {
                    let waiting_members = waiting_members
                        .filter(|_| tail.is_empty() && self.cx.lifecycle.protocol().is_some_and(|protocol| protocol.is_notice(&message)));
                    let message = Pieces { head: message, tail };
                    let first_index = out.sends.len();
                    let held_message = HeldMessage { to, message, is_urgent, route: Route::default() };
                    self.replication.send_when_durable(after, held_message, &self.cx, out);
                    let deferred_to = waiting_members
                        .map_or(if is_urgent { ReplicaSet::EMPTY } else { deferrable_receivers }, |waiting_members| {
                            to.minus(waiting_members)
                        });
                    out.deferrable_sends.extend((first_index..out.sends.len()).filter(|index| deferred_to.contains(out.sends[*index].to)));
                }
                AnyEffect::Solicit { phase, attempt, message, urgent: is_urgent, after } => {
                    let is_narrow = self.replication.thrifty.is_enabled() && attempt == 0 && !is_urgent;
                    let route = if is_narrow { self.replication.thrifty.route_request(phase, &self.cx) } else { Route::default() };
                    let to = self.cx.settings.config.voters();
                    let message = Pieces { head: message, tail };
                    self.replication.send_when_durable(after, HeldMessage { to, message, is_urgent, route }, &self.cx, out);
                }
                AnyEffect::Decide { run: instances, value, order, dependencies } => {
                    self.replication.thrifty.handle_decision(&value, &self.cx);
                    let origins =
                        if value.is_reconfig() { self.cx.other_members() } else { value.id().map(|id| id.origin).into_iter().collect() };
                    waiting_members = Some(waiting_members.unwrap_or(ReplicaSet::EMPTY).union(origins));
                    let decision = Decision { epoch: self.cx.epoch(), instances, value, order, dependencies };
                    self.applier.handle_decision(decision, &mut self.state.sequencer, &self.cx, out);
                }
                AnyEffect::ReadAt { id, frontier } => self.reads.handle_barrier_granted(id, frontier, &self.cx, out),
                AnyEffect::Refuse { id, reason } => {
                    self.replication.thrifty.handle_refusal(id);
                    self.proposer.handle_rejected_proposal(id, reason, &self.peers, &mut self.replication, &self.cx, out)
                }
                AnyEffect::RefuseRead { id, reason } => {
                    self.reads.handle_barrier_rejected(id, reason, &mut self.replication, &self.cx, out)
                }
                AnyEffect::Fetch { from, frontier } => self.fetch_snapshot(from, Some(&frontier), out),
                AnyEffect::Note { name, instance } => out.trace_notes.push((name, instance)),
                AnyEffect::Dropped { why } => out.trace_notes.push((why, None)),
            }
        }
        if waiting_members.is_some() {
            self.replication.deferred_send.record_fastest_quorum(&self.cx);
        }
        self.replication.recycle_effects(effects);
        out.last_ticket = self.replication.last_persisted_ticket(&self.cx);
    }

    /// Handles an input without the protocol: a non-voter, or a voter with a relay, forwards proposals to a voter.
    fn forward_input(&mut self, input: AnyInput, out: &mut Output) {
        if let AnyInput::Submit(value) = input
            && let Some(id) = value.id()
        {
            self.proposer.handle_rejected_proposal(id, Refusal::Redirect(None), &self.peers, &mut self.replication, &self.cx, out);
        }
    }
}
