//! The changes that an operator requests while clients run: a list of independent [`PlannedChange`]s, generated from the seed.
//!
//! A planned change names a kind of change but no member, since the membership is known only when it is due. It therefore stays meaningful
//! regardless of the outcome of earlier changes, and shrinking can remove any of them from a failing run.

use crate::fault::Fault;
use concur_base::Rng;
use std::fmt;
use std::time::Duration;

/// One planned change of membership or strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedChange {
    /// The earliest time, relative to the start of the run.
    pub at: Duration,
    /// Whether it waits until the previous change has completed or been abandoned.
    pub waits: bool,
    /// The kind of change.
    pub kind: ChangeKind,
    /// The index of the target member among the eligible ones, modulo their number.
    pub pick: u32,
    /// The recipient of the request.
    pub asked: ChangeRecipient,
}

/// The kind of a planned change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// Adds a machine as a voter.
    AddVoter,
    /// Adds a machine as an observer.
    AddObserver,
    /// Removes a voter.
    Remove,
    /// Removes the leader.
    RemoveLeader,
    /// Removes an observer.
    RemoveObserver,
    /// Replaces a voter by a new machine.
    Replace,
    /// Promotes an observer to a voter.
    Promote,
    /// Turns a voter into a learner that is promoted again once it has caught up.
    Rebuild,
    /// Raises a voter's weight, or resets it to 1.
    Weigh,
    /// Transfers leadership to a voter.
    Lead,
    /// Switches the group to another strategy.
    Switch,
    /// Changes a member's address.
    Move,
}

/// The machine to which a change request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeRecipient {
    /// A member, by its index.
    Member(u32),
    /// The machine that the change concerns, if it is a member.
    Itself,
    /// The leader.
    Leader,
    /// Any machine, even one that was removed or is not a member yet.
    Anybody(u32),
}

/// The most voters that a group grows to.
pub(crate) const VOTERS_MAX: usize = 7;
/// The most machines in a run.
pub(crate) const MACHINES_MAX: usize = 10;

/// The planned changes of a run, and its number of spare machines.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) changes: Vec<PlannedChange>,
    pub(crate) spare_count: usize,
}

impl Plan {
    /// Generates the changes that these faults allow. `duration` is the time until all faults are healed.
    pub(crate) fn generate(rng: &mut Rng, faults: &[Fault], replica_count: usize, duration: Duration) -> Self {
        let kinds = weighted_kinds(faults);
        if kinds.is_empty() {
            return Self::default();
        }
        let mut changes = match rng.below(10) {
            0 | 1 if faults.contains(&Fault::Change) => grow_and_shrink(rng, replica_count, duration),
            0..=3 => generate_sequence(rng, &kinds, duration),
            _ => generate_scattered(rng, &kinds, duration),
        };
        add_required_changes(rng, faults, duration, &mut changes);
        changes.sort_by_key(|change| change.at);
        let addition_count = changes
            .iter()
            .filter(|change| matches!(change.kind, ChangeKind::AddVoter | ChangeKind::AddObserver | ChangeKind::Replace))
            .count();
        Self { spare_count: addition_count.min(5).min(MACHINES_MAX - replica_count), changes }
    }

    /// Extends the run so that the changes have time to complete. Returns its new duration.
    pub(crate) fn extend_run(&mut self, duration: Duration) -> Duration {
        let eighths = 8 + self.changes.len() as u32;
        for change in &mut self.changes {
            change.at = change.at * eighths / 8;
        }
        duration * eighths / 8
    }
}

/// The kinds of change that these faults allow. Likelier kinds are repeated.
fn weighted_kinds(faults: &[Fault]) -> Vec<ChangeKind> {
    use ChangeKind::{AddObserver, AddVoter, Lead, Move, Promote, Rebuild, Remove, RemoveLeader, RemoveObserver, Replace, Switch, Weigh};
    let mut kinds = Vec::new();
    if faults.contains(&Fault::Change) {
        kinds.extend([AddVoter, AddVoter, AddVoter, Remove, Remove, RemoveLeader, Replace, Replace]);
        kinds.extend([Promote, Rebuild, Weigh, Weigh, Lead, Lead, Move]);
    }
    if faults.contains(&Fault::Observer) {
        kinds.extend([AddObserver, AddObserver, RemoveObserver]);
    }
    if faults.contains(&Fault::Switch) {
        kinds.extend([Switch, Switch, Switch]);
    }
    kinds
}

