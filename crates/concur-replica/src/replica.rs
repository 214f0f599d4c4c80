//! The replica and its single entry point, [`Replica::step`].

use crate::api::{Event, Output, Refused, Settings};
use crate::batch_item::Item;
use crate::state::bundler::BatchBundler;
use crate::state::command_queue::CommandQueue;
use crate::state::deferred_send::DeferredSendState;
use crate::state::feed_receiver::FeedReceiver;
use crate::state::feed_window::FeedWindow;
use crate::state::flush_state::FlushState;
use crate::state::future_epoch_buffer::FutureEpochBuffer;
use crate::state::held_message::HeldMessage;
use crate::state::inflight::{InflightBatches, ProtocolRetry};
use crate::state::leader_tenure::LeaderTenure;
use crate::state::lifecycle::Lifecycle;
use crate::state::peers::{Peer, RecentProgress};
use crate::state::pipeline_pacer::PipelinePacer;
use crate::state::read_queue::ReadQueue;
use crate::state::suspended_batch::SuspendedBatch;
use crate::state::term_state::TermState;
use crate::state::tick_state::TickState;
use crate::state::transfers::Transfers;
use bytes::Bytes;
use concur_core::{
    AnyEffect, AnyInput, Epoch, Frontier, Instance, Mark, Records, ReplicaId, ReplicaSet, Rng, StateMachine, Ticket, Time, Wire,
};
use concur_execution::{AppliedTable, Sequencer};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// One member's replica of one group.
///
/// Assertions in this crate check that an epoch change leads to exactly the next epoch; that nothing is applied between two epochs; that a
/// replica proposes one change at a time; that no record counts as durable before it was persisted; and that group time advances only if
/// every member's release supports it.
pub struct Replica<M> {
    pub(crate) settings: Settings,
    pub(crate) machine: M,
    pub(crate) lifecycle: Lifecycle,
    /// The number of records that earlier epochs' protocols persisted in this run. The current protocol's tickets are offset by it.
    pub(crate) ticket_base: u64,
    pub(crate) rng: Rng,
    pub(crate) sequencer: Sequencer,
    pub(crate) executed: AppliedTable,
    pub(crate) now: Time,
    pub(crate) wall_ms: u64,
    /// Events that no step has handled yet.
    pub(crate) inbox: VecDeque<Event>,
    /// The number of messages offered since the last step, including dropped ones.
    pub(crate) inbox_message_count: usize,
    pub(crate) pending: CommandQueue,
    pub(crate) inflight: InflightBatches,
    pub(crate) pacer: PipelinePacer,
    pub(crate) bundler: BatchBundler,
    pub(crate) reads: ReadQueue,
    pub(crate) protocol_retry: ProtocolRetry,
    /// Inputs that the protocol has not handled yet.
    pub(crate) inputs: VecDeque<AnyInput>,
    pub(crate) effects: Vec<AnyEffect>,
    /// Messages that wait until records are durable.
    pub(crate) held_messages: BTreeMap<Ticket, Vec<HeldMessage>>,
    pub(crate) durable: Ticket,
    /// Whether anything was decided since execution last computed the instances that block it.
    pub(crate) has_new_decisions: bool,
    /// The last step deferred applying its decisions, so that its records and acknowledgements could go out first.
    pub(crate) execution_deferred: bool,
    /// The partly applied batch, and the events deferred until it completes.
    pub(crate) suspended: Option<Box<SuspendedBatch>>,
    pub(crate) deferred_events: Vec<Event>,
    pub(crate) terms: TermState,
    /// Another founder has derived a different cluster id.
    pub(crate) needs_confirmation: bool,
    pub(crate) deferred_send: DeferredSendState,
    /// A reusable buffer for the items of a batch; empty between batches.
    pub(crate) item_buffer: Vec<Item>,
    /// The undecided instances that block execution and have been reported to the protocol.
    pub(crate) requested_instances: BTreeSet<Instance>,
    /// The frontier that the engine holds durably.
    pub(crate) stored: Frontier,
    /// The known state of the other members.
    pub(crate) peers: BTreeMap<ReplicaId, Peer>,
    /// Messages of epochs that this replica has not entered yet.
    pub(crate) future_messages: FutureEpochBuffer,
    pub(crate) epoch_change_duration: Option<std::time::Duration>,
    /// Recently applied entries, retained for followers.
    pub(crate) feed_window: FeedWindow,
    pub(crate) feed_receiver: FeedReceiver,
    /// When this replica first noticed that a member can be promoted.
    pub(crate) promotable_since: Option<Time>,
    pub(crate) recent_progress: RecentProgress,
    /// When this replica first noticed that the feature level can be raised, or that the configuration needs confirmation.
    pub(crate) auto_change_due_since: Option<Time>,
    pub(crate) tenure: LeaderTenure,
    /// The configuration has changed and has not yet been passed to the driver; the next field is the same for the engine.
    pub(crate) reconfigured: bool,
    pub(crate) configuration_unflushed: bool,
    /// Progress depends on the latest changes, so the engine must write them without delay.
    pub(crate) flush_is_urgent: bool,
    pub(crate) flush_state: FlushState,
    pub(crate) floor: Frontier,
    pub(crate) transfers: Transfers<M>,
    /// The next time to report progress and to expire requests.
    pub(crate) housekeeping_at: Time,
    /// The last reported progress. It is repeated at `progress_due` even if unchanged, because messages get lost and peers restart.
    pub(crate) reported_progress: Frontier,
    /// Whether this replica was far behind at its last progress report.
    pub(crate) reported_lagging: bool,
    pub(crate) progress_due: Time,
    /// The next time to check for idle sessions.
    pub(crate) session_expiry_at: Time,
    pub(crate) stopping: bool,
    pub(crate) tick_state: TickState,
    /// The next time to propose reconciliation, if the members' states may have diverged.
    pub(crate) reconcile_at: Time,
}

