//! `Proposer` collects commands into batches and submits them to the protocol, or forwards them to the leader. It retries lost batches
//! under the same id.
//!
//! Commands that arrive while a batch is uncommitted accumulate for the next batch. While the network is the wait, batches are pipelined:
//! as many are in flight as the latency warrants ([`PipelinePacer`]), and [`batch_order`] preserves their order. While processors or disks
//! are, one batch is in flight at a time, because smaller batches would cost more and gain nothing. A busy leader proposes its own batch
//! together with batches that are about to be forwarded ([`BatchBundler`]).
//!
//! Under overload, [`SlowStart`] and then [`CongestionWindow`] limit the bytes in flight, and [`LoadShedder`] keeps the queue short.
//! Time ticks and lease renewals have a [`Lane`] of their own. Otherwise the leader's
//! ticks would advance while an overloaded follower queues renewals, and a lease would expire although its holder is alive.

mod batch_builder;
mod batch_order;
mod bundler;
mod client_usage;
pub(crate) mod command_queue;
pub(crate) mod congestion_window;
mod demand_trend;
mod forwarding;
mod inflight;
mod lane;
mod load_shedder;
mod pipeline_pacer;
mod slow_start;
mod windowed_min;

use crate::api::{LoadStatus, Output, Priority, Refused, Reply, RequestId, Settings};
use crate::applied_state::current_stamp;
use crate::context::Context;
use crate::replication::Replication;
use batch_order::BATCH_ORDER_LEVEL;
use bundler::BatchBundler;
use command_queue::{CommandQueue, QueuedCommand};
use concur_base::{AnyInput, BatchId, CommitPath, Frontier, Ordering, ReconfigEntry, ReplicaId, StateMachine, Time, Value, Wire};
use concur_execution::{AppliedTable, Level, Sequencer};
use concur_peers::{ChangeError, Configuration, Outcome};
use congestion_window::{CommitSample, CongestionWindow};
use inflight::{InflightBatch, InflightBatches, retry_timeout};
use lane::Lane;
use load_shedder::{LoadShedder, Overload};
use pipeline_pacer::PipelinePacer;
use slow_start::SlowStart;
use std::time::Duration;

const COMMAND_SHED: &str = "command rejected: overload";

/// The commands and batches of this replica's clients, from their arrival until they are applied.
#[derive(Debug, Default)]
pub(crate) struct Proposer {
    /// The queue of each lane.
    queues: [CommandQueue; Lane::ALL.len()],
    load_shedder: LoadShedder,
    /// The counts of rejected commands.
    load_status: LoadStatus,
    /// When a batch was last applied.
    last_completion_at: Time,
    inflight: InflightBatches,
    window: CongestionWindow,
    slow_start: SlowStart,
    /// The driver's limit for the normal commands in flight, while groups compete for its thread.
    commands_in_flight_max: Option<usize>,
    /// The lowest commit latency since it was last taken.
    unreported_latency: Option<Duration>,
    pacer: PipelinePacer,
    bundler: BatchBundler,
    /// The leader that a voter last named. A non-voter has no protocol that knows it.
    hinted_leader: Option<ReplicaId>,
}

impl Proposer {
    /// Queues a command for the next batch.
    pub(crate) fn enqueue_command(&mut self, command: QueuedCommand, cx: &Context, out: &mut Output) {
        // Below that level, batches cannot name their predecessors, and only one is in flight.
        let has_lanes = cx.settings.configuration.level >= BATCH_ORDER_LEVEL;
        let lane = if has_lanes && command.priority == Priority::High { Lane::High } else { Lane::Normal };
        let command = QueuedCommand { queued_at: cx.now, ..command };
        match self.rejection(&command, lane, cx, out) {
            Some(error) => out.replies.extend(command.request_id.map(|request_id| (request_id, Err(error)))),
            None if command.required_frontier.is_some() => self.queues[lane as usize].push_blocked(command),
            None => self.queues[lane as usize].push(command),
        }
    }

