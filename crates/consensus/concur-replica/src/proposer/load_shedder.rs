//! `LoadShedder` rejects commands before they reach the log, if they would wait too long for a batch.
//!
//! A queue is a *backlog* while each batch is full and leaves commands behind. Waiting for the batch in flight is therefore no overload,
//! however slow the disk or the network is. The shedder measures how fast a backlog drains, and so predicts each new command's wait.
//!
//! A long queue is no overload either, if a modest number of clients wait in it: they slow down by themselves, and only a command that would
//! miss its deadline is rejected. The target delay is enforced during a *flood*, which begins in one of two ways:
//!
//! - The demand keeps growing ([`DemandTrend`]), and the wait has reached half of the commands' timeout.
//! - Very many commands wait. As in CoDel (Nichols and Jacobson 2012), a burst may exceed the target delay, but a standing queue may not.
//!
//! Accepted commands keep their order, so a light client cannot overtake the backlog that a growing flood has built by then. That backlog is
//! rejected instead. Afterwards the shedder rejects at the entrance, where a client learns of it immediately. Clients that use more than
//! their share are rejected at a shorter delay than the others ([`ClientUsage`]). One large command can exceed every limit, so a
//! part of the drain rate is also reserved for the clients that offer little, and for commands that are far smaller than the queued ones.

use super::client_usage::ClientUsage;
use super::command_queue::{CommandQueue, QueuedCommand};
use super::demand_trend::DemandTrend;
use crate::api::{Priority, RequestId};
use concur_base::Time;
use std::time::Duration;

/// How long the delay may exceed its target before commands are rejected. Rejections also continue until none was needed for this long.
const BURST_INTERVAL: Duration = Duration::from_secs(1);
/// A standing queue of more commands is a flood, even if it does not grow.
const MODEST_COMMAND_COUNT: usize = 512;
/// A flood must be detected again after this time. Rejected clients retry, so even a closed loop would otherwise prolong it for ever.
const FLOOD_TIME_MAX: Duration = Duration::from_secs(10);
/// The time over which the drain rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// One drained byte in this many is reserved for light clients.
const RESERVE_DIVISOR: usize = 8;
/// A command is small if the queued ones are on average this many times as large.
const SMALL_COMMAND_DIVISOR: usize = 16;

/// Why a command is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overload {
    /// The queueing delay has exceeded its target for too long.
    Delay,
    /// The command would wait beyond its deadline.
    Deadline,
}

#[derive(Debug, Default)]
pub(super) struct LoadShedder {
    /// The time and the size of the last batch, if it left commands behind.
    full_batch: Option<(Time, usize)>,
    /// The bytes that recent full batches carried, and the time that they took. Both are scaled down to [`RATE_WINDOW`].
    drained_bytes: u128,
    drain_time: Duration,
    /// The size of the last full batch.
    batch_bytes: usize,
    /// Since when each batch has left behind a command that had waited longer than the target.
    above_target_since: Option<Time>,
    demand: DemandTrend,
    flood_detected_at: Time,
    /// When the flood ends, unless another command exceeds the target.
    sheds_until: Time,
    admitted_usage: ClientUsage,
    /// Includes rejected commands: a flooding client that is rarely admitted is not light.
    offered_usage: ClientUsage,
    /// The bytes that light clients may still add to a queue that is above their limit.
    reserve_bytes: usize,
}

impl LoadShedder {
    /// Records that a batch took `bytes` from `queue`.
    pub(super) fn record_batch(&mut self, bytes: usize, queue: &CommandQueue, target: Duration, now: Time) {
        if let Some((proposed_at, previous_bytes)) = self.full_batch.take() {
            // An election is no measure of the rate.
            self.drain_time += now.since(proposed_at).min(RATE_WINDOW);
            self.drained_bytes += previous_bytes as u128;
            if self.drain_time > RATE_WINDOW {
                self.drained_bytes = self.drained_bytes * RATE_WINDOW.as_nanos() / self.drain_time.as_nanos();
                self.drain_time = RATE_WINDOW;
            }
        }
        let reserve_bytes_max = usize::try_from(self.drained_bytes).unwrap_or(usize::MAX) / RESERVE_DIVISOR;
        self.reserve_bytes = (self.reserve_bytes + bytes / RESERVE_DIVISOR).min(reserve_bytes_max);
        let Some(oldest_queued_at) = queue.oldest_queued_at() else {
            if now >= self.sheds_until {
                self.demand = DemandTrend::default();
            }
            return self.above_target_since = None;
        };
        (self.full_batch, self.batch_bytes) = (Some((now, bytes)), bytes);
        self.above_target_since = (now.since(oldest_queued_at) > target).then(|| self.above_target_since.unwrap_or(now));
    }

