//! Execution: the replica applies committed batches to the state machine, in order and exactly once.

use crate::api::{Output, Refused, Reply};
use crate::batch_item::{self, Item};
use crate::replica::Replica;
use crate::state::suspended_batch::{BatchContext, PendingCommand, SuspendedBatch};
use bytes::Bytes;
use concur_core::{AnyInput, ApplyContext, ApplyStep, Batch, Instance, Ordering, ReplyNeeds, StateMachine, Value};
use concur_execution::{DedupResult, Level, NextDecision, ReplayEntry, Stamp};
use std::collections::BTreeSet;

/// The number of batch items that are decoded before the first of them is applied.
const PREFETCH_ITEMS: usize = 32;
/// The feature level from which a session keeps a short reply in place of one above [`SESSION_REPLY_BYTES_MAX`].
const SHORT_REPLY_LEVEL: u32 = 4;
/// The size limit of a session's reply, which every member builds and stores.
const SESSION_REPLY_BYTES_MAX: usize = 2 << 20;
/// The limit below [`SHORT_REPLY_LEVEL`]. Older releases have none, so this limit only prevents a logged command from exhausting the
/// memory.
const LEGACY_SESSION_REPLY_BYTES_MAX: usize = 64 << 20;

impl<M: StateMachine> Replica<M> {
    /// Applies all decisions that are ready, then reports to the protocol the undecided instances that block execution.
    pub(crate) fn execute(&mut self, out: &mut Output) {
        while !self.lifecycle.is_outdated()
            && !self.is_applying()
            && let Some(next) = self.sequencer.pop()
        {
            self.apply_decision(next, out);
        }
        self.pending.unblock(|after| self.sequencer.covers(after));
        self.append_noops_to_feed();
        self.request_missing_instances();
    }

    /// Applies the ready decisions, unless other members wait for this step's records and no local client waits. In that case a later step
    /// applies them.
    pub(crate) fn execute_or_defer(&mut self, out: &mut Output) {
        let is_awaited = self.inflight.len() + self.pending.total_len() + self.reads.count > 0;
        self.execution_deferred = self.settings.ack_before_apply && self.has_new_decisions && !out.records.is_empty() && !is_awaited;
        if !self.execution_deferred {
            self.execute(out);
        }
    }

    /// Reports each undecided instance that blocks execution to the protocol, once.
    fn request_missing_instances(&mut self) {
        if !std::mem::take(&mut self.has_new_decisions) {
            return;
        }
        let mut wanted: BTreeSet<_> = self.sequencer.wanted().into_iter().collect();
        wanted.extend(self.awaited_instances());
        self.inputs.extend(wanted.difference(&self.requested_instances).copied().map(AnyInput::Wanted));
        self.requested_instances = wanted;
    }

    /// The undecided instances that reads and commands wait for. They come from clients, so only instances that some peer has applied are
    /// trusted.
    fn awaited_instances(&self) -> impl Iterator<Item = Instance> {
        let epoch = self.epoch();
        let exists = move |instance: &Instance| {
            let mut reported = self.peers.values().filter_map(|peer| peer.executed.as_ref());
            reported.any(|executed| executed.epoch == epoch && executed.contains(*instance))
        };
        let awaited = self.pending.awaited_frontiers().chain(self.reads.awaiting_position.iter().map(|(after, _)| after));
        awaited.filter_map(|after| self.sequencer.undecided_in(after)).filter(exists)
    }

    /// Applies one decision, from this replica's protocol or from a feed.
    pub(crate) fn apply_decision(&mut self, next: NextDecision, out: &mut Output) {
        out.state_changed = true;
        let NextDecision { instance, value, order } = next;
        if self.settings.record_executions {
            out.executed.push((self.epoch(), instance, value.id()));
        }
        // Record it first, because applying a reconfiguration entry changes the epoch under which it would be recorded.
        self.append_to_feed(NextDecision { instance, value: value.clone(), order });
        match value {
            Value::Noop => {}
            Value::Batch(batch) => self.apply_batch(&batch, out),
            Value::Seal(reconfig) => self.apply_reconfig(&reconfig, out),
        }
    }