/// Adds voters one by one up to seven, then removes them one by one.
fn grow_and_shrink(rng: &mut Rng, replica_count: usize, duration: Duration) -> Vec<PlannedChange> {
    let start = duration / 20;
    let final_voters = rng.between(1, 3) as usize;
    let additions = (replica_count..VOTERS_MAX).map(|_| ChangeKind::AddVoter);
    let removals: Vec<ChangeKind> =
        (final_voters..VOTERS_MAX).map(|_| if rng.chance(300_000) { ChangeKind::RemoveLeader } else { ChangeKind::Remove }).collect();
    additions
        .chain(removals)
        .enumerate()
        .map(|(index, kind)| PlannedChange { at: start, waits: index > 0, ..generate_change(rng, kind) })
        .collect()
}

/// Generates consecutive changes, each starting when the previous one completes.
fn generate_sequence(rng: &mut Rng, kinds: &[ChangeKind], duration: Duration) -> Vec<PlannedChange> {
    let count = rng.between(3, 8);
    let start = duration / 20;
    (0..count).map(|index| PlannedChange { at: start, waits: index > 0, ..generate_any_change(rng, kinds) }).collect()
}

/// Generates changes at random times, often two at once.
fn generate_scattered(rng: &mut Rng, kinds: &[ChangeKind], duration: Duration) -> Vec<PlannedChange> {
    let mut changes: Vec<PlannedChange> = Vec::new();
    for _ in 0..rng.between(2, 7) {
        let simultaneous_at = changes.last().map(|last| last.at).filter(|_| rng.chance(300_000));
        let at = Duration::from_micros(rng.between(duration.as_micros() as u64 / 20, duration.as_micros() as u64 * 9 / 10));
        changes.push(PlannedChange { at: simultaneous_at.unwrap_or(at), ..generate_any_change(rng, kinds) });
    }
    changes
}

/// Makes sure that a run adds or removes a member and switches the strategy, where the faults allow it.
fn add_required_changes(rng: &mut Rng, faults: &[Fault], duration: Duration, planned_changes: &mut Vec<PlannedChange>) {
    let is_membership_change =
        |change: &PlannedChange| !matches!(change.kind, ChangeKind::Switch | ChangeKind::AddObserver | ChangeKind::RemoveObserver);
    let membership_changes = (
        Fault::Change,
        [ChangeKind::AddVoter, ChangeKind::Remove, ChangeKind::RemoveLeader, ChangeKind::Replace],
        planned_changes.iter().any(is_membership_change),
    );
    let switches = (Fault::Switch, [ChangeKind::Switch; 4], planned_changes.iter().any(|change| change.kind == ChangeKind::Switch));
    for (fault, kinds, is_planned) in [membership_changes, switches] {
        if faults.contains(&fault) && !is_planned {
            let at = Duration::from_micros(rng.between(duration.as_micros() as u64 / 5, duration.as_micros() as u64 * 9 / 10));
            planned_changes.push(PlannedChange { at, ..generate_any_change(rng, &kinds) });
        }
    }
}

fn generate_any_change(rng: &mut Rng, kinds: &[ChangeKind]) -> PlannedChange {
    let kind = kinds[rng.below(kinds.len() as u64) as usize];
    generate_change(rng, kind)
}

fn generate_change(rng: &mut Rng, kind: ChangeKind) -> PlannedChange {
    let pick = rng.below(1 << 16) as u32;
    let recipient = match rng.below(10) {
        0 | 1 => ChangeRecipient::Itself,
        2 | 3 => ChangeRecipient::Leader,
        4 => ChangeRecipient::Anybody(pick / 7),
        _ => ChangeRecipient::Member(pick / 5),
    };
    PlannedChange { at: Duration::ZERO, waits: false, kind, pick, asked: recipient }
}

impl fmt::Display for PlannedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, waits, kind, pick, asked: recipient } = self;
        let when = if *waits { "then" } else { "from" };
        write!(f, "change: {when} {:>6} ms {kind:?} {pick}, sent to {recipient:?}", at.as_millis())
    }
}