    /// The reason to reject a new command, if any.
    fn rejection(&mut self, command: &QueuedCommand, lane: Lane, cx: &Context, out: &mut Output) -> Option<Refused> {
        let (queue, size) = (&self.queues[lane as usize], command.item.size_bytes());
        if size > cx.settings.config.message_bytes_max {
            return Some(Refused::TooLarge);
        }
        if queue.total_len() >= cx.settings.pending_commands_max || queue.bytes() + size > cx.settings.pending_bytes_max {
            self.load_status.rejected_by_capacity += 1;
            return Some(Refused::Busy);
        }
        let target = cx.settings.queue_delay_target.filter(|_| command.priority == Priority::Normal)?;
        let (inflight, queue) = (&self.inflight, &mut self.queues[lane as usize]);
        if self.load_shedder.detect_flood(command, queue, || inflight.command_count(lane), cx.now) {
            self.load_shedder.trim(queue, target, |request_id| {
                self.load_status.rejected_by_delay += 1;
                out.replies.push((request_id, Err(Refused::Busy)));
            });
        }
        let time_left = command.deadline.since(cx.now).saturating_sub(self.pacer.min_latency());
        match self.load_shedder.check(command, queue, time_left, target, cx.now)? {
            Overload::Delay => self.load_status.rejected_by_delay += 1,
            Overload::Deadline => self.load_status.rejected_by_deadline += 1,
        }
        if out.trace_notes.last() != Some(&(COMMAND_SHED, None)) {
            out.trace_notes.push((COMMAND_SHED, None));
        }
        Some(Refused::Busy)
    }

    /// Queues a command that must be applied after a position. In a total order this always holds, because the position was committed
    /// before the command is proposed. In a partial order this replica must apply the position first. That proves that it exists, so a
    /// client cannot block others with a bogus position.
    pub(crate) fn enqueue_command_after(&mut self, frontier: Frontier, command: QueuedCommand, cx: &Context, out: &mut Output) {
        let frontier = (cx.settings.order == Ordering::Partial).then(|| Box::new(frontier));
        self.enqueue_command(QueuedCommand { required_frontier: frontier, ..command }, cx, out);
    }

    /// Unblocks the commands whose required frontier is applied.
    pub(crate) fn unblock_commands(&mut self, sequencer: &Sequencer, now: Time) {
        self.queues.iter_mut().for_each(|queue| queue.unblock(now, |frontier| sequencer.covers(frontier)));
    }

    /// On shutdown, rejects the commands that wait for an unapplied position.
    pub(crate) fn reject_blocked_commands(&mut self, out: &mut Output) {
        for queue in &mut self.queues {
            queue.reject_blocked(|request_id| out.replies.push((request_id, Err(Refused::Stopping))));
        }
    }

    /// Rejects all commands. Those in flight get this outcome, and are not resubmitted.
    pub(crate) fn reject_all(&mut self, inflight_outcome: Refused, out: &mut Output) {
        for queue in &mut self.queues {
            queue.expire(Time(u64::MAX), |request_id| out.replies.push((request_id, Err(Refused::Stopping))));
        }
        self.inflight.expire(Time(u64::MAX), |request_id| out.replies.push((request_id, Err(inflight_outcome))));
        self.inflight.take_unapplied_reconfigs();
        self.inflight.by_number.clear();
    }

    /// Rejects the queued commands whose deadline has passed.
    pub(crate) fn expire_queued(&mut self, now: Time, out: &mut Output) {
        for queue in &mut self.queues {
            queue.expire(now, |request_id| out.replies.push((request_id, Err(Refused::Expired))));
        }
    }

    /// Reports an unknown outcome for the proposed commands whose deadline has passed.
    pub(crate) fn expire_inflight(&mut self, now: Time, out: &mut Output) {
        self.inflight.expire(now, |request_id| out.replies.push((request_id, Err(Refused::Unknown))));
    }

    /// Batches the waiting commands while the in-flight limit allows, and resubmits overdue batches.
    pub(crate) fn propose<M: StateMachine>(&mut self, machine: &M, replication: &mut Replication, cx: &Context, out: &mut Output) {
        if cx.lifecycle.is_changing_epoch() {
            return; // Nothing is proposed during an epoch change.
        }
        if self.bundler.expire_wait(cx.now) {
            out.trace_notes.push(("bundle wait timed out", None));
        }
        replication.push_inputs(self.bundler.take_ready(cx.now).into_iter().map(AnyInput::Submit));
        self.window.set_pause_allowance(cx.pause_allowance());
        self.window.set_decision_delay(cx.decision_delay());
        let takes_turns = cx.settings.strategy.traits.delay == CommitPath::Turns;
        self.window.set_turn_delay(if takes_turns { cx.link_delays.group } else { Duration::ZERO });
        if let Some((_, oldest)) = self.inflight.batches(Lane::Normal).next() {
            // A burst's first batch may be tiny, and then stands for the first round of slow start that has joined it.
            let first_round_bytes = self.inflight.bytes(Lane::Normal).min(slow_start::INITIAL_BYTES);
            self.window.record_uncommitted(oldest.proposed_at, oldest.bytes_in_flight.max(first_round_bytes), cx.now);
        }
        for lane in Lane::ALL {
            while self.next_batch_at(lane, cx).is_some_and(|at| at <= cx.now) {
                self.propose_batch(lane, machine, replication, cx, out);
            }
        }
        self.inflight.postpone_timeouts(cx);
        for number in self.inflight.take_overdue(self.window.bytes_max().unwrap_or(usize::MAX), cx) {
            self.resubmit_batch(number, replication, cx);
        }
    }

