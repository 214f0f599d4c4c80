//! Applies the items of one batch, and replies to their clients.
//!
//! A reply is built only if a client waits at this replica, or a session must keep it.

use super::reconciliation::apply_state_part;
use super::{Applier, ApplyParts, BatchContext, PendingCommand, SuspendedBatch};
use crate::api::{Output, Refused, Reply};
use crate::applied_state::{AppliedState, stamp};
use crate::batch_item;
use crate::batch_item::Item;
use crate::context::Context;
use bytes::Bytes;
use concur_core::{ApplyContext, ApplyStep, Batch, BatchId, Ordering, ReplyNeeds, StateMachine};
use concur_execution::{AppliedTable, DedupResult, Level, ReplayEntry};

/// The number of batch items that are decoded before the first of them is applied.
const PREFETCH_ITEMS: usize = 32;
/// The feature level from which a session keeps a short reply in place of one above [`SESSION_REPLY_BYTES_MAX`].
const SHORT_REPLY_LEVEL: u32 = 4;
/// The size limit of a session's reply, which every member builds and stores.
const SESSION_REPLY_BYTES_MAX: usize = 2 << 20;
/// The limit below [`SHORT_REPLY_LEVEL`]. Older releases have none, so this limit only prevents a logged command from exhausting the
/// memory.
const LEGACY_SESSION_REPLY_BYTES_MAX: usize = 64 << 20;

impl Applier {
    /// Applies a committed batch, unless it is a duplicate or has committed before a predecessor.
    pub(crate) fn apply_batch<M: StateMachine>(&mut self, batch: &Batch, parts: &mut ApplyParts<'_, M>, out: &mut Output) {
        let cx = parts.cx;
        if !are_predecessors_applied(batch, &parts.state.executed) {
            return parts.proposer.skip_out_of_order_batch(batch.id, cx, out);
        }
        if !parts.state.executed.insert_batch(batch.id) {
            return out.notes.push(("duplicate batch skipped", None));
        }
        let time_ms = match cx.settings.order {
            Ordering::Total => parts.state.executed.advance_time(batch.logged_ms),
            // Non-conflicting commands must not observe each other's timestamps, so each batch keeps its own.
            Ordering::Partial => batch.logged_ms,
        };
        let is_local = cx.is_local(batch.id);
        let waiting = if is_local { parts.proposer.complete_batch(batch.id.number, cx.now) } else { Vec::new() };
        let stamp = stamp(Level::Strong, &parts.state.sequencer, cx);
        let mut context = BatchContext { id: batch.id, time_ms, is_local, stamp, waiting: waiting.into_iter() };
        let (mut decoded, mut items) = (batch_item::decode(&batch.commands), std::mem::take(&mut self.item_buffer));
        let mut commands = 0;
        loop {
            let decoding = decoded.by_ref().take(PREFETCH_ITEMS).try_for_each(|item| item.map(|item| items.push(item)));
            let is_last = items.len() < PREFETCH_ITEMS;
            commands += items.len();
            if items.len() > 1 {
                parts.state.machine.preload_commands(&mut items.iter().filter_map(Item::command));
            }
            let mut prefetched = items.drain(..);
            if let Some(command) = prefetched.find_map(|item| self.apply_item(item, &mut context, parts, out)) {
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
        parts.proposer.record_applied(batch.id, commands, cx);
        context.fail_remaining(out);
    }

    /// Applies an item and replies to its client. Returns the command if the state machine has not finished it.
    pub(super) fn apply_item<M: StateMachine>(
        &mut self,
        item: Item,
        context: &mut BatchContext,
        parts: &mut ApplyParts<'_, M>,
        out: &mut Output,
    ) -> Option<PendingCommand> {
        let cx = parts.cx;
        let BatchContext { id: batch, time_ms, is_local, stamp, .. } = *context;
        let token = context.waiting.next().flatten().map(|(token, _)| token);
        let mut outcome = Ok(Bytes::new());
        match item {
            Item::Apply { session, body } => {
                match session.map_or(DedupResult::New, |position| parts.state.executed.deduplicate(position, time_ms)) {
                    DedupResult::New => return apply_command(body, PendingCommand { token, session }, context, parts.state, cx, out),
                    DedupResult::Duplicate(reply) => outcome = Ok(reply),
                    DedupResult::NoSession => outcome = Err(Refused::NoSession),
                }
            }
            Item::Query { body } if is_local => outcome = Ok(parts.state.machine.query(&body)),
            Item::OpenSession { session } => parts.state.executed.open_session(session, time_ms),
            Item::ExpireSessions { idle_ms } => parts.state.executed.expire_sessions(idle_ms, time_ms),
            Item::Tick { after, by_ms } => parts.time.apply_tick(after, by_ms, None, batch, parts.state, cx),
            Item::AdaptiveTick { after, by_ms, allowance_ms } => {
                parts.time.apply_tick(after, by_ms, Some(allowance_ms), batch, parts.state, cx)
            }
            Item::SessionTick { after, by_ms } => parts.time.apply_session_tick(after, by_ms, batch, &mut parts.state.executed, cx),
            Item::CaptureState => self.reconciler.apply_capture_state(batch, parts.state, parts.proposer, cx, out),
            Item::StatePart { of, part, parts: count, entries } => apply_state_part(of, (part, count), entries, parts.state, out),
            // Only its origin evaluates a query. The sequencer has handled `AfterFrontier`, and `apply_batch` has handled `AfterBatch`.
            Item::Query { .. } | Item::AfterFrontier { .. } | Item::AfterBatch { .. } => {}
        }
        out.replies.extend(token.map(|token| (token, outcome.map(|body| Reply { body, stamp }))));
        None
    }
}

/// Whether all predecessors of a batch are applied.
fn are_predecessors_applied(batch: &Batch, executed: &AppliedTable) -> bool {
    let predecessors = batch_item::decode(&batch.commands).map_while(|item| match item {
        Ok(Item::AfterBatch { number }) => Some(BatchId { number, ..batch.id }),
        _ => None,
    });
    predecessors.into_iter().all(|earlier| executed.contains(earlier))
}

fn apply_command<M: StateMachine>(
    body: Bytes,
    command: PendingCommand,
    context: &BatchContext,
    state: &mut AppliedState<M>,
    cx: &Context,
    out: &mut Output,
) -> Option<PendingCommand> {
    let is_legacy = cx.settings.configuration.level < SHORT_REPLY_LEVEL;
    let session_bytes_max = command.session.map(|_| if is_legacy { LEGACY_SESSION_REPLY_BYTES_MAX } else { SESSION_REPLY_BYTES_MAX });
    let time_ms = context.time_ms;
    let step = state.machine.begin_apply(&body, &ApplyContext { time_ms }, ReplyNeeds::new(context.is_local, session_bytes_max));
    state.executed.record_for_replay(|| ReplayEntry::Command { body, time_ms });
    complete_command(step, command, context, &mut state.executed, out)
}

/// Emits the replies of a finished command, or returns the command if it is still pending.
pub(super) fn complete_command(
    step: ApplyStep,
    command: PendingCommand,
    context: &BatchContext,
    executed: &mut AppliedTable,
    out: &mut Output,
) -> Option<PendingCommand> {
    let ApplyStep::Done { answer, session_reply } = step else { return Some(command) };
    if let Some(position) = command.session {
        executed.cache_reply(position, session_reply);
    }
    out.replies.extend(command.token.map(|token| (token, Ok(Reply { body: answer, stamp: context.stamp }))));
    None
}
