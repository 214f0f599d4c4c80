//! The replica applies decided batches to the state machine, in order and each once.

use crate::api::{Output, Refused, Reply};
use crate::item::{self, Item, Outcome};
use crate::replica::Replica;
use bytes::Bytes;
use concur_core::{AnyInput, At, Batch, BatchId, Instance, Ordering, StateMachine, Value};
use concur_execution::{Level, Next, Seen, Since, Stamp};
use std::collections::BTreeSet;

/// How many items of a batch are decoded before the first of them is applied.
const ITEMS_AHEAD: usize = 32;

impl<M: StateMachine> Replica<M> {
    /// Applies everything that is next in order. Then tells the protocol which undecided instances it waits for.
    pub(crate) fn execute(&mut self, out: &mut Output) {
        while !self.life.is_outdated()
            && let Some(next) = self.sequencer.pop()
        {
            self.run(next, out);
        }
        self.pending.release(|after| self.sequencer.covers(after));
        self.keep_noops();
        self.ask_for_wanted();
    }

    /// Applies what is decided, unless others wait for this step's records and nobody waits here. Then a step of its own does it.
    pub(crate) fn execute_unless_voting(&mut self, out: &mut Output) {
        let is_awaited = self.flights.len() + self.pending.count() + self.reads.count > 0;
        self.owes_execution = self.settings.votes_first && self.decided && !out.records.is_empty() && !is_awaited;
        if !self.owes_execution {
            self.execute(out);
        }
    }

    /// Tells the protocol once about each undecided instance that execution waits for.
    fn ask_for_wanted(&mut self) {
        if !std::mem::take(&mut self.decided) {
            return;
        }
        let mut wanted: BTreeSet<_> = self.sequencer.wanted().into_iter().collect();
        wanted.extend(self.awaited());
        self.inputs.extend(wanted.difference(&self.wanted).copied().map(AnyInput::Wanted));
        self.wanted = wanted;
    }

    /// The undecided instances that reads and commands wait for. A client names them, so only those count that some peer has applied.
    fn awaited(&self) -> impl Iterator<Item = Instance> {
        let epoch = self.epoch();
        let exists = move |instance: &Instance| {
            let mut told = self.peers.values().filter_map(|peer| peer.executed.as_ref());
            told.any(|executed| executed.epoch == epoch && executed.contains(*instance))
        };
        let awaited = self.pending.awaited().chain(self.reads.after.iter().map(|(after, _)| after));
        awaited.filter_map(|after| self.sequencer.undecided_in(after)).filter(exists)
    }

    /// Applies one decision, whether this replica's protocol or a member that it follows put it in order.
    pub(crate) fn run(&mut self, next: Next, out: &mut Output) {
        out.changed = true;
        let Next { instance, value, order } = next;
        if self.settings.record_executions {
            out.executed.push((self.epoch(), instance, value.id()));
        }
        // Recorded before it is applied, since a reconfiguration entry changes the epoch under which it is recorded.
        self.keep_for_feed(Next { instance, value: value.clone(), order });
        match value {
            Value::Noop => {}
            Value::Batch(batch) => self.run_batch(&batch, out),
            Value::Seal(seal) => self.end_epoch(&seal, out),
        }
    }

    fn run_batch(&mut self, batch: &Batch, out: &mut Output) {
        if !self.is_in_turn(batch) {
            return self.put_back(batch.id, out);
        }
        if !self.executed.begin(batch.id) {
            return out.notes.push(("duplicate batch skipped", None));
        }
        let time_ms = match self.settings.order {
            Ordering::Total => self.executed.advance_time(batch.logged_ms),
            // Commands that do not conflict must not see each other's time, so each batch keeps its own.
            Ordering::Partial => batch.logged_ms,
        };
        let mine = batch.id.origin == self.me() && batch.id.boot == self.settings.boot;
        let flight = if mine { self.flights.remove(batch.id.number) } else { None };
        if let Some(flight) = &flight {
            self.spacing.took(self.now.since(flight.proposed_at), self.now);
        }
        let mut waiting = flight.map(|flight| flight.waiting).unwrap_or_default().into_iter();
        let stamp = self.stamp(Level::Strong);
        let (mut decoded, mut items) = (item::decode(&batch.commands), std::mem::take(&mut self.items));
        let mut commands = 0;
        loop {
            let sound = decoded.by_ref().take(ITEMS_AHEAD).try_for_each(|item| item.map(|item| items.push(item)));
            let is_last = items.len() < ITEMS_AHEAD;
            commands += items.len();
            if items.len() > 1 {
                self.machine.preload_commands(&mut items.iter().filter_map(Item::command));
            }
            for item in items.drain(..) {
                let token = waiting.next().flatten().map(|(token, _)| token);
                let outcome = self.run_item(item, batch.id, time_ms, mine, out);
                out.replies.extend(token.map(|token| (token, outcome.map(|body| Reply { body, stamp }))));
            }
            if is_last {
                out.notes.extend(sound.err().map(|_| ("malformed batch cut short", None)));
                break;
            }
        }
        self.items = items;
        if let Some(commands_min) = self.settings.bundle_commands_min {
            self.bundle.applied(batch.id, commands, commands_min, self.settings.batch_spacing.saturating_mul(2), self.now);
        }
        // The remaining clients waited for commands that could not be decoded.
        out.replies.extend(waiting.flatten().map(|(token, _)| (token, Err(Refused::Unknown))));
    }

    fn run_item(&mut self, item: Item, batch: BatchId, time_ms: u64, mine: bool, out: &mut Output) -> Outcome {
        match item {
            Item::Apply { session: None, body } if !mine => {
                self.machine.apply_unanswered(&body, &At { time_ms });
                self.executed.keep_since(|| Since::Command { body, time_ms });
                Ok(Bytes::new())
            }
            Item::Apply { session: None, body } => Ok(self.apply(body, time_ms)),
            Item::Apply { session: Some(place), body } => match self.executed.seen(place, time_ms) {
                Seen::First => {
                    let reply = self.apply(body, time_ms);
                    self.executed.keep_reply(place, reply.clone());
                    Ok(reply)
                }
                Seen::Before(reply) => Ok(reply),
                Seen::NoSession => Err(Refused::NoSession),
            },
            Item::Query { body } if mine => Ok(self.machine.query(&body)),
            Item::Query { .. } => Ok(Bytes::new()),
            Item::Open { session } => {
                self.executed.open(session, time_ms);
                Ok(Bytes::new())
            }
            Item::Expire { idle_ms } => {
                self.executed.expire(idle_ms, time_ms);
                Ok(Bytes::new())
            }
            Item::Tick { after, by_ms } => {
                self.tick(after, by_ms, mine);
                Ok(Bytes::new())
            }
            Item::Take => {
                self.take_state(batch, mine, out);
                Ok(Bytes::new())
            }
            // The sequencer has seen to it.
            Item::Behind { .. } => Ok(Bytes::new()),
            Item::State { of, part, parts, entries } => {
                self.take_over_state(of, (part, parts), entries, out);
                Ok(Bytes::new())
            }
            Item::After { .. } => Ok(Bytes::new()), // `run_batch` has seen to it.
        }
    }

    fn apply(&mut self, body: Bytes, time_ms: u64) -> Bytes {
        let reply = self.machine.apply(&body, &At { time_ms });
        self.executed.keep_since(|| Since::Command { body, time_ms });
        reply
    }

    /// The stamp for a reply from the present state.
    pub(crate) fn stamp(&self, level: Level) -> Stamp {
        let position = self.sequencer.executed_count();
        Stamp { level, epoch: self.settings.config.epoch, position, replica: self.me() }
    }
}