    /// The earliest time for a lane's next batch; `None` if no command is waiting, or if a batch or a reconfiguration must commit first.
    fn next_batch_at(&self, lane: Lane, cx: &Context) -> Option<Time> {
        if self.queues[lane as usize].len() == 0 || cx.settings.configuration.is_provisional {
            return None;
        }
        let in_flight_count = self.inflight.batches(lane).count();
        if in_flight_count == 0 {
            return Some(self.bundler.wait_deadline().filter(|_| lane == Lane::Normal).unwrap_or(cx.now));
        }
        let limit = batches_in_flight_max(&cx.settings);
        // Stop pipelining during a retry: later batches would commit first and be skipped.
        if in_flight_count >= limit || self.inflight.has_retrying_batch(lane) {
            return None;
        }
        let has_room = || self.spare_capacity(lane, cx.now).is_none_or(|(commands, bytes)| commands > 0 && bytes > 0);
        let is_batch_full = self.window_batch_bytes(lane, cx).is_some_and(|bytes| self.queues[lane as usize].bytes() >= bytes);
        let at = if is_batch_full { Some(cx.now) } else { self.paced_batch_at(lane, in_flight_count, limit, cx) };
        at.filter(|_| has_room()).map(|at| if lane == Lane::Normal { at.max(self.window.paced_until()) } else { at })
    }

    /// The earliest time at which the pacer lets another batch join those in flight.
    fn paced_batch_at(&self, lane: Lane, in_flight_count: usize, limit: usize, cx: &Context) -> Option<Time> {
        // Pauses raise the latency as distance does, but more batches would only use more processor time.
        let pause_allowance = if lane == Lane::Normal { cx.pause_allowance() } else { Duration::ZERO };
        let interval_min = cx.settings.batch_spacing.max(pause_allowance);
        let regular_at = self.pacer.next_batch_at(lane, interval_min, limit);
        let regular_at = regular_at.or_else(|| self.pacer.delay_bound_batch_at(lane, interval_min, limit, cx.decision_delay()));
        let network_bound_at = self.pacer.network_bound_batch_at(lane, in_flight_count, limit, &cx.network_delay);
        // A queue that exceeds the window waits for bandwidth. The remainder of the window would be a tiny batch, and delay the next one.
        let fits_window = || self.spare_capacity(lane, cx.now).is_none_or(|(_, bytes)| self.queues[lane as usize].bytes() <= bytes);
        regular_at.into_iter().chain(network_bound_at.filter(|_| pause_allowance.is_zero() && fits_window())).min()
    }

    /// The size of a lane's batches, if the congestion window limits it.
    fn window_batch_bytes(&self, lane: Lane, cx: &Context) -> Option<usize> {
        let queue = &self.queues[lane as usize];
        let mean_command_bytes = queue.bytes() / queue.total_len().max(1);
        self.window.batch_bytes(batches_in_flight_max(&cx.settings), mean_command_bytes).filter(|_| lane == Lane::Normal)
    }

    /// The further commands and bytes that a lane may have in flight; `None` if there is no limit.
    fn spare_capacity(&self, lane: Lane, now: Time) -> Option<(usize, usize)> {
        if lane == Lane::High {
            return None;
        }
        let commands_max = self.commands_in_flight_max.unwrap_or(usize::MAX);
        let bytes_max = self.window.bytes_max().unwrap_or_else(|| self.slow_start.bytes_max(now));
        Some((commands_max.saturating_sub(self.inflight.command_count(lane)), bytes_max.saturating_sub(self.inflight.bytes(lane))))
    }

