//! A scenario made ready for calculating: shares of clients by place, what may be chosen, what is feared; and the closed forms.
//!
//! The closed forms say how long operations take where nothing but distance takes time, from the strategy's [`Delay`] and the round trips. A
//! client asks the nearest replica. They cost a microsecond, so every placement can be looked at.

use crate::{Candidate, Harm, Places};
use concur::{DecisionMaking, Fear, Finding, Goals, Invalid, Level, Order, Scenario, Severity};
use concur_core::{Delay, Ordering, Phase};
use std::time::Duration;

/// Numbers of replicas that are tried if the file names none.
const REPLICAS: [usize; 2] = [3, 5];

/// A scenario made ready for calculating.
#[derive(Debug, Clone)]
pub struct Setting<'s> {
    /// What was asked for.
    pub scenario: &'s Scenario,
    /// Where everything is.
    pub places: Places,
    /// The place of clients, and their share of all.
    pub clients: Vec<(usize, f64)>,
    /// Where replicas may be.
    pub regions: Vec<usize>,
    /// How many replicas.
    pub counts: Vec<usize>,
    /// Which strategies.
    pub strategies: Vec<DecisionMaking>,
    /// The feared losses: regions that fail together.
    pub losses: Vec<Vec<usize>>,
    /// What else is feared. Distances stay as they are, so only runs show what it does.
    pub harms: Vec<Harm>,
    /// What every candidate must keep.
    asks: Goals,
    /// The round trips in ms.
    ms: Vec<Vec<f64>>,
}

/// How much the latency of every day counts against that after the worst feared loss.
const NOW_WEIGHT: f64 = 0.75;

/// One number to rank by: three quarters the latency of every day, one quarter that after the worst feared loss. The first alone would put
/// a voter that is never waited for into the farthest region.
pub fn score(now_ms: f64, after_ms: f64) -> f64 {
    now_ms * NOW_WEIGHT + after_ms * (1.0 - NOW_WEIGHT)
}

impl<'s> Setting<'s> {
    /// Makes a scenario ready.
    pub fn new(scenario: &'s Scenario) -> Result<Self, Invalid> {
        let places = Places::of(scenario)?;
        let at = |name: &String| places.find(name).expect("places has every name of the scenario");
        let mut clients: Vec<(usize, f64)> = scenario.clients.iter().map(|(name, share)| (at(name), *share)).collect();
        clients.retain(|(_, share)| *share > 0.0);
        if clients.is_empty() {
            clients = (0..places.names.len()).map(|place| (place, 1.0)).collect();
        }
        let all: f64 = clients.iter().map(|(_, share)| share).sum();
        clients.iter_mut().for_each(|(_, share)| *share /= all);
        let chosen = &scenario.candidates;
        let mut regions: Vec<usize> = chosen.regions.iter().map(at).collect();
        if regions.is_empty() {
            regions = (0..places.names.len()).collect();
        }
        regions.sort_unstable();
        regions.dedup();
        let mut counts = if chosen.replicas.is_empty() { REPLICAS.to_vec() } else { chosen.replicas.clone() };
        counts.sort_unstable();
        counts.dedup();
        let mut strategies = chosen.strategies.clone();
        if strategies.is_empty() {
            strategies = concur::registry().iter().copied().map(DecisionMaking::from).collect();
        }
        let (mut losses, mut harms) = (Vec::new(), Vec::new());
        for fear in &scenario.fears {
            match fear {
                Fear::Lose(regions) => losses.push(regions.iter().map(at).collect()),
                Fear::Slow(region) => harms.push(Harm::Slow(at(region))),
                Fear::SlowDisk(region) => harms.push(Harm::SlowDisk(at(region))),
                Fear::Cut(a, b) => harms.push(Harm::Cut(at(a), at(b))),
            }
        }
        if losses.is_empty() && regions.len() > 1 {
            losses = regions.iter().map(|&region| vec![region]).collect();
        }
        if places.names.is_empty() || regions.is_empty() {
            return Err(nothing("the file names no region"));
        }
        let ms = places.round_trips.iter().map(|row| row.iter().copied().map(ms).collect()).collect();
        Ok(Self { scenario, places, clients, regions, counts, strategies, losses, harms, asks: scenario.system.goals, ms })
    }

