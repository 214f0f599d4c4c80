//! Applies the items of one batch, and replies to their clients.
//!
//! A reply is built only if a client waits at this replica, or a session must keep it.

use super::reconciliation::apply_state_chunk;
use super::{Applier, ApplyComponents, BatchContext, PendingCommand, SuspendedBatch};
use crate::api::{Output, Refused, Reply, RequestId};
use crate::applied_state::{AppliedState, current_stamp};
use crate::batch_item;
use crate::batch_item::Item;
use crate::context::Context;
use crate::lock_waiters::{BlockedRequest, Retry};
use crate::session_limits::reply_limits;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Batch, BatchId, Footprint, Ordering, ReplyNeeds, StateMachine, Time};
use concur_execution::{AppliedTable, DedupResult, Level, ReplayEntry, SessionPosition};
use concur_peers::SAFE_DEFAULTS_LEVEL;

/// The number of batch items that are decoded before the first of them is applied.
const PREFETCH_ITEMS: usize = 32;
/// The feature level from which a session keeps a short reply in place of one above [`SESSION_REPLY_BYTES_MAX`], or one with erased data.
const SHORT_REPLY_LEVEL: u32 = 4;
/// The size limit of a session's reply, which every member builds and stores.
const SESSION_REPLY_BYTES_MAX: usize = 2 << 20;
/// The limit below [`SHORT_REPLY_LEVEL`]. Older releases have none, so this limit only prevents a logged command from exhausting the
/// memory.
const LEGACY_SESSION_REPLY_BYTES_MAX: usize = 64 << 20;
/// From [`SAFE_DEFAULTS_LEVEL`] on, the most by which a batch's time is raised to keep the dates of a total order from decreasing.
const CLOCK_SKEW_MS_MAX: u64 = 2000;

impl Applier {
    /// Applies a committed batch, unless it is a duplicate or has committed before a predecessor.
    pub(crate) fn apply_batch<M: StateMachine>(&mut self, batch: &Batch, components: &mut ApplyComponents<'_, M>, out: &mut Output) {
        let cx = components.cx;
        if !are_predecessors_applied(batch, &components.state.applied_table) {
            return components.proposer.skip_out_of_order_batch(batch.id, cx, out);
        }
        if !components.state.applied_table.insert_batch(batch.id) {
            return out.trace_notes.push(("duplicate batch skipped", None));
        }
        let time_ms = match cx.settings.order {
            Ordering::Total => {
                let highest_ms = components.state.applied_table.advance_logged_time(batch.logged_ms);
                // A larger difference means that some clock is or was wrong, which must not affect the batches of the others.
                let is_skew = highest_ms - batch.logged_ms <= CLOCK_SKEW_MS_MAX;
                if is_skew || cx.settings.configuration.level < SAFE_DEFAULTS_LEVEL { highest_ms } else { batch.logged_ms }
            }
            // Non-conflicting commands must not observe each other's timestamps, so each batch keeps its own.
            Ordering::Partial => batch.logged_ms,
        };
        let is_local = cx.is_local(batch.id);
        let waiting_clients = if is_local { components.proposer.complete_batch(batch.id.number, cx) } else { Vec::new() };
        let stamp = current_stamp(Level::Strong, &components.state.sequencer, cx);
        let mut context = BatchContext { id: batch.id, time_ms, is_local, stamp, waiting_clients: waiting_clients.into_iter() };
        let (mut decoded_items, mut items) = (batch_item::decode(&batch.commands), std::mem::take(&mut self.item_buffer));
        let mut command_count = 0;
        loop {
            let decode_result = decoded_items.by_ref().take(PREFETCH_ITEMS).try_for_each(|item| item.map(|item| items.push(item)));
            let is_last = items.len() < PREFETCH_ITEMS;
            command_count += items.len();
            if items.len() > 1 {
                components.state.machine.preload_commands(&mut items.iter().filter_map(Item::command));
            }
            let mut prefetched_items = items.drain(..);
            if let Some(suspension) = prefetched_items.find_map(|item| self.apply_metered(item, &mut context, components, out)) {
                let rest: Vec<Item> = prefetched_items.chain(decoded_items.take_while(|_| !is_last).map_while(Result::ok)).collect();
                self.suspended_batch = Some(Box::new(SuspendedBatch { context, suspension, remaining_items: rest.into_iter() }));
                return out.trace_notes.push(("long command suspended", None));
            }
            drop(prefetched_items);
            if is_last {
                out.trace_notes.extend(decode_result.err().map(|_| ("malformed batch truncated", None)));
                break;
            }
        }
        self.item_buffer = items;
        components.proposer.record_applied(batch.id, command_count, cx);
        context.fail_remaining(out);
    }

