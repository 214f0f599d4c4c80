//! The replica and its single entry point, [`Replica::step`].

use crate::api::{Event, Output, Refused, Settings};
use crate::item::Item;
use crate::state::bundle::Bundle;
use crate::state::early::Early;
use crate::state::flights::{Flights, Unanswered};
use crate::state::following::Following;
use crate::state::haste::Haste;
use crate::state::held::Held;
use crate::state::keeping::Keeping;
use crate::state::life::Life;
use crate::state::office::Office;
use crate::state::pace::Pace;
use crate::state::peers::{Lately, Peer};
use crate::state::pending::Pending;
use crate::state::reads::Reads;
use crate::state::spacing::Spacing;
use crate::state::suspended::SuspendedBatch;
use crate::state::terms::Terms;
use crate::state::transfers::Transfers;
use crate::state::window::Window;
use bytes::Bytes;
use concur_core::{
    AnyEffect, AnyInput, Epoch, Frontier, Instance, Mark, Records, ReplicaId, ReplicaSet, Rng, StateMachine, Ticket, Time, Wire,
};
use concur_execution::{Executed, Sequencer};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// One member's copy of one group.
///
/// Assertions in this crate check that an epoch change leads to exactly the next epoch; that nothing is applied between two epochs; that a
/// replica proposes one change at a time; that no record counts as durable before it was persisted; and that the group's time moves only
/// where every member's program knows of it.
pub struct Replica<M> {
    pub(crate) settings: Settings,
    pub(crate) machine: M,
    pub(crate) life: Life,
    /// How many records the votes of earlier epochs persisted in this run. The tickets of the present vote are counted from there.
    pub(crate) ticket_base: u64,
    pub(crate) rng: Rng,
    pub(crate) sequencer: Sequencer,
    pub(crate) executed: Executed,
    pub(crate) now: Time,
    pub(crate) wall_ms: u64,
    /// Events that no step has handled yet.
    pub(crate) inbox: VecDeque<Event>,
    /// How many messages have come since the last step, dropped ones included.
    pub(crate) messages: usize,
    pub(crate) pending: Pending,
    pub(crate) flights: Flights,
    pub(crate) spacing: Spacing,
    pub(crate) bundle: Bundle,
    pub(crate) reads: Reads,
    pub(crate) unanswered: Unanswered,
    /// Inputs that the protocol has not taken yet.
    pub(crate) inputs: VecDeque<AnyInput>,
    pub(crate) effects: Vec<AnyEffect>,
    /// Messages that wait until records are durable.
    pub(crate) held: BTreeMap<Ticket, Vec<Held>>,
    pub(crate) durable: Ticket,
    /// Whether anything was decided since execution last listed the instances that it waits for.
    pub(crate) decided: bool,
    /// The last step left decisions unapplied, so that its records and votes could go first.
    pub(crate) owes_execution: bool,
    /// The batch that is partly applied, and the events that wait for its end.
    pub(crate) suspended: Option<Box<SuspendedBatch>>,
    pub(crate) deferred: Vec<Event>,
    pub(crate) terms: Terms,
    /// Another founder has derived a different cluster id.
    pub(crate) needs_confirmation: bool,
    pub(crate) haste: Haste,
    /// A buffer for the items of a batch; empty between two batches.
    pub(crate) items: Vec<Item>,
    /// The undecided instances that execution waits for, and that the protocol knows of.
    pub(crate) wanted: BTreeSet<Instance>,
    /// What the engine holds durably.
    pub(crate) stored: Frontier,
    /// What this replica knows about the other members.
    pub(crate) peers: BTreeMap<ReplicaId, Peer>,
    /// Messages of epochs that this replica has not entered yet.
    pub(crate) early: Early,
    /// How long the last epoch change took.
    pub(crate) epoch_change_took: Option<std::time::Duration>,
    /// What was applied last, for the replicas that follow this one.
    pub(crate) window: Window,
    pub(crate) following: Following,
    /// When this replica first noticed that a member can be promoted.
    pub(crate) promise_seen: Option<Time>,
    pub(crate) lately: Lately,
    /// When it first noticed that the feature level can be raised.
    pub(crate) level_seen: Option<Time>,
    pub(crate) office: Office,
    /// The configuration has changed, and the driver has not been told; the same for the engine.
    pub(crate) reconfigured: bool,
    pub(crate) unstored: bool,
    /// Something waits for the latest changes, so the engine must write them without delay.
    pub(crate) hurried: bool,
    pub(crate) keeping: Keeping,
    pub(crate) floor: Frontier,
    pub(crate) transfers: Transfers<M>,
    /// The next time to tell peers this replica's progress, and to look for expired requests.
    pub(crate) housekeeping_at: Time,
    /// The progress that peers were told last, and when to repeat it even if nothing changes: messages get lost, and peers restart.
    pub(crate) progress_told: Frontier,
    /// Whether it was far behind when it told this last.
    pub(crate) progress_lags: bool,
    pub(crate) progress_due: Time,
    /// The next time to look for idle sessions.
    pub(crate) sessions_at: Time,
    pub(crate) stopping: bool,
    pub(crate) pace: Pace,
    /// When to give all members one state, if their states may differ.
    pub(crate) reconcile_at: Time,
}

