//! The changes that an operator will request while clients run: a list of independent *wishes*, drawn from the seed.
//!
//! A wish names a kind of change but no member, since the membership is known only when the wish is due. So a wish stays meaningful
//! whatever became of earlier ones, and shrinking can leave wishes out of a failing run.

use crate::fault::Fault;
use concur_core::Rng;
use std::fmt;
use std::time::Duration;

/// One planned change of membership or strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wish {
    /// From when on, since the start of the run.
    pub at: Duration,
    /// Only once the wish before it is granted, or given up.
    pub waits: bool,
    /// The kind of change.
    pub kind: Kind,
    /// Which of the eligible members it concerns, modulo their number.
    pub pick: u32,
    /// Who is asked for it.
    pub asked: Asked,
}

/// What kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Adds a machine as a voter.
    AddVoter,
    /// Adds a machine as an observer.
    AddObserver,
    /// A voter leaves.
    Remove,
    /// The leader leaves.
    RemoveLeader,
    /// An observer leaves.
    RemoveObserver,
    /// A machine takes a voter's place.
    Replace,
    /// An observer votes from then on.
    Promote,
    /// A voter becomes a learner that is promised a vote.
    Rebuild,
    /// A vote weighs more, or again what the others weigh.
    Weigh,
    /// The leadership moves to a voter.
    Lead,
    /// The group decides by another strategy.
    Switch,
    /// A member's address changes.
    Move,
}

/// Who is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// A member, by its place.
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
/// How many machines there are at most.
pub(crate) const MACHINES_MAX: usize = 10;

/// The wishes of a run, and its number of spare machines.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) wishes: Vec<Wish>,
    pub(crate) spares: usize,
}

impl Plan {
    /// Draws the wishes of a run in which these kinds of trouble may strike; `whole` is the time until everything is healed.
    pub(crate) fn draw(rng: &mut Rng, faults: &[Fault], replicas: usize, whole: Duration) -> Self {
        let kinds = kinds(faults);
        if kinds.is_empty() {
            return Self::default();
        }
        let mut wishes = match rng.below(10) {
            0 | 1 if faults.contains(&Fault::Change) => grow_and_shrink(rng, replicas, whole),
            0..=3 => series(rng, &kinds, whole),
            _ => scattered(rng, &kinds, whole),
        };
        complete(rng, faults, whole, &mut wishes);
        wishes.sort_by_key(|wish| wish.at);
        let comes = wishes.iter().filter(|wish| matches!(wish.kind, Kind::AddVoter | Kind::AddObserver | Kind::Replace)).count();
        Self { spares: comes.min(5).min(MACHINES_MAX - replicas), wishes }
    }

    /// Extends the run so that the wishes have time. Returns its new length.
    pub(crate) fn prolong(&mut self, whole: Duration) -> Duration {
        let eighths = 8 + self.wishes.len() as u32;
        for wish in &mut self.wishes {
            wish.at = wish.at * eighths / 8;
        }
        whole * eighths / 8
    }
}

/// The kinds that these faults allow, the likelier ones more than once.
fn kinds(faults: &[Fault]) -> Vec<Kind> {
    use Kind::{AddObserver, AddVoter, Lead, Move, Promote, Rebuild, Remove, RemoveLeader, RemoveObserver, Replace, Switch, Weigh};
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
fn grow_and_shrink(rng: &mut Rng, replicas: usize, whole: Duration) -> Vec<Wish> {
    let start = whole / 20;
    let left = rng.between(1, 3) as usize;
    let comes = (replicas..VOTERS_MAX).map(|_| Kind::AddVoter);
    let goes: Vec<Kind> = (left..VOTERS_MAX).map(|_| if rng.chance(300_000) { Kind::RemoveLeader } else { Kind::Remove }).collect();
    comes.chain(goes).enumerate().map(|(place, kind)| Wish { at: start, waits: place > 0, ..wish(rng, kind) }).collect()
}

/// One after the other, each as soon as the last is granted.
fn series(rng: &mut Rng, all: &[Kind], whole: Duration) -> Vec<Wish> {
    let count = rng.between(3, 8);
    let start = whole / 20;
    (0..count).map(|place| Wish { at: start, waits: place > 0, ..any(rng, all) }).collect()
}

/// Now and then, often two at once.
fn scattered(rng: &mut Rng, all: &[Kind], whole: Duration) -> Vec<Wish> {
    let mut wishes: Vec<Wish> = Vec::new();
    for _ in 0..rng.between(2, 7) {
        let together = wishes.last().map(|last| last.at).filter(|_| rng.chance(300_000));
        let at = Duration::from_micros(rng.between(whole.as_micros() as u64 / 20, whole.as_micros() as u64 * 9 / 10));
        wishes.push(Wish { at: together.unwrap_or(at), ..any(rng, all) });
    }
    wishes
}

/// Makes sure that a run adds or removes a member and switches the strategy, where the faults allow it.
fn complete(rng: &mut Rng, faults: &[Fault], whole: Duration, wishes: &mut Vec<Wish>) {
    let is_change = |wish: &Wish| !matches!(wish.kind, Kind::Switch | Kind::AddObserver | Kind::RemoveObserver);
    let changes = (Fault::Change, [Kind::AddVoter, Kind::Remove, Kind::RemoveLeader, Kind::Replace], wishes.iter().any(is_change));
    let switches = (Fault::Switch, [Kind::Switch; 4], wishes.iter().any(|wish| wish.kind == Kind::Switch));
    for (fault, kinds, is_there) in [changes, switches] {
        if faults.contains(&fault) && !is_there {
            let at = Duration::from_micros(rng.between(whole.as_micros() as u64 / 5, whole.as_micros() as u64 * 9 / 10));
            wishes.push(Wish { at, ..any(rng, &kinds) });
        }
    }
}

fn any(rng: &mut Rng, kinds: &[Kind]) -> Wish {
    let kind = kinds[rng.below(kinds.len() as u64) as usize];
    wish(rng, kind)
}

fn wish(rng: &mut Rng, kind: Kind) -> Wish {
    let pick = rng.below(1 << 16) as u32;
    let asked = match rng.below(10) {
        0 | 1 => Asked::Itself,
        2 | 3 => Asked::Leader,
        4 => Asked::Anybody(pick / 7),
        _ => Asked::Member(pick / 5),
    };
    Wish { at: Duration::ZERO, waits: false, kind, pick, asked }
}

impl fmt::Display for Wish {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, waits, kind, pick, asked } = self;
        let when = if *waits { "then" } else { "from" };
        write!(f, "wish: {when} {:>6} ms {kind:?} {pick}, asked of {asked:?}", at.as_millis())
    }
}