    /// The same with one number of replicas and one strategy, and without goals.
    pub(crate) fn with(&self, count: usize, strategy: DecisionMaking) -> Self {
        let mut setting = Self { counts: vec![count], strategies: vec![strategy], losses: Vec::new(), harms: Vec::new(), ..self.clone() };
        setting.asks = Goals::default();
        setting
    }

    /// Whether a candidate keeps what the file asks for: the goals, and a quorum after every feared loss.
    pub fn allows(&self, candidate: &Candidate) -> bool {
        let goals = &self.asks;
        let survives = self.losses.iter().filter(|_| self.must_survive()).all(|lost| candidate.survives(lost));
        survives && self.survives_any(candidate, goals.regions_lost) && self.is_quick(candidate)
    }

    /// Whether feared losses must be survived: with one region nothing could be.
    fn must_survive(&self) -> bool {
        self.regions.len() >= 3 || self.scenario.fears.iter().any(|fear| matches!(fear, Fear::Lose(_)))
    }

    fn survives_any(&self, candidate: &Candidate, count: usize) -> bool {
        let mut by_region: Vec<(usize, usize)> = Vec::new();
        for &region in &candidate.replicas {
            match by_region.iter_mut().find(|(known, _)| *known == region) {
                Some((_, replicas)) => *replicas += 1,
                None => by_region.push((region, 1)),
            }
        }
        // Votes weigh the same, so those with most replicas are the worst loss.
        by_region.sort_by_key(|(region, replicas)| (std::cmp::Reverse(*replicas), *region));
        let lost: Vec<usize> = by_region.iter().take(count).map(|(region, _)| *region).collect();
        lost.is_empty() || candidate.survives(&lost)
    }

    fn is_quick(&self, candidate: &Candidate) -> bool {
        let goal = self.asks.write_latency;
        goal.is_none_or(|goal| self.clients.iter().all(|&(place, _)| self.write_ms(candidate, place, &[]) <= ms(goal)))
    }

    /// The order of commands that goes with a strategy.
    pub(crate) fn order_of(&self, strategy: DecisionMaking) -> Order {
        let own = if strategy.0.traits.order == Ordering::Total { Order::Total } else { Order::PerKey };
        self.scenario.candidates.order.unwrap_or(own)
    }

    /// The mean latency of all clients' operations in ms after these regions were lost, with their clients; infinite if writes stop.
    pub fn mean_ms(&self, candidate: &Candidate, lost: &[usize]) -> f64 {
        Distances::of(self, candidate, lost).map_or(f64::INFINITY, |distances| {
            let entries = Entries::of(self, &candidate.replicas, lost);
            entries.mean_ms(|entry| distances.operation_ms(self, candidate, entry))
        })
    }

    /// The worst mean latency after a feared loss.
    pub fn after_ms(&self, candidate: &Candidate) -> f64 {
        self.losses.iter().map(|lost| self.mean_ms(candidate, lost)).fold(self.mean_ms(candidate, &[]), f64::max)
    }

    /// The feared loss after which a candidate is slowest.
    pub fn worst_loss(&self, candidate: &Candidate) -> Option<&Vec<usize>> {
        let slower = |a: &&Vec<usize>, b: &&Vec<usize>| self.mean_ms(candidate, a).total_cmp(&self.mean_ms(candidate, b));
        self.losses.iter().filter(|lost| candidate.survives(lost)).max_by(slower)
    }

    /// What a candidate is tried under: the feared loss after which it is slowest, and everything else that is feared.
    pub fn harms_of(&self, candidate: &Candidate) -> Vec<Harm> {
        self.worst_loss(candidate).cloned().map(Harm::Lost).into_iter().chain(self.harms.iter().cloned()).collect()
    }

    /// Who takes over once these regions are lost.
    pub(crate) fn leader_without(&self, candidate: &Candidate, lost: &[usize]) -> usize {
        Distances::of(self, candidate, lost).map_or(0, |distances| distances.leader)
    }

    /// How long a write takes that a client at `place` asks for.
    pub fn write_ms(&self, candidate: &Candidate, place: usize, lost: &[usize]) -> f64 {
        let Some(distances) = Distances::of(self, candidate, lost) else { return f64::INFINITY };
        let (way, entry) = self.entry(&candidate.replicas, lost, place);
        way + distances.write_ms(candidate.strategy.0.traits.delay, entry, self.conflicts(candidate))
    }