    /// Applies an item and replies to its client. Returns the command if the state machine has not finished it.
    pub(super) fn apply_item<M: StateMachine>(
        &mut self,
        item: Item,
        context: &mut BatchContext,
        components: &mut ApplyComponents<'_, M>,
        out: &mut Output,
    ) -> Option<PendingCommand> {
        let cx = components.cx;
        let BatchContext { id: batch, time_ms, is_local, stamp, .. } = *context;
        let client = context.waiting_clients.next().flatten();
        let request_id = client.map(|(request_id, _)| request_id);
        let mut outcome = Ok(Bytes::new());
        if item.changes_machine() {
            components.divergence_detector.record_change(cx.now);
        }
        match item {
            Item::Command { session, body } => {
                match session.map_or(DedupResult::New, |position| components.state.applied_table.deduplicate(position, time_ms)) {
                    DedupResult::New => return apply_command(body, session, client, context, components, out),
                    DedupResult::Duplicate(reply) => outcome = Ok(reply),
                    DedupResult::ReplyDropped => outcome = Err(Refused::Unknown),
                    DedupResult::NoSession => outcome = Err(Refused::NoSession),
                }
            }
            Item::Query { body } if is_local => {
                let machine = &components.state.machine;
                if let Some(keys) =
                    machine.locks().and_then(|locks| Some(machine.query_footprint(&body)).filter(|keys| locks.is_locked(keys)))
                {
                    hold_item(Item::Query { body }, keys, client, components, out);
                    return None;
                }
                outcome = Ok(machine.query(&body));
            }
            Item::OpenSession { session } => components.state.applied_table.open_session(session, time_ms),
            Item::ExpireSessions { idle_ms } => components.state.applied_table.expire_sessions(idle_ms, time_ms),
            Item::EvictSessions { kept_count } => components.state.applied_table.evict_sessions(kept_count as usize),
            Item::TimeTick { tick_count, elapsed_ms } => {
                components.group_time.apply_tick(tick_count, elapsed_ms, None, batch, components.state, cx)
            }
            Item::AdaptiveTick { tick_count, elapsed_ms, tolerance_ms } => {
                components.group_time.apply_tick(tick_count, elapsed_ms, Some(tolerance_ms), batch, components.state, cx)
            }
            Item::SparseTick { tick_count, skipped_ms, elapsed_ms, tolerance_ms } => {
                if let Some(tick_count) = components.group_time.apply_skip(tick_count, skipped_ms, components.state, cx) {
                    out.trace_notes.push(("time skipped", None));
                    components.group_time.apply_tick(tick_count, elapsed_ms, tolerance_ms, batch, components.state, cx);
                }
            }
            Item::SessionTick { tick_count, elapsed_ms } => {
                components.group_time.apply_session_tick(tick_count, elapsed_ms, batch, &mut components.state.applied_table, cx)
            }
            Item::ComputeDigest => components.divergence_detector.begin_round(batch, components.state, cx),
            Item::ReportDigest { round, report } => {
                components.divergence_detector.apply_report(batch.origin, (round, report), &mut components.state.applied_table, cx, out)
            }
            Item::CaptureState => self.reconciler.apply_capture_state(batch, components.state, components.proposer, cx, out),
            Item::StateChunk { capture_id, chunk_index, chunk_count: count, entries } => {
                apply_state_chunk(capture_id, (chunk_index, count), entries, components.state, out)
            }
            // Only its origin evaluates a query. The sequencer has handled `AfterFrontier`, and `apply_batch` has handled `AfterBatch`.
            Item::Query { .. } | Item::AfterFrontier { .. } | Item::AfterBatch { .. } => {}
        }
        out.replies.extend(request_id.map(|request_id| (request_id, outcome.map(|body| Reply { body, stamp }))));
        None
    }
}

