//! `Replication` connects the replica to its protocol. It queues the protocol's inputs, and holds the protocol's messages until the records
//! that they depend on are durable.

mod deferred_send;
mod duplicate_filter;
mod protocol_retry;
mod thrifty;

use crate::api::Output;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use concur_base::{AnyBoot, AnyEffect, AnyInput, Corrupt, Instance, Pieces, ReplicaSet, Rng, SplitEffect, StartContext, Ticket, Time};
use deferred_send::DeferredSendState;
use duplicate_filter::DuplicateFilter;
use protocol_retry::ProtocolRetry;
use std::collections::{BTreeMap, VecDeque};
pub(crate) use thrifty::Route;
use thrifty::Thrifty;

/// The protocol's pending inputs and effects, and the durability of its records.
#[derive(Default)]
pub(crate) struct Replication {
    /// Inputs that the protocol has not handled yet.
    inputs: VecDeque<AnyInput>,
    /// Effects that the replica has not performed yet.
    effects: Vec<SplitEffect>,
    /// Messages that wait until records are durable.
    held_messages: BTreeMap<Ticket, Vec<HeldMessage>>,
    durable_ticket: Ticket,
    /// The number of records that earlier epochs' protocols persisted in this run. The current protocol's tickets are offset by it.
    ticket_base: u64,
    retry: ProtocolRetry,
    duplicate_filter: DuplicateFilter,
    pub(crate) deferred_send: DeferredSendState,
    pub(crate) thrifty: Thrifty,
}

/// A message that waits until records are durable.
#[derive(Debug)]
pub(crate) struct HeldMessage {
    pub(crate) to: ReplicaSet,
    pub(crate) message: Pieces,
    pub(crate) is_urgent: bool,
    pub(crate) route: Route,
}

impl Replication {
    /// Starts the protocol of the current epoch. Its initial effects are queued.
    pub(crate) fn start_protocol(&mut self, boot: AnyBoot, rng: Rng, cx: &mut Context) -> Result<(), Corrupt> {
        let start = StartContext { now: cx.protocol_now(), rng, config: cx.settings.config.clone() };
        let mut effects = Vec::new();
        let mut protocol = (cx.settings.strategy.recover)(boot, start, &mut effects)?;
        self.effects.extend(effects.into_iter().map(SplitEffect::from));
        protocol.set_shortcuts(cx.settings.shortcuts());
        cx.lifecycle = Lifecycle::Voter(protocol);
        self.thrifty.begin_epoch(cx);
        Ok(())
    }

    /// Discards the old protocol's inputs, effects and held messages. Call it while that protocol still votes.
    pub(crate) fn leave_epoch(&mut self, cx: &Context) {
        self.ticket_base = self.last_persisted_ticket(cx).0;
        self.held_messages.clear();
        self.duplicate_filter = DuplicateFilter::default();
        self.effects.clear();
        self.inputs.clear();
    }

    pub(crate) fn push_input(&mut self, input: AnyInput) {
        self.inputs.push_back(input);
    }

    /// Queues an input that occurred before all queued ones.
    pub(crate) fn push_earlier_input(&mut self, input: AnyInput) {
        self.inputs.push_front(input);
    }

    pub(crate) fn push_inputs(&mut self, inputs: impl IntoIterator<Item = AnyInput>) {
        self.inputs.extend(inputs);
    }

    pub(crate) fn pop_input(&mut self) -> Option<AnyInput> {
        self.inputs.pop_front()
    }

    /// Queues a tick if the protocol's timer has expired.
    pub(crate) fn tick_if_due(&mut self, cx: &Context) {
        if cx.lifecycle.protocol().and_then(|protocol| protocol.wake_at()).is_some_and(|at| at <= cx.protocol_now()) {
            self.inputs.push_back(AnyInput::Tick);
        }
    }

    /// Passes an input to a voter's protocol, and queues the effects.
    pub(crate) fn step_protocol(&mut self, input: AnyInput, cx: &mut Context) {
        if !matches!(input, AnyInput::Submit(_) | AnyInput::Read { .. }) {
            self.retry.record_input(cx.leader_poll_interval());
        }
        if self.thrifty.is_enabled() {
            self.thrifty.record_input(&input);
        }
        let now = cx.protocol_now();
        if let Some(protocol) = cx.lifecycle.protocol_mut() {
            protocol.step_in_pieces(now, input, &mut self.effects);
        }
    }

