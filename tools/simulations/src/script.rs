//! `Script` is a run of namespaces or of a tree as plain data, which the shrinker can reduce.
//!
//! The requests of these runs depend on the cluster's state, so a script cannot list them. It lists *turns* instead: the intervals in which
//! each *actor*, a client or the operator, may act. Each turn has random numbers of its own, which the removal of another does not change.

use concur_base::helpers::CollectMap;
use concur_base::{ReplicaId, ReplicaSet, Rng};
use concur_simulator::{Episode, Fault, Options, Outcome, Schedule, ShrinkBudget, Shrinker, mix_u64};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

pub(crate) const TURN_DURATION: Duration = Duration::from_millis(200);
/// The faults that tear, corrupt or lose parts of the log.
pub(crate) const DISK_FAULTS: [Fault; 8] = [
    Fault::CrashAtWrite,
    Fault::CrashAtSync,
    Fault::ShortWrite,
    Fault::FailedSync,
    Fault::LostWrite,
    Fault::MisdirectedWrite,
    Fault::FlippedByte,
    Fault::LostSegment,
];

#[derive(Debug, Clone)]
pub(crate) struct Script {
    /// The machines, the network and the faults. It has no clients.
    pub(crate) schedule: Schedule,
    pub(crate) turns: Vec<Turn>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    number: u64,
    actor: usize,
}

/// The turns of a run, each with its random numbers until it has begun.
#[derive(Default)]
pub(crate) struct Turns(BTreeMap<Turn, Option<Rng>>);

impl Script {
    /// Generates machines and links, without faults or turns.
    pub(crate) fn new(options: &Options, seed: u64, machine_count: usize, rng: &mut Rng) -> Self {
        let mut schedule =
            Schedule { replicas: machine_count, strategies: options.strategies, ..Schedule::for_script(options.strategy, 3, seed) };
        let (Schedule { tuning, network, .. }, sync_time) = (&mut schedule, Duration::from_micros(rng.between(200, 8000)));
        network.one_way = vec![vec![Duration::from_micros(100); machine_count]; machine_count];
        network.jitter = Duration::from_millis(rng.between(1, 20));
        (tuning.sync, tuning.engine) = ((sync_time, sync_time), (Duration::from_millis(1), Duration::from_millis(20)));
        (tuning.window_max, tuning.message_bytes_max) = (1024, 4 << 20);
        // Small enough that logs are truncated, members need snapshots, and most snapshots have several chunks.
        (tuning.segment_bytes, tuning.checkpoint_bytes, tuning.transfer_bytes_max) = (64 << 10, 256 << 10, 1 << 10);
        tuning.retained_bytes_max = if rng.chance(500_000) { 1 << 9 } else { 1 << 20 };
        Self { schedule, turns: Vec::new() }
    }

    /// Sets the mode's usual timeouts. Some seeds shorten them.
    pub(crate) fn set_timeouts(&mut self, heartbeat: Duration, election: Duration) {
        self.schedule.tuning.heartbeat = heartbeat;
        self.schedule.tuning.election = election;
        self.schedule.vary_timeouts();
    }

    /// Gives each actor all turns until the faults are healed.
    pub(crate) fn add_turns(&mut self, actor_count: usize, active_time: Duration) {
        self.schedule.healed = active_time;
        self.turns = (0..turn_number(active_time)).flat_map(|number| (0..actor_count).map(move |actor| Turn { number, actor })).collect();
    }

    /// Adds an episode on random machines.
    pub(crate) fn add_episode(&mut self, fault: Fault, start_ms: u64, duration_ms: u64, rng: &mut Rng) {
        let (all, target) = (ReplicaSet::first(self.schedule.replicas), ReplicaId(rng.below(self.schedule.replicas as u64) as u8));
        let (nodes, duration_ms) = match fault {
            Fault::PowerLossAll => (all, rng.between(20, 1000)),
            Fault::Split => (all.iter().filter(|&id| id == target || rng.chance(150_000)).collect(), duration_ms),
            _ => (ReplicaSet::one(target), duration_ms),
        };
        let [start, lasts] = [start_ms, duration_ms].map(Duration::from_millis);
        self.schedule.episodes.push(Episode { fault, start, lasts, nodes, strength: rng.between(30, 100) as u32 });
    }