impl<M: StateMachine> Replica<M> {
    /// Queues an event for the next step. If the inbox is full, messages are dropped, as on a lossy link. The driver must limit the number
    /// of queued requests.
    pub fn offer(&mut self, event: Event) {
        if matches!(event, Event::Message { .. }) {
            self.inbox_message_count += 1;
            if self.inbox_message_count > self.settings.inbox_messages_max {
                return;
            }
        }
        self.inbox.push_back(event);
    }

    /// Runs all stages for the events offered so far and the time that has passed. `now` is sampled after the events were taken from their
    /// queues. `wall_ms` is the wall clock, and becomes the logged time of new proposals. The effects are added to `out`.
    pub fn step(&mut self, now: Time, wall_ms: u64, out: &mut Output) {
        self.now = self.now.max(now);
        self.wall_ms = wall_ms;
        self.resume_batch(out);
        if self.execution_deferred {
            if self.inbox.len() == 1 && matches!(self.inbox[0], Event::Durable(ticket) if ticket > self.durable) {
                return self.process_inbox(out);
            }
            // Any other event must see the state that it would have seen without the deferral.
            self.execution_deferred = false;
            self.execute(out);
        }
        if self.lifecycle.is_outdated() {
            return self.reject_all_requests(out);
        }
        self.process_inbox(out);
        self.run_housekeeping(out);
        if self.lifecycle.protocol().and_then(|protocol| protocol.wake_at()).is_some_and(|at| at <= self.now) {
            self.inputs.push_back(AnyInput::Tick);
        }
        loop {
            if self.protocol_retry.retry_at().is_some_and(|at| at <= self.now) {
                self.retry_unanswered();
            }
            self.execute_or_defer(out);
            self.propose_tick_if_due(out);
            self.propose(out);
            self.request_barrier(out);
            if !self.step_protocol(out) {
                break;
            }
        }
        if self.lifecycle.is_outdated() {
            return self.reject_all_requests(out);
        }
        if !self.is_applying() {
            self.serve_ready_reads(out);
        }
        self.push_feed(out);
        self.flush_changes(out);
        if std::mem::take(&mut self.reconfigured) {
            out.configuration = Some(self.settings.configuration.clone());
        }
    }

