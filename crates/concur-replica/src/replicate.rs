//! Replicate: the protocol takes its inputs. The replica carries out its effects at once, or holds them until the records that they promise
//! are durable.

use crate::api::{Decision, Outgoing, Output};
use crate::replica::Replica;
use crate::state::held::Held;
use concur_core::{AnyEffect, AnyInput, Refusal, ReplicaSet, StateMachine, Ticket};
use concur_network::{Body, Envelope};

impl<M: StateMachine> Replica<M> {
    /// Gives the protocol every waiting input and carries out the effects. False if there was none.
    pub(crate) fn replicate(&mut self, out: &mut Output) -> bool {
        let mut any = false;
        let question_every = self.question_every();
        while let Some(input) = self.inputs.pop_front() {
            any = true;
            let can_wait = self.can_wait_for(&input);
            match self.life.vote_mut() {
                Some(protocol) => {
                    if !matches!(input, AnyInput::Submit(_) | AnyInput::Read { .. }) {
                        self.unanswered.may_tell(question_every);
                    }
                    protocol.step(self.now, input, &mut self.effects);
                    self.perform(can_wait, out);
                }
                None => self.without_vote(input, out),
            }
        }
        any
    }

    /// Carries out the protocol's effects. Its messages to the members that `can_wait` are unhurried.
    pub(crate) fn perform(&mut self, can_wait: ReplicaSet, out: &mut Output) {
        let mut effects = std::mem::take(&mut self.effects);
        // Where clients wait for what these effects decide, if they decide anything.
        let mut waiting: Option<ReplicaSet> = None;
        for effect in effects.drain(..) {
            match effect {
                AnyEffect::Persist(record) => out.records.push(record),
                AnyEffect::Send { to, message, urgent, after } => {
                    let waiting = waiting.filter(|_| self.life.vote().is_some_and(|protocol| protocol.is_notice(&message)));
                    let first = out.sends.len();
                    self.hold(self.ticket(after), Held { to, message, urgent }, out);
                    let unhurried = waiting.map_or(if urgent { ReplicaSet::EMPTY } else { can_wait }, |waiting| to.minus(waiting));
                    out.unhurried.extend((first..out.sends.len()).filter(|at| unhurried.contains(out.sends[*at].to)));
                }
                AnyEffect::Solicit { phase, attempt, message, urgent, after } => {
                    let config = &self.settings.config;
                    let to = self.settings.volume.targets(&config.quorums, phase, attempt, config.me);
                    self.hold(self.ticket(after), Held { to, message, urgent }, out);
                }
                AnyEffect::Decide { run, value, order, dependencies } => {
                    let origins = if value.is_seal() { self.other_members() } else { value.id().map(|id| id.origin).into_iter().collect() };
                    waiting = Some(waiting.unwrap_or(ReplicaSet::EMPTY).union(origins));
                    self.commit(Decision { epoch: self.epoch(), run, value, order, dependencies }, out);
                }
                AnyEffect::ReadAt { id, frontier } => self.granted(id, frontier, out),
                AnyEffect::Refuse { id, reason } => self.refused(id, reason, out),
                AnyEffect::RefuseRead { id, reason: _ } => self.read_refused(id, out),
                AnyEffect::Fetch { from, frontier } => self.fetch(from, Some(&frontier), out),
                AnyEffect::Note { name, instance } => out.notes.push((name, instance)),
                AnyEffect::Dropped { why } => out.notes.push((why, None)),
            }
        }
        if waiting.is_some() {
            self.note_quickest();
        }
        self.effects = effects;
        out.through = self.persisted();
    }

    /// The replica's ticket for one of the present vote's. A ticket from before the vote's first record stands for the records of earlier
    /// votes.
    fn ticket(&self, after: Ticket) -> Ticket {
        if after == Ticket(0) { after } else { Ticket(self.ticket_base + after.0) }
    }

    /// Handles an input in a replica without a vote: forwards proposals to a voter.
    fn without_vote(&mut self, input: AnyInput, out: &mut Output) {
        if let AnyInput::Submit(value) = input
            && let Some(id) = value.id()
        {
            self.refused(id, Refusal::Redirect(None), out);
        }
    }

    /// Sends a message once `after` is durable.
    fn hold(&mut self, after: Ticket, held: Held, out: &mut Output) {
        if after > self.durable {
            self.held.entry(after).or_default().push(held);
        } else {
            self.release(held, out);
        }
    }

    /// Every record up to `ticket` is durable: sends the messages that waited for them.
    pub(crate) fn durable(&mut self, ticket: Ticket, out: &mut Output) {
        assert!(ticket <= self.persisted(), "a record must be persisted before it is durable");
        self.durable = self.durable.max(ticket);
        while let Some(entry) = self.held.first_entry() {
            if *entry.key() > self.durable {
                return;
            }
            for held in entry.remove() {
                self.release(held, out);
            }
        }
    }

    fn release(&mut self, held: Held, out: &mut Output) {
        let Held { to, message, urgent } = held;
        let me = self.me();
        if to.contains(me) {
            self.inputs.push_back(AnyInput::Receive { from: me, message: message.clone() });
        }
        self.send_body(to.without(me), urgent, Body::Protocol(message), out);
    }

    /// Sends a message to peers at once.
    pub(crate) fn send_body(&self, to: ReplicaSet, urgent: bool, body: Body, out: &mut Output) {
        if to.is_empty() {
            return;
        }
        let config = &self.settings.config;
        let bytes = Envelope { group: config.group, epoch: config.epoch, body }.encode();
        out.sends.extend(to.iter().map(|to| Outgoing { to, urgent, bytes: bytes.clone() }));
    }
}