    /// Records that a command arrives behind `queue`. Returns whether that reveals a growing flood, whose backlog must be trimmed.
    pub(super) fn detect_flood(
        &mut self,
        command: &QueuedCommand,
        queue: &CommandQueue,
        in_flight_count: impl FnOnce() -> usize,
        now: Time,
    ) -> bool {
        let Some(oldest) = queue.iter().next().filter(|oldest| oldest.queued_at < now) else { return false };
        let is_growing = self.demand.record_arrival(queue.len() + in_flight_count(), now);
        if self.full_batch.is_none() || self.is_flooded(now) {
            return false;
        }
        // One client with a short timeout must not cause the others to be rejected.
        let is_near_deadline = self.predicted_wait(queue.bytes()) > command.timeout().max(oldest.timeout()) / 2;
        let is_standing = now < self.sheds_until || self.above_target_since.is_some_and(|since| now.since(since) >= BURST_INTERVAL);
        let is_flood = (is_growing && is_near_deadline) || (is_standing && queue.len() > MODEST_COMMAND_COUNT);
        if is_flood {
            (self.flood_detected_at, self.sheds_until) = (now, now + BURST_INTERVAL);
        }
        is_flood && is_growing
    }

    /// Shortens `queue` to the target delay. The commands of clients with few queued bytes stay.
    pub(super) fn trim(&mut self, queue: &mut CommandQueue, target: Duration, mut on_rejected: impl FnMut(RequestId)) {
        let target_bytes = (self.drained_bytes * target.as_nanos()).checked_div(self.drain_time.as_nanos());
        let bytes_max = target_bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX).max(self.batch_bytes);
        let mut usage = ClientUsage::default();
        queue.iter().for_each(|command| usage.charge(command.client, command.item.size_bytes(), Time(0)));
        let may_reject = |command: &QueuedCommand| command.priority == Priority::Normal && !usage.is_light(command.client);
        queue.trim(bytes_max, may_reject, |request_id| {
            self.demand.record_rejection();
            on_rejected(request_id);
        });
    }

    /// Decides whether to reject a command that arrives behind `queue`, with `time_left` for waiting.
    pub(super) fn check(
        &mut self,
        command: &QueuedCommand,
        queue: &CommandQueue,
        time_left: Duration,
        target: Duration,
        now: Time,
    ) -> Option<Overload> {
        if self.full_batch.is_none() && now >= self.sheds_until {
            return None;
        }
        let (wait, size_bytes) = (self.predicted_wait(queue.bytes()), command.item.size_bytes());
        self.offered_usage.charge(command.client, size_bytes, now);
        if wait > self.admitted_usage.delay_limit(command.client, target) && self.is_flooded(now) {
            self.sheds_until = now + BURST_INTERVAL;
            // Many clients that each send a rare large command have a low mean usage, although they cause the whole backlog.
            let is_small = size_bytes * SMALL_COMMAND_DIVISOR * queue.total_len() <= queue.bytes();
            let usage = &self.offered_usage;
            let may_use_reserve = usage.is_light(command.client) || (is_small && !usage.is_heavy(command.client));
            if size_bytes > self.reserve_bytes || !may_use_reserve {
                self.demand.record_rejection();
                return Some(Overload::Delay);
            }
            self.reserve_bytes -= size_bytes;
        }
        if wait > time_left {
            self.demand.record_rejection();
            return Some(Overload::Deadline);
        }
        self.admitted_usage.charge(command.client, size_bytes, now);
        None
    }

    fn is_flooded(&self, now: Time) -> bool {
        now < self.sheds_until.min(self.flood_detected_at + FLOOD_TIME_MAX)
    }

    /// How long the backlog takes to drain. Zero if the command may still fit into the next batch, or there is no measurement.
    fn predicted_wait(&self, queued_bytes: usize) -> Duration {
        let wait_ns = (queued_bytes as u128 * self.drain_time.as_nanos()).checked_div(self.drained_bytes);
        let wait_ns = wait_ns.filter(|_| queued_bytes > self.batch_bytes).unwrap_or(0);
        Duration::from_nanos(u64::try_from(wait_ns).unwrap_or(u64::MAX))
    }
}