    /// How long a read takes.
    pub fn read_ms(&self, candidate: &Candidate, place: usize, lost: &[usize]) -> f64 {
        let Some(distances) = Distances::of(self, candidate, lost) else { return f64::INFINITY };
        let (way, entry) = self.entry(&candidate.replicas, lost, place);
        way + distances.read_ms(candidate.strategy.0.traits.delay, self.scenario.workload.level, entry)
    }

    /// For how long after a write was acknowledged a client at `place` can begin a read that misses it at the nearest replica, for the
    /// writer where that is longest. Only distance counts: the leader, or without one the writer's replica, commits and tells the others at once.
    pub fn staleness_ms(&self, candidate: &Candidate, place: usize) -> f64 {
        let Some(distances) = Distances::of(self, candidate, &[]) else { return f64::INFINITY };
        let (way, entry) = self.entry(&candidate.replicas, &[], place);
        let missed = |&(writer, _): &(usize, f64)| {
            let (back, origin) = self.entry(&candidate.replicas, &[], writer);
            let commits = if candidate.strategy.0.traits.delay == Delay::Leader { distances.leader } else { origin };
            let from = &distances.between[commits];
            ((from[entry] - way) - (from[origin] + back)) / 2.0
        };
        self.clients.iter().map(missed).fold(0.0, f64::max)
    }

    /// The replica that a client at `place` asks, and the way there and back.
    pub(crate) fn entry(&self, replicas: &[usize], lost: &[usize], place: usize) -> (f64, usize) {
        let way = |(number, region): (usize, &usize)| (self.ms[place][*region], number);
        let left = replicas.iter().enumerate().filter(|(_, region)| !lost.contains(region)).map(way);
        left.min_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or((f64::INFINITY, 0))
    }

    fn conflicts(&self, candidate: &Candidate) -> f64 {
        match candidate.order {
            // What is on other keys is ordered too.
            Order::Total if candidate.strategy.0.traits.order != Ordering::Total => 1.0,
            _ => self.scenario.workload.conflicts,
        }
    }
}

/// Most replicas that a group can have here.
const REPLICAS_MAX: usize = 13;

/// Which replicas the clients ask, and how far away these are: the same for every strategy and every leader.
pub(crate) struct Entries {
    /// The share of clients that ask each replica.
    shares: [f64; REPLICAS_MAX],
    /// The mean way of a client to its replica and back.
    way_ms: f64,
    all: f64,
}

impl Entries {
    pub(crate) fn of(setting: &Setting<'_>, replicas: &[usize], lost: &[usize]) -> Self {
        let mut entries = Self { shares: [0.0; REPLICAS_MAX], way_ms: 0.0, all: 0.0 };
        for &(place, share) in setting.clients.iter().filter(|(place, _)| !lost.contains(place)) {
            let (way, entry) = setting.entry(replicas, lost, place);
            entries.shares[entry] += share;
            entries.way_ms += share * way;
            entries.all += share;
        }
        entries
    }

    /// The mean of what takes so long from each replica on.
    pub(crate) fn mean_ms(&self, from_ms: impl Fn(usize) -> f64) -> f64 {
        let used = self.shares.iter().enumerate().filter(|(_, share)| **share > 0.0);
        let sum: f64 = used.map(|(entry, share)| share * from_ms(entry)).sum();
        if self.all > 0.0 { (self.way_ms + sum) / self.all } else { 0.0 }
    }
}

/// The round trips in ms among the replicas that are left, how far each one's quorums are, and who leads.
pub(crate) struct Distances {
    all: usize,
    between: [[f64; REPLICAS_MAX]; REPLICAS_MAX],
    /// By phase.
    near: [[f64; REPLICAS_MAX]; 3],
    pub(crate) leader: usize,
}

const PHASES: [Phase; 3] = [Phase::Prepare, Phase::Accept, Phase::Fast];