    /// See [`concur_base::Protocol::force_decisions`]. Returns the instances in the order of their decisions.
    pub(crate) fn force_decisions(&mut self, cx: &mut Context) -> Vec<Instance> {
        if let Some(protocol) = cx.lifecycle.protocol_mut() {
            let mut effects = Vec::new();
            protocol.force_decisions(&mut effects);
            self.effects.extend(effects.into_iter().map(SplitEffect::from));
        }
        let effects = self.effects.iter().map(|split| &split.effect);
        effects.filter_map(|effect| if let AnyEffect::Decide { run, .. } = effect { Some(run.first) } else { None }).collect()
    }

    /// Takes the queued effects.
    pub(crate) fn take_effects(&mut self) -> Vec<SplitEffect> {
        std::mem::take(&mut self.effects)
    }

    /// Keeps the drained buffer of [`take_effects`](Self::take_effects) for reuse.
    pub(crate) fn recycle_effects(&mut self, buffer: Vec<SplitEffect>) {
        self.effects = buffer;
    }

    /// Records that the protocol could not serve a batch or a read.
    pub(crate) fn record_unserved_request(&mut self, now: Time) {
        self.retry.record_failure(now);
    }

    /// When to retry the requests that the protocol could not serve.
    pub(crate) fn retry_at(&self) -> Option<Time> {
        self.retry.retry_at()
    }

    /// Resets the retry timer if it has expired, and returns whether it has.
    pub(crate) fn take_due_retry(&mut self, now: Time) -> bool {
        let is_due = self.retry_at().is_some_and(|at| at <= now);
        if is_due {
            self.retry = ProtocolRetry::default();
        }
        is_due
    }

    /// The ticket of the last record that the protocol persisted.
    pub(crate) fn last_persisted_ticket(&self, cx: &Context) -> Ticket {
        Ticket(self.ticket_base + cx.lifecycle.protocol().map_or(0, |protocol| protocol.persisted().0))
    }

    /// The ticket of the last durable record.
    pub(crate) fn durable_ticket(&self) -> Ticket {
        self.durable_ticket
    }

    /// The last ticket for which a message waits.
    pub(crate) fn awaited_ticket(&self) -> Option<Ticket> {
        self.held_messages.keys().next_back().copied().max(self.thrifty.awaited_ticket())
    }

    /// Sends a message once the current protocol's ticket `after` is durable.
    pub(crate) fn send_when_durable(&mut self, after: Ticket, held_message: HeldMessage, cx: &Context, out: &mut Output) {
        let after = self.to_replica_ticket(after);
        if after > self.durable_ticket {
            self.held_messages.entry(after).or_default().push(held_message);
        } else {
            self.release_message(held_message, cx, out);
        }
    }

    /// Every record up to `ticket` is durable: sends the messages that were held for them.
    pub(crate) fn handle_durable(&mut self, ticket: Ticket, cx: &Context, out: &mut Output) {
        assert!(ticket <= self.last_persisted_ticket(cx), "a record must be persisted before it is durable");
        self.durable_ticket = self.durable_ticket.max(ticket);
        while let Some(entry) = self.held_messages.first_entry() {
            if *entry.key() > self.durable_ticket {
                return;
            }
            for held_message in entry.remove() {
                self.release_message(held_message, cx, out);
            }
        }
    }

    /// Sends the messages that a thrifty replica has queued and that are due. Call it once the protocol has handled its inputs.
    pub(crate) fn send_queued_messages(&mut self, cx: &Context, out: &mut Output) {
        if self.thrifty.has_links() {
            self.thrifty.send_due(self.last_persisted_ticket(cx), self.durable_ticket, cx, out);
        }
    }

    /// Converts a ticket of the current protocol into a replica-wide ticket. Ticket 0 stays 0: it waits for no record.
    fn to_replica_ticket(&self, after: Ticket) -> Ticket {
        if after == Ticket(0) { after } else { Ticket(self.ticket_base + after.0) }
    }

    fn release_message(&mut self, mut held_message: HeldMessage, cx: &Context, out: &mut Output) {
        let me = cx.me();
        if held_message.to.contains(me) {
            self.push_input(AnyInput::Receive { from: me, message: held_message.message.clone().into_bytes() });
        }
        held_message.to = self.duplicate_filter.filter(held_message.to, &held_message.message, cx);
        if self.thrifty.is_enabled() {
            return self.thrifty.send(held_message, cx, out);
        }
        let HeldMessage { to, message, is_urgent, .. } = held_message;
        cx.send_protocol_message(to.without(me), is_urgent, message, out);
    }
}