    /// Whether commands wait because of the congestion window. Pacing often leaves it less than full.
    pub(crate) fn is_window_bound(&self) -> bool {
        let (queue, in_flight_bytes) = (&self.queues[Lane::Normal as usize], self.inflight.bytes(Lane::Normal));
        queue.len() > 0 && self.window.bytes_max().is_some_and(|bytes| in_flight_bytes + queue.bytes() > bytes)
    }

    pub(crate) fn limit_commands_in_flight(&mut self, commands_max: Option<usize>) {
        self.commands_in_flight_max = commands_max;
    }

    /// Records when a link or a disk of any member was last saturated.
    pub(crate) fn record_saturation(&mut self, saturated_at: Option<Time>) {
        self.window.record_saturation(saturated_at);
        self.slow_start.record_saturation(saturated_at);
    }

    /// The lowest commit latency since the last call.
    pub(crate) fn take_commit_latency(&mut self) -> Option<Duration> {
        self.unreported_latency.take()
    }

    /// When [`propose`](Self::propose) has work to do.
    pub(crate) fn wake_at(&self, cx: &Context) -> Option<Time> {
        let deadlines =
            [self.inflight.wake_at(), self.next_batch_at(Lane::High, cx), self.next_batch_at(Lane::Normal, cx), self.bundler.wake_at()];
        // Nothing is proposed during an epoch change.
        deadlines.into_iter().flatten().min().filter(|_| !cx.lifecycle.is_changing_epoch())
    }

    /// Proposes the entry that ends this epoch and starts `next`.
    pub(crate) fn propose_reconfig(
        &mut self,
        next: &Configuration,
        description: String,
        waiting_client: Option<(RequestId, Time)>,
        replication: &mut Replication,
        cx: &Context,
    ) {
        let number = self.inflight.allocate_number();
        let id = BatchId { origin: cx.me(), boot: cx.settings.boot_count, number };
        let reconfig = Value::Seal(ReconfigEntry { id, body: next.to_bytes() });
        let retry_at = cx.now + retry_timeout(0, cx);
        self.inflight.insert_reconfig(
            number,
            InflightBatch::new(reconfig.clone(), Lane::Normal, vec![waiting_client], cx.now, retry_at),
            description,
        );
        replication.push_input(AnyInput::Submit(reconfig));
    }

    /// Removes a local batch that is being applied, and returns the client that waits for each of its commands.
    pub(crate) fn complete_batch(&mut self, number: u64, cx: &Context) -> Vec<Option<(RequestId, Time)>> {
        let Some(batch) = self.inflight.remove(number) else { return Vec::new() };
        let (proposed_at, bytes_in_flight, now) = (batch.proposed_at, batch.bytes_in_flight, cx.now);
        let latency = now.since(proposed_at);
        self.pacer.record_latency(latency, now);
        // The delay of local reads is no sign of a slow member.
        let commit_latency = latency.saturating_sub(cx.decision_delay());
        self.unreported_latency = Some(self.unreported_latency.map_or(commit_latency, |lowest| lowest.min(commit_latency)));
        if batch.lane == Lane::Normal {
            let sample = CommitSample { proposed_at, bytes_in_flight, min_latency: self.pacer.min_latency() };
            self.window.record_commit(sample, cx.settings.share, now);
            self.slow_start.record_commit(bytes_in_flight, sample.min_latency, now);
        }
        self.last_completion_at = now;
        batch.waiting_clients
    }

    /// Records that a batch of any member was applied, so that the bundler can await that member's next batch.
    pub(crate) fn record_applied(&mut self, id: BatchId, command_count: usize, cx: &Context) {
        if let Some(commands_min) = cx.settings.bundle_commands_min {
            self.bundler.record_applied(id, command_count, commands_min, cx.settings.batch_spacing.saturating_mul(2), cx.now);
        }
    }

    /// Removes an applied reconfiguration entry if this replica proposed it, and returns its waiting client.
    pub(crate) fn complete_reconfig(&mut self, id: BatchId) -> Option<RequestId> {
        self.inflight.complete_reconfig(id)
    }