impl Distances {
    /// Nothing if too few are left.
    fn of(setting: &Setting<'_>, candidate: &Candidate, lost: &[usize]) -> Option<Self> {
        let quorums = candidate.quorum_system();
        if !lost.is_empty() && !candidate.survives(lost) {
            return None;
        }
        let sizes = PHASES.map(|phase| quorums.size(phase));
        let mut distances = Self::between(setting, &candidate.replicas, lost, sizes);
        distances.leader = candidate.leader.unwrap_or_default();
        if lost.contains(&candidate.replicas[distances.leader]) {
            // Whoever serves the clients that are left best takes over.
            let entries = Entries::of(setting, &candidate.replicas, lost);
            let served = |leader: usize| entries.mean_ms(|entry| distances.between[entry][leader]) + distances.near[1][leader];
            let left = (0..candidate.replicas.len()).filter(|number| !lost.contains(&candidate.replicas[*number]));
            distances.leader = left.min_by(|a, b| served(*a).total_cmp(&served(*b)))?;
        }
        Some(distances)
    }

    pub(crate) fn between(setting: &Setting<'_>, replicas: &[usize], lost: &[usize], sizes: [usize; 3]) -> Self {
        let all = replicas.len().min(REPLICAS_MAX);
        let mut distances = Self { all, between: [[0.0; REPLICAS_MAX]; REPLICAS_MAX], near: [[0.0; REPLICAS_MAX]; 3], leader: 0 };
        for a in 0..all {
            for b in 0..all {
                let gone = lost.contains(&replicas[a]) || lost.contains(&replicas[b]);
                distances.between[a][b] = match a == b {
                    true => 0.0,
                    false if gone => f64::INFINITY,
                    false => setting.ms[replicas[a]][replicas[b]],
                };
            }
            let mut row = distances.between[a];
            row[..all].sort_unstable_by(f64::total_cmp);
            for (near, size) in distances.near.iter_mut().zip(sizes) {
                near[a] = row.get(size.wrapping_sub(1)).copied().filter(|_| size <= all).unwrap_or(f64::INFINITY);
            }
        }
        distances
    }

    fn near(&self, phase: Phase, number: usize) -> f64 {
        self.near[PHASES.iter().position(|known| *known == phase).unwrap_or(0)][number]
    }

    /// What an operation waits for from the replica on that the client asked.
    pub(crate) fn operation_ms(&self, setting: &Setting<'_>, candidate: &Candidate, entry: usize) -> f64 {
        let (delay, workload) = (candidate.strategy.0.traits.delay, &setting.scenario.workload);
        let write = if workload.reads < 1.0 { self.write_ms(delay, entry, setting.conflicts(candidate)) } else { 0.0 };
        let read = if workload.reads > 0.0 { self.read_ms(delay, workload.level, entry) } else { 0.0 };
        (1.0 - workload.reads) * write + workload.reads * read
    }

    fn write_ms(&self, delay: Delay, entry: usize, conflicts: f64) -> f64 {
        let least = delay.least_of(|phase, number| self.near(phase, number), |a, b| self.between[a][b], self.leader, entry);
        let slow = self.near(Phase::Accept, entry);
        match delay {
            Delay::Leader => least,
            // Without a fast quorum every write takes both rounds.
            Delay::Fast if least.is_infinite() => slow * 2.0,
            Delay::Fast => least + conflicts * slow,
            Delay::TwoRounds => least * (1.0 + conflicts),
            // Whoever proposes nothing has to say so.
            Delay::Turns => self.between[entry][..self.all].iter().copied().filter(|way| way.is_finite()).fold(least, f64::max),
        }
    }

    fn read_ms(&self, delay: Delay, level: Level, entry: usize) -> f64 {
        match (level, delay) {
            (Level::Eventual, _) => 0.0,
            (Level::Strong, Delay::Leader) => self.between[entry][self.leader] + self.near(Phase::Prepare, self.leader),
            (Level::Strong, _) => self.near(Phase::Prepare, entry),
        }
    }
}

pub(crate) fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Nothing can be chosen.
pub(crate) fn nothing(what: &str) -> Invalid {
    let finding = Finding {
        code: "C082",
        severity: Severity::Error,
        field: "candidates".into(),
        place: None,
        what: what.into(),
        why: "a system needs replicas somewhere, and a strategy that keeps what the file asks for".into(),
        fix: "name regions under `[clients]`, allow more under `[candidates]`, or ask for less under `[goals]`".into(),
    };
    Invalid { findings: vec![finding] }
}