/// Whether all predecessors of a batch are applied.
fn are_predecessors_applied(batch: &Batch, applied_table: &AppliedTable) -> bool {
    let predecessors = batch_item::decode(&batch.commands).map_while(|item| match item {
        Ok(Item::AfterBatch { number }) => Some(BatchId { number, ..batch.id }),
        _ => None,
    });
    predecessors.into_iter().all(|predecessor| applied_table.contains(predecessor))
}

fn apply_command<M: StateMachine>(
    body: Bytes,
    session: Option<SessionPosition>,
    client: Option<(RequestId, Time)>,
    context: &BatchContext,
    components: &mut ApplyComponents<'_, M>,
    out: &mut Output,
) -> Option<PendingCommand> {
    let (state, cx) = (&mut *components.state, components.cx);
    let command = PendingCommand { request_id: client.map(|(request_id, _)| request_id), session };
    let is_legacy = cx.settings.configuration.level < SHORT_REPLY_LEVEL;
    let session_bytes_max = command.session.map(|_| if is_legacy { LEGACY_SESSION_REPLY_BYTES_MAX } else { SESSION_REPLY_BYTES_MAX });
    let time_ms = context.time_ms;
    let mut reply_needs = ReplyNeeds::new(context.is_local, session_bytes_max);
    reply_needs.can_redact = !is_legacy;
    reply_needs.can_block = cx.settings.configuration.level >= concur_peers::TRANSACTION_LEVEL;
    let step = state.machine.begin_apply(&body, &ApplyContext { time_ms }, reply_needs);
    if let ApplyStep::Blocked(keys) = step {
        session.into_iter().for_each(|position| state.applied_table.release_number(position));
        hold_item(Item::Command { session, body }, keys, client, components, out);
        return None;
    }
    state.applied_table.record_for_replay(|| ReplayEntry::Command { body, time_ms });
    complete_command(step, command, context, state, cx, out)
}

/// Holds an item that has met a lock, if its client waits at this replica.
fn hold_item<M>(item: Item, keys: Footprint, client: Option<(RequestId, Time)>, components: &mut ApplyComponents<'_, M>, out: &mut Output) {
    if let Some((request_id, deadline)) = client {
        components.lock_waiters.hold(BlockedRequest { request_id, deadline, keys, retry: Retry::Propose(item) }, components.cx, out);
    }
}

/// Emits the replies of a finished command, or returns the command if it is still pending.
pub(super) fn complete_command<M: StateMachine>(
    step: ApplyStep,
    command: PendingCommand,
    context: &BatchContext,
    AppliedState { machine, applied_table, .. }: &mut AppliedState<M>,
    cx: &Context,
    out: &mut Output,
) -> Option<PendingCommand> {
    let ApplyStep::Done { client_reply, session_reply } = step else { return Some(command) };
    if let Some(redactor) = machine.take_reply_redactor() {
        applied_table.redact_replies(redactor);
    }
    if let Some(position) = command.session {
        applied_table.cache_reply(position, &session_reply, reply_limits(cx));
    }
    out.replies.extend(command.request_id.map(|request_id| (request_id, Ok(Reply { body: client_reply, stamp: context.stamp }))));
    None
}
