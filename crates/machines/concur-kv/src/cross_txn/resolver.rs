//! `Resolver` cleans up after clients: it resolves abandoned parts, ends stale reservations and snapshot locks, pauses
//! [readers](super::readers), and settles and forgets outcomes.
//!
//! A store's leader runs it. Every action is safe at any time and from any member, so an early timeout or a second leader costs at most a
//! retry. Only ids, votes and decisions pass between stores.

use super::command::{Age, CrossCommand, PartState, StoreId, TxnId};
use super::part::PreparedPart;
use super::reply::CrossReply;
use super::state::user_id;
use crate::Kv;
use concur_base::{GroupId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The number of samples of the counter in one retention period.
const SAMPLES_PER_RETENTION: u32 = 16;

/// The timers of one store's cleanup.
#[derive(Debug)]
pub struct Resolver {
    options: ResolverOptions,
    /// When each task was first seen, and when it is next due.
    timers: BTreeMap<Task, (Time, Time)>,
    counter_samples: VecDeque<(Time, u64)>,
    expired_ticket_end: u64,
}

/// The limits that a [`Resolver`] enforces.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ResolverOptions {
    /// The age at which a lock or an unrenewed reservation counts as abandoned. A part is overdue at twice this age.
    pub timeout: Duration,
    /// How long a ticket stays valid.
    pub retention: Duration,
    /// The number of outcomes above which tickets expire early.
    pub outcomes_max: u64,
}

/// An action for the driver, which acts as [`Account::Node`](crate::Account::Node). One that fails is repeated later.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "actions are rare, and are consumed at once")]
pub enum ResolverAction {
    /// Propose a command in this store, unless it [needs](CrossCommand::needs_snapshot_level) a higher feature level.
    Propose(CrossCommand),
    /// Ask another store.
    Ask(Inquiry),
}

/// A question to another store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inquiry(Question);