    /// The group has moved to a feature level that this release does not support. Rejects requests so that clients try another member, and
    /// writes nothing to disk.
    fn reject_all_requests(&mut self, out: &mut Output) {
        out.records.clear();
        out.sends.clear();
        for event in self.inbox.drain(..) {
            if let Event::Request { token, .. } = event {
                out.replies.push((token, Err(Refused::Stopping)));
            }
        }
    }

    /// The deadline for the next [`Replica::step`], unless an event is offered earlier.
    pub fn wake_at(&self) -> Time {
        if self.lifecycle.is_outdated() {
            return Time(u64::MAX);
        }
        if self.execution_deferred || self.is_applying() {
            return self.now;
        }
        // On a busy replica, other events trigger steps that also do the housekeeping. Wait an extra half heartbeat before requesting a
        // dedicated step.
        let mut at = self.housekeeping_at + self.settings.config.heartbeat / 2;
        let protocol = self.lifecycle.protocol().and_then(|protocol| protocol.wake_at());
        // Nothing is proposed during an epoch change.
        let proposals = [self.inflight.wake_at(), self.next_batch_at(), self.bundler.wake_at()];
        let flights = proposals.into_iter().flatten().min().filter(|_| !self.lifecycle.is_changing_epoch());
        let others =
            [protocol, flights, self.reads.wake_at(), self.protocol_retry.retry_at(), self.transfers.wake_at(), self.feed_request_at()];
        for other in others.into_iter().chain([self.next_tick_at()]).flatten() {
            at = at.min(other);
        }
        at
    }

    /// The protocol records that recovery still needs. Once they are written as a checkpoint, the log before it can be truncated.
    pub fn checkpoint(&self) -> Vec<Bytes> {
        self.checkpoint_lazily().collect()
    }

    /// Like [`checkpoint`](Self::checkpoint), but encodes the records lazily.
    pub fn checkpoint_lazily(&self) -> Records {
        self.lifecycle.records()
    }

    /// The state machine, for reads that the replica has allowed.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The applied position.
    pub fn mark(&self) -> Mark<Bytes> {
        self.sequencer.mark()
    }

    /// The encoded mark, and all state entries at that mark in the engine's form.
    pub fn snapshot(&self) -> (Bytes, Vec<(Bytes, Bytes)>) {
        (self.sequencer.mark().to_bytes(), self.state_entries())
    }

    /// The stamp for a reply that touches no state.
    pub fn stamp_now(&self) -> concur_execution::Stamp {
        self.stamp(concur_execution::Level::Eventual)
    }

    /// A hash of the applied state and of the table of applied batches. Replicas with equal frontiers have equal digests.
    pub fn digest(&self) -> u64 {
        self.machine.digest().rotate_left(1) ^ self.executed.digest()
    }

    /// Whether the engine may use the packed format for this replica's state.
    pub fn can_use_packed_format(&self) -> bool {
        self.has_state() && self.settings.configuration.level >= concur_peers::PACKED_FORMAT_LEVEL
    }

    /// The replica's settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn me(&self) -> ReplicaId {
        self.settings.config.me
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.settings.config.epoch
    }

    /// All members except this one.
    pub(crate) fn other_members(&self) -> ReplicaSet {
        self.settings.configuration.member_ids().without(self.me())
    }

    /// The ticket of the last record that the protocol persisted.
    pub(crate) fn persisted(&self) -> Ticket {
        Ticket(self.ticket_base + self.lifecycle.protocol().map_or(0, |protocol| protocol.persisted().0))
    }
}

impl<M> std::fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Replica({} of group {})", self.settings.config.me, self.settings.config.group.0)
    }
}