    /// Adds a few faults of disks, and about half of the continuous faults at these strengths. Then keeps only the enabled episodes.
    pub(crate) fn finish_faults(&mut self, continuous_faults: &[(Fault, u32)], options: &Options, rng: &mut Rng) {
        for _ in 0..rng.below(3) {
            let fault = DISK_FAULTS[rng.below(DISK_FAULTS.len() as u64) as usize];
            self.add_episode(fault, rng.between(700, self.schedule.healed.as_millis() as u64), rng.between(200, 2000), rng);
        }
        self.add_continuous_faults(continuous_faults, options, rng);
    }

    /// Like [`finish_faults`](Self::finish_faults), for a run without disks.
    pub(crate) fn add_continuous_faults(&mut self, continuous_faults: &[(Fault, u32)], options: &Options, rng: &mut Rng) {
        let (lasts, nodes) = (self.schedule.healed, ReplicaSet::first(self.schedule.replicas));
        let (episodes, chosen_faults) = (&mut self.schedule.episodes, continuous_faults.iter().filter(|_| rng.chance(500_000)));
        episodes.extend(chosen_faults.map(|&(fault, strength)| Episode { fault, start: Duration::ZERO, lasts, nodes, strength }));
        episodes.retain(|episode| options.faults.contains(&episode.fault));
        episodes.sort_by_key(|episode| episode.start);
    }

    /// Removes episodes and turns as long as the run fails in the same way. Also returns the number of runs. `None` if it does not fail.
    pub(crate) fn shrink(self, run: &dyn Fn(&Self) -> Outcome, budget: ShrinkBudget) -> Option<(Self, u64)> {
        let size = |script: &Self| script.schedule.episodes.len() + script.turns.len();
        let mut shrinker = Shrinker::new(self, run, budget)?;
        loop {
            let size_before = size(&shrinker.smallest);
            shrinker.remove_ranges(usize::MAX, 0, |script| &mut script.schedule.episodes);
            shrinker.remove_ranges(usize::MAX, 0, |script| &mut script.turns);
            if size(&shrinker.smallest) == size_before {
                let run_count = shrinker.run_count();
                return Some((shrinker.smallest, run_count));
            }
        }
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Schedule { strategy, replicas, healed, episodes, tuning, .. } = &self.schedule;
        writeln!(f, "{} on {replicas} machines, {} turns for requests, healed after {healed:?}", strategy.traits.name, self.turns.len())?;
        writeln!(f, "  election {:?}, heartbeat {:?}", tuning.election, tuning.heartbeat)?;
        episodes.iter().try_for_each(|episode| writeln!(f, "  {episode}"))
    }
}

impl Turns {
    pub(crate) fn of(script: &Script) -> Self {
        let rng = |turn: Turn| Rng::new(mix_u64(mix_u64(script.schedule.seed, turn.number + 1), turn.actor as u64));
        Self(script.turns.iter().map(|&turn| (turn, Some(rng(turn)))).collect_map())
    }

    /// Whether an actor may act this long after the first turn began. Its first action in a turn replaces `rng`.
    pub(crate) fn take(&mut self, actor: usize, elapsed: Duration, rng: &mut Rng) -> bool {
        let Some(own_rng) = self.0.get_mut(&Turn { number: turn_number(elapsed), actor }) else { return false };
        own_rng.take().into_iter().for_each(|own_rng| *rng = own_rng);
        true
    }
}

fn turn_number(elapsed: Duration) -> u64 {
    (elapsed.as_millis() / TURN_DURATION.as_millis()) as u64
}