/// The result of an [`Inquiry`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InquiryAnswer {
    /// The store's reply.
    Reply(CrossReply),
    /// The store was [drained](super::CrossStatus::is_drained) and removed.
    Removed,
    /// The store is gone, and may not have been drained.
    RemovedByForce,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Question {
    /// An *inherited* part was prepared before its store was recovered or restored. The home may have settled and forgotten its commit.
    Decision {
        id: TxnId,
        is_inherited: bool,
    },
    HeldParts {
        participant: StoreId,
        home: GroupId,
        counter: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Part(TxnId),
    Reservation(Age, u64),
    Settlement(StoreId),
    SnapshotLock(TxnId),
    BlockingReader(u64),
    PausedReader(u64),
    PausedPart(TxnId),
}

impl Task {
    fn first_delay(self, timeout: Duration) -> Duration {
        match self {
            Self::PausedPart(_) => Duration::ZERO,
            Self::BlockingReader(_) => timeout / 2,
            _ => timeout,
        }
    }
}

impl ResolverOptions {
    /// The limits of a node: two election timeouts, ten minutes and 100,000 outcomes.
    pub fn new(election_timeout: Duration) -> Self {
        Self { timeout: election_timeout * 2, retention: Duration::from_secs(600), outcomes_max: 100_000 }
    }
}

impl Resolver {
    /// Creates a resolver whose timers start at its first poll.
    pub fn new(options: ResolverOptions) -> Self {
        Self { options, timers: BTreeMap::new(), counter_samples: VecDeque::new(), expired_ticket_end: 0 }
    }

    /// Returns the actions that are due in the store with this state and id. Call it about once per heartbeat.
    pub fn poll(&mut self, kv: &Kv, store: StoreId, now: Time) -> Vec<ResolverAction> {
        let (state, timeout, mut actions) = (&kv.cross, self.options.timeout, Vec::new());
        let previous_timers = std::mem::take(&mut self.timers);
        let mut age_if_due = |task: Task, delay: Duration| {
            let (seen_at, due_at) = previous_timers.get(&task).copied().unwrap_or((now, now + task.first_delay(timeout)));
            let is_due = due_at + delay <= now;
            self.timers.insert(task, (seen_at, if is_due { now + timeout / 2 } else { due_at }));
            is_due.then(|| now.since(seen_at))
        };
        for (id, part) in kv.prepared_parts().filter(|(_, part)| part.state != PartState::InDoubt) {
            let age = age_if_due(Task::Part(id), Duration::ZERO);
            let is_preempted = state.is_paused(&part.owner) && age_if_due(Task::PausedPart(id), Duration::ZERO).is_some();
            if age.is_some() || is_preempted {
                actions.push(ResolverAction::Ask(Inquiry::for_part(id, part, store)));
            }
            if age >= Some(timeout * 2) && part.state == PartState::Prepared {
                actions.push(ResolverAction::Propose(CrossCommand::MarkPart { id, state: PartState::Overdue }));
            }
        }
        for (task, command) in local_tasks(kv) {
            actions.extend(age_if_due(task, Duration::ZERO).map(|_| ResolverAction::Propose(command)));
        }
        for (index, &participant) in (0..).zip(state.unsettled.keys()) {
            // At one pace for all, a keyspace would log two commands per pair of shards and second. Only a departing store is in a hurry.
            let delay = if state.summary().scope.is_some() { timeout / 2 * (index / 4) } else { Duration::ZERO };
            let question = Question::HeldParts { participant, home: store.group, counter: state.summary().counter };
            actions.extend(age_if_due(Task::Settlement(participant), delay).map(|_| ResolverAction::Ask(Inquiry(question))));
        }
        let floor = self.next_floor(kv, now);
        actions.extend(state.forgettable_ids(floor).next().map(|_| ResolverAction::Propose(CrossCommand::Forget { floor })));
        actions
    }

    fn next_floor(&mut self, kv: &Kv, now: Time) -> u64 {
        let (summary, ResolverOptions { retention, outcomes_max, .. }) = (kv.cross.summary(), self.options);
        if self.counter_samples.back().is_none_or(|(at, _)| now.since(*at) >= retention / SAMPLES_PER_RETENTION) {
            self.counter_samples.push_back((now, summary.counter));
        }
        while let Some(&(_, counter)) = self.counter_samples.front().filter(|(at, _)| now.since(*at) >= retention) {
            self.expired_ticket_end = counter;
            self.counter_samples.pop_front();
        }
        let excess_end = if kv.cross.outcomes.len() as u64 > outcomes_max { summary.counter.saturating_sub(outcomes_max) } else { 0 };
        summary.floor.max(self.expired_ticket_end).max(excess_end)
    }
}

/// The tasks that need no other store, each with the command that it proposes when it is due.
fn local_tasks(kv: &Kv) -> Vec<(Task, CrossCommand)> {
    let (state, mut tasks) = (&kv.cross, Vec::new());
    tasks.extend(state.reservations.iter().map(|(&age, held)| (Task::Reservation(age, held.renewal), CrossCommand::Release { age })));
    tasks.extend(state.snapshot_locks.keys().map(|&id| (Task::SnapshotLock(id), CrossCommand::Unlock { id, vote: None })));

    for user in kv.blocking_readers() {
        tasks.push((Task::BlockingReader(user), CrossCommand::PauseReader { user, is_paused: true }));
    }
    // The writers get a whole period without the reader's locks.
    let has_part = |user| state.parts.values().any(|part| part.state == PartState::Prepared && user_id(&part.owner) == Some(user));
    for &user in state.paused_readers.keys().filter(|&&user| !has_part(user)) {
        tasks.push((Task::PausedReader(user), CrossCommand::PauseReader { user, is_paused: false }));
    }
    tasks
}

impl Inquiry {
    /// The question that obtains the decision for a part in the store with this id.
    pub fn for_part(id: TxnId, part: &PreparedPart, store: StoreId) -> Self {
        Self(Question::Decision { id, is_inherited: part.vote.store != store })
    }

    /// The group to ask. If it has a successor, that one is asked.
    pub fn target(&self) -> GroupId {
        match self.0 {
            Question::Decision { id, .. } => id.home.group,
            Question::HeldParts { participant, .. } => participant.group,
        }
    }

    /// The command to commit in the target.
    pub fn command(&self) -> CrossCommand {
        match self.0 {
            Question::Decision { id, .. } => CrossCommand::Abort { id },
            Question::HeldParts { home, .. } => CrossCommand::ListParts { home },
        }
    }

    /// The command to propose in the store that asked, provided that its id has not changed.
    pub fn follow_up(&self, answer: InquiryAnswer) -> Option<CrossCommand> {
        use InquiryAnswer::{Removed, RemovedByForce, Reply};
        Some(match self.0 {
            Question::Decision { id, is_inherited } => match answer {
                Reply(CrossReply::Decided { decision, .. }) => CrossCommand::Resolve { id, votes: decision.votes().to_vec() },
                Reply(CrossReply::Forgotten) | Removed if !is_inherited => CrossCommand::Resolve { id, votes: Vec::new() },
                Reply(CrossReply::Forgotten | CrossReply::HistoryChanged) | Removed | RemovedByForce => {
                    CrossCommand::MarkPart { id, state: PartState::InDoubt }
                }
                Reply(_) => return None,
            },
            Question::HeldParts { participant, counter, .. } => match answer {
                Reply(CrossReply::Parts(held)) => CrossCommand::Settle { participant, counter, held },
                Removed | RemovedByForce => CrossCommand::Settle { participant, counter, held: Vec::new() },
                Reply(_) => return None,
            },
        })
    }
}