    fn apply_batch(&mut self, batch: &Batch, out: &mut Output) {
        if !self.are_predecessors_applied(batch) {
            return self.skip_out_of_order_batch(batch.id, out);
        }
        if !self.executed.insert_batch(batch.id) {
            return out.notes.push(("duplicate batch skipped", None));
        }
        let time_ms = match self.settings.order {
            Ordering::Total => self.executed.advance_time(batch.logged_ms),
            // Non-conflicting commands must not observe each other's timestamps, so each batch keeps its own.
            Ordering::Partial => batch.logged_ms,
        };
        let is_local = batch.id.origin == self.me() && batch.id.boot == self.settings.boot;
        let flight = if is_local { self.inflight.remove(batch.id.number) } else { None };
        if let Some(flight) = &flight {
            self.pacer.record_latency(self.now.since(flight.proposed_at), self.now);
        }
        let waiting = flight.map(|flight| flight.waiting).unwrap_or_default().into_iter();
        let mut context = BatchContext { id: batch.id, time_ms, is_local, stamp: self.stamp(Level::Strong), waiting };
        let (mut decoded, mut items) = (batch_item::decode(&batch.commands), std::mem::take(&mut self.item_buffer));
        let mut commands = 0;
        loop {
            let decoding = decoded.by_ref().take(PREFETCH_ITEMS).try_for_each(|item| item.map(|item| items.push(item)));
            let is_last = items.len() < PREFETCH_ITEMS;
            commands += items.len();
            if items.len() > 1 {
                self.machine.preload_commands(&mut items.iter().filter_map(Item::command));
            }
            let mut prefetched = items.drain(..);
            if let Some(command) = prefetched.find_map(|item| self.apply_item(item, &mut context, out)) {
                let rest: Vec<Item> = prefetched.chain(decoded.take_while(|_| !is_last).map_while(Result::ok)).collect();
                self.suspended = Some(Box::new(SuspendedBatch { context, command, rest: rest.into_iter() }));
                return out.notes.push(("long command suspended", None));
            }
            drop(prefetched);
            if is_last {
                out.notes.extend(decoding.err().map(|_| ("malformed batch truncated", None)));
                break;
            }
        }
        self.item_buffer = items;
        if let Some(commands_min) = self.settings.bundle_commands_min {
            self.bundler.record_applied(batch.id, commands, commands_min, self.settings.batch_spacing.saturating_mul(2), self.now);
        }
        context.fail_remaining(out);
    }

    /// Applies an item and replies to its client. Returns the command if the state machine has not finished it.
    pub(crate) fn apply_item(&mut self, item: Item, context: &mut BatchContext, out: &mut Output) -> Option<PendingCommand> {
        let BatchContext { id: batch, time_ms, is_local, stamp, .. } = *context;
        let token = context.waiting.next().flatten().map(|(token, _)| token);
        let mut outcome = Ok(Bytes::new());
        match item {
            Item::Apply { session, body } => {
                match session.map_or(DedupResult::New, |position| self.executed.deduplicate(position, time_ms)) {
                    DedupResult::New => return self.apply_command(body, PendingCommand { token, session }, context, out),
                    DedupResult::Duplicate(reply) => outcome = Ok(reply),
                    DedupResult::NoSession => outcome = Err(Refused::NoSession),
                }
            }
            Item::Query { body } if is_local => outcome = Ok(self.machine.query(&body)),
            Item::OpenSession { session } => self.executed.open_session(session, time_ms),
            Item::ExpireSessions { idle_ms } => self.executed.expire_sessions(idle_ms, time_ms),
            Item::Tick { after, by_ms } => self.apply_tick(after, by_ms, None, context),
            Item::AdaptiveTick { after, by_ms, allowance_ms } => self.apply_tick(after, by_ms, Some(allowance_ms), context),
            Item::SessionTick { after, by_ms } => self.apply_session_tick(after, by_ms, context),
            Item::CaptureState => self.apply_capture_state(batch, is_local, out),
            Item::StatePart { of, part, parts, entries } => self.apply_state_part(of, (part, parts), entries, out),
            // Only its origin evaluates a query. The sequencer has handled `AfterFrontier`, and `apply_batch` has handled `AfterBatch`.
            Item::Query { .. } | Item::AfterFrontier { .. } | Item::AfterBatch { .. } => {}
        }
        out.replies.extend(token.map(|token| (token, outcome.map(|body| Reply { body, stamp }))));
        None
    }

    fn apply_command(&mut self, body: Bytes, command: PendingCommand, context: &BatchContext, out: &mut Output) -> Option<PendingCommand> {
        let is_legacy = self.settings.configuration.level < SHORT_REPLY_LEVEL;
        let session_bytes_max = command.session.map(|_| if is_legacy { LEGACY_SESSION_REPLY_BYTES_MAX } else { SESSION_REPLY_BYTES_MAX });
        let time_ms = context.time_ms;
        let step = self.machine.begin_apply(&body, &ApplyContext { time_ms }, ReplyNeeds::new(context.is_local, session_bytes_max));
        self.executed.record_for_replay(|| ReplayEntry::Command { body, time_ms });
        self.complete_command(step, command, context, out)
    }

    /// Emits the replies of a finished command, or returns the command if it is still pending.
    pub(crate) fn complete_command(
        &mut self,
        step: ApplyStep,
        command: PendingCommand,
        context: &BatchContext,
        out: &mut Output,
    ) -> Option<PendingCommand> {
        let ApplyStep::Done { answer, session_reply } = step else { return Some(command) };
        if let Some(position) = command.session {
            self.executed.cache_reply(position, session_reply);
        }
        out.replies.extend(command.token.map(|token| (token, Ok(Reply { body: answer, stamp: context.stamp }))));
        None
    }

    /// The stamp for a reply from the current state.
    pub(crate) fn stamp(&self, level: Level) -> Stamp {
        let position = self.sequencer.applied_count();
        Stamp { level, epoch: self.settings.config.epoch, position, replica: self.me() }
    }
}
