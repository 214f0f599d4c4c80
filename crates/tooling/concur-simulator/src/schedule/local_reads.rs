//! The runs whose groups have local reads: their seeds, their leases, and the faults that are added to strain them.

use super::Schedule;
use super::generator::generate_episode;
use crate::fault::{Episode, Fault};
use crate::plan::{ChangeKind, ChangeRecipient, PlannedChange};
use concur_base::{ReplicaSet, Rng};
use concur_peers::{LOCAL_READS_LEVEL, LOCAL_READS_MS_MAX};
use std::ops::Range;
use std::time::Duration;

/// Every one of these seeds has local reads.
const LOCAL_READ_SEEDS: Range<u64> = 1_000_000_000..2_000_000_000;
/// No lower seed has them, so that a default sweep and the conformance suite test a protocol alone.
const DRAWING_SEED_MIN: u64 = 1_000;
/// The share of the other seeds that have them.
const DRAWS_PER_MILLION: u32 = 50_000;
/// A lease is the election timeout divided by one of these.
const LEASE_DIVISORS: [u64; 4] = [2, 4, 8, 32];

/// Whether the runs of this seed have local reads, if their mode supports them. This has its own RNG.
pub fn seed_has_local_reads(seed: u64) -> bool {
    LOCAL_READ_SEEDS.contains(&seed) || (seed >= DRAWING_SEED_MIN && Rng::new(seed ^ 0x10ca_12ea_d500).chance(DRAWS_PER_MILLION))
}

impl Schedule {
    /// Whether the groups have local reads at times. Only a run with an operator can change their lease.
    pub(crate) fn has_local_reads(&self) -> bool {
        self.operated && seed_has_local_reads(self.seed)
    }

    /// Whether a planned change sets the lease. Most changes of the kind `Move` do, if the run has local reads.
    pub(crate) fn changes_lease(&self, change: &PlannedChange) -> bool {
        change.kind == ChangeKind::Move && self.has_local_reads() && !change.pick.is_multiple_of(5)
    }

    /// The lease of the first epoch. A run with an upgrade begins without one.
    pub(crate) fn initial_lease_ms(&self) -> Option<u64> {
        let choice = Rng::new(self.seed ^ 0x10ca_11ea_5e00).below(1 << 16) as usize;
        let has_lease = self.has_local_reads() && self.initial_feature_level() >= LOCAL_READS_LEVEL;
        if has_lease { self.other_lease_ms(None, choice) } else { None }
    }

    /// A lease that differs from the current one; `None` turns local reads off.
    pub(crate) fn other_lease_ms(&self, current: Option<u64>, choice: usize) -> Option<u64> {
        let election_ms = self.tuning.election.as_millis() as u64;
        let leases = LEASE_DIVISORS.map(|divisor| Some((election_ms / divisor).clamp(1, LOCAL_READS_MS_MAX)));
        let others: Vec<Option<u64>> = leases.into_iter().chain([None]).filter(|lease| *lease != current).collect();
        others[choice % others.len()]
    }

    /// Adds changes of the lease, and those of the enabled faults that attack it.
    pub(super) fn aim_at_local_reads(&mut self, faults: &[Fault]) {
        let mut rng = Rng::new(self.seed ^ 0x10ca_1fa0_1750);
        for fault in [Fault::Split, Fault::Suspend, Fault::ClockJump] {
            if faults.contains(&fault) && rng.chance(500_000) {
                self.episodes.push(generate_episode(&mut rng, fault, self.replicas, self.healed));
            }
        }
        if faults.contains(&Fault::Drift) && rng.chance(700_000) {
            let nodes = ReplicaSet::first(self.replicas);
            self.episodes.push(Episode { fault: Fault::Drift, start: Duration::ZERO, lasts: self.healed, nodes, strength: 100 });
        }
        self.episodes.sort_by_key(|episode| episode.start);
        self.keep_wall_clocks_of_suspended_machines();

        for _ in 0..rng.below(3) {
            let at = Duration::from_micros(rng.below(self.healed.as_micros() as u64 * 9 / 10));
            let pick = rng.below(1 << 16) as u32;
            self.wishes.push(PlannedChange { at, waits: false, kind: ChangeKind::Move, pick, asked: ChangeRecipient::Member(pick / 5) });
        }
    }

    /// A wall clock that is set back by the length of a suspension has stopped together with the monotonic clock. Local reads assume that
    /// this does not happen.
    fn keep_wall_clocks_of_suspended_machines(&mut self) {
        let suspensions = self.episodes.iter().filter(|episode| episode.fault == Fault::Suspend);
        let suspended_machines = suspensions.fold(ReplicaSet::EMPTY, |machines, episode| machines.union(episode.nodes));
        for episode in self.episodes.iter_mut().filter(|episode| episode.fault == Fault::ClockJump) {
            episode.nodes = episode.nodes.minus(suspended_machines);
        }
        self.episodes.retain(|episode| episode.fault != Fault::ClockJump || !episode.nodes.is_empty());
    }
}