    /// Rejects the unapplied changes that this replica proposed. After a snapshot install it cannot know which were applied, and reports an
    /// unknown outcome.
    pub(crate) fn reject_superseded_changes(&mut self, is_outcome_known: bool, sequencer: &Sequencer, cx: &Context, out: &mut Output) {
        let (epoch, stamp) = (cx.epoch(), current_stamp(Level::Strong, sequencer, cx));
        for request_id in self.inflight.take_unapplied_reconfigs() {
            out.trace_notes.push(("reconfiguration superseded", None));
            let body = Outcome::Refused(ChangeError::Superseded { epoch }).to_bytes();
            let result = if is_outcome_known { Ok(Reply { body, stamp }) } else { Err(Refused::Unknown) };
            out.replies.extend(request_id.map(|request_id| (request_id, result)));
        }
    }

    /// Reports an unknown outcome for in-flight batches that the snapshot includes, because their replies are not available here.
    pub(crate) fn fail_batches_in_snapshot(&mut self, applied_table: &AppliedTable, out: &mut Output) {
        for id in self.inflight.ids() {
            if !applied_table.contains(id) {
                continue;
            }
            let waiting = self.inflight.remove(id.number).map(|InflightBatch { waiting_clients, .. }| waiting_clients);
            for (request_id, _) in waiting.into_iter().flatten().flatten() {
                out.replies.push((request_id, Err(Refused::Unknown)));
            }
        }
    }

    /// Drops the batches that other members forwarded in the old epoch, and forgets its leader.
    pub(crate) fn leave_epoch(&mut self) {
        self.hinted_leader = None;
        self.bundler = BatchBundler::default();
    }

    /// Schedules all batches for resubmission in the new epoch.
    pub(crate) fn begin_epoch(&mut self, now: Time, out: &mut Output) {
        if self.inflight.resubmit_all(now) {
            out.trace_notes.push(("batch resubmitted after a reconfiguration", None));
        }
    }

    /// Records the current leader. Commit latencies under another leader or epoch no longer count.
    pub(crate) fn record_leader(&mut self, leader: Option<ReplicaId>, cx: &Context) {
        if self.pacer.measured_under(cx.epoch(), leader) {
            self.record_path_change();
        }
    }

    /// Records that batches may now take other links, or the same links over new connections.
    pub(crate) fn record_path_change(&mut self) {
        self.slow_start.forget_proven_bytes();
    }

    pub(crate) fn shrink_queues(&mut self) {
        self.queues.iter_mut().for_each(CommandQueue::shrink_to_fit);
    }

    /// The number of commands waiting for a batch.
    pub(crate) fn pending_command_count(&self) -> usize {
        self.queues.iter().map(CommandQueue::len).sum()
    }

    /// The queueing delay, the time without progress, and the counts of rejected commands.
    pub(crate) fn load_status(&self, now: Time) -> LoadStatus {
        let queue_delay = self.queues.iter().filter_map(CommandQueue::oldest_queued_at).min().map_or(Duration::ZERO, |at| now.since(at));
        let oldest_batch = self.inflight.by_number.values().find(|batch| !batch.value.is_reconfig());
        let stalled_for = oldest_batch.map_or(Duration::ZERO, |batch| now.since(batch.proposed_at.max(self.last_completion_at)));
        LoadStatus { queue_delay, stalled_for, congestion_window_bytes: self.window.bytes_max(), ..self.load_status }
    }

    /// The number of uncommitted batches.
    pub(crate) fn batches_in_flight(&self) -> usize {
        self.inflight.len()
    }

    /// The number of uncommitted batches in the lane that has the most.
    pub(crate) fn fullest_lane_batch_count(&self) -> usize {
        Lane::ALL.into_iter().map(|lane| self.inflight.batches(lane).count()).max().unwrap_or(0)
    }

    /// Whether no command is queued, blocked or in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.inflight.len() == 0 && self.queues.iter().all(|queue| queue.total_len() == 0)
    }

    /// A description of the in-flight change, if any.
    pub(crate) fn pending_change(&self) -> Option<String> {
        self.inflight.pending_change()
    }

    /// The frontiers that blocked commands require.
    pub(crate) fn awaited_frontiers(&self) -> impl Iterator<Item = &Frontier> {
        self.queues.iter().flat_map(CommandQueue::awaited_frontiers)
    }
}

/// The most batches that a lane may have in flight. Below [`BATCH_ORDER_LEVEL`], batches cannot name their predecessors.
fn batches_in_flight_max(settings: &Settings) -> usize {
    if settings.configuration.level < BATCH_ORDER_LEVEL { 1 } else { settings.batches_in_flight_max.min(settings.config.window_max) }
}
