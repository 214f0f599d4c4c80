//! Steps the protocol, and dispatches each of its effects to the part that performs it.

use super::Replica;
use crate::api::{Decision, Output};
use crate::replication::HeldMessage;
use concur_core::{AnyEffect, AnyInput, Refusal, ReplicaSet, StateMachine};

impl<M: StateMachine> Replica<M> {
    /// Passes all queued inputs to the protocol and performs the effects. Returns whether there was any input.
    pub(super) fn step_protocol(&mut self, out: &mut Output) -> bool {
        let mut had_input = false;
        while let Some(input) = self.replication.pop_input() {
            had_input = true;
            let deferrable = self.replication.deferred_send.deferrable_receivers(&input, &self.cx);
            if self.cx.lifecycle.is_voter() {
                self.replication.step_protocol(input, &mut self.cx);
                self.perform_effects(deferrable, out);
            } else {
                self.handle_input_as_non_voter(input, out);
            }
        }
        had_input
    }

    /// Performs the protocol's effects. Messages to the members in `deferrable` may be deferred.
    pub(super) fn perform_effects(&mut self, deferrable: ReplicaSet, out: &mut Output) {
        let mut effects = self.replication.take_effects();
        // The members whose clients wait for the decisions among these effects, if there are any.
        let mut waiting: Option<ReplicaSet> = None;
        for effect in effects.drain(..) {
            match effect {
                AnyEffect::Persist(record) => out.records.push(record),
                AnyEffect::Send { to, message, urgent, after } => {
                    let waiting = waiting.filter(|_| self.cx.lifecycle.protocol().is_some_and(|protocol| protocol.is_notice(&message)));
                    let first = out.sends.len();
                    self.replication.send_when_durable(after, HeldMessage { to, message, urgent }, &self.cx, out);
                    let deferred_to = waiting.map_or(if urgent { ReplicaSet::EMPTY } else { deferrable }, |waiting| to.minus(waiting));
                    out.deferrable_sends.extend((first..out.sends.len()).filter(|at| deferred_to.contains(out.sends[*at].to)));
                }
                AnyEffect::Solicit { phase, attempt, message, urgent, after } => {
                    let config = &self.cx.settings.config;
                    let to = self.cx.settings.volume.targets(&config.quorums, phase, attempt, config.me);
                    self.replication.send_when_durable(after, HeldMessage { to, message, urgent }, &self.cx, out);
                }
                AnyEffect::Decide { run, value, order, dependencies } => {
                    let origins =
                        if value.is_reconfig() { self.cx.other_members() } else { value.id().map(|id| id.origin).into_iter().collect() };
                    waiting = Some(waiting.unwrap_or(ReplicaSet::EMPTY).union(origins));
                    let decision = Decision { epoch: self.cx.epoch(), run, value, order, dependencies };
                    self.applier.commit(decision, &mut self.state.sequencer, &self.cx, out);
                }
                AnyEffect::ReadAt { id, frontier } => self.reads.handle_barrier_granted(id, frontier, &self.cx, out),
                AnyEffect::Refuse { id, reason } => {
                    self.proposer.handle_rejected_proposal(id, reason, &self.peers, &mut self.replication, &self.cx, out)
                }
                AnyEffect::RefuseRead { id, reason: _ } => self.reads.handle_barrier_rejected(id, &mut self.replication, &self.cx, out),
                AnyEffect::Fetch { from, frontier } => self.fetch_snapshot(from, Some(&frontier), out),
                AnyEffect::Note { name, instance } => out.notes.push((name, instance)),
                AnyEffect::Dropped { why } => out.notes.push((why, None)),
            }
        }
        if waiting.is_some() {
            self.replication.deferred_send.record_fastest_quorum(&self.cx);
        }
        self.replication.recycle_effects(effects);
        out.last_ticket = self.replication.persisted(&self.cx);
    }

    /// Handles an input at a non-voter, which forwards proposals to a voter.
    fn handle_input_as_non_voter(&mut self, input: AnyInput, out: &mut Output) {
        if let AnyInput::Submit(value) = input
            && let Some(id) = value.id()
        {
            self.proposer.handle_rejected_proposal(id, Refusal::Redirect(None), &self.peers, &mut self.replication, &self.cx, out);
        }
    }
}
