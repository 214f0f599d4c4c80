//! Builds a batch from the queued commands, with its footprint and its ordering constraints.

use super::Proposer;
use super::batch_order::BATCH_ORDER_LEVEL;
use super::command_queue::QueuedCommand;
use super::inflight::{InflightBatch, retry_timeout};
use super::lane::Lane;
use crate::api::{Output, Refused, RequestId};
use crate::batch_item::Item;
use crate::context::Context;
use crate::replication::Replication;
use concur_base::{AnyInput, Batch, BatchId, Footprint, Frontier, Ordering, StateMachine, Time, Value, Wire};
use concur_execution::SessionPosition;

impl Proposer {
    /// Builds and submits one batch. Rejects commands whose deadline has passed.
    pub(super) fn propose_batch<M: StateMachine>(
        &mut self,
        lane: Lane,
        machine: &M,
        replication: &mut Replication,
        cx: &Context,
        out: &mut Output,
    ) {
        let (spare_commands, spare_bytes) = self.spare_capacity(lane, cx.now).unwrap_or((usize::MAX, usize::MAX));
        let commands_max = cx.settings.batch_commands_max.min(spare_commands).max(1);
        let bytes_max = cx.settings.batch_bytes_max.min(spare_bytes).min(self.window_batch_bytes(lane, cx).unwrap_or(usize::MAX));
        let queue = &mut self.queues[lane as usize];
        let queued_bytes = queue.bytes();
        let mut commands = Vec::with_capacity(queued_bytes.min(bytes_max));
        let mut waiting_clients = Vec::with_capacity(queue.len().min(commands_max));
        // In a total order all commands conflict, so footprints are not computed.
        let is_total_order = cx.settings.order == Ordering::Total;
        let mut footprint = if is_total_order { Footprint::Everything } else { Footprint::NOTHING };
        let mut required_frontier = Frontier::default();
        while waiting_clients.len() < commands_max {
            let capacity = if waiting_clients.is_empty() { usize::MAX } else { bytes_max.saturating_sub(commands.len()) };
            let Some(command) = queue.pop(capacity) else { break };
            if command.deadline <= cx.now {
                out.replies.extend(command.request_id.map(|request_id| (request_id, Err(Refused::Expired))));
                continue;
            }
            if !is_total_order {
                add_to_footprint(&command, &mut footprint, machine);
                command.required_frontier.iter().for_each(|position| required_frontier.join(position));
            }
            command.item.put(&mut commands);
            waiting_clients.push(command.request_id.map(|request_id| (request_id, command.deadline)));
        }
        // A batch that slow start cut short says nothing about the rate at which a backlog drains.
        let is_slow_start_bound = self.window.bytes_max().is_none() && spare_bytes < queued_bytes.min(cx.settings.batch_bytes_max);
        if let (Lane::Normal, false, Some(target)) = (lane, is_slow_start_bound, cx.settings.queue_delay_target) {
            self.load_shedder.record_batch(queued_bytes - queue.bytes(), queue, target, cx.now);
        }
        if waiting_clients.is_empty() {
            return;
        }
        if required_frontier != Frontier::default() {
            prepend_required_frontier(required_frontier, &mut footprint, &mut commands, &mut waiting_clients, cx);
        }
        footprint.normalise();
        self.prepend_predecessors(lane, &footprint, &mut commands, &mut waiting_clients, cx);
        let number = self.inflight.allocate_number();
        let id = BatchId { origin: cx.me(), boot: cx.settings.boot_count, number };
        let value = Value::Batch(Batch { id, logged_ms: cx.wall_ms, footprint, commands: commands.into() });
        let retry_at = cx.now + retry_timeout(0, cx);
        let bytes_in_flight = self.inflight.bytes(lane) + value.size_bytes();
        let mut batch = InflightBatch::new(value.clone(), lane, waiting_clients, cx.now, retry_at);
        batch.bytes_in_flight = bytes_in_flight;
        self.inflight.by_number.insert(number, batch);
        self.pacer.record_proposal(lane, cx.now);
        if lane == Lane::Normal {
            self.window.record_proposal(value.size_bytes(), cx.now);
        }
        replication.push_input(AnyInput::Submit(value));
    }
}

/// Orders a batch after a frontier. Below feature level [`BATCH_ORDER_LEVEL`] the batch conflicts with everything instead.
fn prepend_required_frontier(
    frontier: Frontier,
    footprint: &mut Footprint,
    commands: &mut Vec<u8>,
    waiting_clients: &mut Vec<Option<(RequestId, Time)>>,
    cx: &Context,
) {
    if cx.settings.configuration.level < BATCH_ORDER_LEVEL {
        return footprint.join(Footprint::Everything);
    }
    commands.splice(0..0, Item::AfterFrontier { frontier }.to_bytes());
    waiting_clients.insert(0, None);
}

/// Adds the keys that a command touches in the state machine and in its session.
fn add_to_footprint<M: StateMachine>(command: &QueuedCommand, footprint: &mut Footprint, machine: &M) {
    match &command.item {
        Item::Command { session, body } => {
            footprint.join(machine.footprint(body));
            session.iter().for_each(|position| footprint.join(position.footprint()));
        }
        // A query is not a command, so the state machine cannot compute its footprint.
        Item::Query { .. } => footprint.join(command.footprint.as_deref().cloned().unwrap_or(Footprint::Everything)),
        Item::OpenSession { session } => footprint.join(SessionPosition::open_footprint(*session)),
        Item::ExpireSessions { .. }
        | Item::EvictSessions { .. }
        | Item::TimeTick { .. }
        | Item::AdaptiveTick { .. }
        | Item::SessionTick { .. }
        | Item::SparseTick { .. }
        | Item::CaptureState
        | Item::ComputeDigest
        | Item::ReportDigest { .. }
        | Item::StateChunk { .. }
        | Item::AfterBatch { .. }
        | Item::AfterFrontier { .. } => {
            footprint.join(Footprint::Everything);
        }
    }
}
