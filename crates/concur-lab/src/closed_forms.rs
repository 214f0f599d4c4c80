//! Latencies when only network delay takes time, computed from the strategy's [`Delay`] and the round trips.
//!
//! A client uses the nearest replica. Evaluating a candidate takes about a microsecond, so every placement can be evaluated.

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
        Distances::of(self, candidate, &[]).map_or(f64::INFINITY, |distances| {
            distances.slowest_write_ms(self, candidate, &ClientRouting::of(self, &candidate.replicas, &[]))
        })
    }

    /// The mean latency of all clients' operations in ms after these regions were lost, with their clients; infinite if writes stop.
    pub fn mean_ms(&self, candidate: &Candidate, lost: &[usize]) -> f64 {
        Distances::of(self, candidate, lost).map_or(f64::INFINITY, |distances| {
            let routing = ClientRouting::of(self, &candidate.replicas, lost);
            routing.mean_ms(|entry| distances.operation_ms(self, candidate, entry))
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

    /// The faults under which a candidate is simulated: the loss after which it is slowest, and every fault other than a loss.
    pub fn faults_of(&self, candidate: &Candidate) -> Vec<Fault> {
        self.worst_loss(candidate).cloned().map(Fault::Lost).into_iter().chain(self.harms.iter().cloned()).collect()
    }

    /// The replica that leads after the loss of these regions.
    pub(crate) fn leader_without(&self, candidate: &Candidate, lost: &[usize]) -> usize {
        Distances::of(self, candidate, lost).map_or(0, |distances| distances.leader)
    }

    /// The write latency of a client at `place`, in ms.
    pub fn write_ms(&self, candidate: &Candidate, place: usize, lost: &[usize]) -> f64 {
        let Some(distances) = Distances::of(self, candidate, lost) else { return f64::INFINITY };
        let (access_ms, entry) = self.nearest_replica(&candidate.replicas, lost, place);
        access_ms + distances.write_ms(candidate.strategy.0.traits.delay, entry, self.conflicts(candidate))
    }

    /// The read latency of a client at `place`, in ms.
    pub fn read_ms(&self, candidate: &Candidate, place: usize, lost: &[usize]) -> f64 {
        let Some(distances) = Distances::of(self, candidate, lost) else { return f64::INFINITY };
        let (access_ms, entry) = self.nearest_replica(&candidate.replicas, lost, place);
        access_ms + distances.read_ms(candidate.strategy.0.traits.delay, self.workload.read_level(), entry)
    }

    /// The longest time after a write's acknowledgement during which a client at `place` can begin a read that misses it at the nearest
    /// replica, over all writers. Only network delay counts: the leader, or the writer's replica if there is none, commits and notifies the
    /// others at once.
    pub fn staleness_ms(&self, candidate: &Candidate, place: usize) -> f64 {
        let Some(distances) = Distances::of(self, candidate, &[]) else { return f64::INFINITY };
        let (access_ms, entry) = self.nearest_replica(&candidate.replicas, &[], place);
        let staleness_for = |&(writer, _): &(usize, f64)| {
            let (writer_access_ms, origin) = self.nearest_replica(&candidate.replicas, &[], writer);
            let commits = if candidate.strategy.0.traits.delay == Delay::Leader { distances.leader } else { origin };
            let from = &distances.between[commits];
            ((from[entry] - access_ms) - (from[origin] + writer_access_ms)) / 2.0
        };
        self.clients.iter().map(staleness_for).fold(0.0, f64::max)
    }

    /// The round trip from `place` to its nearest replica, and that replica.
    pub(crate) fn nearest_replica(&self, replicas: &[usize], lost: &[usize], place: usize) -> (f64, usize) {
        let access_ms = |(number, region): (usize, &usize)| (self.ms[place][*region], number);
        let survivors = replicas.iter().enumerate().filter(|(_, region)| !lost.contains(region)).map(access_ms);
        survivors.min_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or((f64::INFINITY, 0))
    }

    fn conflicts(&self, candidate: &Candidate) -> f64 {
        match candidate.order {
            // In a total order, all commands conflict.
            Order::Total if candidate.strategy.0.traits.order != Ordering::Total => 1.0,
            _ => self.workload.conflict_rate(),
        }
    }
}

/// The most replicas in a group.
const REPLICAS_MAX: usize = 13;

/// The replicas that the clients use and the round trips to them, which are the same for every strategy and leader.
pub(crate) struct ClientRouting {
    /// The share of clients that use each replica.
    shares: [f64; REPLICAS_MAX],
    /// The mean round trip between a client and its replica.
    access_ms: f64,
    /// The longest round trip of any client of each replica.
    longest_access_ms: [f64; REPLICAS_MAX],
    total_share: f64,
}

impl ClientRouting {
    pub(crate) fn of(setting: &Setting<'_>, replicas: &[usize], lost: &[usize]) -> Self {
        let mut routing = Self { shares: [0.0; REPLICAS_MAX], access_ms: 0.0, longest_access_ms: [0.0; REPLICAS_MAX], total_share: 0.0 };
        for &(place, share) in setting.clients.iter().filter(|(place, _)| !lost.contains(place)) {
            let (access_ms, entry) = setting.nearest_replica(replicas, lost, place);
            routing.shares[entry] += share;
            routing.longest_access_ms[entry] = routing.longest_access_ms[entry].max(access_ms);
            routing.access_ms += share * access_ms;
            routing.total_share += share;
        }
        routing
    }

    /// The mean client latency, given the latency of an operation at each replica.
    pub(crate) fn mean_ms(&self, from_ms: impl Fn(usize) -> f64) -> f64 {
        let used = self.shares.iter().enumerate().filter(|(_, share)| **share > 0.0);
        let sum: f64 = used.map(|(entry, share)| share * from_ms(entry)).sum();
        if self.total_share > 0.0 { (self.access_ms + sum) / self.total_share } else { 0.0 }
    }
}

/// The round trips in ms among the surviving replicas, the round trip to each one's quorums, and the leader.
pub(crate) struct Distances {
    count: usize,
    between: [[f64; REPLICAS_MAX]; REPLICAS_MAX],
    /// The round trip from each replica to its nearest quorum, by phase.
    quorum_ms: [[f64; REPLICAS_MAX]; 3],
    pub(crate) leader: usize,
}

pub(crate) const PHASES: [Phase; 3] = [Phase::Prepare, Phase::Accept, Phase::Fast];

impl Distances {
    /// `None` if the surviving replicas are not a quorum.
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
            let routing = ClientRouting::of(setting, &candidate.replicas, lost);
            let mean_latency = |leader: usize| routing.mean_ms(|entry| distances.between[entry][leader]) + distances.quorum_ms[1][leader];
            let survivors = (0..candidate.replicas.len()).filter(|number| !lost.contains(&candidate.replicas[*number]));
            distances.leader = survivors.min_by(|a, b| mean_latency(*a).total_cmp(&mean_latency(*b)))?;
        }
        Some(distances)
    }

    pub(crate) fn between(setting: &Setting<'_>, replicas: &[usize], lost: &[usize], sizes: [usize; 3]) -> Self {
        let count = replicas.len().min(REPLICAS_MAX);
        let mut distances = Self { count, between: [[0.0; REPLICAS_MAX]; REPLICAS_MAX], quorum_ms: [[0.0; REPLICAS_MAX]; 3], leader: 0 };
        for a in 0..count {
            for b in 0..count {
                let is_lost = lost.contains(&replicas[a]) || lost.contains(&replicas[b]);
                distances.between[a][b] = match a == b {
                    true => 0.0,
                    false if is_lost => f64::INFINITY,
                    false => setting.ms[replicas[a]][replicas[b]],
                };
            }
            let mut row = distances.between[a];
            row[..count].sort_unstable_by(f64::total_cmp);
            for (near, size) in distances.quorum_ms.iter_mut().zip(sizes) {
                near[a] = row.get(size.wrapping_sub(1)).copied().filter(|_| size <= count).unwrap_or(f64::INFINITY);
            }
        }
        distances
    }

    fn quorum_ms(&self, phase: Phase, number: usize) -> f64 {
        self.quorum_ms[PHASES.iter().position(|known| *known == phase).unwrap_or(0)][number]
    }

    /// The mean latency of an operation at the client's replica, without the client's round trip.
    pub(crate) fn operation_ms(&self, setting: &Setting<'_>, candidate: &Candidate, entry: usize) -> f64 {
        let (delay, workload) = (candidate.strategy.0.traits.delay, &setting.workload);
        let write = if workload.reads < 1.0 { self.write_ms(delay, entry, setting.conflicts(candidate)) } else { 0.0 };
        let read = if workload.reads > 0.0 { self.read_ms(delay, workload.read_level(), entry) } else { 0.0 };
        (1.0 - workload.reads) * write + workload.reads * read
    }

    pub(crate) fn slowest_write_ms(&self, setting: &Setting<'_>, candidate: &Candidate, routing: &ClientRouting) -> f64 {
        let (delay, conflicts) = (candidate.strategy.0.traits.delay, setting.conflicts(candidate));
        (0..self.count).map(|entry| routing.longest_access_ms[entry] + self.write_ms(delay, entry, conflicts)).fold(0.0, f64::max)
    }

    fn write_ms(&self, delay: Delay, entry: usize, conflicts: f64) -> f64 {
        let least = delay.min_latency_with(|phase, number| self.quorum_ms(phase, number), |a, b| self.between[a][b], self.leader, entry);
        let slow = self.quorum_ms(Phase::Accept, entry);
        match delay {
            Delay::Leader => least,
            // Without a fast quorum every write takes both rounds.
            Delay::Fast if least.is_infinite() => slow * 2.0,
            Delay::Fast => least + conflicts * slow,
            Delay::TwoRounds => least * (1.0 + conflicts),
            // Idle replicas have to skip their turns.
            Delay::Turns => {
                self.between[entry][..self.count].iter().copied().filter(|access_ms| access_ms.is_finite()).fold(least, f64::max)
            }
        }
    }

    fn read_ms(&self, delay: Delay, level: Freshness, entry: usize) -> f64 {
        let strong_ms = match delay {
            Delay::Leader => self.between[entry][self.leader] + self.quorum_ms(Phase::Prepare, self.leader),
            _ => self.quorum_ms(Phase::Prepare, entry),
        };
        match level {
            Freshness::Strong => strong_ms,
            // The replica cannot renew its proof of freshness within so short a bound.
            Freshness::Bounded(bound) if ms(bound) < 2.0 * strong_ms => strong_ms,
            _ => 0.0,
        }
    }
}