impl<M: StateMachine> Replica<M> {
    /// Queues an event for the next step. If too many messages wait, a further one is dropped, as a link might do. The driver must limit
    /// how many requests wait.
    pub fn offer(&mut self, event: Event) {
        if matches!(event, Event::Message { .. }) {
            self.messages += 1;
            if self.messages > self.settings.inbox_messages_max {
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
        if self.owes_execution {
            if self.inbox.len() == 1 && matches!(self.inbox[0], Event::Durable(ticket) if ticket > self.durable) {
                return self.admit(out);
            }
            // Every other event finds the state that it would have found without the delay.
            self.owes_execution = false;
            self.execute(out);
        }
        if self.life.is_outdated() {
            return self.refuse_all(out);
        }
        self.admit(out);
        self.housekeep(out);
        if self.life.vote().and_then(|protocol| protocol.wake_at()).is_some_and(|at| at <= self.now) {
            self.inputs.push_back(AnyInput::Tick);
        }
        loop {
            if self.unanswered.again_at().is_some_and(|at| at <= self.now) {
                self.ask_again();
            }
            self.execute_unless_voting(out);
            self.keep_time(out);
            self.propose(out);
            self.barrier(out);
            if !self.replicate(out) {
                break;
            }
        }
        if self.life.is_outdated() {
            return self.refuse_all(out);
        }
        if !self.is_applying() {
            self.reply(out);
        }
        self.push_feed(out);
        self.store(out);
        if std::mem::take(&mut self.reconfigured) {
            out.configuration = Some(self.settings.configuration.clone());
        }
    }

    /// The group has moved on to a feature level that this program does not know. Clients are told to ask another member, and nothing
    /// reaches the disk.
    fn refuse_all(&mut self, out: &mut Output) {
        out.records.clear();
        out.sends.clear();
        for event in self.inbox.drain(..) {
            if let Event::Request { token, .. } = event {
                out.replies.push((token, Err(Refused::Stopping)));
            }
        }
    }

    /// The latest time for the next [`Replica::step`], if nothing is offered before.
    pub fn wake_at(&self) -> Time {
        if self.life.is_outdated() {
            return Time(u64::MAX);
        }
        if self.owes_execution || self.is_applying() {
            return self.now;
        }
        // On a busy replica other events cause steps anyway, and those do the housekeeping. So it waits half a heartbeat longer before it
        // asks for a step of its own.
        let mut at = self.housekeeping_at + self.settings.config.heartbeat / 2;
        let protocol = self.life.vote().and_then(|protocol| protocol.wake_at());
        // Nothing is proposed during an epoch change.
        let proposals = [self.flights.wake_at(), self.batch_at(), self.bundle.wake_at()];
        let flights = proposals.into_iter().flatten().min().filter(|_| !self.life.changes_epoch());
        let others = [protocol, flights, self.reads.wake_at(), self.unanswered.again_at(), self.transfers.wake_at(), self.follow_at()];
        for other in others.into_iter().chain([self.tick_at()]).flatten() {
            at = at.min(other);
        }
        at
    }

    /// The records of the protocol that still matter. Once they are written as a checkpoint, the log before it can be truncated.
    pub fn checkpoint(&self) -> Vec<Bytes> {
        self.checkpoint_lazily().collect()
    }

    /// The same records, encoded one at a time.
    pub fn checkpoint_lazily(&self) -> Records {
        self.life.records()
    }

    /// The state machine, for reads that the replica has allowed.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// How far the state has been applied.
    pub fn mark(&self) -> Mark<Bytes> {
        self.sequencer.mark()
    }

    /// The whole applied state as the engine keeps it, and the encoded mark that belongs to it.
    pub fn snapshot(&self) -> (Bytes, Vec<(Bytes, Bytes)>) {
        (self.sequencer.mark().to_bytes(), self.image())
    }

    /// The stamp for a reply that touches no state.
    pub fn stamp_now(&self) -> concur_execution::Stamp {
        self.stamp(concur_execution::Level::Eventual)
    }

    /// A hash of the applied state and of the table of applied batches. Replicas with equal frontiers have equal digests.
    pub fn digest(&self) -> u64 {
        self.machine.digest().rotate_left(1) ^ self.executed.digest()
    }

    /// Whether the engine may use its newest format for this replica's state.
    pub fn may_pack(&self) -> bool {
        self.holds_state() && self.settings.configuration.level >= concur_peers::PACKED_LEVEL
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
        self.settings.configuration.everyone().without(self.me())
    }

    /// The ticket of the last record that the protocol persisted.
    pub(crate) fn persisted(&self) -> Ticket {
        Ticket(self.ticket_base + self.life.vote().map_or(0, |protocol| protocol.persisted().0))
    }
}

impl<M> std::fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Replica({} of group {})", self.settings.config.me, self.settings.config.group.0)
    }
}
