//! Latencies where only distance takes time, from the strategy's [`Delay`] and the round trips.
//!
//! A client uses the nearest replica. A candidate takes about a microsecond, so every placement can be evaluated.

use crate::candidate::Candidate;
use crate::fault::Fault;
use crate::setting::Setting;
use crate::text::ms;
use concur::{Freshness, Order};
use concur_core::{Delay, Ordering, Phase};

impl Setting<'_> {
    /// Whether a candidate meets the constraints: the goals, and a quorum after every configured loss.
    pub fn allows(&self, candidate: &Candidate) -> bool {
        let quorums = candidate.quorum_system();
        let is_fast_enough = |goal| self.slowest_write_ms(candidate) <= ms(goal);
        self.survives_losses(&candidate.replicas, PHASES.map(|phase| quorums.size(phase)))
            && self.goals.write_latency.is_none_or(is_fast_enough)
    }

    /// Whether quorums of these sizes remain after each configured loss, and after the loss of any `regions_lost` regions.
    pub(crate) fn survives_losses(&self, replicas: &[usize], [prepare, accept, _]: [usize; 3]) -> bool {
        let spare = replicas.len().saturating_sub(prepare.max(accept));
        let mut by_region = [0; REPLICAS_MAX];
        by_region.iter_mut().zip(replicas.chunk_by(PartialEq::eq)).for_each(|(count, group)| *count = group.len());
        by_region.sort_unstable();
        by_region.iter().rev().take(self.goals.regions_lost).sum::<usize>() <= spare
            && self.losses.iter().all(|lost| replicas.iter().filter(|region| lost.contains(region)).count() <= spare)
    }

    /// The latency of a write from the slowest region with clients or replicas, which `goals.write_latency` bounds.
    pub(crate) fn slowest_write_ms(&self, candidate: &Candidate) -> f64 {
        Distances::of(self, candidate, &[])
            .map_or(f64::INFINITY, |distances| distances.slowest_write_ms(self, candidate, &Entries::of(self, &candidate.replicas, &[])))
    }

    /// The mean latency of all clients' operations in ms after these regions were lost, with their clients; infinite if writes stop.
    pub fn mean_ms(&self, candidate: &Candidate, lost: &[usize]) -> f64 {
        Distances::of(self, candidate, lost).map_or(f64::INFINITY, |distances| {
            let entries = Entries::of(self, &candidate.replicas, lost);
            entries.mean_ms(|entry| distances.operation_ms(self, candidate, entry))
        })
    }

    /// The worst mean latency after a configured loss.
    pub fn after_ms(&self, candidate: &Candidate) -> f64 {
        self.losses.iter().map(|lost| self.mean_ms(candidate, lost)).fold(self.mean_ms(candidate, &[]), f64::max)
    }

    /// The configured loss after which a candidate is slowest.
    pub fn worst_loss(&self, candidate: &Candidate) -> Option<&Vec<usize>> {
        let slower = |a: &&Vec<usize>, b: &&Vec<usize>| self.mean_ms(candidate, a).total_cmp(&self.mean_ms(candidate, b));
        self.losses.iter().filter(|lost| candidate.survives(lost)).max_by(slower)
    }

    /// The faults under which a candidate is simulated: the loss after which it is slowest, and every fault that is no loss.
    pub fn harms_of(&self, candidate: &Candidate) -> Vec<Fault> {
        self.worst_loss(candidate).cloned().map(Fault::Lost).into_iter().chain(self.harms.iter().cloned()).collect()
    }

    /// The replica that leads after the loss of these regions.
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
        way + distances.read_ms(candidate.strategy.0.traits.delay, self.workload.read_level(), entry)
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
            // In a total order, all commands conflict.
            Order::Total if candidate.strategy.0.traits.order != Ordering::Total => 1.0,
            _ => self.workload.conflict_rate(),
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
    /// The longest way of a client to each replica and back.
    longest_way_ms: [f64; REPLICAS_MAX],
    all: f64,
}

impl Entries {
    pub(crate) fn of(setting: &Setting<'_>, replicas: &[usize], lost: &[usize]) -> Self {
        let mut entries = Self { shares: [0.0; REPLICAS_MAX], way_ms: 0.0, longest_way_ms: [0.0; REPLICAS_MAX], all: 0.0 };
        for &(place, share) in setting.clients.iter().filter(|(place, _)| !lost.contains(place)) {
            let (way, entry) = setting.entry(replicas, lost, place);
            entries.shares[entry] += share;
            entries.longest_way_ms[entry] = entries.longest_way_ms[entry].max(way);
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

pub(crate) const PHASES: [Phase; 3] = [Phase::Prepare, Phase::Accept, Phase::Fast];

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
            // The replica that serves the remaining clients best takes over.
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
        let (delay, workload) = (candidate.strategy.0.traits.delay, &setting.workload);
        let write = if workload.reads < 1.0 { self.write_ms(delay, entry, setting.conflicts(candidate)) } else { 0.0 };
        let read = if workload.reads > 0.0 { self.read_ms(delay, workload.read_level(), entry) } else { 0.0 };
        (1.0 - workload.reads) * write + workload.reads * read
    }

    pub(crate) fn slowest_write_ms(&self, setting: &Setting<'_>, candidate: &Candidate, entries: &Entries) -> f64 {
        let (delay, conflicts) = (candidate.strategy.0.traits.delay, setting.conflicts(candidate));
        (0..self.all).map(|entry| entries.longest_way_ms[entry] + self.write_ms(delay, entry, conflicts)).fold(0.0, f64::max)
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
            // Idle replicas have to skip their turns.
            Delay::Turns => self.between[entry][..self.all].iter().copied().filter(|way| way.is_finite()).fold(least, f64::max),
        }
    }

    fn read_ms(&self, delay: Delay, level: Freshness, entry: usize) -> f64 {
        let strong_ms = match delay {
            Delay::Leader => self.between[entry][self.leader] + self.near(Phase::Prepare, self.leader),
            _ => self.near(Phase::Prepare, entry),
        };
        match level {
            Freshness::Strong => strong_ms,
            // The replica cannot renew its proof of freshness within so short a bound.
            Freshness::Bounded(bound) if ms(bound) < 2.0 * strong_ms => strong_ms,
            _ => 0.0,
        }
    }
}
