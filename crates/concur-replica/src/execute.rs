//! The replica applies decided batches to the state machine, in order and each once.

use crate::api::{Output, Refused, Reply};
use crate::item::{self, Item};
use crate::replica::Replica;
use crate::state::suspended::{BatchContext, PendingCommand, SuspendedBatch};
use bytes::Bytes;
use concur_core::{AnyInput, ApplyStep, At, Batch, Instance, Ordering, ReplyNeeds, StateMachine, Value};
use concur_execution::{Level, Next, Seen, Since, Stamp};
use std::collections::BTreeSet;

/// How many items of a batch are decoded before the first of them is applied.
const ITEMS_AHEAD: usize = 32;
/// The feature level from which a session keeps a short reply in place of one above [`SESSION_REPLY_BYTES_MAX`].
const SHORT_REPLY_LEVEL: u32 = 4;
/// Every member builds and stores a session's replies.
const SESSION_REPLY_BYTES_MAX: usize = 2 << 20;
/// The limit below that level. Older programs have none, so this one only keeps a logged command from exhausting the memory.
const LEGACY_SESSION_REPLY_BYTES_MAX: usize = 64 << 20;

impl<M: StateMachine> Replica<M> {
    /// Applies everything that is next in order. Then tells the protocol which undecided instances it waits for.
    pub(crate) fn execute(&mut self, out: &mut Output) {
        while !self.life.is_outdated()
            && !self.is_applying()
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
        let waiting = flight.map(|flight| flight.waiting).unwrap_or_default().into_iter();
        let mut context = BatchContext { id: batch.id, time_ms, mine, stamp: self.stamp(Level::Strong), waiting };
        let (mut decoded, mut items) = (item::decode(&batch.commands), std::mem::take(&mut self.items));
        let mut commands = 0;
        loop {
            let sound = decoded.by_ref().take(ITEMS_AHEAD).try_for_each(|item| item.map(|item| items.push(item)));
            let is_last = items.len() < ITEMS_AHEAD;
            commands += items.len();
            if items.len() > 1 {
                self.machine.preload_commands(&mut items.iter().filter_map(Item::command));
            }
            let mut ahead = items.drain(..);
            if let Some(command) = ahead.find_map(|item| self.run_item(item, &mut context, out)) {
                let rest: Vec<Item> = ahead.chain(decoded.take_while(|_| !is_last).map_while(Result::ok)).collect();
                self.suspended = Some(Box::new(SuspendedBatch { context, command, rest: rest.into_iter() }));
                return out.notes.push(("long command suspended", None));
            }
            drop(ahead);
            if is_last {
                out.notes.extend(sound.err().map(|_| ("malformed batch cut short", None)));
                break;
            }
        }
        self.items = items;
        if let Some(commands_min) = self.settings.bundle_commands_min {
            self.bundle.applied(batch.id, commands, commands_min, self.settings.batch_spacing.saturating_mul(2), self.now);
        }
        context.refuse_remaining(out);
    }

    /// Applies an item and answers its client. Returns the command if the state machine has not finished it.
    pub(crate) fn run_item(&mut self, item: Item, context: &mut BatchContext, out: &mut Output) -> Option<PendingCommand> {
        let BatchContext { id: batch, time_ms, mine, stamp, .. } = *context;
        let token = context.waiting.next().flatten().map(|(token, _)| token);
        let mut outcome = Ok(Bytes::new());
        match item {
            Item::Apply { session, body } => match session.map_or(Seen::First, |place| self.executed.seen(place, time_ms)) {
                Seen::First => return self.apply(body, PendingCommand { token, session }, context, out),
                Seen::Before(reply) => outcome = Ok(reply),
                Seen::NoSession => outcome = Err(Refused::NoSession),
            },
            Item::Query { body } if mine => outcome = Ok(self.machine.query(&body)),
            Item::Open { session } => self.executed.open(session, time_ms),
            Item::Expire { idle_ms } => self.executed.expire(idle_ms, time_ms),
            Item::Tick { after, by_ms } => self.tick(after, by_ms, None, context),
            Item::AdaptiveTick { after, by_ms, allowance_ms } => self.tick(after, by_ms, Some(allowance_ms), context),
            Item::SessionTick { after, by_ms } => self.tick_sessions(after, by_ms, context),
            Item::Take => self.take_state(batch, mine, out),
            Item::State { of, part, parts, entries } => self.take_over_state(of, (part, parts), entries, out),
            // Only its origin answers a query. The sequencer has handled `Behind`, and `run_batch` has handled `After`.
            Item::Query { .. } | Item::Behind { .. } | Item::After { .. } => {}
        }
        out.replies.extend(token.map(|token| (token, outcome.map(|body| Reply { body, stamp }))));
        None
    }

    fn apply(&mut self, body: Bytes, command: PendingCommand, context: &BatchContext, out: &mut Output) -> Option<PendingCommand> {
        let is_legacy = self.settings.configuration.level < SHORT_REPLY_LEVEL;
        let session_bytes_max = command.session.map(|_| if is_legacy { LEGACY_SESSION_REPLY_BYTES_MAX } else { SESSION_REPLY_BYTES_MAX });
        let time_ms = context.time_ms;
        let step = self.machine.begin_apply(&body, &At { time_ms }, ReplyNeeds::new(context.mine, session_bytes_max));
        self.executed.keep_since(|| Since::Command { body, time_ms });
        self.complete_command(step, command, context, out)
    }

    /// Hands out the replies of a command that is done. Returns one that is not.
    pub(crate) fn complete_command(
        &mut self,
        step: ApplyStep,
        command: PendingCommand,
        context: &BatchContext,
        out: &mut Output,
    ) -> Option<PendingCommand> {
        let ApplyStep::Done { answer, session_reply } = step else { return Some(command) };
        if let Some(place) = command.session {
            self.executed.keep_reply(place, session_reply);
        }
        out.replies.extend(command.token.map(|token| (token, Ok(Reply { body: answer, stamp: context.stamp }))));
        None
    }

    /// The stamp for a reply from the present state.
    pub(crate) fn stamp(&self, level: Level) -> Stamp {
        let position = self.sequencer.executed_count();
        Stamp { level, epoch: self.settings.config.epoch, position, replica: self.me() }
    }
}
